//! The tree of a text, before its scalars have types: what was written, and where.
//!
//! An alias shares its anchor's node, so the tree knows its expanded size and depth without expanding. All three syntaxes
//! fill it through [`Builder`]. Tests: `engine/node/tests/node/documents.rs`.

use std::fmt::Write;
use std::ops::Range;

use coordproto::input::bytes;
use nodeproto::expected::push_key;

use super::{DEPTH_MAX, DUPLICATE, FLAWS_MAX, TEXT_BYTES_MAX};

/// The most bytes of keys that all `<<` of a text may visit. Overridden keys cost time, and add nothing to the size.
const MERGED_BYTES_MAX: usize = 16 << 20;

/// The index of a node.
pub(super) type Id = u32;

/// How a scalar was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Style {
    /// YAML without quotes. Its place decides its type.
    Plain,
    /// A text.
    Quoted,
    /// A number, `true` or `false` of JSON or TOML.
    Literal,
    /// The `null` of JSON.
    Null,
}

#[derive(Clone, Copy, Debug)]
enum Form {
    Scalar(Style),
    List,
    Map,
}

/// A text has at most a few MiB, so its offsets and counts fit into 32 bits.
#[derive(Debug)]
struct Node {
    form: Form,
    depth: u8,
    at: u32,
    /// The least size of its JSON form, with every alias expanded.
    size: u32,
    /// Its part of `texts`, `items` or `entries`.
    part: Range<u32>,
}

/// What a node holds.
pub(super) enum View<'a> {
    Scalar(&'a str, Style),
    List(&'a [Id]),
    /// Keys and values, sorted by key.
    Map(&'a [(Id, Id)]),
}

/// Something that is wrong at a byte of the text.
#[derive(Clone, Debug)]
pub(super) struct Flaw {
    pub(super) at: usize,
    pub(super) path: String,
    pub(super) rule: String,
    pub(super) too_large: bool,
}

impl Flaw {
    pub(super) fn new(at: usize, rule: impl Into<String>) -> Flaw {
        Flaw { at, path: String::new(), rule: rule.into(), too_large: false }
    }

    pub(super) fn too_deep(at: usize) -> Flaw {
        Flaw::new(at, format!("lists and objects nest deeper than the limit of {DEPTH_MAX} levels"))
    }

    fn too_large(at: usize, what: &str, limit: usize) -> Flaw {
        Flaw { too_large: true, ..Flaw::new(at, format!("{what} more than the limit of {}", bytes(limit as u64))) }
    }
}

/// The nodes of one text.
#[derive(Debug, Default)]
pub(super) struct Tree {
    nodes: Vec<Node>,
    texts: String,
    items: Vec<Id>,
    entries: Vec<(Id, Id)>,
    /// The YAML scalars, in order, after which a word such as `#support` begins a comment.
    pub(super) before_hash: Vec<Id>,
    /// `None` for a text without content.
    pub(super) root: Option<Id>,
}

impl Tree {
    pub(super) fn view(&self, id: Id) -> View<'_> {
        let node = &self.nodes[id as usize];
        let part = node.part.start as usize..node.part.end as usize;
        match node.form {
            Form::Scalar(style) => View::Scalar(&self.texts[part], style),
            Form::List => View::List(&self.items[part]),
            Form::Map => View::Map(&self.entries[part]),
        }
    }

    /// The byte at which a node begins.
    pub(super) fn at(&self, id: Id) -> usize {
        self.nodes[id as usize].at as usize
    }

    /// A key is its text as typed, so `on` and `1` are names like any other.
    pub(super) fn key(&self, id: Id) -> &str {
        match self.view(id) {
            View::Scalar(text, _) => text,
            View::List(_) | View::Map(_) => unreachable!("the builder takes only scalars as keys"),
        }
    }

    pub(super) fn is_null(&self, id: Id) -> bool {
        matches!(
            self.view(id),
            View::Scalar(_, Style::Null) | View::Scalar("" | "~" | "null" | "Null" | "NULL", Style::Plain)
        )
    }

    fn size(&self, id: Id) -> usize {
        self.nodes[id as usize].size as usize
    }

    fn push(&mut self, form: Form, at: usize, (size, depth): (usize, u8), part: Range<usize>) -> Id {
        self.nodes.push(Node {
            form,
            depth,
            at: at as u32,
            size: size as u32,
            part: part.start as u32..part.end as u32,
        });
        (self.nodes.len() - 1) as Id
    }
}

/// A list or an object that has not ended yet.
#[derive(Default)]
struct Open {
    at: usize,
    is_map: bool,
    size: usize,
    items: Vec<Id>,
    entries: Vec<(Id, Id)>,
    /// The key that waits for its value.
    key: Option<Id>,
    /// The values of `<<`.
    merges: Vec<Id>,
}

/// Takes the parts of a text in their order. An error ends the reading; `flaws` are those that reading can go on after.
#[derive(Default)]
pub(super) struct Builder {
    pub(super) tree: Tree,
    pub(super) flaws: Vec<Flaw>,
    open: Vec<Open>,
    merged_bytes: usize,
}

impl Builder {
    pub(super) fn scalar(&mut self, at: usize, text: &str, style: Style) -> Result<Id, Flaw> {
        let start = self.tree.texts.len();
        self.tree.texts.push_str(text);
        let size = if style == Style::Quoted { text.len() + 2 } else { text.len().max(1) };
        let id = self.tree.push(Form::Scalar(style), at, (size, 0), start..self.tree.texts.len());
        self.add(id, at).map(|()| id)
    }

    pub(super) fn begin(&mut self, at: usize, is_map: bool) -> Result<(), Flaw> {
        if self.open.len() == DEPTH_MAX {
            return Err(Flaw::too_deep(at));
        }
        self.open.push(Open { at, is_map, size: 1, ..Open::default() });
        Ok(())
    }

    pub(super) fn end(&mut self) -> Result<Id, Flaw> {
        let Open { at, is_map, items, mut entries, merges, .. } = self.open.pop().expect("a parser ends what it began");
        if is_map {
            self.sort_out(&mut entries, &merges)?;
        }
        let tree = &mut self.tree;
        let values = || items.iter().chain(entries.iter().map(|(_, value)| value));
        let keys: usize = entries.iter().map(|(key, _)| tree.key(*key).len() + r#""":"#.len()).sum();
        let size = (1 + keys + values().map(|id| tree.size(*id) + 1).sum::<usize>()).max(2);
        let depth = 1 + values().map(|id| tree.nodes[*id as usize].depth).max().unwrap_or(0);
        if usize::from(depth) > DEPTH_MAX {
            return Err(Flaw::too_deep(at));
        }
        check_size(size, at)?;
        let (form, part) = match is_map {
            true => (Form::Map, tree.entries.len()..tree.entries.len() + entries.len()),
            false => (Form::List, tree.items.len()..tree.items.len() + items.len()),
        };
        tree.entries.extend(entries);
        tree.items.extend(items);
        let id = tree.push(form, at, (size, depth), part);
        self.add(id, at).map(|()| id)
    }

    /// Puts a node into the open list or object. `at` is where the text names it.
    pub(super) fn add(&mut self, id: Id, at: usize) -> Result<(), Flaw> {
        let tree = &mut self.tree;
        let Some(open) = self.open.last_mut() else {
            tree.root = Some(id);
            return Ok(());
        };
        match open.key.take() {
            Some(key) if matches!(tree.view(key), View::Scalar("<<", Style::Plain)) => {
                open.merges.push(id);
                return Ok(());
            }
            Some(key) => open.entries.push((key, id)),
            None if !open.is_map => open.items.push(id),
            None if matches!(tree.view(id), View::Scalar(..)) => open.key = Some(id),
            None => {
                let rule = "a list or an object stands where a key belongs; quote a value that begins with { or [";
                return Err(Flaw::new(at, rule));
            }
        }
        open.size += tree.size(id);
        check_size(open.size, at)
    }

    /// Notes a flaw of the node that comes next.
    pub(super) fn flaw(&mut self, at: usize, rule: String) -> Result<(), Flaw> {
        self.note(Flaw { path: self.path(), ..Flaw::new(at, rule) })
    }

    fn note(&mut self, flaw: Flaw) -> Result<(), Flaw> {
        self.flaws.push(flaw);
        if self.flaws.len() < FLAWS_MAX {
            return Ok(());
        }
        let first = self.flaws.swap_remove(0);
        Err(Flaw { rule: format!("{}. The text reaches the limit of {FLAWS_MAX} problems", first.rule), ..first })
    }

    fn path(&self) -> String {
        let mut path = String::new();
        for open in &self.open {
            match open.key {
                Some(key) => push_key(&mut path, self.tree.key(key)),
                None if open.is_map => {}
                None => write!(path, "[{}]", open.items.len()).expect("a string takes any text"),
            }
        }
        path
    }

    /// Leaves one entry for each key. An object's own key wins over a merged one, and an earlier merge over a later one.
    fn sort_out(&mut self, entries: &mut Vec<(Id, Id)>, merges: &[Id]) -> Result<(), Flaw> {
        entries.sort_by_key(|(key, _)| self.tree.key(*key));
        for index in 1..entries.len() {
            let key = entries[index].0;
            if self.tree.key(key) == self.tree.key(entries[index - 1].0) {
                let mut path = self.path();
                push_key(&mut path, self.tree.key(key));
                self.note(Flaw { path, ..Flaw::new(self.tree.at(key), DUPLICATE) })?;
            }
        }
        merges.iter().try_for_each(|source| self.merge(*source, entries))?;
        entries.sort_by_key(|(key, _)| self.tree.key(*key));
        entries.dedup_by_key(|(key, _)| self.tree.key(*key));
        Ok(())
    }

    fn merge(&mut self, source: Id, into: &mut Vec<(Id, Id)>) -> Result<(), Flaw> {
        const BYTES_OF_A_VISIT: usize = 4;
        let at = self.tree.at(source);
        self.merged_bytes += BYTES_OF_A_VISIT;
        match self.tree.view(source) {
            View::Map(entries) => {
                let keys = entries.iter().map(|(key, _)| self.tree.key(*key).len() + BYTES_OF_A_VISIT);
                self.merged_bytes += keys.sum::<usize>();
                into.extend(entries);
            }
            View::List(sources) => {
                let sources = sources.to_vec();
                sources.into_iter().try_for_each(|source| self.merge(source, into))?;
            }
            View::Scalar(..) if self.tree.is_null(source) => {}
            View::Scalar(..) => return Err(Flaw::new(at, "<< merges an object, or a list of them; write <<: *NAME")),
        }
        match self.merged_bytes > MERGED_BYTES_MAX {
            true => Err(Flaw::too_large(at, "the keys that << merges add up to", MERGED_BYTES_MAX)),
            false => Ok(()),
        }
    }
}

fn check_size(size: usize, at: usize) -> Result<(), Flaw> {
    match size > TEXT_BYTES_MAX {
        true => Err(Flaw::too_large(at, "as JSON, with each alias expanded, the document has", TEXT_BYTES_MAX)),
        false => Ok(()),
    }
}

//! Tells the reader of a text what belongs at each place of a company document or a node file.
//!
//! So `country: no` is a text and `shared: no` a flag. Uses the tables of fields. Tests: in this file.

use crate::company::format::Format;
use crate::company::problem::At;
use crate::company::shape::{Shape, is_note};

/// A place in a table of fields.
#[derive(Clone, Debug)]
pub struct Expected {
    kind: Kind,
    shape: Option<&'static Shape>,
}

/// What belongs at a place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A text with a form, such as a name, a URL or a secret.
    Text,
    /// Any text.
    Prose,
    /// A whole number.
    Count,
    /// A whole number of seconds.
    Seconds,
    /// `true` or `false`.
    Flag,
    /// A list or an object with known parts.
    Parts,
    /// Any JSON, which a node passes on.
    Verbatim,
    /// Anything. No node reads it.
    Note,
    /// The table has no such place.
    Unknown,
}

impl Expected {
    /// The root of a company document.
    pub fn company() -> Expected {
        Expected::of(&crate::company::fields::COMPANY)
    }

    /// The root of a node file.
    pub fn node_file() -> Expected {
        Expected::of(&crate::node_file::fields::FILE)
    }

    /// What belongs here.
    pub fn kind(&self) -> &Kind {
        &self.kind
    }

    /// The place of an object's entry.
    #[must_use]
    pub fn key(&self, key: &str) -> Expected {
        match self.shape {
            Some(Shape::Named(_, of)) => Expected::of(of),
            Some(Shape::Fields(fields)) => match fields.iter().find(|field| field.name == key) {
                Some(field) if key.ends_with("_seconds") && matches!(field.shape, Shape::Count(..)) => {
                    Expected { kind: Kind::Seconds, shape: None }
                }
                // `node_file::prepare` reads these as sizes. As a count, `512M` would be 512 million MiB.
                Some(_) if key == "bucket_mib" => Expected::of(&Shape::Named(Format::Name, &Shape::Text(Format::Free))),
                Some(field) => Expected::of(&field.shape),
                None => Expected { kind: if is_note(key) { Kind::Note } else { Kind::Unknown }, shape: None },
            },
            _ => self.below(),
        }
    }

    /// The place of a list's items.
    #[must_use]
    pub fn item(&self) -> Expected {
        match self.shape {
            Some(Shape::List(of)) => Expected::of(of),
            _ => self.below(),
        }
    }

    fn below(&self) -> Expected {
        let is_free = matches!(self.kind, Kind::Verbatim | Kind::Note);
        Expected { kind: if is_free { self.kind.clone() } else { Kind::Unknown }, shape: None }
    }

    fn of(shape: &'static Shape) -> Expected {
        let kind = match shape {
            Shape::Text(Format::Free) => Kind::Prose,
            Shape::Text(_) | Shape::OneOf(_) => Kind::Text,
            Shape::Count(..) => Kind::Count,
            Shape::Flag => Kind::Flag,
            Shape::Object(_) => Kind::Verbatim,
            Shape::List(_) | Shape::Named(..) | Shape::Fields(_) => Kind::Parts,
        };
        Expected { kind, shape: Some(shape) }
    }
}

/// Extends the path of a [`Problem`](crate::company::Problem) by a key.
pub fn push_key(path: &mut String, key: &str) {
    let step = At::Root.key(key).to_string();
    if !path.is_empty() && !step.starts_with('[') {
        path.push('.');
    }
    path.push_str(&step);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kind_follows_the_table() {
        let at = |path: &str| {
            let step = |at: Expected, key| if key == "0" { at.item() } else { at.key(key) };
            path.split('.').fold(Expected::company(), step).kind
        };
        for (path, kind) in [
            ("name", Kind::Prose),
            ("mcp_servers.a.args.0", Kind::Text),
            ("mcp_servers.a.shared", Kind::Flag),
            ("budget.day", Kind::Count),
            ("providers.a.timeout_seconds", Kind::Seconds),
            ("providers.a.body.stop.0", Kind::Verbatim),
            ("x-a.budget.day", Kind::Note),
            ("name.a", Kind::Unknown),
        ] {
            assert_eq!(at(path), kind, "{path}");
        }
        assert_eq!(Expected::node_file().key("api").key("port").kind, Kind::Count);
    }

    #[test]
    fn pushed_keys_spell_the_path_of_a_problem() {
        let mut path = String::new();
        ["roles", "a.b", "title"].into_iter().for_each(|key| push_key(&mut path, key));
        assert_eq!(path, At::Root.key("roles").key("a.b").key("title").to_string());
    }
}

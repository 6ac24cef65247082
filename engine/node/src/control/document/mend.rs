//! Turns a parser's error into its reason and a mend.
//!
//! It looks at the line of the error, and quotes nothing of it, because a line can hold a secret. Tests: `engine/node/tests/node/documents.rs`.

use serde_saphyr::granit_parser::ErrorKind as Yaml;

use super::tree::Flaw;

const QUOTE: &str = "put the value in quotes";
const FENCE: &str = "remove the Markdown fence";
const BACKSLASH: &str = "write a backslash as \\\\, or use single quotes";
const ALIGN: &str = "indent the line as far as its neighbours, and end a key with a colon and a space";

/// How far a search for the cause looks to each side of an error, in bytes. JSON often has one line.
const NEAR: usize = 200;

/// Names a character that word processors and web pages put into a text, and says what to write.
pub(super) fn stray(letter: char) -> Option<&'static str> {
    match letter {
        '“' | '”' | '„' | '‘' | '’' | '‚' | '«' | '»' => {
            Some("a typographic quote; write \" in its place")
        }
        '\u{a0}' | '\u{2000}'..='\u{200a}' | '\u{202f}' | '\u{3000}' => {
            Some("a no-break or wide space; write a plain space in its place")
        }
        '\u{200b}' | '\u{2060}' | '\u{feff}' => Some("an invisible character; type this part again"),
        _ => None,
    }
}

pub(super) fn yaml(text: &str, at: usize, kind: &Yaml) -> Flaw {
    let (before, after) = around(text, at);
    let line = format!("{before}{after}");
    let indent = &line[..line.len() - line.trim_start().len()];
    let is_flow = line.contains('[') || line.replace("${", "").contains('{');
    let reason = match kind {
        Yaml::RecursionLimitExceeded => return Flaw::too_deep(at),
        // The parser stands at the start of the value, and quotes do not help.
        Yaml::UnexpectedCharacter { character } if character.is_control() || !character.is_ascii() => {
            let from = text.floor_char_boundary(at);
            let rule = "a control character; remove it, or write it as an escape in double quotes, such as \\e";
            return Flaw::new(from + text[from..].find(*character).unwrap_or(0), rule);
        }
        // The parser would quote the first character of the value.
        Yaml::UnexpectedCharacter { .. } => "a value cannot begin with this character".to_owned(),
        Yaml::UnknownAnchor => "unknown alias".to_owned(),
        _ => kind.to_string(),
    };
    if let Some((at, stray)) = space_after_a_colon(text, at) {
        return Flaw::new(at, format!("{reason}: the colon is followed by {stray}"));
    }
    let mend = match kind {
        _ if indent.contains('\t') => "indent with spaces, not with tabs",
        _ if line.contains("cron:") && !line.contains(['"', '\'']) && line.contains('*') => {
            "put the cron pattern in quotes, because * begins an alias"
        }
        Yaml::UnknownAnchor => "define it above with &NAME, or quote a text that begins with *",
        Yaml::MissingAnchorOrAliasName => "quote a text that begins with * or &",
        _ if text.lines().any(|line| line.starts_with("<<<<<<< ")) => "resolve the merge conflict",
        _ if line.starts_with("```") => FENCE,
        _ if line.trim_start().starts_with("//") => "a comment begins with #",
        Yaml::UnknownQuotedScalarEscape | Yaml::InvalidQuotedScalarHexEscape | Yaml::InvalidUnicodeEscape => BACKSLASH,
        _ if is_flow && has_bare_reference(&line) => "inside [ ] and { }, put a reference in quotes: \"${NAME}\"",
        _ if let Some(stray) = find_stray(&line) => return Flaw::new(at, format!("{reason}: the line has {stray}")),
        Yaml::TabNotAllowed
        | Yaml::TabInBlockIndentation
        | Yaml::TabInIndentation
        | Yaml::TabInPlainScalar
        | Yaml::TabAtBlockScalarStart
        | Yaml::InvalidMappingValueWhitespace
        | Yaml::InvalidBlockEntryWhitespace => "write spaces, not tabs",
        Yaml::MappingValueNotAllowed | Yaml::InvalidColonPlacement if before.contains(": ") => {
            "quote a text that contains a colon and a space"
        }
        Yaml::UnclosedQuotedScalar | Yaml::InvalidQuotedScalarIndent | Yaml::DocumentIndicatorInQuotedScalar => {
            "close the quote, on this line or above"
        }
        Yaml::InvalidTrailingSingleQuotedScalar => "quote the whole value, and write '' for a ' inside it",
        Yaml::InvalidTrailingDoubleQuotedScalar => "quote the whole value, and write \\\" for a \" inside it",
        Yaml::InvalidColonPlacement => "close each [ and { above, and check the indentation",
        Yaml::UnclosedFlowCollection { .. }
        | Yaml::MismatchedFlowCollectionEnd { .. }
        | Yaml::MisplacedFlowCollectionEnd
        | Yaml::ExpectedFlowMappingSeparator
        | Yaml::ExpectedFlowSequenceSeparator
        | Yaml::UnexpectedEofFlowMapping
        | Yaml::UnexpectedEofFlowSequence
        | Yaml::UnexpectedEofImplicitFlowMapping
        | Yaml::InvalidFlowScalarIndent
        | Yaml::BlockEntryInFlowCollection => {
            "close each [ and {, separate items with commas, and quote a text that contains a bracket"
        }
        Yaml::InvalidBlockScalarHeader | Yaml::ZeroBlockScalarIndent => {
            "begin the text on the line after | or >, or put the value in quotes"
        }
        Yaml::InvalidBlockScalarIndent => "indent each line of the text at least as far as its first line",
        Yaml::BlockSequenceEntryNotAllowed => "begin a list on its own line, or quote a text that begins with -",
        Yaml::CommentNotSeparated => "put a space before #",
        Yaml::InvalidDocumentEnd | Yaml::ExpectedDocumentStart => "remove the text after the document's end",
        Yaml::ExpectedBlockMappingKey if before.contains(": ") => QUOTE,
        Yaml::MappingValueNotAllowed
        | Yaml::MappingKeyNotAllowed
        | Yaml::ExpectedBlockMappingKey
        | Yaml::ExpectedBlockSequenceEntry
        | Yaml::SimpleKeyExpected
        | Yaml::InvalidSimpleKey
        | Yaml::InvalidIndentation
        | Yaml::CommentInterceptedScalar => ALIGN,
        _ => QUOTE,
    };
    Flaw::new(at, format!("{reason}; {mend}"))
}

pub(super) fn json(text: &str, error: &serde_json::Error) -> Flaw {
    // The parser counts bytes, and stands behind the byte that it refuses.
    let lines: usize = text.split_inclusive('\n').take(error.line().saturating_sub(1)).map(str::len).sum();
    let at = if error.is_eof() { text.len() } else { (lines + error.column()).saturating_sub(1) };
    let at = text.floor_char_boundary(at);
    let reason = error.to_string();
    let reason = reason.split(" at line ").next().unwrap_or_default();
    let found = text[at..].chars().next();
    let mend = match (reason, found) {
        ("recursion limit exceeded", _) => return Flaw::too_deep(at),
        _ if text.trim().is_empty() => return Flaw::new(at, "the text is empty"),
        _ if error.is_eof() => "the text ends early: close each quote, [ and {",
        ("trailing comma", _) => "remove the comma before this bracket",
        ("invalid escape", _) => "write a backslash as \\\\",
        _ if reason.starts_with("control character") => "close the quote, or write a line end as \\n and a tab as \\t",
        (_, Some('/' | '#')) => "JSON has no comments: remove it, or use YAML",
        (_, Some('`')) => FENCE,
        (_, Some('\'')) => "JSON has double quotes only",
        _ if let Some(stray) = found.and_then(stray) => return Flaw::new(at, format!("{reason}: this is {stray}")),
        ("trailing characters", _) => {
            return Flaw::new(at, "unexpected text after the document; remove it, or a bracket too many before it");
        }
        ("key must be a string", Some('0'..='9')) if around(text, at).0.ends_with(',') => {
            "put the key in double quotes, or write the number before it without a comma"
        }
        ("key must be a string", _) => "put the key in double quotes",
        ("expected `:`", _) => "put a colon after the key",
        ("invalid number" | "number out of range", _) => "write a number such as 2500 or 0.5, or put it in quotes",
        _ if reason.starts_with("expected `,`") => "add the comma or the bracket, or put the whole value in quotes",
        _ if !text.trim_start().starts_with(['{', '[']) => {
            "JSON begins with {. Give YAML a name that ends with .yaml, or the Content-Type application/yaml"
        }
        _ if reason.starts_with("expected") => "write a text in double quotes, a number, true, false or null",
        _ => "write the character itself, or \\u and four hexadecimal digits",
    };
    Flaw::new(at, format!("{reason}; {mend}"))
}

/// The parser's reasons say what it expects.
pub(super) fn toml(text: &str, at: usize, reason: &str) -> Flaw {
    let (before, after) = around(text, at);
    let rule = match find_stray(&format!("{before}{after}")) {
        Some(stray) => format!("{reason}: the line has {stray}"),
        None if before.starts_with("```") => format!("{reason}; {FENCE}"),
        None if before.contains('\\') => format!("{reason}; {BACKSLASH}"),
        None => reason.to_owned(),
    };
    Flaw::new(at, rule)
}

/// An apostrophe inside a word is no cause of an error.
pub(super) fn find_stray(line: &str) -> Option<&'static str> {
    line.chars().filter(|letter| *letter != '’').find_map(stray)
}

/// Such a space hides a key, and the parser fails on a later line.
fn space_after_a_colon(text: &str, at: usize) -> Option<(usize, &'static str)> {
    let start = text.floor_char_boundary(at.saturating_sub(NEAR));
    text[start..text.floor_char_boundary(at)].match_indices(':').find_map(|(colon, _)| {
        let after = start + colon + 1;
        Some((after, text[after..].chars().next().filter(|letter| letter.is_whitespace()).and_then(stray)?))
    })
}

fn has_bare_reference(line: &str) -> bool {
    line.match_indices("${").any(|(at, _)| line[..at].matches(['"', '\'']).count().is_multiple_of(2))
}

/// The line of a byte: its part before that byte, and the rest.
fn around(text: &str, at: usize) -> (&str, &str) {
    let at = text.floor_char_boundary(at);
    let before = &text[text.floor_char_boundary(at.saturating_sub(NEAR))..at];
    let after = &text[at..text.floor_char_boundary(at + NEAR)];
    (before.rsplit('\n').next().unwrap_or_default(), after.split('\n').next().unwrap_or_default())
}

//! The rules by which an integration ignores a webhook: those of its `ignore`, and the defaults of its sender.
//!
//! The caller reads the webhook's fields. Tests: `company/tests/senders.rs`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::document::{Company, Scheme};

/// Slack reports each post of the app itself, and each change of one. A reply to it would be reported too.
static SLACK_OWN_POSTS: LazyLock<Vec<IgnoreRule>> = LazyLock::new(|| {
    let posts =
        [("app_mention", ""), ("message", ""), ("message", "/message"), ("message", "/previous_message")].into_iter();
    let authors = [
        "/app_id same as /api_app_id",
        "/bot_profile/app_id same as /api_app_id",
        "/user same as /authorizations/0/user_id and /authorizations/0/is_bot = true",
    ];
    posts
        .flat_map(|(kind, post)| {
            authors.map(|author| built_in(&format!("/event/type = {kind} and /event{post}{author}")))
        })
        .collect()
});

/// Slack reports the preview of a link as a change of its message. A bot may change only its attachments, with real news.
static SLACK_PREVIEW: LazyLock<IgnoreRule> = LazyLock::new(|| {
    let keeps_text = "/event/message/text same as /event/previous_message/text";
    built_in(&format!("/event/subtype = message_changed and {keeps_text} and /event/message/bot_id = null"))
});

/// Whether a Slack event reports a post of the app that receives it. `field` returns the value at a JSON pointer, as a text.
pub fn is_own_slack_post(field: impl Fn(&str) -> Option<String>) -> bool {
    SLACK_OWN_POSTS.iter().any(|rule| rule.matches(&field))
}

/// Why a JSON pointer probably finds nothing.
pub(super) fn pointer_surprise(pointer: &str) -> Option<&'static str> {
    let is_path_of_another_syntax =
        pointer.contains(['.', '[', '*']) || pointer.ends_with('/') || pointer.contains("//");
    is_path_of_another_syntax
        .then_some("a pointer has one / before each key or index, as in /sender/login or /labels/0/name")
}

fn value_surprise(value: &str) -> Option<&'static str> {
    let is_other_spelling = |word: &&str| value != *word && value.eq_ignore_ascii_case(word);
    if value.contains('*') || value.contains(".+") || value.starts_with('^') || value.ends_with('$') {
        Some("a value is compared letter for letter, and is no pattern. Give each value a rule of its own")
    } else if ["true", "false", "null"].iter().any(is_other_spelling) || value == "None" {
        Some("this matches only a text. For the values of JSON, write true, false or null")
    } else if value.contains([',', '|']) && !value.contains(' ') {
        Some("this is one value. Give each value a rule of its own")
    } else if value.starts_with('/') && value[1..].contains('/') {
        Some("this compares with a text. To compare two fields, write same as")
    } else if value.starts_with(['“', '„', '‘']) {
        Some("these quotation marks are a part of the value. Write \" instead")
    } else {
        None
    }
}

fn built_in(rule: &str) -> IgnoreRule {
    IgnoreRule::read(rule).expect("a default rule is valid")
}

/// Conditions that must all hold, each on the field at a JSON pointer.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct IgnoreRule(Vec<(String, Condition)>);

#[derive(Clone, Debug, PartialEq)]
enum Condition {
    /// The field has this value. `None` stands for no value.
    Is(Option<String>),
    IsNot(Option<String>),
    /// The field has a value, and the field at this pointer has the same.
    SameAs(String),
}

impl IgnoreRule {
    /// The texts that [`IgnoreRule::read`] accepts, for the schema.
    pub(super) fn pattern() -> String {
        const CONDITION: &str = r#"/[^ ]+ (?:!?= (?:[^ "']+|"[^"]+")|same as /[^ ]+)"#;
        format!("^{CONDITION}(?: and {CONDITION})*$")
    }

    pub(super) fn read(mut text: &str) -> Option<IgnoreRule> {
        let mut conditions = Vec::new();
        loop {
            let (field, rest) = pointer(text)?;
            let (condition, rest) = if let Some(rest) = rest.strip_prefix(" = ") {
                value(rest).map(|(value, rest)| (Condition::Is(value), rest))?
            } else if let Some(rest) = rest.strip_prefix(" != ") {
                value(rest).map(|(value, rest)| (Condition::IsNot(value), rest))?
            } else {
                pointer(rest.strip_prefix(" same as ")?).map(|(other, rest)| (Condition::SameAs(other), rest))?
            };
            conditions.push((field, condition));
            if rest.is_empty() {
                return Some(IgnoreRule(conditions));
            }
            text = rest.strip_prefix(" and ")?;
        }
    }

    /// Why the rule probably does not match what its author means.
    pub(super) fn surprise(&self) -> Option<&'static str> {
        let mut values = BTreeMap::new();
        for (pointer, condition) in &self.0 {
            if let Condition::Is(value) = condition
                && values.insert(pointer, value).is_some_and(|other| other != value)
            {
                return Some("a field has one value, and all conditions must hold. Give each value a rule of its own");
            }
        }
        self.0.iter().find_map(|(pointer, condition)| {
            pointer_surprise(pointer).or_else(|| match condition {
                Condition::Is(value) | Condition::IsNot(value) => value_surprise(value.as_deref()?),
                Condition::SameAs(other) => pointer_surprise(other),
            })
        })
    }

    fn matches(&self, field: &impl Fn(&str) -> Option<String>) -> bool {
        self.0.iter().all(|(pointer, condition)| match (field(pointer), condition) {
            (found, Condition::Is(value)) => found == *value,
            (found, Condition::IsNot(value)) => found != *value,
            (found, Condition::SameAs(other)) => found.is_some() && found == field(other),
        })
    }
}

fn word(text: &str) -> (&str, &str) {
    text.split_at(text.find(' ').unwrap_or(text.len()))
}

fn pointer(text: &str) -> Option<(String, &str)> {
    let (pointer, rest) = word(text);
    (pointer.len() > 1 && pointer.starts_with('/')).then(|| (pointer.to_owned(), rest))
}

fn value(text: &str) -> Option<(Option<String>, &str)> {
    let (value, rest) = match (text.strip_prefix('"'), word(text)) {
        (Some(quoted), _) => quoted.split_once('"')?,
        (None, ("null", rest)) => return Some((None, rest)),
        (None, (bare, _)) if bare.contains(['"', '\'']) => return None,
        (None, bare) => bare,
    };
    (!value.is_empty()).then(|| (Some(value.to_owned()), rest))
}

impl Company {
    /// Names the rule by which an integration ignores a webhook. `field` returns the value at a JSON pointer, as a text.
    pub fn ignoring_rule(&self, integration: &str, field: impl Fn(&str) -> Option<String>) -> Option<String> {
        let integration = self.integrations.get(integration)?;
        if let Some(index) = integration.ignore.iter().flatten().position(|rule| rule.matches(&field)) {
            return Some(format!("`ignore[{index}]`"));
        }
        if integration.scheme != Scheme::Slack {
            return None;
        }
        if !integration.own_posts && is_own_slack_post(&field) {
            return Some("the default for the app's own posts".to_owned());
        }
        let takes_changes = integration.events.iter().flatten().any(|name| name == "message.message_changed");
        (!takes_changes && SLACK_PREVIEW.matches(&field)).then(|| "the default for link previews".to_owned())
    }
}

//! Reads every command, with its arguments and exit statuses, from `-h`.

use regex::Regex;

use crate::program;

/// The help text of one command.
pub(crate) struct Help {
    /// For example `crewlet config apply`.
    pub(crate) command: String,
    pub(crate) text: String,
}

/// The commands of both programs, each before its subcommands.
pub(crate) fn all() -> Vec<Help> {
    let (mut all, mut left) = (Vec::new(), vec!["loadgen".to_owned(), "crewlet".to_owned()]);
    while let Some(command) = left.pop() {
        let mut words = command.split(' ');
        let ended = program(words.next().unwrap()).args(words).arg("-h").output().unwrap();
        assert!(ended.status.success(), "{command}: {}", String::from_utf8_lossy(&ended.stderr));
        let help = Help { command, text: String::from_utf8(ended.stdout).unwrap() };
        let entries = help.entries("Commands:");
        let names = entries.iter().filter_map(|entry| entry.split('\t').next()).filter(|name| *name != "help");
        left.extend(names.rev().map(|name| format!("{} {name}", help.command)));
        all.push(help);
    }
    all
}

impl Help {
    /// The entries below a heading, each as its name, a tab, and its meaning.
    pub(crate) fn entries(&self, heading: &str) -> Vec<String> {
        let lines = self.text.lines().skip_while(|line| *line != heading).skip(1);
        let mut entries: Vec<String> = Vec::new();
        for line in lines.take_while(|line| line.starts_with(' ')) {
            let (name, meaning) = line.trim().split_once("  ").unwrap_or_else(|| (line.trim(), ""));
            match entries.last_mut() {
                Some(entry) if line.starts_with("       ") && entry.ends_with('\t') => *entry += line.trim(),
                Some(entry) if line.starts_with("       ") => *entry += &format!(" {}", line.trim()),
                _ => entries.push(format!("{name}\t{}", meaning.trim())),
            }
        }
        entries
    }

    pub(crate) fn usage(&self) -> &str {
        self.text.lines().find_map(|line| line.strip_prefix("Usage: ")).unwrap_or_default()
    }

    pub(crate) fn facts(&self) -> Vec<String> {
        let flag = Regex::new(r"^(?:(-[^ ]), )?(--[a-z0-9-]+)( <)?").unwrap();
        let mut facts = vec!["command".to_owned()];
        for entry in self.entries("Options:") {
            let found = flag.captures(&entry).unwrap_or_else(|| panic!("{}: no flag in {entry}", self.command));
            let value = if found.get(3).is_some() { " VALUE" } else { "" };
            facts.extend(
                [found.get(1), found.get(2)].iter().flatten().map(|name| format!("flag {}{value}", name.as_str())),
            );
            facts.extend(values(&entry).map(|value| format!("flag {} takes {value}", &found[2])));
        }
        for (number, entry) in (1..).zip(self.entries("Arguments:")) {
            facts.push(format!("argument {number}"));
            facts.extend(entry.starts_with('<').then(|| format!("requires argument {number}")));
            facts.extend(values(&entry).map(|value| format!("argument {number} takes {value}")));
        }
        let required = self.usage().split(' ').filter(|word| word.starts_with("--") && word.len() > 2);
        facts.extend(required.map(|name| format!("requires {name}")));
        let statuses = self.entries("Exit codes:");
        let codes = statuses.iter().filter_map(|entry| entry.split('\t').next()?.parse::<u8>().ok());
        facts.extend(codes.map(|code| format!("status {code}")));
        facts.into_iter().map(|fact| format!("{}: {fact}", self.command)).collect()
    }
}

fn values(entry: &str) -> impl Iterator<Item = &str> {
    let list = entry.split_once("[possible values: ").and_then(|(_, rest)| rest.split(']').next());
    list.into_iter().flat_map(|list| list.split(", "))
}

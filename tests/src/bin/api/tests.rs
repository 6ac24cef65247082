//! Each test changes one thing in a small crate, and lets rustdoc document both forms.

use std::process::Command;
use std::sync::LazyLock;

use serde_json::Value;

use crate::items::Items;
use crate::rules::{self, Checked};

const RELEASED: &str = "
    use serde::Serialize;
    pub use std::time::Duration;
    pub trait Keyed { type Name: Clone; }
    pub struct Record { pub key: u8 }
    impl Serialize for Record {}
    impl Keyed for Record { type Name = u8; }
    pub enum Event { Ended { code: u8 } }
    impl Serialize for Event {}
    pub struct Table<T>(T);
    impl<T> Table<T> { pub fn open() -> std::io::Error { loop {} } }
    impl From<u8> for Plain { fn from(size: u8) -> Plain { loop {} } }
    struct Own; impl From<Plain> for Own { fn from(plain: Plain) -> Own { Own } }
    pub struct Reply { pub name: String }
    impl Serialize for Reply {}
    pub enum Order { One(u8) }
    impl Serialize for Order {}
    pub struct Plain { pub size: u8 }
    pub const SLOTS: [u8; 2] = [0; 2];
    pub use inner::Lease;
    pub mod other { pub struct Reply(u8); pub fn send(reply: &Reply) {} }
    mod inner {
        pub struct Lease(bool);
        impl Lease { pub fn renew(&self, order: Option<super::Order>) -> u64 { 0 } }
    }";

fn documented(source: &str) -> Value {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("small.rs"), source).unwrap();
    std::fs::write(dir.path().join("serde.rs"), "pub trait Serialize {}").unwrap();
    let built =
        Command::new("rustc").args(["serde.rs", "--crate-type=lib", "--emit=metadata"]).current_dir(&dir).status();
    assert!(built.unwrap().success());
    let mut rustdoc = Command::new("rustdoc");
    rustdoc.args(["--extern", "serde=libserde.rmeta"]);
    rustdoc.args("small.rs --edition 2024 -o . -Z unstable-options --output-format json".split(' '));
    let ended = rustdoc.arg("--document-private-items").env("RUSTC_BOOTSTRAP", "1").current_dir(&dir).output().unwrap();
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
    serde_json::from_slice(&std::fs::read(dir.path().join("small.json")).unwrap()).unwrap()
}

fn changed(from: &str, to: &str) -> Value {
    assert!(RELEASED.contains(from), "{from}");
    documented(&RELEASED.replace(from, to))
}

fn checked(current: &Value, tolerated: &[&str]) -> Checked {
    static BEFORE: LazyLock<Value> = LazyLock::new(|| documented(RELEASED));
    rules::check(&BEFORE, current, std::slice::from_ref(current), tolerated)
}

#[track_caller]
fn assert_finds(current: Value, tolerated: &[&str], expected: &str) {
    let findings = checked(&current, tolerated).findings;
    assert!(findings.iter().any(|finding| finding.starts_with(expected)), "{expected}: {findings:?}");
}

#[test]
fn crate_with_additions_and_private_moves_passes() {
    let added = "#[non_exhaustive] pub enum New { A } pub struct Handle(u8); pub use Plain as Alias; pub fn new() {}";
    let source = RELEASED.replace("inner", "moved").replace("order:", "renamed:").replace("(bool)", "(u8)");
    let Checked { compared, findings, .. } = checked(&documented(&(source + added)), &[]);
    assert!(compared > 10 && findings.is_empty(), "{compared}: {findings:?}");
}

#[test]
fn changed_type_is_found() {
    for (from, to, path) in [
        ("Option<super::Order>", "Option<super::Plain>", "Lease::renew"),
        ("-> u64", "-> u32", "Lease::renew"),
        ("name: String", "name: Box<str>", "Reply::name"),
        ("One(u8)", "One(u16)", "Order::One::0"),
        ("[u8; 2] = [0; 2]", "[u8; 3] = [0; 3]", "SLOTS"),
        ("io::Error", "fmt::Error", "Table::open"),
        ("impl<T>", "impl<T: Copy>", "Table"),
        ("Name: Clone", "Name: Copy", "Keyed::Name"),
        ("Name = u8", "Name = u16", "Record"),
        ("From<u8> for Plain { fn from(size: u8)", "From<i8> for Plain { fn from(size: i8)", "Plain"),
    ] {
        assert_finds(changed(from, to), &[], &format!("small::{path}: its types differ"));
    }
}

#[test]
fn removed_export_of_another_crate_is_found() {
    assert_finds(changed("pub use std::time::Duration;", ""), &[], "small::Duration: it is gone");
}

#[test]
fn conversion_into_a_private_type_may_go() {
    let current = changed("impl From<Plain> for Own { fn from(plain: Plain) -> Own { Own } }", "");
    assert_eq!(checked(&current, &[]).findings, [] as [&str; 0]);
}

#[test]
fn new_exhaustive_type_is_found() {
    for added in ["pub enum New { A }", "pub struct New { pub a: u8 }"] {
        assert_finds(documented(&format!("{RELEASED} {added}")), &[], "small::New: a new public type needs");
    }
}

#[test]
fn tolerated_field_of_a_reply_is_hidden() {
    for (from, to, path) in [
        ("pub name: String", "pub name: String, pub more: u8", "small::Reply::more"),
        ("code: u8 }", "code: u8, more: u8 }", "small::Event::Ended::more"),
        ("code: u8 }", "code: u8 }, More", "small::Event::More"),
    ] {
        let current = changed(from, to);
        let Checked { findings, without_tolerated, .. } = checked(&current, &[path, "other::A::b"]);
        assert_eq!(findings, [] as [&str; 0]);
        let has = |documented| Items::of(documented).by_path.contains_key(path);
        assert!(has(&current) && !has(&without_tolerated), "{path}");
    }
}

#[test]
fn other_addition_is_not_tolerated() {
    for (from, to, path, why) in [
        ("One(u8)", "One(u8), Two", "Order::Two", "small::Lease::renew accepts its type"),
        ("pub size: u8", "pub size: u8, pub more: u8", "Plain::more", "its type describes no file"),
        ("pub key: u8", "pub key: u8, pub more: u8", "Record::more", "the functions of small::Keyed accept"),
        ("", "", "Reply::name", "the release has it already"),
        ("", "", "Reply::typo", "the crate has no such"),
    ] {
        let path = format!("small::{path}");
        assert_finds(changed(from, to), &[&path], &format!("{path}: cannot be tolerated: {why}"));
    }
}

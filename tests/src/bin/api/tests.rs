//! Each test changes one thing in a small crate, and lets rustdoc document both forms.

use std::process::Command;

use serde_json::Value;

use crate::items::Items;
use crate::rules;

const RELEASED: &str = "
    pub trait Serialize {}
    pub struct Reply { pub name: String }
    impl Serialize for Reply {}
    pub enum Order { One(u8) }
    impl Serialize for Order {}
    pub struct Plain { pub size: u8 }
    pub const SLOTS: [u8; 2] = [0; 2];
    pub use inner::Lease;
    mod inner {
        pub struct Lease(bool);
        impl Lease { pub fn renew(&self, order: Option<super::Order>) -> u64 { 0 } }
    }";

fn documented(source: &str) -> Value {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("small.rs"), source).unwrap();
    let mut rustdoc = Command::new("rustdoc");
    rustdoc.args("small.rs --edition 2024 -o . -Z unstable-options --output-format json".split(' '));
    let ended = rustdoc.arg("--document-private-items").env("RUSTC_BOOTSTRAP", "1").current_dir(&dir).output().unwrap();
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
    serde_json::from_slice(&std::fs::read(dir.path().join("small.json")).unwrap()).unwrap()
}

fn changed(from: &str, to: &str) -> Value {
    assert!(RELEASED.contains(from), "{from}");
    documented(&RELEASED.replace(from, to))
}

#[track_caller]
fn assert_finds(mut current: Value, tolerated: &[&str], expected: &str) {
    let (_, findings) = rules::check(&documented(RELEASED), &mut current, tolerated);
    assert!(matches!(findings.as_slice(), [only] if only.starts_with(expected)), "{expected}: {findings:?}");
}

#[test]
fn crate_with_additions_and_private_moves_passes() {
    let added = "#[non_exhaustive] pub enum New { A } pub struct Handle(u8); pub use Plain as Alias; pub fn new() {}";
    let source = RELEASED.replace("inner", "moved").replace("order:", "renamed:").replace("(bool)", "(u8)");
    let (compared, findings) = rules::check(&documented(RELEASED), &mut documented(&(source + added)), &[]);
    assert_eq!((compared, findings), (5, Vec::new()));
}

#[test]
fn changed_type_is_found() {
    for (from, to, path) in [
        ("Option<super::Order>", "Option<super::Plain>", "Lease::renew"),
        ("-> u64", "-> u32", "Lease::renew"),
        ("name: String", "name: Box<str>", "Reply::name"),
        ("One(u8)", "One(u16)", "Order::One::0"),
        ("[u8; 2] = [0; 2]", "[u8; 3] = [0; 3]", "SLOTS"),
    ] {
        assert_finds(changed(from, to), &[], &format!("small::{path}: its types differ"));
    }
}

#[test]
fn new_exhaustive_type_is_found() {
    for added in ["pub enum New { A }", "pub struct New { pub a: u8 }"] {
        assert_finds(documented(&format!("{RELEASED} {added}")), &[], "small::New: a new public type needs");
    }
}

#[test]
fn tolerated_field_of_a_reply_is_hidden() {
    let mut current = changed("pub name: String", "pub name: String, pub more: u8");
    let (_, findings) = rules::check(&documented(RELEASED), &mut current, &["small::Reply::more", "other::A::b"]);
    assert_eq!(findings, [] as [&str; 0]);
    let left = Items::of(&current).by_path;
    assert!(left.contains_key("small::Reply::name") && !left.contains_key("small::Reply::more"));
}

#[test]
fn other_addition_is_not_tolerated() {
    for (from, to, path, why) in [
        ("One(u8)", "One(u8), Two", "Order::Two", "small::Lease::renew accepts its type"),
        ("pub size: u8", "pub size: u8, pub more: u8", "Plain::more", "its type describes no file"),
        ("", "", "Reply::name", "the release has it already"),
        ("", "", "Reply::typo", "the crate has no such"),
    ] {
        let path = format!("small::{path}");
        assert_finds(changed(from, to), &[&path], &format!("{path}: cannot be tolerated: {why}"));
    }
}

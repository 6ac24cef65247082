//! Runs every example to its end.

use std::path::Path;
use std::process::Command;

#[test]
fn every_example_runs_to_its_end() {
    let tests = std::env::current_exe().expect("this test");
    let built = tests.ancestors().nth(2).expect("the target's directory").join("examples");
    let sources = std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("examples")).expect("the examples");
    let files = sources.map(|source| source.expect("an example").path()).filter(|path| path.is_file());
    let names = files.map(|path| path.file_stem().expect("a name").to_owned());
    let mut ran = 0;
    for name in names {
        let output = Command::new(built.join(&name)).output().expect("it is built with the tests");
        let (printed, told) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success() && !printed.is_empty(), "{}: {printed}{told}", name.display());
        ran += 1;
    }
    assert_eq!(ran, 8);
}

//! What `crewlet init` writes, and what it refuses.

use std::os::unix::fs::PermissionsExt;

use super::*;

#[tokio::test]
async fn files_are_private_and_valid_and_no_run_loses_one() {
    let made = Made::new("730d").await;
    let (first, ca_key) =
        (fs::read(made.path("n1/node.pem")).unwrap(), fs::read(made.path("operator/ca.key")).unwrap());
    made.init(&["--add", "w1=127.0.0.4:7000,w1.example.com"]).await;
    made.init(&["--renew"]).await;
    let mut contents = Vec::new();
    for host in ["n1", "n2", "n3", "w1"] {
        let (exit, told) = crewlet(&["check", text(&made.path(host).join("node.toml"))]).await;
        assert!(exit == 0 && told.lines().count() == 1, "{told}");
        for file in fs::read_dir(made.path(host)).unwrap().map(Result::unwrap) {
            assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600, "{file:?}");
            contents.push(fs::read(file.path()).unwrap());
        }
    }
    assert!(
        !contents.contains(&ca_key)
            && contents.contains(&first)
            && fs::read(made.path("n1/node.pem")).unwrap() != first
    );
    assert!(fs::read_to_string(made.path("w1/crewlet.service")).unwrap().contains("run /var/lib/crewlet/node.toml"));

    for (below, args, status, words) in [
        ("", "a=h1 b=h2 c=h3", 3, "not empty"),
        ("", "--add N1=h4", 2, "is taken"),
        ("", "--rename fleet", 2, "already"),
        ("new", "--renew", 1, "fleet.json"),
        ("new", "a=h1 b=h2", 2, "three or five"),
        ("new", "a=h1 b=h1:7000 c=h3", 2, "h1:8080 is used twice"),
        ("new", "a=h1 b=h2 operator=h3", 2, "is taken"),
        ("new", "a=h1 b=h2 ../c=h3", 2, "a letter or digit"),
        ("new", "a=h1 b=h2 c=0.0.0.0", 2, "not the name"),
        ("new", "a=h1 b=h2 c=127.0.0.1", 2, "loopback"),
        ("six", "a=fd00::1 b=[fd00::2] c=[fd00::3]:7000", 0, "six/c/node.toml"),
    ] {
        let (exit, told) =
            crewlet(&Vec::from_iter(["init", text(&made.path(below))].into_iter().chain(args.split(' ')))).await;
        assert!(exit == status && told.contains(words) && !made.path("new").exists(), "{args}: {exit} {told}");
    }
    assert_eq!(crewlet(&["check", text(&made.path("six/c/node.toml"))]).await.1.lines().count(), 1);
}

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
        ("new", "a=h1 b=h2 c=h3 --client-port 6222", 2, "--client-port 6222 is also"),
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

#[tokio::test]
async fn added_node_has_the_edited_settings_and_the_address_of_a_removed_one() {
    let made = Made::new("1d").await;
    made.init(&["--add", "w1=127.0.0.4"]).await;
    for (id, words) in [("n3", "is a member"), ("../n1", "has no node")] {
        assert!(made.fleet.run_init(&["--remove", id]).await.unwrap_err().to_string().contains(words));
    }
    let read = |path: &str| fs::read_to_string(made.path(path)).unwrap();
    let edited =
        read("n1/node.toml").replace("\"n3\"", "\"n9\"") + "[[secrets.keys]]\nid = 'k'\nmaterial_file = './k'\n";
    let key = format!("{}=", "E".repeat(43));
    for (name, text) in [("node.toml", &*edited), ("k", &key), ("cluster-secret", "a secret after its rotation")] {
        fs::write(made.path("n1").join(name), text).unwrap();
    }
    for (args, words) in [(["--remove", "n3"], "is a member"), (["--add", "n9=127.0.0.9"], "has the host 127.0.0.3")] {
        assert!(made.fleet.run_init(&args).await.unwrap_err().to_string().contains(words));
    }
    fs::write(made.path("n2/node.toml"), read("n2/node.toml").replace("\"n3\"", "\"n9\"")).unwrap();
    for args in [
        ["--remove", "w1"],
        ["--add", "w2=127.0.0.4"],
        ["--remove", "n3"],
        ["--add", "n9=127.0.0.3"],
        ["--rename", "next"],
    ] {
        made.init(&args).await;
    }
    let cluster = &toml::from_str::<toml::Table>(&read("n9/node.toml")).unwrap()["stream"]["cluster"];
    assert_eq!(
        cluster["peers"]["n9"].as_str().unwrap(),
        format!("127.0.0.3:{}", cluster["port"].as_integer().unwrap())
    );
    for (id, is_member) in [("w2", false), ("n9", true)] {
        let file = format!("{id}/node.toml");
        let (exit, told) = crewlet(&["check", text(&made.path(&file))]).await;
        assert!(exit == 0 && told.lines().count() == 1, "{told}");
        assert!(read(&file).contains("secrets.keys") && read(&file).contains("[backup]") == is_member);
        assert_eq!(read(&format!("{id}/cluster-secret")), read("n1/cluster-secret"));
    }
}

#[tokio::test]
async fn moved_variables_reach_the_second_member_while_the_first_is_frozen() {
    let made = Made::new("1d").await;
    let (node, moved) = (made.start(2), made.path("moved"));
    node.logged("http_listening", 1).await;
    let first = made.start(1);
    first.logged("http_listening", 1).await;
    first.signal(Signal::STOP);
    fs::rename(made.path("operator"), &moved).unwrap();
    fs::remove_file(moved.join("fleet.json")).unwrap();
    let expect = async |command: &str, answers: bool| {
        let script = format!(r#"cd "$1" && . ./env && cd / && {command}"#);
        let (_, told) = kit::run("sh", &["-c", &script, "sh", text(&moved), crate::CREWLET], &[], "").await;
        assert_eq!(told.contains("the node waits for"), answers, "{command}: {told}");
    };
    expect(r#""$2" fleet"#, true).await;
    expect(r#"CREWLET_API=https://127.0.0.1:1 "$2" fleet"#, false).await;
    first.signal(Signal::KILL);
    expect(r#""$2" fleet --api "$CREWLET_API""#, false).await;
    expect(r#""$2" seats --api "$CREWLET_API" log ada"#, false).await;
    expect(r#""$2" seats log ada"#, true).await;
    expect(r#""$2" fleet --api "$CREWLET_API" --api-nodes "$CREWLET_API_NODES""#, true).await;
}

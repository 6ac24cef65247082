//! Node files that are wrong, and where a node's secrets come from.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crewlet::config::{Broker, Settings};
use tempfile::TempDir;

struct Files {
    dir: TempDir,
}

impl Files {
    fn new() -> Files {
        Files { dir: tempfile::tempdir().unwrap() }
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.dir.path().join(name), text).unwrap();
    }

    /// Reads a node file. `HOME` is the directory, and `KEY` has a value.
    fn load(&self, name: Option<&str>) -> Result<Settings, String> {
        let file = name.map(|name| self.dir.path().join(name));
        let variables = |name: &str| match name {
            "HOME" => Some(self.dir.path().into()),
            "KEY" => Some("hush".into()),
            _ => None,
        };
        Settings::load(file.as_deref(), &variables)
            .map_err(|error| error.to_string().replace(&format!("{}/", self.dir.path().display()), ""))
    }
}

#[test]
fn seat_ttl_below_four_lease_ttls_is_refused() {
    let files = Files::new();
    for (seconds, is_short) in [(179, true), (180, false)] {
        files.write("a.toml", &format!("coordination.seat_ttl_seconds = {seconds}\n"));
        let mistake = files.load(Some("a.toml")).err().unwrap_or_default();
        assert_eq!(mistake.contains("at least 180: four times"), is_short, "{mistake}");
    }
}

#[test]
fn each_mistake_has_its_message() {
    let files = Files::new();
    files.write("empty", "\n");
    for (name, text, told) in [
        ("a.toml", "[api]\nport = 8080\nport = 1\n", "a.toml: line 3, column 1: duplicate key"),
        ("a.toml", "[api\n", "a.toml: line 1, column 5: unclosed table, expected `]`"),
        (
            "a.toml",
            "[[secrets.keys]]\nid = \"a\"\nmaterial = hush\n",
            "a.toml: line 3, column 12: string values must be quoted, expected literal string",
        ),
        ("a.yaml", "api: {port: 1, port: 2}\n", "a.yaml: line 1, column 16: api.port: duplicate key"),
        ("a.toml", " \n", "a.toml: line 1, column 1: the node file is empty; for the defaults, name no file"),
        ("a.yaml", "", "a.yaml: line 1, column 1: the node file is empty; for the defaults, name no file"),
        (
            "a.toml",
            "```toml\nnode.id = 'a'\n```\n",
            "a.toml: line 1, column 8: key with no value, expected `=`; remove the Markdown fence",
        ),
        ("a.ini", "", "a.ini: the name of a node file ends with .toml, .yaml, .yml or .json"),
        (
            "a.toml",
            "nod = 1\n[stream]\ntyp = \"nats\"\n[api]\nport = 80800\n",
            "a.toml:\n  line 1, column 1: nod: unknown key; did you mean node?\n  \
             line 3, column 1: stream.typ: unknown key; did you mean type?\n  \
             line 5, column 1: api.port = 80800: a whole number from 0 to 65535",
        ),
        (
            "a.yaml",
            "secrets: {keys: [{id: a, material: '${KEY}'}, {id: b, material: '${NONE}'}]}\napi: {auth: {tokens: [{id: a, token_file: empty}]}}\n",
            "a.yaml:\n  \
             line 1, column 26: secrets.keys[0].material: 32 bytes in base64, as `crewlet secrets keygen` prints them\n  \
             line 1, column 55: secrets.keys[1].material: ${NONE} is not set\n  \
             line 2, column 31: api.auth.tokens[0].token_file = \"empty\": the file is empty",
        ),
        (
            "a.yaml",
            "stream: {type: nats, urls: ['nats://ann:${KEY}@']}\n",
            "a.yaml: line 1, column 22: stream.urls: invalid NATS URL \"nats://***@\": NATS server URL is invalid: empty host",
        ),
    ] {
        files.write(name, text);
        let error = files.load(Some(name)).map(drop).unwrap_err();
        assert_eq!(error, told);
        assert!(!error.contains("hush"));
    }
    assert!(files.load(Some("none.toml")).map(drop).unwrap_err().starts_with("none.toml: No such file"));
}

#[test]
fn token_is_made_once_and_only_its_owner_reads_it() {
    let files = Files::new();
    let path = files.load(None).unwrap().api.unwrap().own_token.unwrap();
    let token = fs::read_to_string(&path).unwrap();
    assert_eq!((token.len(), path.metadata().unwrap().permissions().mode() & 0o777), (65, 0o600));
    files.load(None).unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), token);
}

#[test]
fn default_id_in_a_cluster_is_generated_unless_the_node_was_node_0() {
    let files = Files::new();
    let id_of = |name: &str, member: &str| {
        let peers = format!("{{{member} = '127.0.0.1:1', n2 = '127.0.0.1:2', n3 = '127.0.0.1:3'}}");
        let cluster = format!("{{name = 'fleet', secret = 'a long secret that the nodes share', peers = {peers}}}");
        files.write(
            "a.toml",
            &format!("store.path = '{name}.db'\nstream = {{store_dir = '{name}', cluster = {cluster}}}"),
        );
        files.load(Some("a.toml")).unwrap().node
    };
    let generated = id_of("a", "n1");
    assert_ne!(generated, id_of("b", "n1"));
    assert_eq!(generated, id_of("a", "node-0"));
    assert_eq!(id_of("grown", "node-0"), "node-0");
    fs::create_dir(files.dir.path().join("earlier")).unwrap();
    files.write("earlier/owner", "node node-0 of cluster fleet\n");
    assert_eq!(id_of("earlier", "n1"), "node-0");
}

#[test]
fn paths_begin_at_the_file_and_defaults_in_the_users_directory() {
    let files = Files::new();
    files.write("a.toml", "[store]\npath = \"data/node.db\"\n[stream]\nstore_dir = \"\"\n[node]\nid = \"n1\"\n");
    let settings = files.load(Some("a.toml")).unwrap();
    let (home, Broker::Embedded(broker)) = (files.dir.path(), settings.broker) else { panic!("the default broker") };
    assert_eq!((settings.store, broker.directory), (home.join("data/node.db"), None));
    assert_eq!((&*settings.node, &*broker.name), ("n1", "n1"));
    let settings = files.load(None).unwrap();
    assert!(settings.store.starts_with(home) && settings.node == "node-0");
    let Err(homeless) = Settings::load(None, &|_| None) else { panic!("there is no place for data") };
    assert!(homeless.to_string().contains("store.path: missing, and neither XDG_DATA_HOME nor HOME"), "{homeless}");
}

#[test]
fn member_listens_at_the_port_of_its_own_entry() {
    let files = Files::new();
    let peers = "n1: '127.0.0.1:7001', n2: '127.0.0.1:7002', n3: '127.0.0.1:7003'";
    files.write("secret", "a secret of the fleet\n");
    files.write(
        "a.yaml",
        &format!("node: {{id: n2}}\nstream: {{cluster: {{name: c, secret_file: secret, peers: {{{peers}}}}}}}\n"),
    );
    let Broker::Embedded(broker) = files.load(Some("a.yaml")).unwrap().broker else { panic!("the default broker") };
    let cluster = broker.cluster.unwrap();
    assert_eq!(
        (cluster.listen.to_string(), cluster.secret.expose()),
        ("127.0.0.1:7002".to_owned(), "a secret of the fleet")
    );
    assert!(broker.directory.unwrap().starts_with(Path::new(files.dir.path())));
}

#[test]
fn node_file_of_the_cluster_guide_is_read() {
    let guide = include_str!("../../../../docs/operating/deploy.md");
    let shown = guide.split("```toml\n").nth(1).unwrap().split("```").next().unwrap();
    let files = Files::new();
    files.write("node.toml", &shown.replace("${CLUSTER_SECRET}", "${KEY}"));
    let Broker::Embedded(broker) = files.load(Some("node.toml")).unwrap().broker else { panic!("the default broker") };
    assert!(broker.cluster.unwrap().peers.contains_key(&broker.name));
}

#[test]
fn default_store_dir_is_the_one_that_has_the_nodes_records() {
    let (local, moved) = ("coordination.type = 'local'\n", "store.path = 'node.db'\n");
    let (both, own, shared) = (format!("{local}{moved}"), "node.db.broker", "data/crewlet/broker");
    for (toml, existing, want) in [
        (&*both, &[shared][..], Some(own)),
        (&both, &["format-2/node.db", shared], None),
        (&both, &["format-3/node.db", shared], None),
        (&both, &["format-3/node.db.key", shared], None),
        (&format!("{both}stream.store_dir = '{shared}'\n"), &["format-3/node.db", shared], Some(shared)),
        (&both, &["format-3/node.db"], Some(own)),
        (&both, &["format-3/node.db", own, shared], Some(own)),
        (moved, &[own, shared], Some(own)),
        (moved, &[], Some(shared)),
        (local, &[], Some(shared)),
    ] {
        let files = Files::new();
        let path = |name: &str| files.dir.path().join(name);
        for name in existing {
            let sample = Path::new("../../tests/released/data").join(name);
            if sample.is_file() {
                fs::copy(&sample, files.dir.path().join(sample.file_name().unwrap())).unwrap();
            } else {
                fs::create_dir_all(path(name)).unwrap();
            }
        }
        files.write("node.toml", toml);
        let variables = |name: &str| (name == "XDG_DATA_HOME").then(|| path("data").into());
        let loaded = Settings::load(Some(&path("node.toml")), &variables);
        let Some(want) = want else {
            let told = loaded.map(drop).unwrap_err().to_string();
            assert!(told.contains("stream.store_dir: the node's data may be in") && told.contains(shared), "{told}");
            assert!(!path(own).exists(), "a refusal must not record a choice");
            continue;
        };
        let Broker::Embedded(broker) = loaded.unwrap().broker else { panic!("{toml}: no broker") };
        assert_eq!((broker.directory, path(own).exists()), (Some(path(want)), want == own), "{toml} with {existing:?}");
    }
}

//! What a node makes of its file: references, `~`, secrets, and limits.

use crewlet::config::Broker;
use crewlet_cluster::broker::NodeSettings;
use engine::broker::Auth;

use super::*;

const SECRET: &str = "a secret of the fleet";
const CLUSTER: &str =
    "[stream.cluster]\nname = 'c'\npeers = {a = '127.0.0.1:1', b = '127.0.0.2:1', c = '127.0.0.3:1'}\n";

fn embedded(settings: Settings) -> NodeSettings {
    let Broker::Embedded(broker) = settings.broker else { panic!("the default broker") };
    *broker
}

fn key_file() -> String {
    format!("[[secrets.keys]]\nid = 'k'\nmaterial = '{}'\n", base64_simd::STANDARD.encode_to_string([7; 32]))
}

fn refusal(loaded: Result<Settings, String>) -> String {
    loaded.map(drop).unwrap_err()
}

/// `${DATA}` and `~` in paths, `${ZONE}` in a label, and references in an id, a host and a port.
#[test]
fn references_and_home_are_expanded() {
    let files = Files::new();
    files.write("home/token", "hush\n");
    let toml = "node = {id = 'n-${N}', labels = {zone = '${ZONE}', price = '$${5}', path = '~/x'}}\n\
                store.path = '${DATA}/node.db'\nstream.store_dir = '~/broker'\n\
                api = {host = '${HOST}', port = '${PORT}', auth.tokens = [{id = 'a', token_file = '~/token'}]}\n";
    let mut variables = [("DATA", "/srv/data\r"), ("ZONE", "eu-1\n"), ("N", "7"), ("HOST", "::1"), ("PORT", "81\r\n")];
    let settings = files.load("node.toml", toml, &variables).unwrap();
    let labels: Vec<_> = settings.about.labels.values().map(String::as_str).collect();
    assert_eq!((&*settings.node, labels), ("n-7", vec!["~/x", "${5}", "eu-1"]));
    assert_eq!(settings.api.as_ref().map(|api| (&*api.host, api.port)), Some(("::1", 81)));
    assert_eq!(settings.store, Path::new("/srv/data/node.db"));
    assert_eq!(embedded(settings).directory, Some(files.path("home/broker")));
    // No shell has expanded the value of a unit's `Environment=`.
    variables[0].1 = "~/data";
    assert_eq!(files.load("node.toml", toml, &variables).unwrap().store, files.path("home/data/node.db"));
}

/// An unset variable, an empty one, a shell's default value, and a switch in the place of a path.
#[test]
fn reference_without_a_value_is_refused_by_name_and_makes_nothing() {
    let files = Files::new();
    let yaml = "store:\n  path: ${DATA}/node.db\nnode:\n  labels:\n    zone: ${ZONE}\nstream:\n  store_dir: ${D:-/x}\n";
    assert_eq!(
        refusal(files.load("node.yaml", yaml, &[("ZONE", "\r")])),
        "node.yaml:\n  line 2, column 3: store.path: ${DATA} is not set\n  \
         line 5, column 5: node.labels.zone: ${ZONE} is not set\n  \
         line 7, column 3: stream.store_dir: a text in which ${NAME} names a variable, and $${ stands for ${ itself"
    );
    assert!(refusal(files.load("node.yaml", "stream: {store_dir: no}", &[])).contains("a path, not a switch"));
    assert_eq!(fs::read_dir(files.0.path()).unwrap().count(), 1, "only the file itself");
}

/// The directories `${DATA}` and `~` beside the file, and one whose name ends in CR.
#[tokio::test]
async fn data_under_the_literal_name_stops_the_start_and_is_named() {
    let (files, toml) = (Files::new(), "store.path = '${DATA}/node.db'\nstream.store_dir = '~/broker'\n");
    let (database, data) = (files.write("${DATA}/node.db", ""), files.path("data"));
    files.write("~/broker/lock", "");
    for variables in [&[][..], &[("DATA", text(&data))]] {
        let told = refusal(files.load("node.toml", toml, variables));
        assert!(told.contains("store.path: the node's data may be in \"${DATA}/node.db\""), "{told}");
        assert!(told.contains("may be in \"~/broker\"") && told.contains("to \"home/broker\""), "{told}");
    }
    assert!(!data.exists() && !files.path("home").exists(), "a refused start makes nothing");
    let (exit, output) = files.check(toml, &[("DATA", text(&data))]).await;
    assert!(exit == 2 && output.contains("to \"data/node.db\""), "{output}");

    fs::remove_dir_all(files.path("~")).unwrap();
    fs::remove_file(&database).unwrap();
    files.write("${DATA}/node.db.key", key_file());
    let load = || files.load("node.toml", toml, &[("DATA", text(&data))]);
    assert!(refusal(load()).contains("may be in"), "the key of a deleted database is data too");
    fs::rename(files.path("${DATA}"), &data).unwrap();
    assert_eq!(load().unwrap().keyring.key_ids(), ["k"]);

    let with_cr = format!("{}\r", text(&data));
    let load = || files.load("node.toml", "api.port = 0", &[("XDG_DATA_HOME", &with_cr)]);
    assert_eq!(load().unwrap().store, files.path("data/crewlet/node.db"));
    files.write("data\r/crewlet/node.db", "");
    let told = refusal(load());
    assert!(told.contains("XDG_DATA_HOME has a newline") && told.contains("to \"data/crewlet\""), "{told}");
}

/// A cluster's secret and a key in files with CRLF, a byte order mark or UTF-16, and in variables that end in CR or LF.
#[test]
fn secret_as_saved_is_the_clean_one() {
    let files = Files::new();
    let secret = |key: &str, variables: &[(&str, &str)]| {
        let toml = format!("secrets.keys = [{{id = 'k', material_file = 'key'}}]\n{CLUSTER}{key}\n");
        let settings = files.load("node.toml", toml, variables).unwrap();
        let sealed = settings.keyring.seal("test", b"text").unwrap();
        (embedded(settings).cluster.unwrap().secret.expose().to_owned(), sealed)
    };
    let material = base64_simd::STANDARD.encode_to_string([7; 32]);
    let clean = crewlet_state::seal::Key { id: "k".into(), material: material.clone().into() };
    let clean = crewlet_state::seal::Keyring::new(&[clean], None).unwrap();
    for way in WAYS {
        files.write("secret", way.bytes(&format!("{SECRET}\n")));
        files.write("key", way.bytes(&format!("{material}\n")));
        let (read, sealed) = secret("secret_file = 'secret'", &[]);
        assert_eq!((&*read, &clean.open("test", &sealed).unwrap()[..]), (SECRET, &b"text"[..]), "{way:?}");
    }
    for (before, after) in [("", "\r"), ("", "\n"), ("", "\r\n"), ("\u{feff}", "")] {
        assert_eq!(secret("secret = '${S}'", &[("S", &format!("{before}{SECRET}{after}"))]).0, SECRET);
    }
    assert_eq!(secret("secret = \"${S}\\n\"", &[("S", SECRET)]).0, format!("{SECRET}\n"), "the file's text is exact");
}

/// A password whose variable ends in CR, and an id whose variable does.
#[test]
fn variable_with_a_line_end_is_the_clean_one() {
    let toml = "stream = {type = 'nats', urls = ['${URL}/']}";
    let variables = [("URL", "nats://ann:hush@127.0.0.1\r"), ("CREWLET_NODE_ID", "n1\r")];
    let settings = Files::new().load("node.toml", toml, &variables).unwrap();
    let Broker::External(access) = settings.broker else { panic!("it is external") };
    assert!(matches!(access.auth(), Auth::Password { password, .. } if password.expose() == "hush"));
    assert_eq!((&*settings.node, &*access.urls()[0]), ("n1", "nats://127.0.0.1"));
}

/// The key file of a lone node, put back with an editor.
#[test]
fn key_file_as_saved_is_read() {
    for way in WAYS {
        let files = Files::new();
        files.write("node.db.key", way.bytes(&key_file()));
        assert_eq!(files.load("node.toml", "store.path = 'node.db'", &[]).unwrap().keyring.key_ids(), ["k"], "{way:?}");
    }
}

/// A secret's file in Latin-1, one just below its limit, and /dev/zero.
#[test]
fn unusable_secret_file_is_named_with_its_cause() {
    let files = Files::new();
    let load =
        |file: &str| files.load("node.toml", format!("api.auth.tokens = [{{id = 'a', token_file = '{file}'}}]"), &[]);
    files.write("latin", b"hush-\xe9");
    let told = refusal(load("latin"));
    assert!(told.contains("token_file = \"latin\": line 1, column 6") && told.contains("UTF-8"), "{told}");
    assert!(!told.contains("hush"), "{told}");
    files.write("large", "a".repeat(1 << 20));
    assert!(load("large").is_ok());
    assert!(refusal(load("/dev/zero")).ends_with("\"/dev/zero\": the input is larger than the limit of 1 MiB"));
}

/// A node file just below its size, and one without an end.
#[test]
fn node_file_has_a_size_limit() {
    let files = Files::new();
    assert_eq!(
        files.load("node.toml", format!("node.id = 'a'\n#{}", "-".repeat((4 << 20) - 15)), &[]).unwrap().node,
        "a"
    );
    std::os::unix::fs::symlink("/dev/zero", files.path("zero.toml")).unwrap();
    let told = Settings::load(Some(&files.path("zero.toml")), &|_| None).map(drop).unwrap_err().to_string();
    assert!(told.ends_with("zero.toml: the input is larger than the limit of 4 MiB"), "{told}");
}

/// A label of 70,000 characters, from the file and from a variable; and 10,000 mistakes.
#[test]
fn refusal_of_a_large_file_is_short() {
    let (files, long) = (Files::new(), "a".repeat(70_000));
    for written in [&*long, "${LONG}"] {
        let told = refusal(files.load("node.toml", format!("node.labels.a = '{written}'"), &[("LONG", &long)]));
        assert!(told.ends_with("at most 1024 bytes, and it has 70000") && told.len() < 300, "{told}");
    }
    let unknown: String = (0..10_000).map(|index| format!("key{index} = 1\n")).collect();
    let told = refusal(files.load("node.toml", unknown, &[]));
    assert!(told.lines().count() == 102 && told.ends_with("and 9900 more"), "{told}");
}

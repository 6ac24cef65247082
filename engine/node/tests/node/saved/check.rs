//! `crewlet check` on node files, the warnings of a node file, and its schema.

use serde_json::{Value, json};

use super::*;

const PEERS: &str = "peers = {n1 = '127.0.0.1:1', n2 = '127.0.0.2:1', n3 = '127.0.0.3:1'}";

/// A user's CI has neither the variables nor the secret files of a node.
#[tokio::test]
async fn what_the_machine_lacks_is_a_warning_and_nothing_is_made() {
    let files = Files::new();
    let member = "node.id = '${ID}'\nstore.path = '${DATA}/node.db'\nlogging.level = '${LEVEL}'\n\
        secrets.keys = [{id = 'k', material = '${KEY}'}]\n\
        api = {port = '${PORT}', tls = {certificate = 'a.pem', key = 'a.key'}}\n\
        [stream.cluster]\nname = 'c'\nsecret_file = 'secret'\npeers = {a = '${A}', b = '${B}:1', c = '127.0.0.1:1'}\n\
        tls = {certificate = '${DATA}/b.pem', key = 'b.key', ca = 'ca.pem'}\n";
    let client =
        "[stream]\ntype = 'nats'\nurls = ['${URL}']\nauth.nkey_seed_file = '${DATA}/seed'\ntls.ca = 'ca.pem'\n";
    for (toml, warnings) in [(member, 12), (client, 3), ("node.id = 'a'", 0)] {
        let (exit, output) = files.check(toml, &[]).await;
        let counts = ["warning: ", "; the node needs it"].map(|words| output.matches(words).count());
        assert_eq!((exit, counts), (0, [warnings; 2]), "{output}");
    }
    assert_eq!(fs::read_dir(files.0.path()).unwrap().count(), 1, "only the file itself");
}

/// The node would stop at such a file, so `check` must not pass it.
#[tokio::test]
async fn certificate_with_a_byte_order_mark_is_a_problem() {
    let files = Files::new();
    files.write("ca.pem", "\u{feff}-----BEGIN CERTIFICATE-----\n");
    let member = format!(
        "[stream.cluster]\nname = 'c'\nsecret = '${{UNSET}}'\n{PEERS}\ntls = {{certificate = 'a.pem', key = 'a.key', ca = 'ca.pem'}}\n"
    );
    let external = "[stream]\ntype = 'nats'\nurls = ['tls://127.0.0.1:1']\ntls.ca = 'ca.pem'\n";
    for toml in [&*member, external] {
        let (exit, output) = files.check(toml, &[]).await;
        let is_named = |line: &str| line.contains("byte order mark") && !line.contains("warning: ");
        assert!(exit == 2 && output.lines().any(is_named), "{output}");
    }
}

/// Mistakes that a node would meet one after the other: in its file, its keys, its log and its broker.
#[tokio::test]
async fn mistakes_of_every_step_are_problems_with_their_place() {
    let toml = "logging.level = 'engine=loud'\nsecrets.keys = [{id = 'k', material = 'hush'}]\nstream.prefix = 'p'\n\
                [stream.cluster]\nname = 'c'\nsecret = '${UNSET}'\n";
    let (exit, output) = Files::new().check(&format!("{toml}{}", PEERS.replace("0.2:", "0.1:")), &[]).await;
    let begins = ["1:9: logging.level: ", "2:28: secrets.keys[0].material: 32 bytes", "3:8: stream.prefix: only for"];
    let begins =
        begins.into_iter().chain(["6:1: warning: stream.cluster.secret: ", "7:1: stream.cluster.peers: every"]);
    assert_eq!((exit, output.lines().count()), (2, 5), "{output}");
    assert!(
        output.lines().zip(begins).all(|(line, begin)| line.starts_with(&format!("node.toml:{begin}"))),
        "{output}"
    );
    assert!(!output.contains("hush"));
}

/// An unknown key beside a wrong log filter, a short key, and three replicas on a lone broker.
#[tokio::test]
async fn mistake_in_one_section_hides_none_in_the_others() {
    let toml = "node.zone = 'a'\nlogging.level = 'verbose'\nsecrets.keys = [{id = 'k', material = 'hush'}]\n\
                stream.replicas = 3\n";
    let (exit, output) = Files::new().check(toml, &[]).await;
    let places: Vec<_> = output.lines().map(|line| line.split(": ").nth(1).unwrap()).collect();
    let keys = ["node.zone", "logging.level", "secrets.keys[0].material", "stream.replicas"];
    assert_eq!((exit, places), (2, keys.to_vec()), "{output}");
}

/// A secret in the place of the list or the object that should hold it.
#[tokio::test]
async fn misplaced_secret_is_not_shown() {
    let files = Files::new();
    for toml in ["api.auth.tokens = ['hush']", "api.auth = 'hush'", "secrets.keys = 'hush'", "stream.auth = 'hush'"] {
        let (exit, output) = files.check(toml, &[]).await;
        assert!(exit == 2 && output.contains(toml.split(' ').next().unwrap()) && !output.contains("hush"), "{output}");
    }
}

/// Settings that have no effect, or switch something off.
#[tokio::test]
async fn setting_without_effect_is_named() {
    let files = Files::new();
    let cluster = format!("[stream.cluster]\nname = 'c'\nsecret = '${{S}}'\n{PEERS}");
    let tokens =
        |first: &str| format!("api.auth.tokens = [{{id = 'a', token = \"{first}\"}}, {{id = 'b', token = 'b'}}]");
    let secret = ("S", "a secret of the fleet");
    for (toml, variable, words) in [
        ("stream = {type = 'memory', store_dir = 'a'}", secret, "stream.store_dir: no effect with stream.type memory"),
        ("stream = {type = 'nats', urls = ['tls://a'], store_dir = 'a'}", secret, "stream.store_dir: no effect"),
        (
            &format!("coordination.lease_ttl_seconds = 19\n{cluster}"),
            secret,
            "coordination.lease_ttl_seconds: below 20",
        ),
        ("node.roles = []", secret, "node.roles: an empty list"),
        ("node.roles = ['seats', 'ingress', 'workers']", secret, "node.roles: without data"),
        ("api.auth.tokens = []", secret, "api.auth.tokens: an empty list"),
        ("api = {port = 0, host = '::'}", secret, "api.host: no effect"),
        ("node.trusted_network = true\napi.host = 'localhost:80'", secret, "api.host: a name or an IP address"),
        ("node.labels.x-note = 'a'", secret, "node.labels.x-note: this is a label"),
        (&cluster.replace("n3", "x-n3"), secret, "stream.cluster.peers.x-n3: this is a member"),
        (&format!("node.id = 'N1'\n{cluster}"), secret, "stream.cluster.peers: the member n1 differs"),
        ("node.labels.zone = 'eu '", secret, "node.labels.zone: the space or line end"),
        ("node.labels.zone = '$ZONE'", secret, "node.labels.zone: taken as written"),
        ("store.path = '$HOME/node.db'", secret, "store.path: taken as written; a variable has the form ${NAME}"),
        ("store.path = '~ada/node.db'", secret, "store.path: taken as written; only ~/"),
        (&tokens("b"), secret, "api.auth.tokens[1].token: the same as api.auth.tokens[0]"),
        (&tokens("a\\nb"), secret, "api.auth.tokens[0].token: no request can carry this token"),
        (
            "node.id = 'a'",
            ("XDG_DATA_HOME", "data"),
            "XDG_DATA_HOME: it is ignored, because it is not an absolute path",
        ),
        ("node.id = 'a'", ("CREWLET_NODE_ID", "b"), "node.id: CREWLET_NODE_ID has another id"),
    ] {
        let (exit, output) = files.check(toml, &[variable]).await;
        assert!(exit == 0 && output.contains(&format!("warning: {words}")), "{toml}: {output}");
        assert_eq!(output.matches("warning: ").count(), 1, "{toml}: {output}");
    }
}

/// Sizes with a unit under `bucket_mib`. The largest is 2^30 MiB, so a refusal shows how a size was read.
#[tokio::test]
async fn bucket_size_with_a_unit_is_a_size() {
    let files = Files::new();
    for (size, words) in [
        ("512", "a valid node file"),
        ("'2G'", "a valid node file"),
        ("'1048577 GiB'", "default = 1073742848: a whole number from 1 to 1073741824"),
        ("'1k'", "default = \"1k\": a whole number"),
    ] {
        let toml = format!("stream = {{type = 'nats', urls = ['tls://a'], bucket_mib.default = {size}}}");
        let (_, output) = files.check(&toml, &[]).await;
        assert!(output.contains(words), "{size}: {output}");
    }
}

/// The TOML blocks of the operators' pages.
fn examples() -> Vec<String> {
    let pages = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/operating")).unwrap();
    let pages = pages.map(|page| page.unwrap().path()).filter(|page| page.is_file());
    let pages: Vec<_> = pages.map(|page| fs::read_to_string(page).unwrap()).collect();
    let blocks = pages.iter().flat_map(|page| page.split("```toml\n").skip(1));
    blocks.map(|block| block.split("```").next().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn printed_schema_accepts_the_examples_of_the_docs_and_refuses_mistakes() {
    let (exit, printed) = run(CREWLET, &["config", "schema", "--node"], &[], "").await;
    let schema = jsonschema::validator_for(&serde_json::from_str(&printed).unwrap()).unwrap();
    assert!(exit == 0 && examples().len() >= 6);
    for example in examples() {
        assert!(schema.is_valid(&toml::from_str::<Value>(&example).unwrap()), "{example}");
    }
    let references = json!({"id": "n-${N}", "max_concurrent": "${MOST}", "labels": {"rack": 1}});
    assert!(schema.is_valid(&json!({"$schema": "a", "node": references, "stream": {"store_dir": ""}, "x-a": []})));
    for wrong in [
        json!({"nodes": {}}),
        json!({"api": {"port": 65_536}}),
        json!({"api": {"port": "http"}}),
        json!({"stream": {"type": "kafka"}}),
        json!({"stream": {"cluster": {"name": "c"}}}),
        json!({"node": {"labels": {"a": "a".repeat(1_025)}}}),
    ] {
        assert!(!schema.is_valid(&wrong) && nodeproto::node_file::NodeFile::read(&wrong).is_err(), "{wrong}");
    }
}

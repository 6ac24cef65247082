//! Node files that would let strangers read or guess a credential, and files without any setting.

use super::*;

const DEPLOY: &str = include_str!("../../../../../docs/operating/deploy.md");
const TRUSTED: &str = "node.trusted_network = true\n";
const VARIABLES: &[(&str, &str)] = &[("CLUSTER_SECRET", "a secret of the fleet")];

fn cluster(peers: [&str; 3]) -> String {
    let [a, b, c] = peers;
    format!(
        "[stream.cluster]\nname = 'c'\nsecret = '${{CLUSTER_SECRET}}'\npeers = {{a = '{a}', b = '{b}', c = '{c}'}}\n"
    )
}

fn external(urls: &str) -> String {
    format!("stream = {{type = 'nats', urls = ['{urls}']}}\n")
}

#[test]
fn plain_text_beyond_loopback_is_refused_unless_the_network_is_trusted() {
    let files = Files::new();
    for (toml, key) in [
        (cluster(["10.0.0.1:6222", "10.0.0.2:6222", "10.0.0.3:6222"]), "stream.cluster.peers"),
        (cluster(["127.0.0.1:1", "127.0.0.1:2", "c.example:3"]), "stream.cluster.peers"),
        (cluster(["[fd00::1]:1", "[fd00::2]:1", "[fd00::3]:1"]), "stream.cluster.peers"),
        (external("nats://ann:hush@nats.example"), "stream.urls"),
        (external("nats://127.0.0.1:1,nats://[fd00::1]"), "stream.urls"),
        ("api.host = '0.0.0.0'\n".to_owned(), "api.host"),
        ("api.host = '::'\n".to_owned(), "api.host"),
        ("api.host = '::ffff:192.0.2.1'\n".to_owned(), "api.host"),
        ("api.host = 'n1.example'\n".to_owned(), "api.host"),
    ] {
        let refusal = files.load("node.toml", &toml, VARIABLES).map(drop).unwrap_err();
        let is_clear = refusal.contains(&format!(" {key}: ")) && refusal.contains("node.trusted_network");
        assert!(is_clear && !refusal.contains("hush"), "{toml}: {refusal}");
        files.load("node.toml", format!("{TRUSTED}{toml}"), VARIABLES).unwrap();
    }
}

#[test]
fn loopback_and_tls_need_no_trusted_network() {
    let files = Files::new();
    for toml in [
        cluster(["127.0.0.1:1", "LocalHost:2", "[::1]:3"]),
        external("nats://127.0.0.1,nats://localhost:1,nats://[::1],nats://[::1]:2"),
        external("tls://a.example,nats://b.example"),
        "api.host = '::1'\n".to_owned(),
        "api.host = '127.8.9.1'\n".to_owned(),
        "api = {host = '0.0.0.0', port = 0}\n".to_owned(),
    ] {
        files.load("node.toml", &toml, VARIABLES).unwrap();
    }
}

#[tokio::test]
async fn cluster_file_of_the_manual_is_valid_only_with_its_tls() {
    let toml = DEPLOY.split_once("```toml\n").unwrap().1.split_once("```").unwrap().0;
    let files = Files::new();
    let (exit, output) = files.check(toml, VARIABLES).await;
    assert_eq!(exit, 0, "{output}");
    let plain = String::from_iter(toml.split_inclusive('\n').filter(|line| !line.starts_with("tls")));
    let (exit, output) = files.check(&plain, VARIABLES).await;
    assert!(exit == 2 && output.contains("set stream.cluster.tls"), "{output}");
}

#[test]
fn secret_that_is_a_variable_of_a_shell_is_refused() {
    let files = Files::new();
    let members = cluster(["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"]);
    for (toml, key) in [
        ("api.auth.tokens = [{id = 'a', token = '$API_TOKEN'}]".to_owned(), "api.auth.tokens[0].token"),
        ("api.auth.tokens = [{id = 'a', token = '{{ api_token }}'}]".to_owned(), "api.auth.tokens[0].token"),
        (members.replace("${CLUSTER_SECRET}", "$CREWLET_CLUSTER_SECRET"), "stream.cluster.secret"),
        (external("nats://ann:$PASSWORD@127.0.0.1"), "stream.urls[0]"),
    ] {
        let refusal = files.load("node.toml", &toml, &[]).map(drop).unwrap_err();
        assert!(refusal.contains(&format!(" {key}: only ${{NAME}} is a variable")), "{refusal}");
    }
    files.write("token", "$API_TOKEN");
    files.load("node.toml", "api.auth.tokens = [{id = 'a', token_file = 'token'}]", &[]).unwrap();
}

#[tokio::test]
async fn node_file_without_a_setting_is_refused_by_the_node_and_by_check() {
    let files = Files::new();
    for (name, content) in [("a.toml", ""), ("a.toml", "# generated\n"), ("a.yaml", "---\n# later\n"), ("a.json", "{}")]
    {
        let refusal = files.load(name, content, &[]).map(drop).unwrap_err();
        assert!(refusal.contains("the node file is empty"), "{content}: {refusal}");
        for flags in [&[][..], &["--kind", "node"]] {
            let path = files.path(name);
            let (exit, output) = run(CREWLET, &[&["check", text(&path)], flags].concat(), &[], "").await;
            assert_eq!(exit, 2, "{content}: {output}");
        }
    }
}

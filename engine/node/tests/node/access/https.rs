//! The API over HTTPS, as curl, rustls and the command line see it.

use std::fs;

use kit::{Authority, Fleet, Node, SOON, TOKEN, free_port, run, text};
use rustix::process::Signal;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::started;
use crate::CREWLET;

/// A node whose file names `first.pem` and `first.key` by relative paths.
fn with_tls(dir: &std::path::Path) -> (Fleet, Authority) {
    let (mut fleet, authority) = (Fleet::in_memory(dir), Authority::new(dir, "ca"));
    authority.issue("first");
    fleet.files[0]["api"]["tls"] = json!({"certificate": "../first.pem", "key": "../first.key"});
    (fleet, authority)
}

fn address(node: &Node) -> &str {
    node.url.trim_start_matches("http://")
}

/// The subject of the certificate that a new connection gets.
async fn subject(node: &Node, authority: &Authority) -> String {
    let shown = crate::tls::presented(address(node), &authority.file).await.unwrap();
    x509_parser::parse_x509_certificate(&shown).unwrap().1.subject().to_string().replace("CN=", "")
}

#[tokio::test]
#[ignore = "needs curl: .ci/examples installs it"]
async fn curl_reads_the_api_with_both_versions_of_tls() {
    let dir = tempfile::tempdir().unwrap();
    let (fleet, authority) = with_tls(dir.path());
    let node = started(&fleet, &[]).await;
    let (url, ca) = (format!("https://{}", address(&node)), text(&authority.file));
    let (health, header) = (format!("{url}/query/fleet"), format!("Authorization: Bearer {TOKEN}"));
    for version in [["--tlsv1.2", "--tls-max", "1.2"], ["--tlsv1.3", "--tls-max", "1.3"]] {
        let args = [&["-fsS", "--cacert", ca, "-H", &header, &health][..], &version].concat();
        let (exit, shown) = run("curl", &args, &[], "").await;
        assert!(exit == 0 && shown.contains("nodes"), "{exit} {shown}");
    }
}

#[tokio::test]
async fn api_with_tls_serves_both_versions_and_the_command_line_and_no_plain_request() {
    let dir = tempfile::tempdir().unwrap();
    let (fleet, authority) = with_tls(dir.path());
    let node = started(&fleet, &[]).await;
    let (url, ca) = (format!("https://{}", address(&node)), text(&authority.file));
    for version in [reqwest::tls::Version::TLS_1_2, reqwest::tls::Version::TLS_1_3] {
        let root = reqwest::Certificate::from_pem(&fs::read(ca).unwrap()).unwrap();
        let http = reqwest::Client::builder().no_proxy().tls_certs_only([root]).timeout(SOON);
        let http = http.tls_version_min(version).tls_version_max(version).build().unwrap();
        assert_eq!(crewlet::client::Client::new(&http, &url, Some(TOKEN)).fleet().await.unwrap().this_node, "n1");
    }
    assert!(node.read("out").contains(&url) && !node.read("log").contains("api_without_tls"));

    let token = ("CREWLET_API_TOKEN", TOKEN);
    let by_flag = run(CREWLET, &["events", "--api", &url, "--api-ca", ca], &[token], "").await;
    let by_variable = run(CREWLET, &["events", "--api", &url], &[token, ("CREWLET_API_CA", ca)], "").await;
    assert_eq!((by_flag.0, by_variable.0), (0, 0), "{by_flag:?} {by_variable:?}");
    let other = Authority::new(dir.path(), "other");
    let key = dir.path().join("first.key");
    for (args, code, words) in [
        (["--api", &url, "--api-ca", text(&other.file)], 4, "its certificate is not accepted"),
        (["--api", &node.url, "--output", "text"], 4, "needs https://"),
        (["--api", &url, "--api-ca", text(&key)], 2, "no certificate"),
    ] {
        // A node runs there, so the command must not turn to the database.
        let file = fleet.home(0).join("node.yaml");
        let args = [&["config", "apply", "-", "--node-file", text(&file)][..], &args].concat();
        let (exit, told) = run(CREWLET, &args, &[token], "name: Acme\n").await;
        assert!(exit == code && told.contains(words), "{args:?}: {exit} {told}");
    }
}

#[tokio::test]
async fn import_with_a_node_file_reaches_that_node_and_not_the_https_address_of_the_environment() {
    let dir = tempfile::tempdir().unwrap();
    let (fleet, authority) = with_tls(dir.path());
    let _node = started(&fleet, &[]).await;
    let (file, other) = (fleet.home(0).join("node.yaml"), free_port());
    let import = async |host: &str, company: &str| {
        let api = format!("https://{host}:{other}");
        let variables =
            [("CREWLET_API", &*api), ("CREWLET_API_TOKEN", TOKEN), ("CREWLET_API_CA", text(&authority.file))];
        run(CREWLET, &["config", "import", "-", "--force", "--node-file", text(&file)], &variables, company).await
    };
    for (host, company) in [("127.0.0.1", "name: One\n"), ("node.invalid", "name: Two\n")] {
        let (exit, told) = import(host, company).await;
        assert!(exit == 0 && told.contains("is active, epoch"), "{host}: {exit} {told}");
    }
    let (exit, told) = import("localhost", "name: Three\n").await;
    assert!(exit == 4 && told.contains("its certificate is not accepted"), "{exit} {told}");
}

#[tokio::test]
async fn sighup_takes_a_new_pair_and_keeps_the_old_one_beside_a_bad_pair() {
    let dir = tempfile::tempdir().unwrap();
    let (fleet, authority) = with_tls(dir.path());
    let mut node = started(&fleet, &[]).await;
    assert_eq!(subject(&node, &authority).await, "first");
    let (chain, key) = authority.issue("second");
    let (chain, key) = (fs::read(chain).unwrap(), fs::read(key).unwrap());

    // A renewal that has written nothing, a part of the certificate, and all but the key.
    let halves: [(&[u8], _); 3] = [(b"", "no certificate"), (&chain[..200], "incomplete"), (&chain, "is not the key")];
    for (earlier, (written, words)) in halves.into_iter().enumerate() {
        fs::write(dir.path().join("first.pem"), written).unwrap();
        node.signal(Signal::HUP);
        node.logged("api_certificate_not_reloaded", earlier + 1).await;
        assert!(node.read("log").contains(words), "{words}: {}", node.read("log"));
        assert_eq!(subject(&node, &authority).await, "first");
    }
    fs::write(dir.path().join("first.key"), key).unwrap();
    node.signal(Signal::HUP);
    node.logged("api_certificate_reloaded", 1).await;
    assert_eq!(subject(&node, &authority).await, "second");

    let _silent = TcpStream::connect(address(&node)).await.unwrap();
    node.stop().await;
    assert!(!node.read("log").contains("http_requests_cut_off"), "a handshake does not hold the exit up");
}

#[tokio::test]
async fn slow_handshakes_block_no_other_client_and_end_at_a_deadline() {
    let dir = tempfile::tempdir().unwrap();
    let (fleet, authority) = with_tls(dir.path());
    let node = started(&fleet, &[]).await;
    let mut slow = Vec::new();
    for begins in [false, true].repeat(50) {
        let mut stream = TcpStream::connect(address(&node)).await.unwrap();
        if begins {
            // The header of a handshake record, without its 512 bytes.
            stream.write_all(&[22, 3, 1, 2, 0]).await.unwrap();
        }
        slow.push(stream);
    }
    assert_eq!(subject(&node, &authority).await, "first");
    let by = node.env.now() + SOON;
    for mut stream in slow {
        let read = node.env.within(by, stream.read(&mut [0; 64])).await.expect("the node closes the connection");
        assert_eq!(read.unwrap(), 0);
    }
}

#[tokio::test]
async fn bad_pair_at_the_start_is_named_with_its_key() {
    let dir = tempfile::tempdir().unwrap();
    let (mut fleet, authority) = with_tls(dir.path());
    authority.issue("second");
    for (key, words) in [("../second.key", "is not the key"), ("../first.pem", "no unencrypted key"), ("x", "No such")]
    {
        fleet.files[0]["api"]["tls"]["key"] = key.into();
        let told = fleet.start(0, &[]).fails_with(2).await;
        assert!(told.contains("api.tls.key: ") && told.contains(words), "{told}");
    }
}

/// An editor has saved both files with CRLF.
#[tokio::test]
async fn pair_from_a_windows_editor_serves() {
    let dir = tempfile::tempdir().unwrap();
    let (fleet, authority) = with_tls(dir.path());
    for file in ["first.pem", "first.key"].map(|name| dir.path().join(name)) {
        let lines: Vec<_> = fs::read_to_string(&file).unwrap().lines().map(|line| [line, "\r\n"].concat()).collect();
        fs::write(&file, lines.concat()).unwrap();
    }
    assert_eq!(subject(&started(&fleet, &[]).await, &authority).await, "first");
}

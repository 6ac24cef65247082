//! Each usual login and TLS setting: the right one serves, and a wrong one ends the start at once.

use std::fs;
use std::path::Path;

use engine::broker::{Access, Tls};
use kit::{Authority, free_port, run, text, until};
use nkeys::KeyPair;
use serde_json::{Value, json};

use super::{JETSTREAM, Server, client_of, serving};
use crate::CREWLET;

async fn server(dir: &Path, settings: &str) -> Server {
    Server::start(dir, "nats", &format!("{JETSTREAM}\n{settings}")).await
}

/// Expects that a node with these keys of `stream` ends without waiting for the server. Returns its log.
async fn refused(dir: &Path, server: &Server, stream: Value) -> String {
    let log = client_of(dir, &server.url, stream).start(0, &[]).fails_with(1).await;
    assert!(log.contains("refused") && !log.contains("hush"), "{log}");
    log
}

async fn lock(server: &Server, flags: &[&str]) {
    let args = [&["lock", "job", "--url", &server.url], flags, &["--", "echo", "locked"]].concat();
    assert_eq!(run(CREWLET, &args, &[], "").await, (0, "locked\n".to_owned()));
}

/// Saves a file again as PowerShell does: in UTF-16 with a byte order mark and CRLF. Drops its last line ends.
fn save_on_windows(file: &Path) {
    let text = format!("\u{feff}{}", fs::read_to_string(file).unwrap().trim_end().replace('\n', "\r\n"));
    fs::write(file, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
}

/// The server wants a user and a password. The password has characters that a URL would have to escape.
#[tokio::test]
async fn password_logs_in() {
    let dir = tempfile::tempdir().unwrap();
    let server = server(dir.path(), "authorization { user: ann, password: \"hush@/,%\", timeout: 60 }").await;
    refused(dir.path(), &server, json!({"auth": {"user": "ann", "password": "hush"}})).await;
    let fleet = client_of(dir.path(), &server.url, json!({"auth": {"user": "ann", "password": "${PASSWORD}"}}));
    assert!(!serving(&fleet, &[("PASSWORD", "hush@/,%")]).await.read("log").contains("hush"));
}

/// The server wants a token.
#[tokio::test]
async fn token_logs_in() {
    let dir = tempfile::tempdir().unwrap();
    let server = server(dir.path(), "authorization { token: \"hush-1\", timeout: 60 }").await;
    refused(dir.path(), &server, json!({"auth": {"token": "hush-2"}})).await;
    let file = dir.path().join("token");
    fs::write(&file, "hush-1\n").unwrap();
    serving(&client_of(dir.path(), &server.url, json!({"auth": {"token_file": "../token"}})), &[]).await;
    save_on_windows(&file);
    lock(&server, &["--token-file", text(&file)]).await;
    let [url, file] = [&*server.url, text(&file)].map(|value| format!("{value}\r"));
    let variables = [("CREWLET_URL", &*url), ("CREWLET_NATS_TOKEN_FILE", &*file), ("CREWLET_NATS_PREFIX", "crewlet\r")];
    assert_eq!(run(CREWLET, &["lock", "job", "--", "true"], &variables, "").await, (0, String::new()));
}

/// The server knows the public half of an nkey.
#[tokio::test]
async fn nkey_logs_in() {
    let (dir, user) = (tempfile::tempdir().unwrap(), KeyPair::new_user());
    let settings = format!("authorization {{ users: [{{ nkey: {} }}], timeout: 60 }}", user.public_key());
    let server = server(dir.path(), &settings).await;
    refused(dir.path(), &server, json!({"auth": {"nkey_seed": KeyPair::new_user().seed().unwrap()}})).await;
    let file = dir.path().join("user.nk");
    fs::write(&file, user.seed().unwrap()).unwrap();
    serving(&client_of(dir.path(), &server.url, json!({"auth": {"nkey_seed_file": "../user.nk"}})), &[]).await;
    save_on_windows(&file);
    lock(&server, &["--nkey-seed-file", text(&file)]).await;
}

/// A JWT as NATS defines it in ADR-14.
fn jwt(issuer: &KeyPair, subject: &KeyPair, mut nats: Value) -> String {
    let encode = |bytes: &[u8]| base64_simd::URL_SAFE_NO_PAD.encode_to_string(bytes);
    nats["version"] = 2.into();
    let claims = json!({"iat": 1, "iss": issuer.public_key(), "sub": subject.public_key(), "nats": nats});
    let [header, claims] = [json!({"typ": "JWT", "alg": "ed25519-nkey"}), claims].map(|part| part.to_string());
    let signed = format!("{}.{}", encode(header.as_bytes()), encode(claims.as_bytes()));
    format!("{signed}.{}", encode(&issuer.sign(signed.as_bytes()).unwrap()))
}

fn write_credentials(file: &Path, account: &KeyPair) {
    let user = KeyPair::new_user();
    let block = |name: &str, text: String| format!("-----BEGIN {name}-----\n{text}\n------END {name}------\n\n");
    let jwt = jwt(account, &user, json!({"type": "user", "subs": -1, "data": -1, "payload": -1}));
    fs::write(file, block("NATS USER JWT", jwt) + &block("USER NKEY SEED", user.seed().unwrap())).unwrap();
}

/// The server trusts an operator, and the node has a `.creds` file of one of its accounts.
#[tokio::test]
async fn credentials_file_logs_in() {
    let dir = tempfile::tempdir().unwrap();
    let (operator, system, account) = (KeyPair::new_operator(), KeyPair::new_account(), KeyPair::new_account());
    let limits =
        json!({"subs": -1, "conn": -1, "data": -1, "payload": -1, "disk_storage": -1, "streams": -1, "consumer": -1});
    let settings = format!(
        "operator: \"{}\"\nsystem_account: {system}\nresolver: MEMORY\nauthorization {{ timeout: 60 }}\n\
         resolver_preload {{ {system}: \"{}\", {}: \"{}\" }}",
        jwt(&operator, &operator, json!({"type": "operator"})),
        jwt(&operator, &system, json!({"type": "account"})),
        account.public_key(),
        jwt(&operator, &account, json!({"type": "account", "limits": limits})),
        system = system.public_key(),
    );
    let (server, file) = (server(dir.path(), &settings).await, dir.path().join("user.creds"));
    let stream = json!({"auth": {"credentials_file": "../user.creds"}});
    write_credentials(&file, &KeyPair::new_account());
    refused(dir.path(), &server, stream.clone()).await;
    write_credentials(&file, &account);
    serving(&client_of(dir.path(), &server.url, stream), &[]).await;
    save_on_windows(&file);
    lock(&server, &["--credentials-file", text(&file)]).await;
}

/// A private authority has signed the server's certificate. The server starts TLS before its greeting.
#[tokio::test]
async fn private_authority_is_trusted() {
    let dir = tempfile::tempdir().unwrap();
    Authority::new(dir.path(), "ca").issue("server");
    Authority::new(dir.path(), "other");
    let settings = "tls { cert_file: server.pem, key_file: server.key, handshake_first: true, timeout: 60 }";
    let server = server(dir.path(), settings).await;
    let log = refused(dir.path(), &server, json!({"tls": {"ca": "../other.pem", "handshake_first": true}})).await;
    assert!(log.contains("certificate"), "{log}");
    serving(&client_of(dir.path(), &server.url, json!({"tls": {"ca": "../ca.pem", "handshake_first": true}})), &[])
        .await;
    lock(&server, &["--ca", text(&dir.path().join("ca.pem")), "--handshake-first"]).await;
}

/// The node wants TLS, by a setting or by one of its addresses, and the server has none.
#[tokio::test]
async fn server_without_tls_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    Authority::new(dir.path(), "ca");
    let server = server(dir.path(), "").await;
    let log = refused(dir.path(), &server, json!({"tls": {"ca": "../ca.pem"}})).await;
    assert!(log.contains("does not offer it"), "{log}");
    let mut fleet = client_of(dir.path(), &server.url, json!({}));
    fleet.files[0]["stream"]["urls"] = json!([server.url, server.url.replace("nats:", "tls:")]);
    let log = fleet.start(0, &[]).fails_with(1).await;
    assert!(log.contains("does not offer it"), "{log}");
}

/// The client knows one of two servers, by its IP address. That server ends.
#[tokio::test]
async fn private_authority_vouches_for_an_announced_address() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "ca");
    authority.issue("server");
    let routes = [free_port(), free_port()];
    let settings = |port| {
        format!(
            "tls {{ cert_file: server.pem, key_file: server.key, timeout: 60 }}\n\
             cluster {{ name: c, listen: \"127.0.0.1:{port}\", routes: [\"nats://127.0.0.1:{}\"] }}",
            routes[0]
        )
    };
    let first = Server::start(dir.path(), "first", &settings(routes[0])).await;
    let _second = Server::start(dir.path(), "second", &settings(routes[1])).await;
    let access = Access::external(&first.url, None, Tls { ca: Some(authority.file), client: None }).unwrap();
    let client = Box::pin(access.connect_options().await.unwrap().connect(access.urls())).await.unwrap();
    until(|| client.server_info().connect_urls.len() == 2, || "the second server is announced".to_owned()).await;
    drop(first);
    until(|| client.server_info().server_name == "second", || "the client moves".to_owned()).await;
}

/// The server wants a client certificate.
#[tokio::test]
async fn mutual_tls_logs_in() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "ca");
    let (_, (certificate, key)) = (authority.issue("server"), authority.issue("node"));
    let settings = "tls { cert_file: server.pem, key_file: server.key, ca_file: ca.pem, verify: true, timeout: 60 }";
    let server = server(dir.path(), settings).await;
    refused(dir.path(), &server, json!({"tls": {"ca": "../ca.pem"}})).await;
    let tls = json!({"ca": "../ca.pem", "certificate": "../node.pem", "key": "../node.key"});
    serving(&client_of(dir.path(), &server.url, json!({"tls": tls})), &[]).await;
    lock(&server, &["--ca", text(&authority.file), "--certificate", text(&certificate), "--key", text(&key)]).await;
}

/// A key has lost its line breaks on its way through a variable. The PEM parser's own error would list its bytes.
#[tokio::test]
async fn unusable_pem_file_is_named_and_not_quoted() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "ca");
    let (_, (_, key)) = (authority.issue("server"), authority.issue("node"));
    let server = server(dir.path(), "tls { cert_file: server.pem, key_file: server.key, timeout: 60 }").await;
    fs::write(dir.path().join("flat"), fs::read_to_string(key).unwrap().replace('\n', " ")).unwrap();
    for (setting, file, words) in [
        ("key", "../flat", "flat: its PEM text is damaged"),
        ("certificate", "../flat", "flat: its PEM text is damaged"),
        ("key", "../node.pem", "node.pem: it has no unencrypted key"),
        ("ca", "../node.key", "node.key: it has no certificate"),
    ] {
        let mut tls = json!({"ca": "../ca.pem", "certificate": "../node.pem", "key": "../node.key"});
        tls[setting] = file.into();
        let log = client_of(dir.path(), &server.url, json!({"tls": tls})).start(0, &[]).fails_with(1).await;
        assert!(log.contains(words) && !log.contains("PRIVATE KEY") && !log.contains("80, 82, 73"), "{log}");
    }
}

#[tokio::test]
async fn mistakes_in_the_file_are_named_with_their_keys() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path(), "nats", "").await;
    for (stream, words) in [
        (json!({"auth": {"user": "ann"}}), "stream.auth.password: missing"),
        (json!({"auth": {"password": "hush"}}), "stream.auth.user: missing"),
        (json!({"auth": {"user": "ann", "password": "hush", "token": "hush"}}), "stream.auth.token: only one of"),
        (json!({"auth": {"token": "hush", "token_file": "t"}}), "stream.auth.token_file: token is there too"),
        (json!({"auth": {"token": "${UNSET_TOKEN}"}}), "UNSET_TOKEN"),
        (json!({"auth": {"nkey_seed": "hush"}}), "stream.auth.nkey_seed: a user's seed"),
        (json!({"auth": {"credentials_file": "x"}}), "stream.auth.credentials_file = \"x\": No such file"),
        (json!({"tls": {"certificate": "node.yaml"}}), "stream.tls.key: missing"),
        (json!({"tls": {}}), "stream.tls: give ca"),
        (json!({"domain": "a.b"}), "stream.domain: "),
        (json!({"prefix": "a.b"}), "stream.prefix"),
        (json!({"bucket_mib": {"inobx": 1}}), "stream.bucket_mib.inobx: one of leases"),
        (json!({"bucket_mib": {"default": 0}}), "stream.bucket_mib.default"),
    ] {
        let told = client_of(dir.path(), &server.url, stream).start(0, &[]).fails_with(2).await;
        assert!(told.contains(words) && !told.contains("hush"), "{words}: {told}");
    }
    let mut embedded = super::Fleet::new(dir.path(), 1);
    embedded.files[0]["stream"]["prefix"] = "other".into();
    assert!(embedded.start(0, &[]).fails_with(2).await.contains("stream.prefix: only for stream.type nats"));
}

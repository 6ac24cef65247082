//! Real nodes whose secrets, tokens and certificates were saved on Windows.

use kit::provider::{Provider, Reply};
use kit::{Authority, Fleet, TOKEN, until};
use serde_json::json;

use super::*;

const SECRET: &str = "a secret of the fleet";

/// A signing secret in each encoding, by file and by HTTP, and one in a variable that ends in CR. The token's file has a byte
/// order mark, and the variables of the command line end in CR.
#[tokio::test]
async fn webhook_signed_with_the_clean_secret_reaches_its_seat() {
    let (files, provider) = (Files::new(), Provider::start(|_| Reply::Says("done".to_owned())).await);
    let mut fleet = Fleet::new(files.0.path(), 1);
    let token = files.write("token", Saved::Notepad.bytes(&format!("{TOKEN}\n")));
    fleet.files[0]["stream"] = json!({"type": "memory"});
    fleet.files[0]["api"]["auth"]["tokens"] = json!([{"id": "ada", "token_file": token}]);
    let node = fleet.start(0, &[("VARIABLE", "signing\r")]);
    node.joined().await;
    let (api, as_saved) = (format!("{}\r", node.url), fs::read_to_string(&token).unwrap());
    let variables = [("CREWLET_API", &*api), ("CREWLET_API_TOKEN", &*as_saved)];

    let mut names = vec!["VARIABLE".to_owned()];
    for (index, way) in WAYS.into_iter().enumerate() {
        let (by_file, by_http) = (format!("FILE{index}"), format!("HTTP{index}"));
        let file = files.write("secret", way.bytes("signing\n"));
        let (exit, output) = run(CREWLET, &["secrets", "set", &by_file, "--file", text(&file)], &variables, "").await;
        assert_eq!(exit, 0, "{output}");
        // As a script sends it with `$(cat token)`.
        let bearer = format!("Bearer {}", as_saved.trim_end()).into_bytes();
        let put = node.http.put(format!("{}/secrets/{by_http}", node.url)).header("authorization", bearer);
        assert_eq!(put.body(way.bytes("signing\n")).send().await.unwrap().status(), 204);
        names.extend([by_file, by_http]);
    }
    let integration = |name: &String| (name.clone(), json!({"seat": "ada", "signing_secret": format!("${{{name}}}")}));
    let document = json!({
        "name": "Acme",
        "providers": {"p": {"base_url": provider.url, "model": "m", "api_keys": ["k"]}},
        "roles": {"ada": {}},
        "integrations": names.iter().map(integration).collect::<serde_json::Map<_, _>>(),
    });
    let (exit, output) = run(CREWLET, &["config", "apply", "-", "--wait"], &variables, &document.to_string()).await;
    assert_eq!(exit, 0, "{output}");
    for name in &names {
        let body = format!("order of {name};");
        let post = node.http.post(format!("{}/webhooks/{name}", node.url));
        let post = post.header("X-Signature", crewlet_agents::inbox::signature::sign("signing", &body)).body(body);
        assert_eq!(post.send().await.unwrap().status(), 202);
    }
    let is_heard =
        |name| provider.requests().iter().any(|request| request.last().contains(&format!("order of {name};")));
    let has_all = || names.iter().all(is_heard);
    until(has_all, || node.read("log")).await;
}

/// Each member has the secret in another encoding, and its route certificates with CRLF.
#[tokio::test]
#[ignore = "slow: starts a cluster"]
async fn cluster_forms_from_files_saved_on_windows() {
    let files = Files::new();
    let (mut fleet, authority) = (Fleet::new(files.0.path(), 3), Authority::new(files.0.path(), "ca"));
    for (index, way) in [Saved::Crlf, Saved::Notepad, Saved::PowerShell].into_iter().enumerate() {
        let (certificate, key) = authority.issue(&format!("n{index}"));
        let ca = files.write(&format!("ca{index}"), fs::read(&authority.file).unwrap());
        let secret = files.write(&format!("secret{index}"), format!("{SECRET}\n"));
        [&certificate, &key, &ca].into_iter().for_each(|file| Saved::Crlf.again(file));
        way.again(&secret);
        let cluster = fleet.files[index]["stream"]["cluster"].as_object_mut().unwrap();
        cluster.remove("secret");
        cluster.insert("secret_file".to_owned(), json!(secret));
        cluster.insert("tls".to_owned(), json!({"certificate": certificate, "key": key, "ca": ca}));
    }
    for node in fleet.start_all().await {
        assert_eq!(node.get("/secrets").await.unwrap().0, 200, "{}", node.read("log"));
    }
}

#[test]
fn certificate_with_a_byte_order_mark_is_refused_with_its_cause() {
    for way in [Saved::Notepad, Saved::PowerShell] {
        let files = Files::new();
        let (certificate, key) = Authority::new(files.0.path(), "ca").issue("api");
        way.again(&certificate);
        let file = json!({"api": {"tls": {"certificate": certificate, "key": key}}});
        let told = files.load("node.json", file.to_string(), &[]).map(drop).unwrap_err();
        assert!(told.contains("api.tls.certificate") && told.contains("save it as UTF-8 without one"), "{told}");
    }
}

/// The certificate and the key of the API with CRLF, and its authority for the command line too.
#[tokio::test]
async fn api_certificate_saved_on_windows_serves() {
    let files = Files::new();
    let (mut fleet, authority) = (Fleet::new(files.0.path(), 1), Authority::new(files.0.path(), "ca"));
    let (certificate, key) = authority.issue("api");
    [&certificate, &key, &authority.file].into_iter().for_each(|file| Saved::Crlf.again(file));
    fleet.files[0]["stream"] = json!({"type": "memory"});
    fleet.files[0]["api"]["tls"] = json!({"certificate": certificate, "key": key});
    let node = fleet.start(0, &[]);
    until(|| node.read("out").contains("serves https://"), || node.read("log")).await;
    let (api, ca) = (node.url.replace("http:", "https:"), format!("{}\r", text(&authority.file)));
    let variables = [("CREWLET_API", &*api), ("CREWLET_API_CA", &*ca), ("CREWLET_API_TOKEN", TOKEN)];
    let (exit, output) = run(CREWLET, &["secrets", "list"], &variables, "").await;
    assert!(exit == 0 && output.starts_with("NAME"), "{output}");
}

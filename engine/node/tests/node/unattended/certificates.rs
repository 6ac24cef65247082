//! Certificates that expire under a running cluster, and their renewal.

use kit::provider::{Provider, Reply};

use super::*;

impl Made {
    /// Whether a member's broker shows the valid certificate that its file has now.
    async fn broker_has_its_file(&self, nth: usize) -> bool {
        let address = self.fleet.files[0]["stream"]["cluster"]["peers"][format!("n{nth}")].as_str().unwrap();
        match crate::tls::presented(address, &self.path("operator/ca.pem")).await {
            Err(error) if error.to_string().contains("expired") => false,
            shown => shown.unwrap() == crate::tls::read(&self.path(&format!("n{nth}/node.pem"))),
        }
    }

    pub(crate) async fn renew(&self, nodes: &[Node], valid_for: &str) {
        self.init(&["--renew", "--valid-for", valid_for]).await;
        for (nth, node) in (1..).zip(nodes) {
            assert!(!self.broker_has_its_file(nth).await);
            let logged = reload(node).await;
            assert!(!logged.contains("_not_reloaded") && self.broker_has_its_file(nth).await, "{logged}");
        }
    }

    /// Rotates twice, as the manual says: from the fleet's own key to a listed one, and on to another.
    pub(crate) async fn rotate_keys(&self, nodes: &[Node]) {
        let files = Vec::from_iter(nodes.iter().map(|node| node.read("node.toml")));
        for (listed, active) in [("A", "A"), ("AE", "E"), ("E", "E")] {
            let key =
                |id: char| format!("[[secrets.keys]]\nid = '{id}'\nmaterial = '{}='\n", id.to_string().repeat(43));
            let keys = String::from_iter(listed.chars().map(key));
            for (node, file) in nodes.iter().zip(&files) {
                fs::write(node.home.join("node.toml"), format!("{file}[secrets]\nactive_key_id = '{active}'\n{keys}"))
                    .unwrap();
                let logged = reload(node).await;
                assert!(logged.contains("tokens_and_keys_reloaded") && !logged.contains("need_a_restart"), "{logged}");
            }
            self.until(&nodes[0], &["secrets", "rekey"], "", 0).await;
            for node in nodes {
                let is_copied = async || {
                    node.read("data/node.db.keys").matches(&format!("\"{active}\"")).count() > listed.len() + 1
                };
                node.wait(ROUTED).until("the node knows the wraps of the earlier keys", is_copied).await;
            }
        }
    }

    /// Gives the APIs certificates of their own, which outlast those of the brokers.
    pub(crate) fn separate_apis(&self) {
        for home in ["n1", "n2", "n3"].map(|name| self.path(name)) {
            fs::copy(home.join("node.pem"), home.join("api.pem")).unwrap();
            let file = fs::read_to_string(home.join("node.toml")).unwrap();
            fs::write(
                home.join("node.toml"),
                file.replace(r#""node.pem", key = "node.key" }"#, r#""api.pem", key = "node.key" }"#),
            )
            .unwrap();
        }
    }
}

#[tokio::test]
async fn expired_certificates_are_named_forbid_a_stop_and_are_renewed_without_a_restart() {
    let (mut made, provider) = (Made::new("1d").await, Provider::start(|_| Reply::Silent).await);
    made.separate_apis();
    let mut nodes = made.start_all(&provider.url).await;
    made.until(&nodes[0], &["ok-to-stop", "n3"], "", 0).await;
    fs::copy(made.path("n2/node.pem"), made.path("n1/node.pem")).unwrap();
    reload(&nodes[0]).await;
    until_fault(&nodes[0], "certificate_invalid", "stays in use until a restart").await;
    made.renew(&nodes, "20s").await;
    until_fault(&nodes[0], "certificate_invalid", "node.pem: it expired").await;
    let is_refused =
        async || made.until(&nodes[0], &["ok-to-stop", "n3"], "", 14).await.contains("could not connect again");
    nodes[0].wait(ROUTED).until("the stop is refused for the certificate", is_refused).await;
    assert!(crewlet(&["check", text(&made.path("n1/node.toml"))]).await.1.contains("it expired"));
    assert!(reload(&nodes[0]).await.contains("broker_certificate_not_reloaded"));

    nodes[2].signal(Signal::INT);
    nodes[2].ended().await;
    nodes[2] = made.start(3);
    nodes[2].logged("setting_warning", 1).await;
    until_fault(&nodes[2], "member_unreachable", "A TLS handshake of this broker has failed").await;
    made.renew(&nodes, "1d").await;
    made.fleet.add_non_member().await.unwrap();
    nodes.push(made.start(4));
    joined(&nodes).await;
    nodes[0].until("it has no fault", ROUTED, |health| health["faults"] == json!([])).await;
    assert!(nodes.iter().any(|node| node.read("log").contains("scheduled_backup_taken")));
}

#[tokio::test]
async fn certificate_without_names_is_refused_and_one_that_cannot_be_verified_is_a_fault() {
    let made = Made::new("1d").await;
    made.separate_apis();
    let node = made.start(1);
    until_fault(&node, "member_unreachable", "").await;
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let own_ca = params.self_signed(&rcgen::KeyPair::from_pem(&node.read("node.key")).unwrap()).unwrap().pem();
    for (certificate, words, event) in [
        (include_str!("version-1.pem"), "does not name 127.0.0.1", "broker_certificate_not_reloaded"),
        (&own_ca, "a test handshake has failed", "broker_certificate_reloaded"),
    ] {
        fs::write(made.path("n1/node.pem"), certificate).unwrap();
        let (_, told) = crewlet(&["check", text(&made.path("n1/node.toml"))]).await;
        assert!(told.contains(words), "{told}");
        assert!(reload(&node).await.contains(event));
        until_fault(&node, "certificate_invalid", words).await;
    }
}

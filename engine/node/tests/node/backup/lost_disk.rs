//! A lone node with the default paths and its own key loses its whole directory.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use super::*;

const OPERATOR: &str = "the token of the operator";
const COPIER: &str = "the token of the backup job";
const KEY_FILE: &str = ".local/share/crewlet/node.db.key";

/// Starts a node whose data is below `dir/host`. Its file has a port, two tokens, and the lines `more`.
async fn start(dir: &Path, more: &str) -> Node {
    let home = dir.join("host");
    let file = dir.join("node.toml");
    let port = kit::free_port();
    let tokens = format!("[{{id = 'o', token = '{OPERATOR}'}}, {{id = 'c', token = '{COPIER}', scopes = ['backup']}}]");
    fs::write(&file, format!("api.port = {port}\napi.auth.tokens = {tokens}\n{more}")).unwrap();
    fs::create_dir_all(&home).unwrap();
    let node = Node::start(&home, &[text(&file)], port, Some(OPERATOR), &[]);
    node.joined().await;
    node
}

async fn lose_disk(mut node: Node) {
    node.stop().await;
    fs::remove_dir_all(&node.home).unwrap();
}

/// The company runs, and its provider gets the secret.
async fn works(node: &Node, provider: &Provider) {
    assert_eq!(node.reply("/config").await["name"], "Acme");
    node.must(&["seats", "send", "alpha", "hello", "--wait"], "").await;
    assert!(provider.requests().last().unwrap().key.contains("the key of the provider"));
}

fn material(node: &Node) -> String {
    let file: Value = toml::from_str(&node.read(KEY_FILE)).unwrap();
    file["secrets"]["keys"][0]["material"].as_str().unwrap().to_owned()
}

fn files(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn files_with(backup: &Path, material: &str) -> Vec<PathBuf> {
    let has_material = |file: &PathBuf| String::from_utf8_lossy(&fs::read(file).unwrap()).contains(material);
    files(backup).into_iter().filter(has_material).collect()
}

fn assert_private_key(backup: &Path, material: &str) {
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    let key = backup.join("node.db.key");
    assert_eq!((mode(backup), mode(&key)), (0o700, 0o600));
    assert_eq!(files_with(backup, material), [key]);
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_a_lone_node_restores_after_the_loss_of_its_disk() {
    let dir = tempfile::tempdir().unwrap();
    let provider = Provider::start(|_| Reply::Says("done".to_owned())).await;
    let [monday, keyless, scheduled] = ["monday", "keyless", "scheduled"].map(|name| dir.path().join(name));
    let mut node = start(dir.path(), "").await;
    configure(&node, "Acme", &provider.url).await;
    let first_key = material(&node);

    let printed = node.must(&["backup", text(&monday), "--output", "json"], "").await;
    assert!(!printed.contains(&first_key));
    assert_private_key(&monday, &first_key);
    node.token = COPIER.to_owned();
    let told = node.must(&["backup", text(&keyless)], "").await;
    assert!(told.contains("This backup lacks its key"), "{told}");
    assert!(files_with(&keyless, &first_key).is_empty());
    lose_disk(node).await;

    let mut node = start(dir.path(), "").await;
    refused(&node, &["restore", text(&keyless)], 3, "node.db.key into the backup").await;
    let told = node.must(&["backup", "--verify", text(&monday)], "").await;
    assert!(told.contains("It has its key"), "{told}");
    node.must(&["restore", text(&monday)], "").await;
    works(&node, &provider).await;
    node.token = COPIER.to_owned();
    node.must(&["backup", text(&dir.path().join("recent"))], "").await;
    node.stop().await;

    // The restored key outlasts a restart. The recent backup without a key does not postpone the scheduled one, which
    // opens the restored key through the new node's own.
    let node = start(dir.path(), "backup.path = 'scheduled'\n").await;
    works(&node, &provider).await;
    node.logged("scheduled_backup_taken", 1).await;
    let second_key = material(&node);
    lose_disk(node).await;
    let taken = files(&scheduled).into_iter().find(|backup| backup.extension().is_none()).unwrap();
    assert_private_key(&taken, &second_key);
    let node = start(dir.path(), "").await;
    node.must(&["restore", text(&taken)], "").await;
    works(&node, &provider).await;
    lose_disk(node).await;

    // An operator adds a saved key file to the backup that lacks it.
    fs::rename(monday.join("node.db.key"), keyless.join("node.db.key")).unwrap();
    let node = start(dir.path(), "").await;
    refused(&node, &["backup", "--verify", text(&monday)], 1, "node.db.key: the file is missing").await;
    fs::copy(taken.join("node.db.key"), monday.join("node.db.key")).unwrap();
    refused(&node, &["restore", text(&monday)], 1, "node.db.key: the backup is damaged").await;
    node.must(&["restore", text(&keyless)], "").await;
    works(&node, &provider).await;
}

/// The node has generated a key before it gets the operator's. That key would open the earlier records.
#[tokio::test(flavor = "multi_thread")]
async fn backup_has_no_key_once_the_operator_gives_one() {
    let dir = tempfile::tempdir().unwrap();
    let provider = Provider::start(|_| Reply::Says("done".to_owned())).await;
    let [before, after] = ["before", "after"].map(|name| dir.path().join(name));
    let mut node = start(dir.path(), "").await;
    configure(&node, "Acme", &provider.url).await;
    node.must(&["backup", text(&before)], "").await;
    let generated = material(&node);
    node.stop().await;

    let operators = base64_simd::STANDARD.encode_to_string([7; 32]);
    let listed = format!("secrets.keys = [{{id = 'k1', material = '{operators}'}}]\n");
    let node = start(dir.path(), &listed).await;
    let told = node.must(&["backup", text(&after)], "").await;
    assert!(told.contains("A restore needs the keys in secrets.keys"), "{told}");
    assert!(files_with(&after, &generated).is_empty() && files_with(&after, &operators).is_empty());
    lose_disk(node).await;
    let node = start(dir.path(), &listed).await;
    node.must(&["restore", text(&after)], "").await;
    works(&node, &provider).await;

    // A node without any key would have the backup's key only until its restart.
    let keyless = External::with_secrets(&dir.path().join("external"), json!({})).await;
    refused(&keyless.node, &["restore", text(&before)], 3, "crewlet secrets keygen").await;
}

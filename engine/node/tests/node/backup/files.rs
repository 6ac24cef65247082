//! The directory of a backup, and what is refused as one.

use std::os::unix::fs::PermissionsExt;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn damaged_or_partial_backup_is_refused_by_the_name_of_its_file() {
    let dir = tempfile::tempdir().unwrap();
    let (mut source, backup) = (External::start(&dir.path().join("source")).await, dir.path().join("backup"));
    configure(&source.node, "Acme", "http://127.0.0.1:1").await;
    let told = source.node.must(&["backup", text(&backup), "--output", "json"], "").await;
    refused(&source.node, &["backup", text(&backup)], 3, "the directory is not empty").await;
    source.node.stop().await;
    source.node.must(&["backup", "--verify", text(&backup)], "").await;
    refused(&source.node, &["backup", text(&dir.path().join("other"))], 4, "no node answers").await;

    let manifest: Value = serde_json::from_str(&told).unwrap();
    for part in manifest["parts"].as_array().unwrap() {
        let file = backup.join(format!("{}.records", part["name"].as_str().unwrap()));
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        let sum = std::process::Command::new("sha256sum").arg(&file).output().unwrap().stdout;
        assert!(sum.starts_with(part["sha256"].as_str().unwrap().as_bytes()), "{part}");
    }

    type Damage = fn(Vec<u8>) -> Option<Vec<u8>>;
    let damages: [(&str, Damage); 8] = [
        ("manifest.json", |_| None),
        ("manifest.json", |bytes| Some(bytes[..bytes.len() / 2].to_vec())),
        ("manifest.json", |bytes| {
            Some(String::from_utf8(bytes).unwrap().replace("highest\": ", "highest\": 1").into())
        }),
        ("ledger.records", |_| None),
        ("secrets.records", |bytes| Some(bytes[..bytes.len() - 1].to_vec())),
        ("secrets.records", |bytes| Some([&bytes[..], &bytes[..]].concat())),
        ("config.records", |bytes| Some([&[0xff; 8], &bytes[8..]].concat())),
        ("revisions.records", |mut bytes| {
            *bytes.last_mut().unwrap() ^= 1;
            Some(bytes)
        }),
    ];
    let target = External::start(&dir.path().join("target")).await;
    let before = bases(&target.store).await;
    for (name, damage) in damages {
        let (file, whole) = (backup.join(name), fs::read(backup.join(name)).unwrap());
        damage(whole.clone()).map_or_else(|| fs::remove_file(&file), |bytes| fs::write(&file, bytes)).unwrap();
        refused(&source.node, &["backup", "--verify", text(&backup)], 1, name).await;
        refused(&target.node, &["restore", text(&backup)], 1, name).await;
        fs::write(&file, whole).unwrap();
    }
    assert_eq!(bases(&target.store).await, before, "no refused restore has touched the store");
    target.node.must(&["restore", text(&backup)], "").await;
}

//! The presence on the wire, and the roles that a fleet lacks.

use serde_json::json;

use super::*;

/// What a node wrote to a real broker.
const WRITTEN: &str = r#"{"brokers":[],"company_version":1,"draining":false,"key_ids":["k1"],"labels":{"zone":"b"},"max_concurrent":32,"mcp":[{"error":"it ended (exit status: 1)","failed":1,"running":0,"server":"files","shared":true,"since":"2026-12-27T04:29:25.328222186Z","state":"failed","tools":0}],"posture":"serve","roles":["workers","seats"],"seats":1,"started_at":"2026-12-27T04:29:25.200979016Z","turns":0,"withdrawn":false}"#;

/// That presence with more or other fields.
fn written_with(fields: &Value) -> Value {
    let mut meta: Value = serde_json::from_str(WRITTEN).unwrap();
    meta.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    meta
}

fn read(fields: &Value) -> Presence {
    Presence::read(Some(&written_with(fields)))
}

#[test]
fn presence_is_read_and_written_again_unchanged() {
    let about = read(&json!({}));
    assert_eq!(about.meta(), written_with(&json!({})));
    assert_eq!((about.has_role("workers"), about.has_role("data")), (Some(true), Some(false)));
    assert_eq!((about.seats, about.turns, about.posture), (Some(1), Some(0), Some(Posture::Serve)));
    assert_eq!(about.mcp.as_ref().unwrap()[0].state, ServerState::Failed);
    assert_eq!(about.placement(), PlacementNode::deserialize(written_with(&json!({}))).unwrap());
    assert!(about.faults.is_none() && about.waits.is_none());
}

#[test]
fn optional_fields_keep_their_keys() {
    let added = json!({"faults": [], "replicas": 3, "secret_ids": ["s"], "sealed_waits": "AQ=="});
    let about = read(&added);
    assert_eq!(about.meta(), written_with(&added));
    assert_eq!(about.listed(), Some(Listed::new([], Some(3))));
    assert_eq!(read(&json!({"replicas": null})).listed(), Some(Listed::new([], None)));
}

#[test]
fn unknown_key_is_ignored_and_an_unreadable_field_loses_only_itself() {
    assert_eq!(read(&json!({"of_a_newer_release": [1]})), read(&json!({})));
    let all = written_with(&json!({}));
    for key in all.as_object().unwrap().keys() {
        let mut others = all.clone();
        others.as_object_mut().unwrap().remove(key);
        assert_eq!(read(&json!({key: -1.5})).meta(), others, "{key}");
    }
    assert_eq!(
        read(&json!({"withdrawn": "soon"})).placement(),
        PlacementNode::default(),
        "it gets no share of the seats"
    );
    assert_eq!(read(&json!({"posture": "newer"})).placement(), read(&json!({})).placement());
    assert_eq!(read(&json!({"replicas": "all"})).listed(), None);
}

#[test]
fn node_that_says_nothing_has_no_values() {
    for meta in [None, Some(json!({})), Some(json!(7)), Some(json!(["seats"]))] {
        let about = Presence::read(meta.as_ref());
        assert_eq!((about.meta(), about.has_role("seats"), about.listed()), (json!({}), None, None));
    }
}

#[test]
fn role_is_missing_only_if_every_live_node_names_its_roles() {
    let missing = |nodes: &[Value]| {
        let nodes: Vec<Presence> = nodes.iter().map(|roles| read(&json!({"roles": roles}))).collect();
        missing_roles(&nodes).map(|all| all.into_iter().map(|missing| missing.role).collect::<Vec<_>>().join(","))
    };
    assert_eq!(missing(&[json!([])]).unwrap(), "seats,workers,ingress,data");
    assert_eq!(missing(&[json!(["seats", "newer"]), json!(["data", "ingress"])]).unwrap(), "workers");
    assert_eq!(missing(&[json!(ROLES), Value::Null]).unwrap(), "");
    assert_eq!([missing(&[json!(["seats"]), Value::Null]), missing(&[])], [None, None]);
}

#[test]
fn status_without_the_keys_of_a_node_is_a_program() {
    for status in [json!("ready"), json!({}), json!({"seats": 3, "version": "1.2", "roles": ["api"]})] {
        assert!(is_program(Some(&status)), "{status}");
    }
    for status in [written_with(&json!({})), json!({"company_version": "unreadable"}), json!({"roles": ["seats"]})] {
        assert!(!is_program(Some(&status)), "{status}");
    }
    assert!(!is_program(None));
}

//! What is due, without a store.

use super::*;
use crate::duties::integrations::wanted::Sent;

fn wanted(change: impl FnOnce(&mut Value)) -> Result<Wanted, Finding> {
    let mut document = company(&["shop"], A, "s1");
    change(&mut document["integrations"]["shop"]);
    Wanted::of(&applied(1, &document), "shop")
}

#[test]
fn new_credentials_keep_the_hook_and_other_changes_replace_it() {
    let before = wanted(|_| {}).unwrap().hook;
    let keeps = |change: fn(&mut Value)| wanted(change).unwrap().is(&before);
    assert!(keeps(|shop| shop["register"]["headers"] = json!({"Authorization": "nëw"})));
    assert!(keeps(|shop| shop["register"]["url"] = json!("https://sender.invalid/hooks/?token=new")));
    assert!(!keeps(|shop| shop["register"]["url"] = json!("https://sender.invalid/other")));
    assert!(!keeps(|shop| shop["register"]["body"] = json!({"events": ["issues"]})));
}

#[test]
fn stored_hook_does_not_depend_on_the_secret() {
    assert_eq!(wanted(|shop| shop["signing_secret"] = json!("s2")).unwrap().hook, wanted(|_| {}).unwrap().hook);
}

#[test]
fn value_that_makes_no_request_is_a_finding_without_the_value() {
    let detail = |change: fn(&mut Value)| {
        let finding = wanted(change).err().unwrap();
        assert_eq!(finding.kind, "unresolved");
        finding.detail
    };
    assert!(detail(|shop| shop["signing_secret"] = json!("${UNSET}")).starts_with("signing_secret: ${UNSET}"));
    assert_eq!(
        detail(|shop| shop["register"]["url"] = json!("${LINES}")),
        "register.url: its value is not an HTTP URL"
    );
    let header = detail(|shop| shop["register"]["headers"] = json!({"X-Key": "${LINES}"}));
    assert!(header.starts_with("register.headers.X-Key: it has a line end") && !header.contains("hush"), "{header}");
    let mut applied = applied(1, &company(&["shop"], A, "s1"));
    for public_url in [None, Some("https://a.example/?x"), Some("https://${HOST}"), Some("https://a.example:99999")] {
        applied.company.public_url = public_url.map(str::to_owned);
        assert!(Wanted::of(&applied, "shop").err().unwrap().detail.starts_with("public_url: "));
    }
}

#[test]
fn register_body_needs_version_two_and_cannot_replace_the_config() {
    let mut document = company(&["shop"], A, "s1");
    assert_eq!(nodeproto::company::version(&document), 1);
    document["integrations"]["shop"]["register"]["body"] = json!({"config": {}});
    assert_eq!(nodeproto::company::version(&document), 2);
    assert!(Company::read(&document).unwrap_err().to_string().contains("register.body.config"));
}

#[test]
fn interrupted_change_leaves_no_hook_that_counts_as_current() {
    let (one, two) = (wanted(|_| {}).unwrap(), wanted(|shop| shop["register"]["body"] = json!({"a": 1})).unwrap());
    let now = Timestamp::UNIX_EPOCH;
    let ready = plan::succeeded(Registration::new("shop"), &one, Some("1".to_owned()), now);
    assert!(one.is(plan::begun(ready.clone(), Some(&one), "n1", now).hook.as_ref().unwrap()));
    // The sender may have the second body when the company goes back to the first.
    assert!(!one.is(&plan::begun(ready, Some(&two), "n1", now).hook.unwrap()));
}

#[test]
fn early_attempt_keeps_the_check_after_a_doubt() {
    let (wanted, now) = (wanted(|_| {}).unwrap(), Timestamp::UNIX_EPOCH);
    let attempt = |record, at| plan::succeeded(plan::begun(record, Some(&wanted), "n1", at), &wanted, None, at);
    let doubted = attempt(plan::begun(Registration::new("shop"), Some(&wanted), "n2", now), now);
    assert_eq!(doubted.next_attempt_at, Some(now + plan::SETTLED_AFTER));
    assert_eq!(attempt(doubted.clone(), now + SECOND).next_attempt_at, Some(now + SECOND + plan::SETTLED_AFTER));
    let settled = attempt(doubted, now + plan::SETTLED_AFTER);
    assert_eq!((settled.next_attempt_at, settled.tried), (None, Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn first_rate_limit_gets_the_longest_wait() {
    let (env, record) = (Env::seeded(1), plan::begun(Registration::new("shop"), None, "n1", Timestamp::UNIX_EPOCH));
    let (before, failed) = (env.wall(), plan::failed(record, Finding::new("rate_limited", ""), &env));
    assert!(failed.next_attempt_at.unwrap() >= before + plan::RETRY_MAX);
}

#[test]
fn wait_from_a_wrong_clock_ends_at_once() {
    let (applied, mut record) = (applied(1, &company(&["shop"], A, "s1")), Registration::new("shop"));
    let now = Timestamp::UNIX_EPOCH + HOUR;
    (record.phase, record.activated_at) = (Phase::Failing, applied.activated_at);
    for (wait, due) in [(plan::RETRY_MAX, now + plan::RETRY_MAX), (HOUR, Timestamp::UNIX_EPOCH)] {
        record.next_attempt_at = Some(now + wait);
        assert_eq!(plan::due(&applied, &Sent::default(), true, "shop", Some(&record), now), Some(due));
    }
}

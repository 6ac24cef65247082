//! A seat whose comments come back as webhooks.

use crewlet_state::mail::post;
use nodeproto::fault::Kind;
use nodeproto::record::outcome::End;

use super::asks::says;
use super::held::{Holder, has_result};
use super::*;
use crate::inbox;

const LONG: &str = "The build fails because the disk of its runner is full. This is reply";

/// Starts a seat that answers each webhook with a comment: these words and a number.
async fn commenting(fleet: &Fleet, words: &'static str, own_posts: bool) -> (Provider, Holder) {
    let mut posted = 0;
    let provider = Provider::start(move |request| {
        if has_result(request) {
            return says("I have answered.");
        }
        posted += 1;
        Reply::Calls("mail__send", json!({"body": format!("{words} {posted}")}))
    })
    .await;
    let mut company = fleet.with_mail(&provider.url);
    company["integrations"] = json!({"code": {"seat": "ada", "signing_secret": "${ONE}", "own_posts": own_posts}});
    let holder = fleet.holder(1, &company).await;
    (provider, holder)
}

/// Delivers a comment as the node that verifies does.
async fn deliver(fleet: &Fleet, holder: &Holder, id: &str, author: &str, comment: &str) {
    let body = json!({"action": "created", "sender": {"login": author}, "comment": {"body": comment}});
    let text = format!("Event: issue_comment\n{body}");
    let webhook = Delivery { id: id.to_owned(), from: "webhook:code".to_owned(), text, at: fleet.env.wall() };
    assert_eq!(post::send(&holder.node.fleet_store, "ada", None, &webhook).await, Ok(true));
}

/// Sends a person's comment, and then reports each comment of the agent, at most eight. Returns how they ended.
async fn report_comments(fleet: &Fleet, holder: &Holder) -> Vec<End> {
    deliver(fleet, holder, "0", "eve", "Why does the build fail?").await;
    let mut ends = vec![fleet.outcome("0").await.end];
    while let Some(call) = fleet.calls().get(ends.len() - 1).filter(|_| ends.len() <= 8) {
        let id = ends.len().to_string();
        deliver(fleet, holder, &id, "acme[bot]", call["arguments"]["body"].as_str().unwrap()).await;
        ends.push(fleet.outcome(&id).await.end);
    }
    ends
}

#[tokio::test]
async fn own_comment_gets_no_turn_and_a_person_beside_it_does() {
    let fleet = Fleet::new();
    let (provider, holder) = commenting(&fleet, LONG, false).await;
    assert_eq!(report_comments(&fleet, &holder).await, [End::Done, End::Dropped]);
    assert_eq!((provider.requests().len(), holder.node.turns.0.faults.all()), (2, vec![]));

    // The agent's comment was reported, so the same words are now someone else's.
    deliver(&fleet, &holder, "copy", "eve", &format!("{LONG} 1")).await;
    assert_eq!(fleet.outcome("copy").await.end, End::Done);
    deliver(&fleet, &holder, "question", "eve", "And now?").await;
    deliver(&fleet, &holder, "own", "acme[bot]", &format!("{LONG} 2")).await;
    assert_eq!([fleet.outcome("question").await.end, fleet.outcome("own").await.end], [End::Done, End::Dropped]);
}

#[tokio::test]
async fn loop_of_short_comments_ends_in_a_dead_letter_that_can_be_replayed() {
    let fleet = Fleet::new();
    let (_provider, holder) = commenting(&fleet, "Reply", false).await;
    assert_eq!(report_comments(&fleet, &holder).await, [[End::Done; 5].as_slice(), &[End::DeadLetter]].concat());
    let faults = holder.node.turns.0.faults.all();
    assert!(matches!(&faults[..], [only] if only.kind == Kind::WebhookLoop && only.subject == "code"), "{faults:?}");
    assert_eq!(inbox::replay(&holder.node.fleet_store, "ada", "5").await, Ok(true));
    assert_eq!(fleet.outcome("5").await.end, End::Done);
}

#[tokio::test]
async fn own_comment_gets_a_turn_with_own_posts() {
    let fleet = Fleet::new();
    let (_provider, holder) = commenting(&fleet, LONG, true).await;
    assert_eq!(report_comments(&fleet, &holder).await, [End::Done; 9]);
}

//! The steps and outcomes that follow from a journal's entries.

use coordproto::record::keyed::KeyedRecord;

use super::*;

const AT: Timestamp = Timestamp::UNIX_EPOCH;

fn round(text: &str, tools: &[&str], finish: Finish, is_last: bool) -> Entry {
    let calls = tools.iter().map(|tool| Call { id: "c".to_owned(), name: (*tool).to_owned(), ..Call::default() });
    let answer = Answer { text: text.to_owned(), calls: calls.collect(), finish, tokens: 10, ..Answer::default() };
    Entry::Round(Round::new(AT, "main", answer, is_last, Vec::new()))
}

fn called() -> Entry {
    Entry::Called { result: CallResult::Ok, text: "sent".to_owned() }
}

#[test]
fn next_step_follows_from_the_entries_alone() {
    let first = round("", &["a", "b"], Finish::Complete, false);
    let entries = [first, called(), called(), round("yes", &[], Finish::Complete, false)];
    let steps = (0..=4).map(|len| match next(&entries[..len]) {
        Next::Ask(round) => format!("ask {round}"),
        Next::Call(call) => format!("call {}", call.name),
        Next::End(end, _) => end.to_string(),
    });
    assert_eq!(steps.collect::<Vec<_>>(), ["ask 1", "call a", "call b", "ask 2", "done"]);
}

#[test]
fn answer_that_ends_the_turn_runs_no_call() {
    for (finish, is_last, end) in [
        (Finish::Cut, false, End::Cut),
        (Finish::Filtered, false, End::Filtered),
        (Finish::Refused, false, End::Refused),
        (Finish::Complete, true, End::OutOfRounds),
    ] {
        assert_eq!(next(&[round("", &["a"], finish, is_last)]), Next::End(end, AT));
    }
}

#[test]
fn outcome_names_the_call_that_began_and_omits_those_that_did_not() {
    let turn = Turn { begun: Some(2), ..Turn::new(0xab, vec!["m".to_owned()]) };
    let entries = [round("wait", &["a", "b", "c"], Finish::Complete, false), called()];
    let outcome = outcome(Some(&turn), &entries, End::DeadLetter, AT);
    let calls: Vec<_> = outcome.calls.iter().map(|call| (&*call.id, &*call.tool, call.result)).collect();
    assert_eq!(calls, [("00000000000000ab-1", "a", CallResult::Ok), ("00000000000000ab-2", "b", CallResult::Unknown)]);
    assert_eq!((outcome.tokens, outcome.rounds, outcome.reply), (Some(10), Some(1), None));
}

#[test]
fn reply_is_the_last_text_unless_the_provider_withheld_it() {
    for (finish, end, want) in [(Finish::Complete, End::Done, "sending"), (Finish::Filtered, End::Filtered, "")] {
        let entries = [round("sending", &["a"], Finish::Complete, false), called(), round("", &[], finish, false)];
        assert_eq!(outcome(None, &entries, end, AT).reply.as_deref(), Some(want));
    }
    let long = outcome(None, &[round(&"é".repeat(1 << 20), &[], Finish::Complete, false)], End::Done, AT);
    assert_eq!((long.reply.unwrap().len(), long.reply_bytes), (REPLY_BYTES_MAX, Some(2 << 20)));
}

#[test]
fn records_keep_their_wire_shape() {
    let head = Head::new("ada", 7, Some(Turn::new(1, vec!["m".to_owned()])));
    let wire = r#"{"seat":"ada","token":7,"turn":{"id":"0000000000000001","deliveries":["m"],"begun":null,"interrupted":0},"ended":null}"#;
    assert_eq!((head.key().unwrap().as_str(), &head.encode()[..]), ("journal.ada", wire.as_bytes()));
    assert_eq!(entry_key("ada", "t", 3).unwrap().as_str(), "entry.ada.t.3");
    let wire = r#"[{"round":{"at":"1970-01-01T00:00:00Z","provider":"main","answer":{"text":"x","calls":[{"id":"c","name":"a","arguments":"","returned":{}}],"finish":"complete","tokens":10,"returned":{}},"text_bytes":1,"end":null,"missing_servers":[]}},{"called":{"result":"ok","text":"sent"}}]"#;
    let entries = vec![round("x", &["a"], Finish::Complete, false), called()];
    assert_eq!(serde_json::from_str::<Vec<Entry>>(wire).unwrap(), entries);
}

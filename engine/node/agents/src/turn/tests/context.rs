//! What a request has: results that make room, the company's clock, and the revision after an interruption.

use nodeproto::record::outcome::End;

use super::*;

/// Runs a turn with these results, after another one. Returns its end, and the accepted requests that had a result.
async fn turn_within(context: usize, results: usize, bytes: usize) -> (End, Vec<provider::Request>) {
    let fits = move |request: &provider::Request| request.body.to_string().len() <= context;
    let provider = Provider::start(move |request| match request.last().lines().last().unwrap() {
        "hello" | "Reply with OK." => Reply::Says("hi".to_owned()),
        _ if !fits(request) => Reply::Fails(400, "This model's maximum context length is 8192 tokens.".to_owned()),
        _ if request.body.to_string().matches("tool_call_id").count() == results => Reply::Says("done".to_owned()),
        _ => Reply::Calls("mail__send", json!({"pad": bytes - "sent".len()})),
    })
    .await;
    let fleet = Fleet::new();
    let _holder = fleet.holder(1, &fleet.with_mail(&provider.url)).await;
    fleet.send(&["hello"]).await;
    fleet.outcome("hello").await;
    fleet.send(&["a"]).await;
    let end = fleet.outcome("a").await.end;
    assert_eq!(fleet.calls().len(), results);
    (end, provider.requests().into_iter().filter(|request| fits(request) && held::has_result(request)).collect())
}

#[tokio::test]
async fn old_results_make_room_as_often_as_needed_and_the_newest_stays_whole() {
    for (context, has_history) in [(128_000, true), (26_000, false)] {
        let (end, requests) = turn_within(context, 12, 20_000).await;
        assert_eq!((end, Vec::from_iter(requests.iter().map(|it| it.last().len()))), (End::Done, vec![20_000; 12]));
        assert_eq!(requests[11].body.to_string().contains("hello"), has_history);
    }
}

#[tokio::test]
async fn newest_result_that_does_not_fit_is_halved_down_to_its_beginning() {
    let (end, requests) = turn_within(10_000, 1, 50_000).await;
    assert_eq!((end, requests[0].last().len()), (End::Done, 6_250));
    assert_eq!(turn_within(1_500, 1, 50_000).await.0, End::DeadLetter);
}

#[tokio::test]
async fn model_reads_the_time_on_the_clock_of_the_company() {
    let (fleet, provider) = (Fleet::new(), Provider::start(|_| Reply::Says("<think>Hm.</think>Nine".to_owned())).await);
    let mut company = company(&provider.url);
    company["time_zone"] = "Asia/Tokyo".into();
    assert_eq!(fleet.node("n1", &company).await.says(&seat("ada"), "When?").await, done("Nine"));
    assert_eq!(provider.requests()[0].last(), "From operator:grace, 1970-01-01T09:00:00+09:00[Asia/Tokyo]:\nWhen?");
}

#[tokio::test]
async fn attempt_keeps_its_revision_and_the_next_one_takes_the_current() {
    let (fleet, activate) = (Fleet::new(), Arc::new(std::sync::OnceLock::<(Runtime, Value)>::new()));
    let mut replies =
        [Reply::Calls("none", json!({})), Reply::Fails(503, String::new()), Reply::Says("yes".to_owned())].into_iter();
    let next = activate.clone();
    let provider = Provider::start(move |_| {
        let (runtime, company) = next.get().unwrap();
        runtime.publish(applied(company, ["sk-one", "sk-two"]));
        replies.next().unwrap()
    })
    .await;
    let mut company = company(&provider.url);
    let node = fleet.node("n1", &company).await;
    company["providers"]["main"]["model"] = "m2".into();
    activate.get_or_init(|| (node.runtime.clone(), company));
    node.says(&seat("ada"), "work").await;
    assert_eq!(node.says(&seat("ada"), "work").await, done("yes"));
    assert_eq!(Vec::from_iter(provider.requests().iter().map(|it| it.body["model"].clone())), ["m1", "m1", "m2"]);
}

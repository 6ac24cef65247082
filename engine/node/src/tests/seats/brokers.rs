//! Three hosts on a real broker: they join, one leaves, and one dies.

use engine::env::Env;
use tokio::runtime::Builder;

use super::*;

const TTL: Duration = Duration::from_secs(15);
const SOON: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn every_seat_is_on_one_node_through_joins_leaves_and_deaths() {
    let (env, runtime, work) = (Env::system(), Runtime::default(), Work::default());
    apply(&runtime, 100);
    let broker = engine::embedded().await.unwrap();
    let url = broker.embedded_url().unwrap();
    let observer = testing::connect(&url, "test", TTL).await;
    let join = async |name: &str| {
        let fleet = testing::connect(&url, name, TTL).await;
        start(&env, &fleet, &runtime, &work)
    };
    let shared = async |shares: &[(&str, usize)]| {
        let want = shares.iter().map(|(node, share)| ((*node).to_owned(), *share)).collect();
        // The store has to say the same as the nodes.
        let holders = async || -> BTreeMap<String, String> {
            let held = observer.list("seat").await.unwrap().into_iter().map(|lease| {
                let seat = lease.resource.name().strip_prefix("seat:").unwrap().to_owned();
                (seat, lease.owner.split(':').next().unwrap().to_owned())
            });
            held.collect()
        };
        let by = env.now() + SOON;
        while work.shares() != want || holders().await != work.nodes() {
            assert!(env.now() < by, "{:?} instead of {want:?}", work.shares());
            env.sleep(Duration::from_millis(20)).await;
        }
    };

    let began = env.now();
    let n1 = join("n1").await;
    shared(&[("n1", 100)]).await;
    println!("one node has 100 seats after {:?}", env.now().since(began));
    let n2 = join("n2").await;
    shared(&[("n1", 50), ("n2", 50)]).await;

    // This node's runtime ends without a word, as a killed process does.
    let dying = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (known, joined) = ((env.clone(), runtime.clone(), work.clone(), url.clone()), oneshot::channel());
    dying.spawn(async move {
        let (env, runtime, work, url) = known;
        let fleet = testing::connect(&url, "n3", TTL).await;
        let _running = start(&env, &fleet, &runtime, &work);
        joined.0.send(()).unwrap();
        std::future::pending::<()>().await;
    });
    joined.1.await.unwrap();
    shared(&[("n1", 34), ("n2", 33), ("n3", 33)]).await;
    dying.shutdown_background();
    let killed = env.now();
    for (_, seat) in work.held.lock().values().filter(|(node, _)| node == "n3") {
        seat.end(End::Fenced);
    }
    shared(&[("n1", 50), ("n2", 50)]).await;
    println!("the seats of a dead node have moved after {:?}", env.now().since(killed));

    n2.stop().await;
    shared(&[("n1", 100)]).await;
    n1.stop().await;
    assert_eq!(observer.list("seat").await.unwrap(), []);
}

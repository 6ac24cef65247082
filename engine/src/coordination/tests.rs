//! What the front door logs during an outage.

use std::time::Duration;

use crate::env::Env;
use crate::logged::CapturedLog;

#[tokio::test]
async fn outage_of_the_broker_is_one_warning() {
    let env = Env::system();
    let settings = crate::broker::ClusterOptions {
        ready_within: Duration::from_secs(60),
        ..crate::broker::ClusterOptions::new(1)
    };
    let broker = crate::broker::EmbeddedCluster::start(settings, env.clone()).await.unwrap();
    // The log has only the events of this thread.
    let program = crate::connect_to(broker.access().clone()).on_callers_runtime().await.unwrap();
    let (log, _logged) = CapturedLog::begin();
    broker.members()[0].kill().await.unwrap();
    // The client tries to reconnect several times while this call waits.
    assert!(program.holder("lock:report").await.is_err());
    env.sleep(Duration::from_secs(1)).await;
    let mut warnings = log.take("WARN");
    warnings.retain(|line| line.contains("engine::jetstream"));
    assert!(matches!(&warnings[..], [only] if only.contains("broker_disconnected")), "{warnings:?}");
}

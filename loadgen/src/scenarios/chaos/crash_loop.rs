//! A client node that is killed soon after each start, and starts again under a new id. The other nodes must keep working.
//!
//! Tests: `.ci/long chaos`.

use std::time::Duration;

use futures_util::future::try_join_all;
use rustix::process::Signal;
use testbed::Node;

use super::busy;
use super::cluster::{End, TEND_EVERY};
use super::trial::{Failure, Trial};

/// How long each process runs after its start. It asks for seats after two seconds.
const LIVES: [Duration; 3] = [Duration::from_secs(1), Duration::from_secs(1), Duration::from_secs(4)];

/// The id that each process of a node has logged at its start.
fn started_ids(node: &Node) -> Vec<String> {
    let id_in = |line: &str| Some(line.split_once("node_started node=\"")?.1.split_once('"')?.0.to_owned());
    node.read("log").lines().filter_map(id_in).collect()
}

impl Trial<'_> {
    /// Fails if the other nodes lose more than the share of one node.
    pub(super) async fn crash_loop(&self, length: Duration) -> Result<(), Failure> {
        let env = &self.chaos.run.env;
        let mut node = self.cluster.transient_client()?;
        let seats = self.api.seats + busy::SEATS.len();
        let least = seats - seats.div_ceil(self.api.nodes.len() + 1);
        let ends = env.now() + length;
        for life in LIVES.into_iter().cycle().take_while(|_| env.now() < ends) {
            let starts_before = started_ids(&node).len();
            node.start()?;
            let by = env.now() + self.chaos.args.whole_within;
            while started_ids(&node).len() == starts_before {
                if env.now() >= by || node.try_end()?.is_some() {
                    return Err(Failure::Step(format!("{} did not start: {}", node.process(), node.last_line())));
                }
                env.sleep(TEND_EVERY).await;
            }
            self.chaos.seen.lock().process_of_id.extend(started_ids(&node).pop().map(|id| (id, node.process())));
            env.sleep(life).await;

            let killed_at = env.now();
            node.signal(Signal::KILL)?;
            let status = loop {
                match node.try_end()? {
                    Some(status) => break status,
                    None => env.sleep(TEND_EVERY).await,
                }
            };
            let end = End { process: node.process(), between: (killed_at, env.now()), status, wrong: None };
            self.cluster.ends.lock().push(end);

            let worked = self.until("the seats beside a crash loop", async |_| self.worked_seats().await).await?;
            if worked < least {
                return Err(Failure::Step(format!("the nodes work {worked} of {seats} seats beside a crash loop")));
            }
        }
        Ok(())
    }

    async fn worked_seats(&self) -> Result<usize, String> {
        let healths = try_join_all(self.api.nodes.iter().map(|node| node.health())).await?;
        Ok(healths.iter().filter_map(|health| health.seats).sum())
    }
}

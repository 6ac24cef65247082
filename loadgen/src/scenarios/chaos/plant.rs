//! Defects that `--plant` puts into a real run, to prove that the checks find them.
//!
//! Tests: `loadgen/tests/scenarios/chaos.rs`.

use std::path::Path;
use std::{fs, io};

use clap::ValueEnum;
use rustix::process::Signal;
use serde::Serialize;
use serde_json::{Value, json};
use testbed::{Fleet, Node};

use super::api::Api;
use super::checks::model;
use super::schedule::Way;
use super::trial::{Failure, Trial};
use crate::nodes::account::handle;
use crate::nodes::node;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(super) enum Plant {
    /// A node with a store of its own holds every seat too, and gets every message.
    Twin,
    /// An accepted message is dropped.
    Lost,
    /// Each new company has the model of the first one.
    Stale,
    /// A partition is recorded, and no link is cut.
    Unnamed,
    /// A partition never ends.
    Unhealed,
    /// A node ends, and no fault is recorded.
    Crash,
    /// Each backup loses its files.
    Damaged,
}

impl Trial<'_> {
    pub(super) fn has_plant(&self, plant: Plant) -> bool {
        self.chaos.args.plant.contains(&plant)
    }

    /// Plants what must exist before the load. Returns the twin, which runs until it is dropped.
    pub(super) async fn plant(&self) -> Result<Option<(Node, Api)>, Failure> {
        if self.has_plant(Plant::Lost) {
            let seats = async |verb: &str, flags: &[&str]| {
                self.until(verb, async |place| {
                    self.crewlet(place, &[&["seats", verb, &handle(0)], flags].concat()).await
                })
                .await
            };
            seats("pause", &["--why", "a planted defect"]).await?;
            self.chaos.load.send_to(0, &self.api.nodes, self.chaos.run.env.now()).await;
            seats("drop", &["--waiting"]).await?;
            seats("resume", &[]).await?;
        }
        if self.has_plant(Plant::Crash) {
            self.cluster.signal(0, Way::Node, Signal::KILL)?;
        }
        if !self.has_plant(Plant::Twin) {
            return Ok(None);
        }
        let mut files = Fleet::new(self.dir, &self.chaos.load.token, 1)?;
        files.set(&node::lease_settings(self.chaos.args.lease_ttl, None));
        files.set(&json!({"node": {"id": "twin"}}));
        let mut twin = files.node(0)?;
        node::start(&mut twin, &self.chaos.run.sampler)?;
        let api = Api { nodes: node::clients([&twin])?, seats: self.api.seats };
        self.until("the twin's company", async |_| api.activate(0, &self.company(0)).await).await?;
        self.until("the twin's start", async |_| api.serving(&[0]).await).await?;
        Ok(Some((twin, api)))
    }

    /// Plants what follows a backup.
    pub(super) fn plant_in(&self, backup: &Path) -> io::Result<()> {
        if !self.has_plant(Plant::Damaged) {
            return Ok(());
        }
        fs::read_dir(backup)?.try_for_each(|file| fs::write(file?.path(), ""))
    }

    /// Sends the twin a copy of a message.
    pub(super) async fn copy(&self, twin: &Api, number: usize) {
        let seat = handle(self.chaos.load.account.lock().deliveries[number].seat);
        let _is_a_copy = node::send(twin.node(0), &seat, number).await;
    }

    pub(super) fn keep_first_model(&self, company: &mut Value, number: u64) {
        let first = self.chaos.seen.lock().activations.first().and_then(|first| first.company);
        company["providers"]["main"]["model"] = model(first.unwrap_or(number)).into();
        // An unchanged document is refused.
        company["name"] = model(number).into();
    }
}

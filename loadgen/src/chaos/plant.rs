//! Defects that `--plant` puts into a real run, to prove that the checks find them.
//!
//! Tests: `loadgen/tests/scenarios/chaos.rs`.

use std::path::Path;
use std::{fs, io};

use clap::ValueEnum;
use rustix::process::Signal;
use serde::Serialize;
use serde_json::{Value, json};

use super::api::Api;
use super::checks::model;
use super::schedule::Way;
use super::trial::{Failure, Trial};
use crate::company::account::handle;
use crate::company::node::{self, Node};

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
    pub(super) async fn plant(&self) -> Result<Option<Node>, Failure> {
        if self.has_plant(Plant::Lost) {
            let ask = async |verb: &str, body: Value| {
                let path = format!("/seats/{}/{verb}", handle(0));
                self.until(verb, async |place| self.api.post(place, &path, &body).await).await
            };
            ask("pause", json!({"why": "a planted defect"})).await?;
            self.chaos.load.send_to(0, &self.api.http, &self.api.urls, self.chaos.run.env.now()).await;
            ask("drop", json!({"waiting": true})).await?;
            ask("resume", json!({})).await?;
        }
        if self.has_plant(Plant::Crash) {
            self.cluster.signal(0, Way::Node, Signal::KILL)?;
        }
        if !self.has_plant(Plant::Twin) {
            return Ok(None);
        }
        let mut twin = Node::without_file(self.dir, "twin".to_owned())?;
        twin.write_file(&json!({"store_dir": "data/broker"}), (self.chaos.args.lease_ttl, &self.api.token))?;
        twin.start(&self.chaos.run.sampler)?;
        let (http, token) = (self.api.http.clone(), self.api.token.clone());
        let api = Api { http, urls: vec![twin.url.clone()], token, seats: self.api.seats };
        self.until("the twin's company", async |_| api.activate(0, &self.company(0)).await).await?;
        self.until("the twin's start", async |_| api.serving(&[0]).await).await?;
        Ok(Some(twin))
    }

    /// Plants what follows a backup.
    pub(super) fn plant_in(&self, backup: &Path) -> io::Result<()> {
        if !self.has_plant(Plant::Damaged) {
            return Ok(());
        }
        fs::read_dir(backup)?.try_for_each(|file| fs::write(file?.path(), ""))
    }

    /// Sends the twin a copy of a message.
    pub(super) async fn copy(&self, twin: &Node, number: usize) {
        let seat = handle(self.chaos.load.account.lock().deliveries[number].seat);
        node::send(&self.api.http, (&twin.url, &self.api.token), &seat, number).await;
    }

    pub(super) fn keep_first_model(&self, company: &mut Value, number: u64) {
        let first = self.chaos.seen.lock().activations.first().and_then(|first| first.company);
        company["providers"]["main"]["model"] = model(first.unwrap_or(number)).into();
        // An unchanged document is refused.
        company["name"] = model(number).into();
    }
}

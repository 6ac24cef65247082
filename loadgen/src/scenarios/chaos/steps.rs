//! What an operator does in a run, by the steps of the manual: activate, back up, restore, replace a member, upgrade.
//!
//! A step may fail while a fault lasts, and is repeated. Uses the API and `crewlet`. Tests: `loadgen/tests/scenarios/chaos.rs`.

use std::path::PathBuf;
use std::sync::atomic::Ordering;

use rustix::process::Signal;
use serde_json::Value;
use testbed::node;

use super::checks::{Activation, model};
use super::plant::Plant;
use super::trial::{Failure, Trial};

impl Trial<'_> {
    /// The company with this number.
    pub(super) fn company(&self, number: u64) -> Value {
        let tools = Some(self.tool_server.clone());
        let mut company = self.chaos.load.document(&self.provider.url, &model(number), tools);
        super::busy::add_seats(&mut company, &self.busy_provider.url);
        company
    }

    /// Activates a new company. Each attempt has its own, because an attempt without a reply may still land.
    pub(super) async fn activate(&self) -> Result<(), Failure> {
        let _alone = self.activating.lock().await;
        let attempt = async |place| {
            let number = self.companies.fetch_add(1, Ordering::Relaxed);
            let mut company = self.company(number);
            if self.has_plant(Plant::Stale) {
                self.keep_first_model(&mut company, number);
            }
            Ok(Activation { epoch: self.api.activate(place, &company).await?, company: Some(number) })
        };
        let activation = self.until("an activation", attempt).await?;
        self.chaos.seen.lock().activations.push(activation);
        Ok(())
    }

    /// Runs `crewlet` against the node in this place.
    pub(super) async fn crewlet(&self, place: usize, arguments: &[&str]) -> Result<(), String> {
        let failed = |why: &dyn std::fmt::Display| format!("crewlet {}: {why}", arguments.join(" "));
        let mut command = node::command(self.chaos.args.crewlet.as_deref()).map_err(|error| failed(&error))?;
        let url = self.api.node(place).url();
        command.args(arguments).env("CREWLET_API", url).env("CREWLET_API_TOKEN", &self.chaos.load.token);
        let ended = command.output().await.map_err(|error| failed(&error))?;
        let said = String::from_utf8_lossy(&ended.stderr);
        if ended.status.success() { Ok(()) } else { Err(failed(&format_args!("{}: {}", ended.status, said.trim()))) }
    }

    /// Takes a backup, and verifies it. A backup that succeeded and does not verify is wrong at once.
    pub(super) async fn back_up(&self) -> Result<PathBuf, Failure> {
        let attempt = async |place| {
            let dir = self.dir.join(format!("backup-{}", self.backups.fetch_add(1, Ordering::Relaxed)));
            self.crewlet(place, &["backup", &dir.to_string_lossy()]).await.map(|()| dir)
        };
        let dir = self.until("a backup", attempt).await?;
        self.plant_in(&dir)?;
        self.crewlet(0, &["backup", "--verify", &dir.to_string_lossy()]).await.map_err(Failure::Step)?;
        Ok(dir)
    }

    /// Backs up a fleet at rest, and restores it into an empty one.
    pub(super) async fn restore(&self) -> Result<(), Failure> {
        let _no_load = self.sending.write().await;
        let places = self.cluster.places();
        self.whole("before a restore").await?;
        let backup = self.back_up().await?;

        // The backup lacks this epoch, and the tokens of the seats that move now. The restored fleet must not repeat them.
        let epoch = self.until("a reload", async |place| Ok(self.api.patient(place).reload().await?.epoch)).await?;
        self.chaos.seen.lock().activations.push(Activation { epoch, company: None });
        self.end(&places[..1], Signal::INT).await?;
        self.until("a hand-over", async |_| self.api.serving(&places[1..]).await).await?;
        self.end(&places[1..], Signal::INT).await?;

        for place in &places {
            self.cluster.empty(*place)?;
            self.cluster.start(*place);
        }
        self.until("a restore", async |place| self.crewlet(place, &["restore", &backup.to_string_lossy()]).await)
            .await?;
        let epoch = self.until("the start of the restored fleet", async |_| self.api.serving(&places).await).await?;
        self.chaos.seen.lock().activations.push(Activation { epoch, company: None });
        Ok(())
    }

    /// Loses a member for good, and puts a new one in its place.
    pub(super) async fn replace(&self, place: usize) -> Result<(), Failure> {
        let old = self.cluster.name(place);
        self.end(&[place], Signal::KILL).await?;
        self.cluster.replace(place)?;
        self.cluster.start(place);
        self.until("a retirement", async |asked| self.crewlet(asked, &["retire", &old]).await).await?;
        for other in (0..self.cluster.member_count()).filter(|other| *other != place) {
            self.cluster.write_file(other)?;
            self.restart(other).await?;
        }
        Ok(())
    }

    /// Stops all nodes, and starts them with the new program, which then activates a company.
    pub(super) async fn upgrade(&self, places: &[usize]) -> Result<(), Failure> {
        self.end(places, Signal::INT).await?;
        for place in places {
            self.cluster.install(*place, self.chaos.args.crewlet.as_deref());
            self.cluster.start(*place);
        }
        self.activate().await
    }

    /// Restarts a node once the fleet can do without it, and waits until it serves.
    pub(super) async fn restart(&self, place: usize) -> Result<(), Failure> {
        let name = self.cluster.name(place);
        let places = self.cluster.places();
        self.until("ok-to-stop", async |_| self.api.may_stop(place, &name).await).await?;
        self.end(&[place], Signal::INT).await?;
        self.cluster.start(place);
        self.until("a restart", async |_| self.api.serving(&places).await.map(drop)).await
    }

    /// Starts braked seats and replays dead letters. Repeated kills cause both, and both wait for an operator.
    pub(super) async fn release(&self) -> Result<(), String> {
        for braked in self.api.node(0).fleet().await?.braked.into_iter().flatten() {
            self.api.patient(0).retry(&braked.seat).await?;
            self.chaos.note("retry", &braked.seat, "braked, and is started again");
        }
        for letter in self.api.patient(0).dead_letters().await?.dead_letters {
            self.api.patient(0).replay(&letter.seat, &letter.delivery.id).await?;
            self.chaos.note(
                "replay",
                &letter.delivery.id,
                &format!("a dead letter, and is replayed: {}", letter.error),
            );
        }
        Ok(())
    }
}

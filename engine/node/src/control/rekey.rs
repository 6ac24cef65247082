//! Seals everything that the fleet stores with the active key, so that operators can remove the keys before it.
//!
//! A call works for some seconds. It skips what has the key already, and replaces each record by compare-and-set, so
//! it can end at any time and begin again. Each node seals its own history. The earlier keys stay in the store, wrapped
//! under the active one, for the records that are never rewritten. Uses the fleet's slots and [`crewlet_state::database`].
//! Tests: `control/tests/rekey.rs`, `engine/node/tests/node/sealed.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coordproto::answer::{Cause, Error};
use coordproto::record::secret::{SealedValue, SecretRecord};
use crewlet_state::database::DatabaseError;
use crewlet_state::fleet_store::ask::json;
use crewlet_state::seal::{Keyring, fleet, sealed_with};
use engine::slots::table::ChangeAnswer;
use nodeproto::api::config::Verdict;
use nodeproto::api::secrets::Rekeyed;
use nodeproto::presence::Presence;
use nodeproto::record::kept::{TrialRecord, undone_key};
use serde::{Deserialize, Serialize};

use super::secrets::purpose;
use super::{Control, SecretError, SharedControl, document, trial};

/// The subject on which nodes are asked to seal their own history.
const REKEY_SUBJECT: &str = "rekey";

/// How long a node works on its history before it answers, and how long its answer may take.
const RESEAL_TIME_PER_CALL: Duration = Duration::from_secs(5);
const REKEY_REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// An envelope's key id ends within this many bytes.
const HEAD_BYTES: u32 = 128;

/// A node's answer about its own history.
#[derive(Default, Serialize, Deserialize)]
struct RekeyReply {
    node: String,
    rekeyed: Rekeyed,
}

impl Control {
    /// Seals secrets, configurations, the seats' histories and every node's revisions with this node's active key,
    /// for some seconds.
    ///
    /// # Errors
    /// [`SecretError::KeyMissing`] while a live node may not have the key. Nothing was written then.
    pub async fn rekey(&self) -> Result<Rekeyed, SecretError> {
        let shared = &self.0;
        let key = shared.deps.keyring.wanted_id().ok_or(SecretError::NoKeyring)?;
        let present = shared.deps.fleet_store.nodes().await?;
        let nodes: BTreeMap<String, Verdict> = present
            .iter()
            .filter(|(_, about)| !shared.deps.keyring.wraps_for(&about.opens()))
            .filter_map(|(node, about)| Some((node.clone(), lacks(about, &key)?)))
            .collect();
        if !nodes.is_empty() {
            return Err(SecretError::KeyMissing { key, nodes });
        }
        let mut done = Rekeyed { key_id: key, ..Rekeyed::default() };
        Box::pin(shared.rekey_conversations(&mut done)).await?;
        shared.rekey_secrets(&mut done).await?;
        shared.rekey_configurations(&mut done).await?;
        shared.ask_to_rekey(present.into_keys().collect(), &mut done).await?;
        Ok(done)
    }
}

/// Why a node may not have a key. `None` if it has.
fn lacks(about: &Presence, key: &str) -> Option<Verdict> {
    match &about.key_ids {
        Some(ids) if ids.contains(key) => None,
        Some(_) => Some(Verdict::Faults(vec![format!("has no key {key:?}")])),
        None => Some(Verdict::Unknown("does not say which keys it has".to_owned())),
    }
}

impl SharedControl {
    /// Wraps the earlier keys under the active one, and seals the seats' histories with it.
    async fn rekey_conversations(&self, done: &mut Rekeyed) -> Result<(), SecretError> {
        let env = &self.deps.env;
        let fleet_store = &self.deps.fleet_store;
        let keyring = &self.deps.keyring;
        let key = done.key_id.clone();
        let Some(missing) = fleet::retire(fleet_store.keys(), keyring, &key).await? else {
            return Ok(());
        };
        for id in missing {
            done.left(format!("the conversations that {id:?} sealed"), "this node lacks that key");
        }
        let is_stale = |envelope: Option<&[u8]>| envelope.and_then(sealed_with) != Some(&key);
        let until = env.now() + RESEAL_TIME_PER_CALL;
        let job = format!("rekey {key}");
        let revised = fleet_store.conversations().for_job(job).reseal_histories(is_stale, until).await?;
        done.sealed += revised.changed;
        done.more = revised.more;
        if let Some(first) = revised.unopened.first() {
            done.left(format!("{} histories of seats", revised.unopened.len()), first);
        }
        Ok(())
    }

    async fn rekey_secrets(&self, done: &mut Rekeyed) -> Result<(), SecretError> {
        let env = &self.deps.env;
        let fleet_store = &self.deps.fleet_store;
        let keyring = &self.deps.keyring;
        let by = env.now() + RESEAL_TIME_PER_CALL;
        for row in fleet_store.secrets().list_by_quorum().await.map_err(Error::Unknown)? {
            let secret = row.record;
            let revision = row.revision;
            let what = format!("the secret {}", secret.name);
            let sealed = match keyring.reseal(&purpose(&secret.name), secret.sealed.bytes()) {
                Ok(None) => continue,
                Ok(Some(_)) if env.now() >= by => {
                    done.more = true;
                    break;
                }
                Ok(Some(sealed)) => SealedValue::new(sealed)?,
                Err(error) => {
                    done.left(what, error);
                    continue;
                }
            };
            match fleet_store.secrets().update(&SecretRecord { sealed, ..secret }, revision).await {
                Ok(ChangeAnswer::Applied(_)) => done.sealed += 1,
                // The next call looks at the newer value.
                Ok(ChangeAnswer::Conflict(_)) => done.more = true,
                Ok(ChangeAnswer::Absent) => {}
                Err(error) => done.left(what, error),
            }
        }
        Ok(())
    }

    /// Seals the active configuration, its copies, and the digest of the undone one. Their epochs stay, so no node
    /// applies anything.
    async fn rekey_configurations(&self, done: &mut Rekeyed) -> Result<(), SecretError> {
        let fleet_store = &self.deps.fleet_store;
        let seal = |body: &bytes::Bytes| self.deps.keyring.reseal(document::PURPOSE, body).map_err(Cause::undecodable);
        for key in fleet_store.revisions().sealed_bodies().await.map_err(Error::Unknown)? {
            match fleet_store.revisions().reseal(&key, seal).await {
                Ok(sealed) => done.sealed += usize::from(sealed),
                Err(error) => done.left(format!("the configuration at {key}"), error),
            }
        }
        let seal = |record: &bytes::Bytes| {
            let record = TrialRecord::decode(record)?;
            let sealed = self.deps.keyring.reseal(trial::DIGEST_PURPOSE, record.content.bytes());
            let Some(sealed) = sealed.map_err(Cause::undecodable)? else { return Ok(None) };
            let content = SealedValue::new(sealed).map_err(Cause::undecodable)?;
            Ok(Some(TrialRecord { content, ..record }.encode()))
        };
        match fleet_store.revisions().reseal(&undone_key(), seal).await {
            Ok(sealed) => done.sealed += usize::from(sealed),
            Err(error) => done.left("the mark of the undone configuration", error),
        }
        Ok(())
    }

    /// Asks every live node to seal its own history.
    async fn ask_to_rekey(&self, mut missing: BTreeSet<String>, done: &mut Rekeyed) -> Result<(), SecretError> {
        missing.insert(self.options.node.clone());
        let asked = self.topic(REKEY_SUBJECT).ask_all(done.key_id.clone().into(), REKEY_REPLY_TIMEOUT);
        let mut answers = asked.await.map_err(Error::Unknown)?;
        while !missing.is_empty()
            && let Some(RekeyReply { node, rekeyed }) = answers.next().await
        {
            if missing.remove(&node) {
                done.sealed += rekeyed.sealed;
                done.more |= rekeyed.more;
                done.left.extend(rekeyed.left);
            }
        }
        // The history of a client node with a generated id ends with its process.
        for node in missing.into_iter().filter(|node| !coordproto::record::hints::is_transient(node)) {
            done.left(
                format!("the history of {node}"),
                format!("no answer within {} s", REKEY_REPLY_TIMEOUT.as_secs()),
            );
        }
        Ok(())
    }

    /// Seals this node's history when an operator asks the fleet.
    pub(super) async fn answer_rekeys(&self) {
        let answer = |question: bytes::Bytes| async move {
            let key = String::from_utf8_lossy(&question);
            let node = self.options.node.clone();
            let mut rekeyed = Rekeyed { key_id: key.to_string(), ..Rekeyed::default() };
            if self.deps.keyring.is_of_client_node()
                && let Err(error) = Box::pin(fleet::refresh(self.deps.fleet_store.keys(), &self.deps.keyring)).await
            {
                rekeyed.left(format!("the keys of {node}"), error);
            }
            match self.deps.keyring.sealing_with(&key) {
                Some(_) if self.deps.keyring.has_wrong(&key) => {
                    rekeyed.left(
                        format!("the history of {node}"),
                        format!("the node has another material for the key {key:?}"),
                    );
                }
                Some(keyring) => {
                    if let Err(error) = self.rekey_history(&keyring, &mut rekeyed).await {
                        rekeyed.left(format!("the history of {node}"), error);
                    }
                }
                None => rekeyed.left(format!("the history of {node}"), format!("the node has no key {key:?}")),
            }
            // The record of keys has just changed.
            self.deps.keyring.look_again();
            if self.deps.keyring.wanted_id().as_deref() != Some(&key) {
                let why = "the node seals with another key: set `secrets.active_key_id` in its file, and reload or restart it";
                rekeyed.left(format!("what {node} will write"), why);
            }
            Some(json(&RekeyReply { node, rekeyed }))
        };
        self.topic(REKEY_SUBJECT).serve(answer, |unknown| tracing::debug!(%unknown, "rekey_not_answered")).await;
    }

    async fn rekey_history(&self, keyring: &Keyring, done: &mut Rekeyed) -> Result<(), DatabaseError> {
        let env = &self.deps.env;
        let local = &self.deps.local;
        let by = env.now() + RESEAL_TIME_PER_CALL;
        let mut faults = Vec::new();
        let heads = local.body_heads(HEAD_BYTES).await?;
        for (id, _) in heads.iter().filter(|(_, head)| sealed_with(head) != keyring.active_id().as_deref()) {
            if env.now() >= by {
                done.more = true;
                break;
            }
            let Some(revision) = local.revision(id).await? else { continue };
            match keyring.reseal(document::PURPOSE, &revision.body) {
                Ok(Some(body)) => done.sealed += usize::from(local.reseal_revision(id, body).await?),
                Ok(None) => {}
                Err(error) => faults.push(format!("{id}: {error}")),
            }
        }
        if let Some(first) = faults.first() {
            done.left(format!("{} revisions in the history of {}", faults.len(), self.options.node), first);
        }
        Ok(())
    }
}

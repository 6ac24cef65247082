//! Single deliveries and dead letters, with what their records say of an earlier turn.
//!
//! These fields stand beside those of release 0.1.0, which ignores them. Tests: `tests/src/cases/journal.rs`.

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::Key;
use coordproto::record::conversation::{self, ConversationKey};
use coordproto::record::delivery::{DeadLetter, Waiting};
use coordproto::record::journal::Turn;
use coordproto::record::keyed::Keyed;
use coordproto::record::outcome::{End, Outcome};
use serde::{Deserialize, Serialize};

use super::Inbox;
use crate::election::confirm_absence;
use crate::slots::table::{Change, Create, Row};
use crate::store::create::create;
use crate::store::replace::{purge_revision, replace};
use crate::store::{Bucket, Store, Write, operation, sealing};

/// A delivery that waits, or a dead letter.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Letter<R> {
    /// The record.
    pub row: Row<R>,
    /// The turn that gave it up after a tool call. The next attempt goes on from that turn's journal.
    pub turn: Option<Turn>,
    /// How that turn ended. Only a dead letter has it, and none that release 0.1.0 wrote.
    pub outcome: Option<Outcome>,
    /// Its conversation.
    pub conversation: Option<ConversationKey>,
}

#[derive(Serialize, Deserialize)]
struct Earlier {
    #[serde(skip_serializing_if = "Option::is_none")]
    turn: Option<Turn>,
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<Outcome>,
}

impl Earlier {
    fn beside(&self, record: &impl Serialize, key: Option<&ConversationKey>) -> Bytes {
        #[derive(Serialize)]
        struct Both<'a, R> {
            #[serde(flatten)]
            record: &'a R,
            #[serde(flatten)]
            earlier: &'a Earlier,
        }
        conversation::wrap(key, serde_json::to_vec(&Both { record, earlier: self }).expect("it has a JSON form").into())
    }
}

impl<R: Keyed> Letter<R> {
    pub(super) fn decode(
        bucket: &impl Bucket,
        key: &Key,
        Row { record: value, revision }: Row,
    ) -> Result<Letter<R>, Unknown> {
        let unreadable = |cause| Unknown::settled("read", key.as_str(), cause);
        let value = sealing::open(bucket, key, &value).map_err(unreadable)?;
        let (conversation, value) = conversation::split(&value).map_err(unreadable)?;
        let record = R::decode(key, value).map_err(unreadable)?;
        let Earlier { turn, outcome } =
            serde_json::from_slice(value).map_err(Cause::undecodable).map_err(unreadable)?;
        Ok(Letter { row: Row { record, revision }, turn, outcome, conversation })
    }
}

impl Letter<DeadLetter> {
    /// The outcome of the dead letter.
    pub fn into_outcome(self) -> Outcome {
        let DeadLetter { error, given_up_at, .. } = self.row.record;
        let mut outcome = self.outcome.unwrap_or_else(|| Outcome::new(End::DeadLetter, given_up_at));
        outcome.error = Some(error);
        outcome
    }
}

impl<S: Store> Inbox<S> {
    /// A delivery that waits, or `None`.
    ///
    /// # Errors
    /// An empty or too long handle or id, before anything is sent. Unknown.
    pub async fn delivery(&self, seat: &str, id: &str) -> Result<Option<Letter<Waiting>>, Error> {
        operation::read(&self.bucket, async { self.letter(&Waiting::key_of((seat, id))?).await })
            .no_if(Option::is_none)
            .await
    }

    /// A dead letter, or `None`.
    ///
    /// # Errors
    /// As [`Inbox::delivery`].
    pub async fn dead_letter(&self, seat: &str, id: &str) -> Result<Option<Letter<DeadLetter>>, Error> {
        operation::read(&self.bucket, async { self.letter(&DeadLetter::key_of((seat, id))?).await })
            .no_if(Option::is_none)
            .await
    }

    async fn letter<R: Keyed>(&self, key: &Key) -> Result<Option<Letter<R>>, Error> {
        let found = self.bucket.get(key).await.map_err(|unknown| unknown.during("get", key.as_str()))?;
        Ok(Row::live(found).map(|row| Letter::decode(&self.bucket, key, row)).transpose()?)
    }

    /// The conversation of a delivery. A row lacks it, and its dead letter must keep it.
    pub(super) async fn conversation_of(&self, waiting: &Row<Waiting>) -> Result<Option<ConversationKey>, Error> {
        let key = waiting.record.key()?;
        Ok(confirm_absence(|| self.letter::<Waiting>(&key)).await?.and_then(|letter| letter.conversation))
    }

    /// As [`Inbox::give_up`], with the outcome, and the turn whose journal a replay goes on from.
    ///
    /// # Errors
    /// Unknown: call it again.
    pub async fn give_up_turn(
        &self,
        waiting: &Row<Waiting>,
        outcome: &Outcome,
        turn: Option<&Turn>,
    ) -> Result<(), Error> {
        operation::write(&self.bucket, async {
            let Waiting { seat, delivery } = waiting.record.clone();
            let mut outcome = outcome.clone();
            let dead =
                DeadLetter { seat, delivery, error: outcome.error.take().unwrap_or_default(), given_up_at: outcome.at };
            let conversation = match outcome.conversation.clone() {
                None => self.conversation_of(waiting).await?,
                named => named,
            };
            let key = dead.key()?;
            let mut earlier = Earlier { turn: turn.cloned(), outcome: Some(outcome) };
            let mut value = sealing::seal(&self.bucket, &key, earlier.beside(&dead, conversation.as_ref()))?;
            if value.len() > self.bucket.value_bytes_max() {
                // The largest delivery leaves room for little more than the error. It was alone in its turn.
                earlier.outcome = None;
                value = sealing::seal(&self.bucket, &key, earlier.beside(&dead, conversation.as_ref()))?;
            }
            let created = create(&self.bucket, &key, value.clone()).await;
            if let Create::Exists(older) = created.map_err(|error| error.during("give up", key.as_str()))?
                && older.revision < waiting.revision
            {
                // A sender used the id of a dead letter again. A conflict means that an operator replayed or dropped the older one.
                let replaced = replace(&self.bucket, &key, Write::Value(value.clone()), older.revision).await?;
                if matches!(replaced, Change::Absent) {
                    let _stored = create(&self.bucket, &key, value).await?;
                }
            }
            self.remove(waiting).await
        })
        .await
    }

    /// Puts a dead letter back into its seat's inbox. Returns whether there was one.
    ///
    /// # Errors
    /// An empty or too long handle or id, before anything is sent. Unknown: call it again.
    pub async fn replay(&self, seat: &str, id: &str) -> Result<bool, Error> {
        operation::write(&self.bucket, async {
            let Some(Letter { row: dead, turn, conversation, .. }) = self.dead_letter(seat, id).await? else {
                return Ok(false);
            };
            // Its old failures would make it a dead letter again at once.
            self.change_failures(&self.failures(seat).await?, |failures| failures.forget(id)).await?;
            // The old delivery is still there while `give_up` runs, which then removes it. So the new one needs a later revision.
            let key = Waiting::key_of((seat, id))?;
            let waiting = Waiting { seat: seat.to_owned(), delivery: dead.record.delivery };
            let value = Earlier { turn: turn.clone(), outcome: None }.beside(&waiting, conversation.as_ref());
            let value = sealing::seal(&self.bucket, &key, value)?;
            let removed = purge_revision(&self.bucket, &key, dead.revision).await;
            removed.map_err(|unknown| unknown.during("replay", key.as_str()))?;
            let send = async || {
                create(&self.bucket, &key, value.clone()).await.map_err(|error| error.during("replay", key.as_str()))
            };
            while let Create::Exists(row) = send().await? {
                let revision = row.revision;
                if turn.is_none() || Letter::<Waiting>::decode(&self.bucket, &key, row)?.turn.is_some() {
                    break;
                }
                // A sender repeated the id. Its delivery would begin a new turn, and call the tools again.
                purge_revision(&self.bucket, &key, revision)
                    .await
                    .map_err(|unknown| unknown.during("replay", key.as_str()))?;
            }
            // A conflict means that it was replayed, and failed again.
            let _dead = self.dead_letters.delete((seat, id), dead.revision).await?;
            Ok(true)
        })
        .no_if(|is_done| !is_done)
        .await
    }

    /// Deletes a dead letter. Returns whether there was one.
    ///
    /// # Errors
    /// An empty or too long handle or id, before anything is sent. Unknown: call it again.
    pub async fn delete_dead_letter(&self, seat: &str, id: &str) -> Result<bool, Error> {
        self.dead_letters.delete_current((seat, id)).await
    }
}

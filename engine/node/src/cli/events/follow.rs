//! `crewlet events --follow`: prints the newest events, and then each new one.
//!
//! The stream opens before the list is read, so that no event falls between them. Uses `GET /events/stream`. Tests:
//! `engine/node/tests/node/live/follow.rs`.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use engine::backoff::Backoff;
use engine::env::Env;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use nodeproto::api::events::{Row, Rows};
use reqwest::header::{HeaderMap, HeaderValue};
use serde::Deserialize;
use serde_json::Value;
use sse_stream::{Sse, SseStream};

use crate::cli::client::{Client, CommandResult, Request};
use crate::cli::exit::Exit;
use crate::cli::output::{self, Answer, Output, cell, print, tell, time};
use crate::http::stream::LAST_EVENT_ID;
use crate::http::stream::replies::Why;

/// After this silence, the node counts as lost. It sends a comment every few seconds.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// The messages of one connection, or why it broke.
type Messages = BoxStream<'static, Result<Sse, String>>;

struct Follower<'a> {
    env: Env,
    client: &'a Client,
    output: Output,
    filters: &'a [(&'a str, String)],
    cursor: Option<HeaderValue>,
    /// The ids of the list. The stream may repeat them.
    listed: BTreeSet<String>,
}

/// Follows until the reader of standard output ends. `newest` lists the events to print first.
pub(super) async fn run(
    client: &Client,
    output: Output,
    filters: &[(&str, String)],
    newest: impl Future<Output = CommandResult<Answer<Rows>>>,
) -> CommandResult<Exit> {
    let follower = Follower { env: Env::system(), client, output, filters, cursor: None, listed: BTreeSet::new() };
    tokio::select! {
        failed = Box::pin(follower.follow(newest)) => failed,
        () = output::closed() => Ok(Exit::Done),
    }
}

impl Follower<'_> {
    async fn follow(mut self, newest: impl Future<Output = CommandResult<Answer<Rows>>>) -> CommandResult<Exit> {
        let mut newest = Some(newest);
        let mut retry = Backoff::default();
        let mut is_first = true;
        let mut is_lost = false;
        loop {
            if let Some(mut messages) = self.connect(!is_first).await? {
                let why = loop {
                    let message = match messages.next().await {
                        Some(Ok(message)) if message.event.as_deref() == Some("end") => break why(&message),
                        Some(Ok(message)) => message,
                        Some(Err(why)) => break why,
                        None => break "the connection ended".to_owned(),
                    };
                    // The first `id` says that the node reads its log.
                    if let Some(id) = &message.id {
                        if let Some(newest) = newest.take() {
                            self.show_list(newest.await?)?;
                        }
                        if std::mem::take(&mut is_lost) {
                            tell!("crewlet: connected again");
                        }
                        self.cursor = Some(id.parse().map_err(|_| other_version())?);
                        retry = Backoff::default();
                    }
                    self.show(&message)?;
                };
                if !std::mem::replace(&mut is_lost, true) {
                    tell!("crewlet: lost the node: {why}. Connecting again");
                }
            }
            is_first = false;
            retry.wait(&self.env).await;
        }
    }

    /// Opens the stream at the cursor. With `may_wait`, `None` where a later attempt may work.
    async fn connect(&self, may_wait: bool) -> CommandResult<Option<Messages>> {
        let headers = HeaderMap::from_iter(self.cursor.clone().map(|cursor| (LAST_EVENT_ID, cursor)));
        let request = Request { query: self.filters, headers, ..Request::default() };
        let env = self.env.clone();
        let response = match env.within(env.now() + SILENCE_MAX, self.client.open_events(request, may_wait)).await {
            Ok(opened) => opened?,
            Err(_) if may_wait => None,
            Err(_) => {
                tell!("crewlet: the node does not answer in time");
                return Err(Exit::Unknown);
            }
        };
        let Some(response) = response else { return Ok(None) };
        // The parser skips comments, so the silence is measured on the bytes.
        let next = |(env, mut response): (Env, reqwest::Response)| async move {
            let chunk = match env.within(env.now() + SILENCE_MAX, response.chunk()).await {
                Ok(chunk) => chunk.map_err(|_| io::Error::other("the connection broke")).transpose()?,
                Err(_) => Err(io::Error::other(format!("it sent nothing for {} s", SILENCE_MAX.as_secs()))),
            };
            Some((chunk, (env, response)))
        };
        let why = |error| match error {
            sse_stream::Error::Body(cause) => cause.to_string(),
            error => format!("its stream cannot be read: {error}"),
        };
        let messages = SseStream::from_bytes_stream(stream::unfold((env, response), next));
        Ok(Some(messages.map(move |message| message.map_err(why)).boxed()))
    }

    fn show_list(&mut self, Answer { written, read }: Answer<Rows>) -> CommandResult<()> {
        for row in written["events"].as_array().into_iter().flatten().rev() {
            self.show_event(row.clone())?;
        }
        self.listed = read.events.into_iter().map(|row| row.id).collect();
        Ok(())
    }

    /// A newer node may send other types of messages.
    fn show(&self, message: &Sse) -> CommandResult<()> {
        match message.event.as_deref() {
            Some("event") => {
                let row = serde_json::from_str(message.data.as_deref().unwrap_or_default());
                self.show_event(row.map_err(|_| other_version())?)?;
            }
            Some("gap") => tell!("crewlet: events may be missing here: {}", why(message)),
            Some("waiting") => tell!("crewlet: no events for now: {}", why(message)),
            _ => {}
        }
        Ok(())
    }

    fn show_event(&self, written: Value) -> CommandResult<()> {
        let read = Row::deserialize(&written).map_err(|_| other_version())?;
        if !self.listed.contains(&read.id) {
            print(self.output, &Answer { written, read }, |Row { timestamp, kind, source, id, summary, .. }| {
                let [kind, source, id, summary] = [kind, source, id, summary].map(|text| cell(text));
                format!("{}  {kind:25}  {source}  {id}  {summary}\n", time(*timestamp))
            });
        }
        Ok(())
    }
}

fn why(message: &Sse) -> String {
    let data = message.data.as_deref().unwrap_or_default();
    serde_json::from_str(data).map_or_else(|_| data.to_owned(), |Why { why }| why)
}

fn other_version() -> Exit {
    tell!("crewlet: the node's stream cannot be read: it runs another version of crewlet");
    Exit::Failed
}

//! One call of a tool, and what is known about its outcome. Uses [`crate::content`]. Tests: `engine/node/agents/src/turn/tests/tools`.

use std::time::Duration;

use coordproto::record::status::cut;
use engine::env::Env;
use engine::tasks;
use futures_util::future::BoxFuture;
use nodeproto::record::conversation::ConversationKey;
use rmcp::model::{
    CallToolRequest, CallToolRequestParams, CancelledNotificationParam, ClientRequest, JsonObject, RequestId,
    ServerResult,
};
use rmcp::service::PeerRequestOptions;
use rmcp::{Peer, RoleClient, ServiceError};
use serde_json::Value;
use tokio::sync::watch;

use crate::client::Client;
use crate::content::{self, RESULT_BYTES_MAX};
use crate::http::Fault;
use crate::message::Excess;

/// rmcp makes up these errors for a call whose session ended. They look like answers of the server.
const SESSION_ENDED: [&str; 2] =
    ["Session expired (HTTP 404)", "streamable HTTP session was re-initialized before the response arrived"];

/// What a tool gets in `_meta`, to deduplicate and to fence.
#[derive(Clone, Copy, Debug)]
pub struct Meta<'a> {
    /// The same in every attempt of this call.
    pub id: &'a str,
    /// The calling seat.
    pub seat: &'a str,
    /// The fencing token of the seat's lease.
    pub token: u64,
    /// The conversation of the turn, if it has one.
    pub conversation: Option<&'a ConversationKey>,
}

/// How a call ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Called {
    /// The result, as the model reads it.
    Ok(String),
    /// The server answered with an error, or the call certainly did not run. The model reads the text.
    Error(String),
    /// The call may have run, and no result came. The text is the cause.
    Unknown(String),
}

impl Called {
    /// The outcome of a call whose server has no connection.
    pub fn not_sent() -> Called {
        Called::Error("the server does not run".to_owned())
    }
}

impl Client {
    /// Calls a tool once, and waits at most `within` for its answer. Dropping the future cancels the call.
    pub fn call<'a>(
        &'a self,
        env: &'a Env,
        tool: &'a str,
        arguments: JsonObject,
        meta: Meta<'a>,
        within: Duration,
    ) -> BoxFuture<'a, Called> {
        Box::pin(async move {
            let called = env.within(env.now() + within, Box::pin(self.send_call(tool, arguments, meta))).await;
            called.unwrap_or_else(|_| Called::Unknown(format!("no answer within {} s", within.as_secs())))
        })
    }

    async fn send_call(&self, tool: &str, arguments: JsonObject, meta: Meta<'_>) -> Called {
        let running = self.calls.subscribe();
        let params = CallToolRequestParams::new(tool.to_owned()).with_arguments(arguments);
        let request = ClientRequest::CallToolRequest(CallToolRequest::new(params));
        let conversation = meta.conversation.map(|key| ("crewlet/conversation".to_owned(), key.as_str().into()));
        let mut meta = JsonObject::from_iter([
            ("crewlet/call-id".to_owned(), Value::from(meta.id)),
            ("crewlet/seat".to_owned(), meta.seat.into()),
            ("crewlet/fencing-token".to_owned(), meta.token.into()),
        ]);
        meta.extend(conversation);
        let options = PeerRequestOptions::no_options().with_meta(meta.into());
        let Ok(sent) = self.peer.send_cancellable_request(request, options).await else { return Called::not_sent() };
        let mut cancels = Cancels(Some((self.peer.clone(), sent.id.clone(), running)));
        let answer = sent.await_response().await;
        cancels.0 = None;
        outcome(self, answer)
    }
}

/// Cancels a call that has no answer, when it is dropped. The receiver keeps the connection open until then.
struct Cancels(Option<(Peer<RoleClient>, RequestId, watch::Receiver<()>)>);

impl Drop for Cancels {
    fn drop(&mut self) {
        let Some((peer, id, running)) = self.0.take() else { return };
        tasks::detach(async move {
            let reason = "the agent no longer waits for the result".to_owned();
            let _sent = peer.notify_cancelled(CancelledNotificationParam::new(Some(id), Some(reason))).await;
            drop(running);
        });
    }
}

fn outcome(client: &Client, answer: Result<ServerResult, ServiceError>) -> Called {
    let error = |text: &str| Called::Error((client.redactor)(text.as_bytes(), RESULT_BYTES_MAX));
    let unknown = |cause: &str| Called::Unknown(cause.to_owned());
    match answer {
        Ok(ServerResult::InputRequiredResult(_)) => error("the tool asks for input, which an agent cannot give"),
        Ok(ServerResult::CreateTaskResult(_)) => unknown("the server started a task, and sent no result"),
        Ok(result) => {
            // rmcp's type for a result refuses all of it for one part of an unknown kind.
            let result = serde_json::to_value(result).expect("it was read from JSON");
            let text = content::text(&result);
            if result["isError"] == true { error(&text) } else { Called::Ok(cut(&text, RESULT_BYTES_MAX).into_owned()) }
        }
        Err(ServiceError::McpError(answer)) if SESSION_ENDED.contains(&&*answer.message) => {
            unknown("the server ended the session")
        }
        Err(ServiceError::McpError(answer)) => match Excess::of_error(answer.code.0, &answer.message) {
            Some(excess) => unknown(&format!("its answer {excess}")),
            None => error(&answer.to_string()),
        },
        Err(ServiceError::ResponseTooLarge { .. }) => unknown(&format!("its answer {}", Excess::Bytes)),
        Err(failed) => match Fault::of_request(&failed) {
            Some(fault) if fault.may_have_run => unknown(&fault.to_string()),
            Some(fault) => error(&fault.to_string()),
            None => unknown("the connection to the server ended"),
        },
    }
}

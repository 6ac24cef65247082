//! One call of a tool, and what is known about its outcome. Uses [`super::content`]. Tests: `turn/tests/tools`.

use std::time::Duration;

use coordproto::record::conversation::ConversationKey;
use coordproto::record::status::cut;
use engine::tasks;
use rmcp::model::{
    CallToolRequest, CallToolRequestParams, CancelledNotificationParam, ClientRequest, JsonObject, RequestId,
    ServerResult,
};
use rmcp::service::PeerRequestOptions;
use rmcp::{Peer, RoleClient, ServiceError};
use serde_json::Value;
use tokio::sync::watch;

use super::client::Client;
use super::http::Fault;
use super::message::Excess;
use super::own::name_of;
use super::{Servers, content};

/// The longest result that the model reads. A longer one would fill its context.
pub(super) const RESULT_BYTES_MAX: usize = 64 << 10;

/// rmcp makes up these errors for a call whose session ended. They look like answers of the server.
const SESSION_ENDED: [&str; 2] =
    ["Session expired (HTTP 404)", "streamable HTTP session was re-initialized before the response arrived"];

/// What a tool gets in `_meta`, to deduplicate and to fence.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Meta<'a> {
    /// The same in every attempt of this call.
    pub(crate) id: &'a str,
    pub(crate) seat: &'a str,
    /// The fencing token of the seat's lease.
    pub(crate) token: u64,
    pub(crate) conversation: Option<&'a ConversationKey>,
}

/// How a call ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Called {
    /// The result, as the model reads it.
    Ok(String),
    /// The server answered with an error, or the call certainly did not run. The model reads the text.
    Error(String),
    /// The call may have run, and no result came. The text is the cause.
    Unknown(String),
}

/// A tool of a server.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    /// The name of the server's row.
    pub(crate) row: String,
    pub(crate) tool: String,
    /// How long a call may take.
    pub(crate) within: Duration,
}

impl Target {
    /// The text that the model reads about a failed call.
    pub(crate) fn error(&self, error: &str) -> String {
        let text = format!("MCP tool error ({}/{}): {error}", name_of(&self.row), self.tool);
        cut(&text, RESULT_BYTES_MAX).into_owned()
    }
}

impl Servers {
    /// Calls a tool once, on the server's current connection. Dropping the future cancels the call.
    pub(crate) async fn call(&self, target: &Target, arguments: JsonObject, meta: Meta<'_>) -> Called {
        let not_sent = || Called::Error(target.error("the server does not run"));
        let Some(client) = self.started(&target.row).await else { return not_sent() };
        let env = &self.0.env;
        let running = client.calls.subscribe();
        let params = CallToolRequestParams::new(target.tool.clone()).with_arguments(arguments);
        let request = ClientRequest::CallToolRequest(CallToolRequest::new(params));
        let conversation = meta.conversation.map(|key| ("crewlet/conversation".to_owned(), key.as_str().into()));
        let mut meta = JsonObject::from_iter([
            ("crewlet/call-id".to_owned(), Value::from(meta.id)),
            ("crewlet/seat".to_owned(), meta.seat.into()),
            ("crewlet/fencing-token".to_owned(), meta.token.into()),
        ]);
        meta.extend(conversation);
        let called = async {
            let options = PeerRequestOptions::no_options().with_meta(meta.into());
            let Ok(sent) = client.peer.send_cancellable_request(request, options).await else { return not_sent() };
            let mut cancels = Cancels(Some((client.peer.clone(), sent.id.clone(), running)));
            let answer = sent.await_response().await;
            cancels.0 = None;
            outcome(&client, target, answer)
        };
        let called = env.within(env.now() + target.within, Box::pin(called)).await;
        called.unwrap_or_else(|_| Called::Unknown(format!("no answer within {} s", target.within.as_secs())))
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

fn outcome(client: &Client, target: &Target, answer: Result<ServerResult, ServiceError>) -> Called {
    let error =
        |text: &str| Called::Error(target.error(&client.spec.secrets.redact(text.as_bytes(), RESULT_BYTES_MAX)));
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

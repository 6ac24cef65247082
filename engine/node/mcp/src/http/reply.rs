//! Reads the reply of an MCP server over HTTP, within the limits of [`crate::message`].
//!
//! Tests: `engine/node/agents/src/turn/tests/tools/http.rs`, and `engine/node/tests/node/limits/tools.rs`.

use coordproto::input::json_text;
use futures_util::{StreamExt, stream};
use reqwest::header::CONTENT_TYPE;
use reqwest::{Response, StatusCode};
use rmcp::model::{JsonRpcMessage, ServerJsonRpcMessage};
use rmcp::transport::common::client_side_sse::BoxedSseResponse;
use rmcp::transport::common::http_header::{EVENT_STREAM_MIME_TYPE, HEADER_SESSION_ID, JSON_MIME_TYPE};
use rmcp::transport::streamable_http_client::{SseError, StreamableHttpPostResponse as Posted};

use super::{Fault, Http};
use crate::events::Events;
use crate::message::Message;
use crate::readable::readable;

impl Http {
    /// Reads the reply to a POST. `request` is the id of the request that it carried, as JSON.
    pub(super) async fn posted(&self, response: Response, request: Option<String>) -> Result<Posted, Fault> {
        let status = response.status();
        let is_json = has_type(&response, JSON_MIME_TYPE);
        let session = response.headers().get(HEADER_SESSION_ID).and_then(|id| id.to_str().ok()).map(str::to_owned);
        if !status.is_success() {
            // These statuses say more than the body.
            if is_json
                && !matches!(status.as_u16(), 401 | 403 | 429)
                && let Ok(error @ JsonRpcMessage::Error(_)) = self.message(response).await
            {
                return Ok(Posted::Json(error, session));
            }
            return Err(Fault::status(status.as_u16()));
        }
        let is_empty = request.is_none() && response.content_length() == Some(0);
        if is_empty || matches!(status, StatusCode::ACCEPTED | StatusCode::NO_CONTENT) {
            return Ok(Posted::Accepted);
        }
        if has_type(&response, EVENT_STREAM_MIME_TYPE) {
            return Ok(Posted::Sse(events(response, request), session));
        }
        let message = if is_json { self.message(response).await } else { Err(Fault::unreadable()) };
        match message {
            Ok(message) => Ok(Posted::Json(message, session)),
            // Some servers answer a notification with status 200 and any body.
            Err(_) if request.is_none() => Ok(Posted::Accepted),
            Err(fault) => Err(fault),
        }
    }

    async fn message(&self, mut response: Response) -> Result<ServerJsonRpcMessage, Fault> {
        let mut message = Message::default();
        while message.excess().is_none()
            && let Some(bytes) = response.chunk().await.map_err(|error| self.broken(error))?
        {
            message.feed(&bytes);
        }
        let kept =
            message.finish().map_err(|excess| Fault { why: format!("its answer {excess}"), may_have_run: true })?;
        serde_json::from_str(&json_text(&kept)).map_err(|_| Fault::unreadable())
    }
}

/// Reads the reply to a GET.
pub(super) fn stream_of(response: Response) -> Result<BoxedSseResponse, Fault> {
    if !response.status().is_success() {
        return Err(Fault::status(response.status().as_u16()));
    }
    let is_stream = has_type(&response, EVENT_STREAM_MIME_TYPE) || has_type(&response, JSON_MIME_TYPE);
    if is_stream { Ok(events(response, None)) } else { Err(Fault::unreadable()) }
}

fn has_type(response: &Response, wanted: &str) -> bool {
    let stated = response.headers().get(CONTENT_TYPE).map(|kind| String::from_utf8_lossy(kind.as_bytes()));
    stated.is_some_and(|kind| kind.split(';').next().unwrap_or_default().trim().eq_ignore_ascii_case(wanted))
}

fn events(response: Response, request: Option<String>) -> BoxedSseResponse {
    let chunks = stream::unfold(Some((response, Events::answering(request))), |open| async move {
        let (mut response, mut events) = open?;
        Some(match response.chunk().await.transpose()? {
            Ok(bytes) => {
                let mut read = events.feed(&bytes);
                for data in read.iter_mut().flat_map(|event| &mut event.data) {
                    *data = readable(data.as_bytes()).into_owned();
                }
                let read: Vec<_> = read.into_iter().map(Ok).collect();
                (read, (!events.has_ended()).then_some((response, events)))
            }
            // rmcp logs this error.
            Err(error) => (vec![Err(SseError::Body(error.without_url().into()))], None),
        })
    });
    chunks.flat_map(stream::iter).boxed()
}

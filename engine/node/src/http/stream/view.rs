//! The messages of one view for one client. A value that the client has already is left out.
//!
//! Uses [`crate::http::services::views`]. Tests: `engine/node/tests/node/live/views.rs`.

use std::sync::Arc;
use std::time::Duration;

use engine::env::Env;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};

use super::message::Frame;
use super::readings::Reply;
use crate::http::services::views::{Reading, Watch};
use crate::http::stream::replies::{Message, Name, Refusal, View};

/// The only message of a view that the client may not read.
pub(super) fn denied(env: &Env, name: Name, refusal: &Refusal) -> BoxStream<'static, Frame> {
    let view = View { name, read_at: env.wall(), age_ms: 0, every_ms: None, error: Some(refusal.clone()), value: None };
    stream::iter([Message::View(Box::new(view)).frame(None)]).boxed()
}

/// A message for the newest reading, each time that the client has room and a new one exists.
pub(super) fn frames(env: Env, name: Name, mut watch: Watch<Reply>, has_token: bool) -> BoxStream<'static, Frame> {
    if watch.borrow().is_some() {
        watch.mark_changed();
    }
    let next = move |(mut watch, sent): (Watch<Reply>, Option<Arc<Reply>>)| {
        let env = env.clone();
        async move {
            watch.changed().await.ok()?;
            let (frame, content) = {
                let newest = watch.borrow_and_update();
                let Reading { content, at, wall, every } = newest.as_ref()?;
                let age_ms = millis(env.now().since(*at));
                let every_ms = Some(millis(*every));
                let view = View { name, read_at: *wall, age_ms, every_ms, error: None, value: None };
                let frame = match &**content {
                    Reply::Refused(refusal) => {
                        Message::View(Box::new(View { error: Some(refusal.clone()), ..view })).frame(None)
                    }
                    Reply::Value { .. } if sent.is_some_and(|sent| Arc::ptr_eq(&sent, content)) => {
                        Message::View(Box::new(view)).frame(None)
                    }
                    Reply::Value { anonymous: Some(value), .. } if !has_token => view.frame_with(value.clone()),
                    Reply::Value { value, .. } => view.frame_with(value.clone()),
                };
                (frame, content.clone())
            };
            Some((frame, (watch, Some(content))))
        }
    };
    stream::unfold((watch, None), next).boxed()
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

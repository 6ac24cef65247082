//! The one [`Surface`]: a list of hooks over HTTP, in the form that GitHub and Gitea share.
//!
//! The fleet's hooks are those that call one of its addresses. A finding quotes no error of the client, and a reply only
//! through `reason`, because both can contain a secret. Uses `reqwest`. Tests: `integrations/tests/requests.rs`.

use std::time::Duration;

use crewlet_state::support::outbound;
use engine::env::Env;
use engine::tasks;
use futures_util::future::BoxFuture;
use nodeproto::record::registration::Finding;
use reqwest::header::{ACCEPT, HeaderMap, LINK, RETRY_AFTER};
use reqwest::redirect::Policy;
use reqwest::{Client, Method, StatusCode, Url};
use serde_json::{Value, json};
use tokio::sync::OnceCell;

use super::wanted::Wanted;
use super::{Surface, reason};

/// How long one request may take, with its reply.
const REQUEST_WITHIN: Duration = Duration::from_secs(10);

/// The largest reply, and the most pages of a list.
pub(super) const REPLY_BYTES_MAX: usize = 1 << 20;
pub(super) const PAGES_MAX: usize = 20;

/// The longest id of a hook.
const ID_BYTES_MAX: usize = 128;

/// The kinds of findings.
pub(super) const UNREACHABLE: &str = "unreachable";
pub(super) const RATE_LIMITED: &str = "rate_limited";
const REFUSED: &str = "refused";
const BAD_REPLY: &str = "bad_reply";

/// The client of all senders.
pub(super) struct Hooks {
    env: Env,
    /// Built at the first request, because it reads the system's certificates.
    client: OnceCell<Client>,
}

/// One of the fleet's hooks in a sender's list.
struct Listed {
    id: String,
    /// Whether it calls the wanted address.
    is_here: bool,
    events: Option<Value>,
}

struct Reply {
    method: Method,
    status: StatusCode,
    headers: HeaderMap,
    body: Vec<u8>,
}

impl Surface for Hooks {
    fn connect<'a>(
        &'a self,
        wanted: &'a Wanted,
        addresses: &'a [String],
        current: Option<&'a str>,
    ) -> BoxFuture<'a, Result<String, Finding>> {
        Box::pin(async move {
            let mut hooks = self.list(wanted, addresses).await?;
            let is_current = |hook: &Listed| hook.is_here && Some(hook.id.as_str()) == current;
            hooks.sort_by_key(|hook| (is_current(hook), hook.is_here));
            // All but one go before a new one comes. So failures leave at most two hooks, and one always works.
            let old = hooks.pop();
            self.delete(wanted, addresses, &hooks).await?;
            if let Some(hook) = old.as_ref().filter(|hook| is_current(hook)) {
                return Ok(hook.id.clone());
            }
            let id = self.create(wanted, old.as_ref()).await?;
            self.delete(wanted, addresses, old.filter(|old| old.id != id).as_slice()).await?;
            Ok(id)
        })
    }

    fn disconnect<'a>(&'a self, wanted: &'a Wanted, addresses: &'a [String]) -> BoxFuture<'a, Result<(), Finding>> {
        Box::pin(async move { self.delete(wanted, addresses, &self.list(wanted, addresses).await?).await })
    }
}

impl Hooks {
    pub(super) fn new(env: Env) -> Hooks {
        Hooks { env, client: OnceCell::new() }
    }

    /// The hooks that call one of the addresses. The list is complete, or the result is a finding.
    async fn list(&self, wanted: &Wanted, addresses: &[String]) -> Result<Vec<Listed>, Finding> {
        let mut url = wanted.url.clone();
        let mut ours = Vec::new();
        let mut seen = 0;
        for _ in 0..PAGES_MAX {
            let reply = self.send(wanted, Method::GET, url.clone(), None).await?.accepted(wanted)?;
            let Ok(page) = serde_json::from_slice::<Vec<Value>>(&reply.body) else {
                return Err(bad_reply("the reply to GET is not a JSON array of hooks; check register.url"));
            };
            seen += page.len();
            for hook in page {
                // In a list of another form, the fleet would miss its own hooks and report them as removed.
                if !hook["config"].is_object() {
                    return Err(bad_reply("an item of the list has no `config`; check register.url"));
                }
                let Some(calls) = hook["config"]["url"].as_str() else { continue };
                if addresses.iter().any(|address| is_same(address, calls)) {
                    let events = hook.get("events").filter(|events| events.is_array()).cloned();
                    ours.push(Listed { id: id_of(&hook)?, is_here: is_same(&wanted.hook.address, calls), events });
                }
            }
            match reply.next_page().map(|next| url.join(next)) {
                None if reply.total().is_some_and(|total| total > seen) => {
                    return Err(bad_reply("the list has fewer hooks than X-Total-Count says, and no next page"));
                }
                None => {
                    // Pages overlap while the list changes. A hook that counted twice would be kept and deleted.
                    ours.sort_by(|a, b| a.id.cmp(&b.id));
                    ours.dedup_by(|a, b| a.id == b.id);
                    return Ok(ours);
                }
                Some(Ok(next)) if next.origin() == url.origin() => url = next,
                Some(_) => return Err(bad_reply("the list's next page is on another host, which gets no credentials")),
            }
        }
        Err(bad_reply(&format!("the list has more than {PAGES_MAX} pages")))
    }

    /// Creates the hook. It does not edit `old` first, because Gitea accepts a new secret there and keeps the old one.
    async fn create(&self, wanted: &Wanted, old: Option<&Listed>) -> Result<String, Finding> {
        let config = json!({"url": wanted.hook.address, "content_type": "json", "secret": *wanted.secret});
        let mut body = json!({"active": true, "config": config});
        // An operator may have chosen them at the sender.
        if let Some(events) = old.and_then(|old| old.events.clone()) {
            body["events"] = events;
        }
        for (field, value) in &wanted.body {
            body[field] = value.clone();
        }
        let reply = self.send(wanted, Method::POST, wanted.url.clone(), Some(&body)).await?;
        if let Some(old) = old.filter(|old| old.is_here && reply.says_duplicate()) {
            self.send(wanted, Method::PATCH, below(&wanted.url, &old.id), Some(&body)).await?.accepted(wanted)?;
            return Ok(old.id.clone());
        }
        id_of(&serde_json::from_slice(&reply.accepted(wanted)?.body).unwrap_or_default())
    }

    async fn delete(&self, wanted: &Wanted, addresses: &[String], hooks: &[Listed]) -> Result<(), Finding> {
        for Listed { id, .. } in hooks {
            let reply = self.send(wanted, Method::DELETE, below(&wanted.url, id), None).await?;
            // A sender also answers 404 to a token that may not delete.
            let is_gone = reply.status == StatusCode::NOT_FOUND
                && self.list(wanted, addresses).await?.iter().all(|hook| hook.id != *id);
            if !is_gone {
                reply.accepted(wanted)?;
            }
        }
        Ok(())
    }

    async fn send(&self, wanted: &Wanted, method: Method, url: Url, body: Option<&Value>) -> Result<Reply, Finding> {
        let lost = |what: &str| Finding::new(UNREACHABLE, format!("{method}: {what}"));
        // A redirect could carry the credentials and the signing secret to another host.
        let build = || outbound::build(|| outbound::client().redirect(Policy::none()).user_agent("crewlet"));
        let client = self.client.get_or_try_init(|| tasks::blocking(build)).await;
        let client = client.map_err(|error| lost(&format!("HTTPS does not work on this node: {error}")))?;
        let request = client.request(method.clone(), url).header(ACCEPT, "application/json");
        let request = match body {
            Some(body) => request.json(body),
            None => request,
        };
        let failed = |error: reqwest::Error| match error.is_connect() {
            true => lost("cannot connect; check the host and the port of register.url, and the sender's certificate"),
            false => lost("the connection ended before the reply did"),
        };
        let exchange = async {
            let mut response = outbound::send(request.headers(wanted.headers.clone())).await.map_err(failed)?;
            let mut body = Vec::new();
            while let Some(chunk) = response.chunk().await.map_err(failed)? {
                if body.len() + chunk.len() > REPLY_BYTES_MAX {
                    return Err(bad_reply(&format!("the reply to {method} is above {REPLY_BYTES_MAX} bytes")));
                }
                body.extend_from_slice(&chunk);
            }
            Ok(Reply { method: method.clone(), status: response.status(), headers: response.headers().clone(), body })
        };
        let reply = self.env.within(self.env.now() + REQUEST_WITHIN, Box::pin(exchange)).await;
        reply.unwrap_or_else(|_| Err(lost(&format!("no reply within {} s", REQUEST_WITHIN.as_secs()))))
    }
}

impl Reply {
    /// The reply, if its status says success.
    fn accepted(self, wanted: &Wanted) -> Result<Reply, Finding> {
        if self.says_rate_limit() {
            let detail = format!("the sender answered {} with {}: its rate limit", self.method, self.status.as_u16());
            return Err(Finding::new(RATE_LIMITED, detail));
        }
        // Gitea has the same path, and needs `type` instead.
        let lacks_name =
            wanted.url.path().contains("/orgs/") && !["name", "type"].iter().any(|key| wanted.body.contains_key(*key));
        let advice = match self.status.as_u16() {
            200..=299 => return Ok(self),
            300..=399 => "; a node follows no redirect, so put the final URL into register.url",
            401 | 403 => "; check the credentials in register.headers",
            404 => "; check register.url, and what the credentials may do",
            422 if lacks_name => "; a GitHub organisation needs `name: web` in register.body",
            400 | 422 => "; check register.body and public_url",
            _ => "",
        };
        let status = self.status.as_u16();
        let reason = matches!(status, 400 | 422).then(|| reason::of(wanted, &self.body)).flatten();
        let reason = reason.map(|reason| format!(" ({reason})")).unwrap_or_default();
        Err(Finding::new(REFUSED, format!("the sender answered {} with {status}{reason}{advice}", self.method)))
    }

    /// GitHub also answers 403 at a limit, and then may name it only in the body.
    fn says_rate_limit(&self) -> bool {
        self.status == StatusCode::TOO_MANY_REQUESTS
            || (self.status == StatusCode::FORBIDDEN
                && (self.headers.contains_key(RETRY_AFTER)
                    || self.headers.get("x-ratelimit-remaining").is_some_and(|left| left == "0")
                    || String::from_utf8_lossy(&self.body).contains("rate limit")))
    }

    /// Whether the sender allows one hook for each address, as GitHub does.
    fn says_duplicate(&self) -> bool {
        self.status == StatusCode::CONFLICT
            || (self.status == StatusCode::UNPROCESSABLE_ENTITY
                && String::from_utf8_lossy(&self.body).contains("already exists"))
    }

    /// The target of `Link` with `rel="next"`.
    fn next_page(&self) -> Option<&str> {
        let links = self.headers.get_all(LINK).into_iter().filter_map(|links| links.to_str().ok());
        let mut links = links.flat_map(|links| links.split('<')).filter_map(|link| link.split_once('>'));
        links.find(|(_, about)| about.replace('"', "").contains("rel=next")).map(|(target, _)| target)
    }

    fn total(&self) -> Option<usize> {
        self.headers.get("x-total-count")?.to_str().ok()?.parse().ok()
    }
}

fn bad_reply(detail: &str) -> Finding {
    Finding::new(BAD_REPLY, detail)
}

/// A sender may store a URL in its normal form.
fn is_same(address: &str, listed: &str) -> bool {
    address == listed || matches!((Url::parse(address), Url::parse(listed)), (Ok(one), Ok(other)) if one == other)
}

/// The id of a hook. It becomes a segment of a path, so `..` is refused.
fn id_of(hook: &Value) -> Result<String, Finding> {
    let id = hook["id"].as_u64().map(|id| id.to_string()).or_else(|| hook["id"].as_str().map(str::to_owned));
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    id.filter(|id| (1..=ID_BYTES_MAX).contains(&id.len()) && id.bytes().all(is_plain))
        .ok_or_else(|| bad_reply("a hook has no id that is a number, or a text of letters, digits, - and _"))
}

/// The URL of one hook. It keeps the query, which may have the credentials.
fn below(list: &Url, id: &str) -> Url {
    let mut url = list.clone();
    url.set_path(&format!("{}/{id}", list.path().trim_end_matches('/')));
    url
}

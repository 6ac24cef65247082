//! Clients that wait for one lock over HTTP, and hand it to each other.
//!
//! Uses `clients`. Tests: `batch`, and the planted bugs of `.ci/planted`.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};

use super::world::{NODES, World};
use super::{MS, SECOND};

const CLIENTS: usize = 3;

/// The fencing token of the last holder, and until when it works.
pub(super) type Last = Cell<(u64, Duration)>;

/// Checks a grant against the last one.
pub(super) fn follow(world: &World, token: u64, until: Duration) {
    let (before, ended) = world.programs.last_of_lock.replace((token, until));
    let is_next = before < token && ended <= world.now();
    world.checks().expect(is_next, format_args!("lock: token {token} follows {before}, which works until {ended:?}"));
}

pub(super) async fn run(world: &World, ends: Duration) {
    if world.below(2) == 0 {
        world.programs.wait_until.set(ends);
    }
    let client = async |client: usize| {
        while world.now() < ends {
            let secret = format!("the secret of {client} at {:?}", world.now());
            if let Some(held) = acquire(world, &secret, ends).await {
                hold(world, held).await;
            }
        }
    };
    join_all((0..CLIENTS).map(client)).await;
}

/// The end of the time that a reply gives to a request from `sent`.
fn end_of(sent: Duration, lease: &Value) -> Duration {
    sent + MS * ["waited_ms", "valid_ms"].iter().map(|field| lease[field].as_u64().unwrap() as u32).sum()
}

/// The host that granted the lease, its reply, and the end of that grant.
async fn acquire(world: &World, secret: &str, ends: Duration) -> Option<(usize, Value, Duration)> {
    let mut host = world.below(NODES);
    while world.now() < ends {
        let (sent, terms) = (world.now(), json!({"ttl_ms": 8000, "secret": secret}));
        match world.call(host, "POST /leases/job/acquire?wait=3", terms).await {
            (200, lease) if world.now() < end_of(sent, &lease) => {
                return Some((host, lease.clone(), end_of(sent, &lease)));
            }
            (409, _) => {}
            _ => {
                host = world.below(NODES);
                world.sleep(world.up_to(SECOND)).await;
            }
        }
    }
    None
}

async fn hold(world: &World, (host, lease, mut until): (usize, Value, Duration)) {
    let token = lease["token"].as_u64().unwrap();
    let last = &world.programs.last_of_lock;
    follow(world, token, until);
    let works_until = |until: Duration| last.update(|last| if last.0 == token { (token, until) } else { last });
    for action in std::iter::repeat_n("renew", world.below(3)).chain(["release"]) {
        world.sleep(world.up_to([MS * 10, SECOND * 3][world.below(2)])).await;
        let (sent, host) = (world.now(), if world.below(4) == 0 { world.below(NODES) } else { host });
        if action == "release" {
            works_until(sent);
        }
        let (status, reply) = world.call(host, &format!("POST /leases/job/{action}"), lease.clone()).await;
        if (status, action) == (200, "renew") {
            until = end_of(sent, &reply);
            works_until(until);
        }
        let is_sound = until <= world.now() || action == "release" || status != 409 && last.get().0 == token;
        world.checks().expect(is_sound, format_args!("lock: token {token} has ended before {until:?}"));
    }
}

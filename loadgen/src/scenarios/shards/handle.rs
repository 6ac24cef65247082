//! One member of the group, on a thread and a runtime of its own. Ending that runtime is a kill: no release leaves it.
//!
//! Uses only the library's public calls. Tests: `loadgen/tests/scenarios/shards.rs`.

use std::future::IntoFuture;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use engine::broker::Access;
use engine::env::Env;
use engine::{Error, Shard, tasks};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use super::ledger::{Grant, Ledger};
use super::{GROUP, ShardsArgs};
use crate::harness::target::Unavailable;

/// How long a handle tries to connect and to join. The brokers may be in an election.
const OPEN_WITHIN: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// What all handles share.
pub(super) struct Group {
    pub(super) env: Env,
    pub(super) access: Access,
    pub(super) prefix: String,
    pub(super) args: ShardsArgs,
    pub(super) ledger: Arc<Mutex<Ledger>>,
}

/// How a handle behaves in its group.
pub(super) struct Conduct {
    pub(super) names: Range<usize>,
    /// Whether it calls for shards. A process that is still starting does not.
    pub(super) asks: bool,
    /// Whether its workers keep their shards. Otherwise they drop each at once.
    pub(super) works: bool,
}

impl Conduct {
    pub(super) fn sound(shards: usize) -> Conduct {
        Conduct { names: 0..shards, asks: true, works: true }
    }
}

#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Order {
    Wait,
    Join,
    Leave,
}

/// Dropping it kills the member.
pub(super) struct Handle {
    pub(super) number: usize,
    order: watch::Sender<Order>,
    /// Its sender is dropped after the runtime.
    ended: oneshot::Receiver<()>,
}

impl Handle {
    /// Connects a handle that has not joined yet.
    pub(super) async fn connect(group: &Arc<Group>, number: usize, conduct: Conduct) -> Result<Handle, Unavailable> {
        let no_thread = |error| Unavailable::Client(format!("a handle cannot be started: {error}"));
        let (order, orders) = watch::channel(Order::Wait);
        let (is_connected, connected) = oneshot::channel();
        let (has_ended, ended) = oneshot::channel();
        let (report_runtime, runtime_built) = oneshot::channel();
        let group = group.clone();
        let thread = move || {
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime.block_on(Box::pin(live(group, number, conduct, orders, is_connected))),
                Err(error) => drop(report_runtime.send(error)),
            }
            drop(has_ended);
        };
        tasks::thread(&format!("handle-{number}"), thread).map_err(no_thread)?;
        match connected.await {
            Ok(connected) => Ok(connected.map(|()| Handle { number, order, ended })?),
            Err(_) => Err(no_thread(runtime_built.await.unwrap_or_else(std::io::Error::other))),
        }
    }

    pub(super) fn join(&self) {
        self.order.send_replace(Order::Join);
    }

    pub(super) async fn leave(mut self) {
        self.order.send_replace(Order::Leave);
        let _has_ended = (&mut self.ended).await;
    }

    pub(super) async fn kill(self) {
        drop(self.order);
        let _has_ended = self.ended.await;
    }
}

/// Follows the orders, and returns at once when their sender is dropped.
async fn live(
    group: Arc<Group>,
    number: usize,
    conduct: Conduct,
    mut orders: watch::Receiver<Order>,
    is_connected: oneshot::Sender<Result<(), Error>>,
) {
    let member = Box::pin(be_member(&group, number, conduct, orders.clone(), is_connected));
    tokio::select! {
        biased;
        () = async { while orders.changed().await.is_ok() {} } => {}
        ended = member => ended.unwrap_or_else(|error| tracing::error!(handle = number, %error, "shards_not_joined")),
    }
}

async fn be_member(
    group: &Group,
    number: usize,
    conduct: Conduct,
    mut orders: watch::Receiver<Order>,
    is_connected: oneshot::Sender<Result<(), Error>>,
) -> Result<(), Error> {
    let connect = || {
        let connect = engine::connect_to(group.access.clone()).on_callers_runtime();
        connect.prefix(&group.prefix).node(format!("n{number:04}"))
    };
    let connected = retry(&group.env, connect).await;
    let coordination = match connected {
        Ok(coordination) => coordination,
        Err(error) => {
            let _is_awaited = is_connected.send(Err(error));
            return Ok(());
        }
    };
    let join = || {
        let joining = coordination.shards(GROUP, conduct.names.clone()).ttl(group.args.ttl);
        if group.args.bound { joining.renew_once_per_process() } else { joining }
    };
    let _is_awaited = is_connected.send(Ok(()));
    let _is_ordered = orders.wait_for(|order| *order >= Order::Join).await.map(drop);
    let mut shards = retry(&group.env, join).await?;
    loop {
        tokio::select! {
            // A worker ends at its recall, or with the runtime.
            shard = shards.next(), if conduct.asks => if conduct.works {
                tasks::detach(work(group.env.clone(), group.ledger.clone(), number, shard));
            },
            _ = async { orders.wait_for(|order| *order == Order::Leave).await.map(drop) } => break,
        }
    }
    shards.leave().await;
    Ok(())
}

async fn retry<T, F>(env: &Env, attempt: impl Fn() -> F) -> Result<T, Error>
where
    F: IntoFuture<Output = Result<T, Error>>,
{
    let until = env.now() + OPEN_WITHIN;
    loop {
        match attempt().await {
            Err(error) if error.is_retriable() && env.now() < until => env.sleep(RETRY_INTERVAL).await,
            answer => return answer,
        }
    }
}

/// Holds a shard, and gives it back as soon as it is recalled.
async fn work(env: Env, ledger: Arc<Mutex<Ledger>>, handle: usize, shard: Shard) {
    let shard = Arc::new(shard);
    let asked = shard.clone();
    let grant = Grant { handle, token: shard.token(), is_held: Box::new(move || asked.is_held()) };
    ledger.lock().granted(shard.name(), grant, env.now());
    shard.recalled().await;
    ledger.lock().stopped(shard.name(), shard.token(), !shard.is_held(), env.now());
}

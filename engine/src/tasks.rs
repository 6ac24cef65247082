//! The only place that starts a task or a thread.
//!
//! Dropping a [`Task`] handle ends its task. Work that must outlive its caller starts with [`detach`], with a comment that says
//! why. Both use the caller's runtime. The engine's own work starts through its [`Env`](crate::env::Env), which may name
//! another. Tests: in this file.
//!
//! tokio compiles about 50 functions for each type of task, and a node has hundreds of types. So the work and its result are boxed,
//! and the runtime sees one type.

use std::any::Any;
use std::future::Future;
use std::io;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::task::JoinHandle;

use crate::meter::CostMeter;

/// Starts a wait of a drawn length.
#[cfg(feature = "simulation")]
type DrawDelay = Box<dyn Fn() -> BoxFuture<'static, ()>>;

#[cfg(feature = "simulation")]
thread_local! {
    /// Delays blocking work, on the thread of a simulation.
    pub(crate) static SIMULATED: std::cell::RefCell<Option<DrawDelay>> = const { std::cell::RefCell::new(None) };
}

/// The result of any task.
type BoxedResult = Box<dyn Any + Send>;

fn box_result<T: Send + 'static>(result: T) -> BoxedResult {
    Box::new(result)
}

fn unbox_result<T: 'static>(result: BoxedResult) -> T {
    *result.downcast().expect("a task's handle has the type of its result")
}

/// A running task that ends when this handle is dropped.
#[must_use = "dropping the handle ends the task"]
pub struct Task<T> {
    handle: JoinHandle<BoxedResult>,
    /// [`unbox_result`]. As a field, it spares users of the handle the bound `T: 'static`.
    unbox: fn(BoxedResult) -> T,
}

impl<T> Task<T> {
    /// Waits for the task's result.
    ///
    /// # Panics
    /// When the task panicked. The panic continues here.
    pub async fn join(mut self) -> T {
        let result = join_boxed(&mut self.handle).await;
        (self.unbox)(result)
    }

    /// Whether the task has ended.
    pub fn is_finished(&self) -> bool {
        self.handle.is_finished()
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

async fn join_boxed(handle: &mut JoinHandle<BoxedResult>) -> BoxedResult {
    match handle.await {
        Ok(result) => result,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(error) => {
                end_with_runtime().await;
                panic!("a task was ended from outside while it was waited for: {error}")
            }
        },
    }
}

/// Starts a task that ends when the returned handle is dropped.
pub fn spawn<F>(work: F) -> Task<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    let handle = spawn_boxed(Box::pin(work.map(box_result)));
    Task { handle, unbox: unbox_result }
}

#[expect(clippy::disallowed_methods, reason = "this is the one place")]
fn spawn_boxed(work: BoxFuture<'static, BoxedResult>) -> JoinHandle<BoxedResult> {
    tokio::task::spawn(work)
}

/// Never returns if the caller's runtime is shutting down. That ends its tasks in any order, so one can see the end of another.
pub(crate) async fn end_with_runtime() {
    // Such a runtime refuses new tasks before it ends the first.
    let mut probe = spawn(async {});
    if (&mut probe.handle).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Starts a task that outlives its caller. The work must end by itself.
///
/// Destructors call this, perhaps on a thread without a runtime. The process is then shutting down, and the work is skipped. So
/// callers must also rely on a TTL or a broker's timeout.
pub fn detach<F>(work: F)
where
    F: Future<Output = ()> + Send + 'static,
{
    detach_boxed(Box::pin(work));
}

fn detach_boxed(work: BoxFuture<'static, ()>) {
    match tokio::runtime::Handle::try_current() {
        Ok(runtime) => drop(runtime.spawn(CostMeter::carried(work))),
        Err(_) => tracing::debug!("task_not_started_without_a_runtime"),
    }
}

/// Runs blocking work outside the runtime's workers.
///
/// # Panics
/// When the work panicked. The panic continues here.
pub async fn blocking<F, T>(work: F) -> T
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    #[cfg(feature = "simulation")]
    if let Some(delay) = SIMULATED.with_borrow(|draw| draw.as_ref().map(|draw| draw())) {
        delay.await;
        return work();
    }
    let handle = spawn_blocking_boxed(Box::new(|| box_result(work())));
    Task { handle, unbox: unbox_result }.join().await
}

#[expect(clippy::disallowed_methods, reason = "this is the one place")]
fn spawn_blocking_boxed(work: Box<dyn FnOnce() -> BoxedResult + Send>) -> JoinHandle<BoxedResult> {
    tokio::task::spawn_blocking(work)
}

/// Starts a named OS thread.
///
/// # Errors
/// When the system cannot create a thread.
pub fn thread<F, T>(name: &str, work: F) -> io::Result<std::thread::JoinHandle<T>>
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    #[cfg(feature = "simulation")]
    assert!(SIMULATED.with_borrow(Option::is_none), "the thread {name} would escape the simulation");
    std::thread::Builder::new().name(name.to_owned()).spawn(work)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[test]
    fn work_detached_without_a_runtime_is_left_undone() {
        detach(async { unreachable!("nothing runs it") });
    }

    #[test]
    fn waiting_for_a_task_does_not_panic_while_the_runtime_ends() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
        let entered = runtime.enter();
        let awaited = spawn(std::future::pending::<()>());
        let (report, reports) = std::sync::mpsc::channel();
        let _waiting = spawn(async move {
            report.send("runs").unwrap();
            // It keeps its worker until the other worker has ended the awaited task.
            while !awaited.is_finished() {
                std::thread::yield_now();
            }
            assert_eq!(awaited.join().now_or_never(), None);
            report.send("waits").unwrap();
        });
        assert_eq!(reports.recv(), Ok("runs"));
        drop(entered);
        drop(runtime);
        assert_eq!(reports.recv(), Ok("waits"));
    }

    #[tokio::test]
    async fn dropping_the_handle_ends_the_task() {
        let alive = Arc::new(());
        let inside = alive.clone();
        let task = spawn(async move {
            std::future::pending::<()>().await;
            drop(inside);
        });
        drop(task);
        while Arc::strong_count(&alive) > 1 {
            tokio::task::yield_now().await;
        }
    }
}

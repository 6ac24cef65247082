//! Lets a simulation of whole nodes stand in where a node would reach the machine.
//!
//! Uses nothing of a node. Tests: `engine/node/src/sim`, which implements it.

use std::any::Any;
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use reqwest::{Request, Response};

/// A simulation that runs all its processes on one thread.
pub trait Simulation: Sync {
    /// Keeps a value until the running process ends, as the system keeps an open file.
    fn keep(&self, value: Arc<dyn Any>);

    /// Ends the running process once `is_due` says so, which it asks at this interval.
    fn end_when(&self, interval: Duration, is_due: Box<dyn FnMut() -> bool + Send>);

    /// Shows the checks that the running process believes that it holds a seat. `seat` is the agents' `Seat`.
    fn holds(&self, seat: &dyn Any, lease: &engine::lease::Tenure);

    /// Answers an HTTP request to a provider or a tool.
    fn answer(&self, request: Request) -> BoxFuture<'static, Response>;
}

thread_local! {
    static RUNNING: Cell<Option<&'static dyn Simulation>> = const { Cell::new(None) };
}

/// Makes every node of this thread use `simulation`.
pub fn enter(simulation: &'static dyn Simulation) {
    RUNNING.set(Some(simulation));
}

/// The simulation of this thread.
pub fn running() -> Option<&'static dyn Simulation> {
    RUNNING.get()
}

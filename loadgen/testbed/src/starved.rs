//! A host that runs its node and its broker for only 50 ms in each second.
//!
//! Tests: `engine/node/tests/node/faults/fitness.rs`.

use std::time::Duration;

use engine::env::Env;
use engine::tasks::{self, Task};
use rustix::process::Signal;

use crate::process;

const RUNS_FOR: Duration = Duration::from_millis(50);
const STOPPED_FOR: Duration = Duration::from_millis(950);

/// Starves processes until it is dropped.
pub struct Starved {
    _pulses: Task<()>,
}

/// The task owns it, so that no stop can follow the last signal to continue.
struct Processes(Vec<u32>);

impl Starved {
    pub fn begin(env: &Env, pids: Vec<u32>) -> Starved {
        let env = env.clone();
        let processes = Processes(pids);
        let pulses = tasks::spawn(async move {
            loop {
                processes.signal(Signal::STOP);
                env.sleep(STOPPED_FOR).await;
                processes.signal(Signal::CONT);
                env.sleep(RUNS_FOR).await;
            }
        });
        Starved { _pulses: pulses }
    }
}

impl Processes {
    fn signal(&self, signal: Signal) {
        for pid in &self.0 {
            let _may_have_ended = process::signal(*pid, signal);
        }
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        self.signal(Signal::CONT);
    }
}

//! Lets the testbed set the wall clock of a node's process. Tests: `engine/node/tests/node/faults/clocks.rs`.

use std::time::Duration;

use engine::env::Env;
use engine::tasks::{self, Task};
use jiff::SignedDuration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Follows the offset in the file that `TESTBED_CLOCK_FILE` names, in seconds, until the task is dropped.
pub(crate) fn follow(env: &Env) -> Option<Task<()>> {
    let (file, env) = (std::path::PathBuf::from(std::env::var_os("TESTBED_CLOCK_FILE")?), env.clone());
    tracing::warn!(file = %file.display(), "clock_injected");
    let read = move |env: &Env| {
        if let Ok(Ok(seconds)) = engine::input::value(&file).map(|text| text.parse()) {
            env.set_offset(SignedDuration::from_secs(seconds));
        }
    };
    read(&env);
    Some(tasks::spawn(async move {
        loop {
            env.sleep(POLL_INTERVAL).await;
            read(&env);
        }
    }))
}

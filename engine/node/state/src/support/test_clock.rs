//! Lets the testbed set the wall clock of a node's process. Tests: `engine/node/tests/node/faults/clocks.rs`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use engine::env::Env;
use engine::tasks;
use jiff::SignedDuration;
use parking_lot::Mutex;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The node and its connection each have a clock. They step together, as with a machine's clock.
static CLOCKS: Mutex<Vec<Env>> = Mutex::new(Vec::new());

/// Lets a clock follow the offset in the file that `TESTBED_CLOCK_FILE` names, in seconds. Without it, this does nothing.
pub fn follow(env: &Env) {
    let Some(file) = std::env::var_os("TESTBED_CLOCK_FILE").map(PathBuf::from) else { return };
    let env = env.clone();
    let mut clocks = CLOCKS.lock();
    clocks.push(env.clone());
    set(&clocks, &file);
    if clocks.len() == 1 {
        tracing::warn!(file = %file.display(), "clock_injected");
        tasks::detach(async move {
            loop {
                env.sleep(POLL_INTERVAL).await;
                set(&CLOCKS.lock(), &file);
            }
        });
    }
}

fn set(clocks: &[Env], file: &Path) {
    if let Ok(Ok(seconds)) = engine::input::value(file).map(|text| text.parse()) {
        clocks.iter().for_each(|clock| clock.set_offset(SignedDuration::from_secs(seconds)));
    }
}

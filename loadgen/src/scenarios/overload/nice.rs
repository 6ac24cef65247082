//! Lowers the CPU priority of the nodes and brokers, all by the same step.
//!
//! As one of a hundred busy processes, the generator would fall behind its schedule. Uses `/proc`. Tests: in this file.

use rustix::process::{Pid, getpriority_process, setpriority_process};

/// The scheduler then gives a thread of the generator nine times the weight.
const STEP: i32 = 10;

/// On Linux each thread has its own priority, and a new one inherits it. Elsewhere this does nothing.
pub(super) fn lower(process: u32) {
    let Ok(own) = getpriority_process(None) else { return };
    for thread in testbed::process::threads(process).iter().filter_map(|thread| Pid::from_raw(thread.pid)) {
        // The thread may have ended. The check `offered` shows whether the generator had enough CPU.
        let _ended = setpriority_process(Some(thread), own + STEP);
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn other_process_gets_a_lower_priority_than_this_one() {
        let own = getpriority_process(None).unwrap();
        let mut child = std::process::Command::new("cat").stdin(std::process::Stdio::piped()).spawn().unwrap();
        lower(child.id());
        let found = [Some(Pid::from_child(&child)), None].map(getpriority_process);
        child.wait().unwrap();
        assert_eq!(found, [Ok((own + STEP).min(19)), Ok(own)]);
    }
}

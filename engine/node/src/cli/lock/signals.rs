//! The signals that `crewlet lock` passes on, each with its origin. Tests: `engine/node/tests/node/lock_cli.rs`.

use std::io;

use engine::tasks;
use rustix::process::Signal;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use signal_hook::iterator::{Handle, SignalsInfo};
use tokio::sync::mpsc;

const PASSED_ON: [Signal; 6] = [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];

/// The signals of a terminal's keys. The kernel sends them to the whole process group.
const KEYS: [Signal; 3] = [Signal::INT, Signal::QUIT, Signal::TSTP];

/// `SI_KERNEL` of Linux.
const FROM_KERNEL: i32 = 0x80;

/// Receives signals, which then do not end this process.
pub(super) struct Signals {
    received: mpsc::UnboundedReceiver<Received>,
    handle: Handle,
}

pub(super) struct Received {
    pub(super) signal: Signal,
    /// Whether a key of the terminal caused it.
    pub(super) is_key: bool,
}

impl Signals {
    /// Starts to listen. An ignored SIGHUP stays ignored, for the command too. In a terminal, every ignored signal does.
    pub(super) fn listen(in_terminal: bool) -> io::Result<Signals> {
        let is_heard = |signal: &Signal| !((in_terminal || *signal == Signal::HUP) && is_ignored(*signal));
        let heard = PASSED_ON.into_iter().filter(is_heard).map(Signal::as_raw);
        let mut signals = SignalsInfo::<WithRawSiginfo>::new(heard)?;
        let handle = signals.handle();
        let (send, received) = mpsc::unbounded_channel();
        tasks::thread("signals", move || {
            for info in signals.forever() {
                let Some(signal) = Signal::from_named_raw(info.si_signo) else { continue };
                let is_key = info.si_code == FROM_KERNEL && KEYS.contains(&signal);
                let _closed = send.send(Received { signal, is_key });
            }
        })?;
        Ok(Signals { received, handle })
    }

    /// Receives a signal that would stop this process.
    pub(super) fn hear(&self, signal: Signal) -> io::Result<()> {
        if is_ignored(signal) { Ok(()) } else { self.handle.add_signal(signal.as_raw()) }
    }

    pub(super) async fn next(&mut self) -> Received {
        match self.received.recv().await {
            Some(received) => received,
            None => std::future::pending().await,
        }
    }

    /// A signal that has arrived already.
    pub(super) fn pending(&mut self) -> Option<Signal> {
        self.received.try_recv().ok().map(|received| received.signal)
    }
}

impl Drop for Signals {
    fn drop(&mut self) {
        self.handle.close();
    }
}

/// Reads the mask in `proc_pid_status(5)`. Without `/proc`, no signal counts as ignored.
fn is_ignored(signal: Signal) -> bool {
    let status = std::fs::read("/proc/self/status").unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0)
}

/// Lets a signal stop or end this process, so that the shell sees what happened to the command. Returns after SIGCONT.
#[expect(
    unsafe_code,
    reason = "no safe call suspends a handler, and signal-hook would stop with SIGSTOP, another status"
)]
pub(super) fn suffer(signal: Signal) {
    // SAFETY: zeroes are a valid `sigaction`, with the default action. The last call puts back what the first one found.
    unsafe {
        let default: libc::sigaction = std::mem::zeroed();
        let mut before: libc::sigaction = std::mem::zeroed();
        // SIGSTOP has no other action.
        let is_replaced = libc::sigaction(signal.as_raw(), &default, &mut before) == 0;
        libc::raise(signal.as_raw());
        if is_replaced {
            libc::sigaction(signal.as_raw(), &before, std::ptr::null_mut());
        }
    }
}

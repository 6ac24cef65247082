//! The speed of a core. A neighbour on the host, or a lower clock rate, slows a core without any stolen time.
//!
//! Uses the injected clock. Tests: with its users, `size` and `soak`.

use std::hint::black_box;
use std::time::Duration;

use engine::env::Env;

/// Times the same computation.
pub(crate) fn fixed_work(env: &Env) -> Duration {
    let mut numbers = Vec::from_iter((0..8192_u32).map(|number| number.wrapping_mul(2_654_435_761)));
    let began = env.now();
    black_box(&mut numbers).sort_unstable();
    env.now().since(began)
}

//! The settings of criterion in a plain `cargo bench`. Its flags, such as `--measurement-time`, replace them.

use std::time::Duration;

use criterion::Criterion;

pub(crate) fn criterion() -> Criterion {
    let brief =
        Criterion::default().warm_up_time(Duration::from_millis(200)).measurement_time(Duration::from_millis(500));
    brief.sample_size(20).nresamples(10_000)
}

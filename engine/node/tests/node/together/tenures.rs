//! Judges what the holders of leases saw, by their own clock. It knows nothing of the node's code or records.

use std::time::Duration;

/// One holder's time with one lease. Times count from the start of the test.
#[derive(Clone, Debug)]
pub(crate) struct Tenure {
    pub(crate) lease: u64,
    pub(crate) token: u64,
    /// When the holder sent the request that was granted.
    pub(crate) asked: Duration,
    /// When the grant arrived.
    pub(crate) from: Duration,
    /// The end of its time to work, or the moment before its release. Not after `from` if the grant came too late.
    pub(crate) until: Duration,
}

impl Tenure {
    pub(crate) fn has_worked(&self) -> bool {
        self.from < self.until
    }
}

/// The first broken promise, with its two tenures.
pub(crate) fn violation(history: &[Tenure]) -> Option<(&'static str, &Tenure, &Tenure)> {
    let pairs = history.iter().enumerate().flat_map(|(at, a)| history[at + 1..].iter().map(move |b| (a, b)));
    pairs.filter(|(a, b)| a.lease == b.lease).find_map(|(a, b)| {
        let (first, second) = if a.from <= b.from { (a, b) } else { (b, a) };
        let both_worked = first.has_worked() && second.has_worked();
        // A grant that came too late may be older than one that arrived before it.
        let is_ordered = both_worked || first.from <= second.asked;
        let broken = [
            ("two holders", both_worked && second.from < first.until),
            ("one token twice", first.token == second.token),
            ("a lower token", is_ordered && second.token < first.token),
        ];
        broken.into_iter().find(|(_, is_broken)| *is_broken).map(|(what, _)| (what, first, second))
    })
}

#[test]
fn checker_finds_each_planted_violation_and_no_other() {
    // Lease, token, asked, from, until.
    let cases: [(&[[u64; 5]], _); 9] = [
        (&[[0, 1, 0, 1, 5], [0, 3, 2, 5, 9], [1, 1, 0, 1, 9]], None),
        (&[[0, 2, 3, 4, 9], [0, 1, 0, 6, 2]], None),
        (&[[0, 1, 0, 1, 5], [0, 2, 0, 4, 9]], Some("two holders")),
        (&[[0, 1, 0, 1, 9], [1, 1, 0, 2, 3], [0, 2, 0, 4, 5]], Some("two holders")),
        (&[[0, 1, 0, 1, 5], [0, 2, 0, 1, 5]], Some("two holders")),
        (&[[0, 1, 0, 1, 2], [0, 1, 3, 4, 5]], Some("one token twice")),
        (&[[0, 1, 0, 1, 2], [0, 1, 0, 4, 3]], Some("one token twice")),
        (&[[0, 2, 0, 1, 2], [0, 1, 0, 4, 5]], Some("a lower token")),
        (&[[0, 2, 0, 1, 2], [0, 1, 3, 9, 5]], Some("a lower token")),
    ];
    for (rows, expected) in cases {
        let tenure = |&[lease, token, asked, from, until]: &[u64; 5]| {
            let [asked, from, until] = [asked, from, until].map(Duration::from_millis);
            Tenure { lease, token, asked, from, until }
        };
        let mut history: Vec<_> = rows.iter().map(tenure).collect();
        for _order in 0..2 {
            assert_eq!(violation(&history).map(|(what, ..)| what), expected, "{rows:?}");
            history.reverse();
        }
    }
}

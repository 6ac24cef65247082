//! The samples of one benchmark, and the line in which a process reports them.
//!
//! Tests: `sampling.rs`.

/// The samples of one benchmark in one attempt.
#[derive(Clone, Debug, PartialEq)]
pub struct Sampled {
    /// Its name.
    pub name: String,
    /// The requests of one operation; 0 for a pure path.
    pub requests: u64,
    /// The samples.
    pub samples: Vec<f64>,
}

impl Sampled {
    /// Formats this as one line.
    pub fn line(&self) -> String {
        let samples: Vec<String> = self.samples.iter().map(f64::to_string).collect();
        format!("{}\t{}\t{}", self.name, self.requests, samples.join(" "))
    }

    /// Parses the output of [`Sampled::line`].
    pub fn parse(line: &str) -> Option<Sampled> {
        let mut parts = line.split('\t');
        let (name, requests, samples) = (parts.next()?, parts.next()?, parts.next()?);
        let samples = samples.split(' ').map(|sample| sample.parse().ok()).collect::<Option<_>>()?;
        Some(Sampled { name: name.to_owned(), requests: requests.parse().ok()?, samples })
    }
}

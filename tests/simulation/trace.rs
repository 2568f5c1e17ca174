//! Event trace: a digest for checking determinism, and optional text output.

/// Collects a run's events.
#[derive(Debug, Default)]
pub(crate) struct Trace {
    digest: u64,
    events: u64,
    /// Whether the text is printed as it happens.
    printed: bool,
}

impl Trace {
    pub(crate) fn new(printed: bool) -> Self {
        Self { printed, ..Self::default() }
    }

    /// Adds an event to the digest. `facts` are the numbers that identify it. `text` is called only
    /// if the trace is printed.
    pub(crate) fn note(&mut self, now: u64, facts: &[u64], text: impl FnOnce() -> String) {
        self.events += 1;
        for fact in facts.iter().chain([&now]) {
            self.digest = (self.digest ^ fact).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(23);
        }
        if self.printed {
            println!("{:>12.6}  {}", now as f64 / 1e6, text());
        }
    }

    /// Returns the digest and the number of events. Both are equal for identical runs.
    pub(crate) fn digest(&self) -> (u64, u64) {
        (self.digest, self.events)
    }
}

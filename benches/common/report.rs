//! Comparison of systems under one load: alternating rounds, medians and ratios, as Markdown.
//!
//! Each round measures the systems back to back. A ratio is the median of the per-round ratios, so
//! a change in machine speed between rounds does not affect it.

use std::fs;

use crate::common::Fallible;
use crate::common::load::Figures;
use crate::common::peers::{Peer, settle};

/// The root of the repository.
pub(crate) const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Selects one figure of a measurement.
pub(crate) type Figure = fn(&Figures) -> f64;

/// The measurements of one load, by peer and round. Ratios divide the first peer by another.
pub(crate) struct Row {
    pub(crate) label: String,
    runs: Vec<Vec<Figures>>,
}

/// Prints the head of the table that [`Row::measure`] continues.
pub(crate) fn print_head(title: &str) {
    println!(
        "\n### {title}\n\n| load | system | per second | p50 ms | p99 ms | CPU µs | leader µs \
         | main thread µs | generator load | refused | rate × | p50 × | leader CPU × |\n\
         |---|---|{}",
        "--:|".repeat(11)
    );
}

impl Row {
    /// Measures each peer in each round, in rotating order, and prints a line for each peer.
    pub(crate) fn measure(
        label: &str,
        peers: &[Peer],
        rounds: u16,
        measure: impl Fn(&Peer) -> Fallible<Figures>,
    ) -> Fallible<Self> {
        let mut row = Self { label: label.to_owned(), runs: vec![Vec::new(); peers.len()] };
        for round in 0..usize::from(rounds) {
            for at in (0..peers.len()).map(|at| (at + round) % peers.len()) {
                settle(peers)?;
                let peer = &peers[at];
                let figures = measure(peer).and_then(|it| peer.check_leader().map(|()| it));
                row.runs[at]
                    .push(figures.map_err(|error| format!("{label}, {}: {error}", peer.name))?);
            }
        }
        for (at, peer) in peers.iter().enumerate() {
            println!("| {label} | {} | {} |", peer.name, row.cells(at).join(" | "));
        }
        Ok(row)
    }

    pub(crate) fn peers(&self) -> usize {
        self.runs.len()
    }

    pub(crate) fn refused(&self, peer: usize) -> usize {
        self.runs[peer].iter().map(|it| it.refused).sum()
    }

    pub(crate) fn median(&self, peer: usize, figure: Figure) -> f64 {
        median(self.runs[peer].iter().map(figure))
    }

    pub(crate) fn ratio(&self, peer: usize, figure: Figure) -> f64 {
        self.ratio_between(0, peer, figure)
    }

    pub(crate) fn ratio_between(&self, dividend: usize, divisor: usize, figure: Figure) -> f64 {
        let rounds = self.runs[dividend].iter().zip(&self.runs[divisor]);
        median(rounds.map(|(first, other)| figure(first) / figure(other)))
    }

    fn cells(&self, peer: usize) -> Vec<String> {
        let of = |figure: Figure, digits: usize| format!("{:.digits$}", self.median(peer, figure));
        let ratio = |figure: Figure| match peer {
            0 => String::new(),
            _ => format!("{:.2}", self.ratio(peer, figure)),
        };
        vec![
            of(|it| it.per_second, 0),
            of(|it| it.p50_ms, 3),
            of(|it| it.p99_ms, 3),
            of(|it| it.cpu_us, 1),
            of(|it| it.leader_cpu_us, 1),
            of(|it| it.main_thread_us, 1),
            of(|it| it.generator_share, 2),
            self.refused(peer).to_string(),
            ratio(|it| it.per_second),
            ratio(|it| it.p50_ms),
            ratio(|it| it.leader_cpu_us),
        ]
    }
}

pub(crate) fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

/// Formats a whole number with three significant digits and thousands separators.
pub(crate) fn rounded(value: f64) -> String {
    let mut text = format!("{:.0}", format!("{value:.2e}").parse().unwrap_or(value));
    for at in (1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(at, ',');
    }
    text
}

/// Replaces the text between `<!-- NAME -->` and `<!-- /NAME -->` in a page of the repository.
pub(crate) fn publish(page: &str, name: &str, text: &str) -> Fallible<()> {
    let (open, close) = (format!("<!-- {name} -->\n"), format!("<!-- /{name} -->"));
    let path = format!("{ROOT}/{page}");
    let old = fs::read_to_string(&path)?;
    let (before, rest) = old.split_once(&open).ok_or(format!("{page} has no {open}"))?;
    let (_, after) = rest.split_once(&close).ok_or(format!("{page} has no {close}"))?;
    Ok(fs::write(path, format!("{before}{open}\n{text}\n{close}{after}"))?)
}

//! Rows that compare raftkv with one other running system, in alternating rounds.

use crate::common::Fallible;
use crate::common::pairs::start;
use crate::common::peers::{Peer, System, settle};
use crate::common::report::{Figures, Ratio, Row};

pub(crate) const NODES: usize = 3;

/// Two running systems: raftkv, and its baseline.
pub(crate) struct Comparison {
    pub(crate) peers: [Peer; 2],
    pub(crate) baseline: &'static str,
    pub(crate) rounds: u16,
}

impl Comparison {
    pub(crate) fn with(baseline: System, rounds: u16) -> Fallible<Self> {
        let peers = [start(System::Raftkv, NODES)?, start(baseline, NODES)?];
        Ok(Self { peers, baseline: baseline.name(), rounds })
    }

    /// Measures both systems in each round, and alternates which one goes first.
    pub(crate) fn row(
        &self,
        label: &str,
        target: Ratio,
        measure: impl Fn(&Peer) -> Fallible<Figures>,
    ) -> Fallible<Row> {
        let mut row = Row::new(label);
        (row.base, row.target) = (Some(self.baseline), Some(target));
        let mut order = [(System::Raftkv.name(), &self.peers[0]), (self.baseline, &self.peers[1])];
        for _ in 0..self.rounds {
            for (name, peer) in order {
                settle(&self.peers)?;
                row.add(name, measure(peer).map_err(|error| format!("{label}, {name}: {error}"))?);
                peer.check_leader()?;
            }
            order.reverse();
        }
        Ok(row)
    }
}

//! Decides whether this node may write to its cluster's archive folder. A cluster that was started
//! from copies of the disks has the same cluster id, and so the same folder.
//!
//! A clone and a rolled-back cluster both find a log there that is not theirs (another *history*).
//! Only the clone sees that log grow: a live leader stores at least an idle marker every 10 s.

use std::time::Duration;

use raftkv_archive::Verdict;

/// How long another history must stay unchanged before this node may take over the archive.
pub(super) const SILENCE: Duration = Duration::from_secs(15);
/// A node that has not seen the archive for this long may itself be the outdated copy.
const ABSENCE_MAX: Duration = Duration::from_secs(300);

/// The relation of this node to the history at the end of the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ownership {
    /// Not yet compared with our log. `has_rival` is set if another history was just seen to grow.
    Unknown { has_rival: bool },
    /// The archived history is ours, and this node may extend it.
    Owner,
    /// The archived history is another cluster's, and has not grown since it was found.
    Waiting,
    /// Another cluster is writing to the archive, so this node uploads nothing until it restarts.
    /// Otherwise a clone would take over the archive as soon as the original cluster fails.
    Excluded,
}

pub(super) struct Observation<'a> {
    pub(super) verdict: &'a Verdict,
    pub(super) has_grown: bool,
    pub(super) has_loss: bool,
    /// The time since the last accepted survey.
    pub(super) absence: Duration,
}

impl Ownership {
    pub(super) const NEW: Self = Self::Unknown { has_rival: false };

    pub(super) fn after(self, seen: &Observation<'_>) -> Self {
        match (self, seen.verdict) {
            // Another node of this cluster may have changed the archive, so compare the logs again.
            (Self::Waiting, _) if seen.has_grown || seen.has_loss => {
                Self::Unknown { has_rival: seen.has_grown }
            }
            (Self::Waiting | Self::Excluded, _) | (_, Verdict::Undecided) => self,
            (_, Verdict::Own) => Self::Owner,
            (Self::Unknown { has_rival: false }, _) => Self::Waiting,
            (Self::Owner, Verdict::Intruded(_)) if seen.absence <= ABSENCE_MAX => Self::Owner,
            _ => Self::Excluded,
        }
    }

    /// Returns why nothing is archived, and the next step.
    pub(super) fn obstacle(self) -> Option<&'static str> {
        match self {
            Self::Unknown { has_rival: false } | Self::Owner => None,
            Self::Unknown { has_rival: true } | Self::Waiting => Some(
                "it holds entries which this cluster does not have; if the data directories were \
                 copied or rolled back, give --archive a new location. Otherwise a new base \
                 follows once those entries have stopped and this log has passed them",
            ),
            Self::Excluded => Some(
                "another cluster with the same id has written to it, so one of the two runs on \
                 copied disks; stop the copy or give it its own --archive. If this is the \
                 original, then restart this node",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Ownership::{Excluded, Owner, Unknown, Waiting};
    use super::*;

    #[test]
    fn first_writer_keeps_the_archive_unless_it_was_absent() {
        let (intruded, rival) = (Verdict::Intruded(Vec::new()), Unknown { has_rival: true });
        for (before, verdict, has_grown, seconds, after) in [
            (Ownership::NEW, &Verdict::Own, true, 0, Owner),
            (Ownership::NEW, &Verdict::Undecided, true, 0, Ownership::NEW),
            (Ownership::NEW, &Verdict::Foreign, true, 0, Waiting),
            (Waiting, &Verdict::Own, false, 5, Waiting),
            (Waiting, &Verdict::Own, true, 5, rival),
            (rival, &Verdict::Own, true, 0, Owner),
            (rival, &Verdict::Foreign, true, 0, Excluded),
            (Owner, &intruded, true, 5, Owner),
            (Owner, &intruded, true, 3_600, Excluded),
            (Owner, &Verdict::Foreign, false, 5, Excluded),
            (Excluded, &Verdict::Own, false, 5, Excluded),
        ] {
            let absence = Duration::from_secs(seconds);
            let seen = Observation { verdict, has_grown, has_loss: false, absence };
            assert_eq!(before.after(&seen), after, "{before:?} and {verdict:?}");
        }
    }
}

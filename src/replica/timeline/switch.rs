//! The switch of an online resharding: a two-phase commit that the first source coordinates.
//!
//! A source pauses before it sends its last changes, and a target serves only after the commit.
//! Each group takes the decision that the coordinator has logged, so no slot has two owners.

use raftkv_storage::health::Alarm;
use raftkv_storage::reshard::{Phase, Record, Step};

/// The groups that take part in a stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Party {
    Coordinator,
    Sources,
    OtherSources,
    Others,
}

impl Party {
    /// `at` is a group's position among all groups, of which the `sources` come first.
    pub fn includes(self, at: usize, sources: usize) -> bool {
        match self {
            Self::Coordinator => at == 0,
            Self::Sources => at < sources,
            Self::OtherSources => (1..sources).contains(&at),
            Self::Others => at > 0,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Begin,
    /// Rounds of changes, until they are short.
    CatchUp,
    Pause,
    LastRound,
    Commit,
}

/// The command's stages. Each must succeed in all its groups before the next one begins. The
/// coordinator pauses first, because only its timeout ends the pause of the other sources.
pub const STAGES: [(Stage, Party); 8] = [
    (Stage::Begin, Party::Coordinator),
    (Stage::Begin, Party::Others),
    (Stage::CatchUp, Party::Sources),
    (Stage::Pause, Party::Coordinator),
    (Stage::Pause, Party::OtherSources),
    (Stage::LastRound, Party::Sources),
    (Stage::Commit, Party::Coordinator),
    (Stage::Commit, Party::Others),
];

/// Returns the step that a group takes by itself, and the milliseconds until then.
pub fn timeout(own: &Record) -> Option<(Step, u64)> {
    own.pause_ms.filter(|_| own.phase == Phase::Paused).map(|ms| (Step::Abort(own.id), ms))
}

/// Returns the decision that another group's record shows. Decisions are final, so the record may
/// come from a node that lags.
pub fn learn(own: &Record, theirs: &Record) -> Option<Step> {
    match theirs.phase {
        _ if theirs.coordinator.cluster != own.coordinator.cluster || theirs.id < own.id => None,
        // A coordinator that has committed begins no further attempt.
        phase if phase == Phase::Aborted || theirs.id > own.id => Some(Step::Abort(own.id)),
        phase => phase.is_committed().then_some(Step::Commit(own.id)),
    }
}

/// Returns the steps with which a command ends earlier attempts, each with its group. They must
/// succeed in order. The coordinator's record comes first, and must have been read last.
pub fn settle(records: &[Option<Record>], sources: usize) -> Vec<(usize, Step)> {
    let step = |(at, own): (usize, &Option<Record>)| {
        let own = own.as_ref().filter(|it| !it.phase.is_decided())?;
        let mut same = records.iter().flatten().filter(|it| it.id == own.id);
        let is_committed = same.any(|it| it.phase.is_committed());
        // A target may be receiving another deployment's data.
        let mut known = records[..sources].iter().flatten();
        known.find(|it| it.id >= own.id && it.coordinator.cluster == own.coordinator.cluster)?;
        Some((at, if is_committed { Step::Commit(own.id) } else { Step::Abort(own.id) }))
    };
    records.iter().enumerate().filter_map(step).collect()
}

/// Returns the alarm of a group that has this record.
pub(crate) fn alarm(record: &Record) -> Option<Alarm> {
    let (code, message) = match record.phase {
        Phase::Active | Phase::Aborted => return None,
        Phase::Moved => ("resharded", "the data has moved, and this node redirects to it"),
        Phase::Copying => ("resharding", "this group is being copied to another deployment"),
        _ => ("awaiting_switch", "this group serves no clients until a resharding has ended"),
    };
    let advice = match record.phase {
        Phase::Moved => "give the clients the new addresses, then stop the old nodes",
        _ => "if 'raftkv cluster reshard' has stopped, repeat it, or add --give-up to it",
    };
    Some(Alarm::new(code, None, format!("{message}; {advice}")))
}

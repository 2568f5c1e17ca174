//! The notation of messages and roles in scenarios, in the course and in the playground:
//! `AppendEntries prev=4@1 [5@2] commit=4`. It is short, and never includes an entry's content.

use std::fmt;

use super::{Message, ROUNDS_PER_TERM, Round};
use crate::Entry;
use crate::status::Role;

/// A longer list of entries is abbreviated to its first and last.
const LISTED_ENTRIES_MAX: usize = 8;

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let request = |pre: &bool| if *pre { "PreVote" } else { "RequestVote" };
        match self {
            Self::RequestVote { pre, last, transfer } => {
                let transfer = if *transfer { " transfer" } else { "" };
                write!(f, "{} last={last}{transfer}", request(pre))
            }
            Self::RequestVoteResponse { pre, granted } => {
                let answer = if *granted { "granted" } else { "refused" };
                write!(f, "{}Response {answer}", request(pre))
            }
            Self::AppendEntries { prev, entries, commit } => {
                write!(f, "AppendEntries prev={prev} [{}] commit={commit}", ids(entries))
            }
            Self::AppendEntriesResponse { matched } => {
                write!(f, "AppendEntriesResponse matched={matched}")
            }
            Self::AppendEntriesRejected { rejected, hint } => {
                write!(f, "AppendEntriesRejected rejected={rejected} hint={hint}")
            }
            Self::Heartbeat { commit, round } => {
                write!(f, "Heartbeat commit={commit} round={}", round_and_term(*round))
            }
            Self::HeartbeatResponse { round, last, pledge_us } => {
                write!(f, "HeartbeatResponse round={} last={last}", round_and_term(*round))?;
                if *pledge_us > 0 {
                    write!(f, " promise={} ms", pledge_us / 1_000)?;
                }
                Ok(())
            }
            Self::TimeoutNow => f.write_str("TimeoutNow"),
            Self::RequestRecovery { last, .. } => write!(f, "RequestRecovery last={last}"),
            Self::RequestRecoveryResponse { last, .. } => {
                write!(f, "RequestRecoveryResponse last={last}")
            }
            Self::RequestReadIndex { .. } => f.write_str("RequestReadIndex"),
            Self::RequestReadIndexResponse { index, .. } => {
                write!(f, "RequestReadIndexResponse index={index}")
            }
            Self::InstallSnapshot { meta } => write!(f, "InstallSnapshot last={}", meta.last),
            Self::InstallSnapshotResponse { matched } => {
                write!(f, "InstallSnapshotResponse matched={matched}")
            }
        }
    }
}

/// Formats a round like an entry: `2@3` is round 2 of term 3.
fn round_and_term(round: Round) -> String {
    format!("{}@{}", round % ROUNDS_PER_TERM, round / ROUNDS_PER_TERM)
}

fn ids(entries: &[Entry]) -> String {
    match entries {
        [first, .., last] if entries.len() > LISTED_ENTRIES_MAX => {
            format!("{} … {}", first.id, last.id)
        }
        _ => entries.iter().map(|entry| entry.id.to_string()).collect::<Vec<_>>().join(" "),
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Follower => "follower",
            Self::PreCandidate => "pre-candidate",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        })
    }
}

//! Quorum arithmetic, for simple majorities and joint consensus.
//!
//! Any two majorities share a server. So a new leader has heard from a holder of each committed
//! entry (§5.4.3), and a ReadIndex round reaches a server that would know of a newer leader (thesis
//! §6.4).
//!
//! During a membership change, a decision needs a majority of both the old and the new voters (§6),
//! so that it overlaps with every decision before and after the change.

use std::collections::BTreeSet;

use crate::{Configuration, NodeId};

/// Returns the highest value that every server of some majority has reached or exceeded. In a joint
/// configuration, it is the lower of the results for the old and the new voters.
///
/// The values are votes in an election (`true` is higher than `false`), recent activity in
/// check-quorum, match indexes in the commit rule, and acknowledged rounds in ReadIndex.
pub(crate) fn quorum_reached<T: Ord + Copy>(
    configuration: &Configuration,
    value: impl Fn(NodeId) -> T,
) -> T {
    let reached = |servers: &BTreeSet<NodeId>| {
        if servers.is_empty() {
            return None;
        }
        let mut values = servers.iter().map(|id| value(*id));
        // The usual size needs no allocation.
        Some(match servers.len() {
            3 => majority_reached(&[values.next()?, values.next()?, values.next()?]),
            _ => majority_reached(&values.collect::<Vec<T>>()),
        })
    };
    let halves = [reached(&configuration.voters), reached(&configuration.outgoing)];
    halves.into_iter().flatten().min().expect("a configuration must have at least one voter")
}

/// Returns the highest value that a majority of `values` reaches or exceeds.
#[inline]
fn majority_reached<T: Ord + Copy>(values: &[T]) -> T {
    let majority = values.len() / 2 + 1;
    let is_reached = |value: &&T| values.iter().filter(|other| other >= value).count() >= majority;
    *values.iter().filter(is_reached).max().expect("a majority needs at least one voter")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_is_more_than_half() {
        assert_eq!(majority_reached(&[7]), 7);
        assert_eq!(majority_reached(&[7, 3]), 3);
        assert_eq!(majority_reached(&[7, 1, 3]), 3);
        assert_eq!(majority_reached(&[7, 1, 3, 9]), 3);
        assert_eq!(majority_reached(&[9, 1, 7, 3, 5]), 5);
    }

    #[test]
    fn a_joint_quorum_is_the_lower_of_two_majorities() {
        let id = |name: &str| name.parse::<NodeId>().unwrap();
        let mut configuration = Configuration::bootstrap(["a", "b", "c"].map(id));
        configuration.learners.insert(id("z"));
        let reached = |configuration: &Configuration| {
            quorum_reached(configuration, |server| match server.as_str() {
                "a" | "b" => 8,
                "c" => 1,
                "d" => 6,
                "e" => 2,
                other => panic!("{other} does not vote and must not be asked"),
            })
        };
        assert_eq!(reached(&configuration), 8);
        configuration.outgoing = ["c", "d", "e"].map(id).into();
        assert_eq!(reached(&configuration), 2);
        configuration.outgoing = ["a", "d"].map(id).into();
        assert_eq!(reached(&configuration), 6);
    }
}

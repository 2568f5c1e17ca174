//! Chooses the log from which a command starts a timeline: among running nodes (rule 2), or among
//! the clusters in an archive (rule 8).

use std::cmp::Reverse;

use raftkv_storage::types::{ClusterId, EntryId};

/// A node of the deployment that has answered a command.
#[derive(Clone, Copy, Debug)]
pub struct Asked {
    /// Whether it is in the site to promote.
    pub is_in_site: bool,
    /// Whether it is in the cluster to replace, and not in a replacement of that.
    pub is_in_parent: bool,
    pub is_replaced: bool,
    /// Whether it hears a leader, or enough voters to elect one.
    pub reaches_voters: bool,
    /// Whether a cluster can be created from its log.
    pub is_fit: bool,
    pub last: EntryId,
}

/// The reason against a promotion, with the position of the node that it concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Objection {
    Serves(usize),
    Replaced(usize),
    NoMajority,
    NoLog,
}

/// Returns the position of the node to promote, and those of other sites' nodes with longer logs.
/// `site_size` counts the site's members, also the silent ones.
pub fn choose_node(nodes: &[Asked], site_size: usize) -> Result<(usize, Vec<usize>), Objection> {
    let all = nodes.iter().enumerate();
    if let Some((at, _)) = all.clone().find(|(_, it)| it.reaches_voters && !it.is_replaced) {
        return Err(Objection::Serves(at));
    }
    let parent = all.filter(|(_, it)| it.is_in_parent);
    let site = parent.clone().filter(|(_, it)| it.is_in_site);
    if let Some((at, _)) = site.clone().find(|(_, it)| it.is_replaced) {
        return Err(Objection::Replaced(at));
    }
    if site.clone().count() * 2 <= site_size {
        return Err(Objection::NoMajority);
    }
    let fit = site.filter(|(_, it)| it.is_fit);
    let (best, chosen) = fit.min_by_key(|(_, it)| Reverse(it.last)).ok_or(Objection::NoLog)?;
    let longer = nodes.iter().enumerate().filter(|(_, it)| it.last > chosen.last);
    Ok((best, longer.map(|(at, _)| at).collect()))
}

/// The times of the first and the last entry that a cluster has archived.
pub type Lifetime = (u64, u64);

/// A cluster in an archive, with the clusters that it has replaced.
pub type History = (ClusterId, Lifetime, Vec<ClusterId>);

/// Returns the position of the cluster that is surely wanted rather than any other.
#[must_use]
pub fn choose_history(all: &[History]) -> Option<usize> {
    all.iter().position(|one| all.iter().all(|other| one.0 == other.0 || supersedes(one, other)))
}

/// If a parent has written since its replacement last did, the replacement may have been given up.
/// The parent's archive may also begin later, because it need not have archived before.
fn supersedes((id, lifetime, replaced): &History, (other, older, by_other): &History) -> bool {
    match replaced.contains(other) {
        true => older.1 <= lifetime.1,
        false => older.1 < lifetime.0 && !by_other.contains(id),
    }
}

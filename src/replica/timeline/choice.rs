//! Chooses the log from which a command starts a timeline: among running nodes (rule 2), or among
//! the clusters in an archive (rule 8).

use std::cmp::Reverse;

use raftkv_storage::types::EntryId;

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

/// Returns whether an archive's `newest` cluster is surely wanted rather than an `older` one. If a
/// parent has written since its replacement last did, the replacement may have been given up. The
/// parent may be either of the two, because it need not have archived before it was replaced.
#[must_use]
pub fn supersedes(newest: Lifetime, older: Lifetime, kinship: Kinship) -> bool {
    match kinship {
        Kinship::Replaces => older.1 <= newest.1,
        Kinship::IsReplaced => false,
        Kinship::Unrelated => older.1 < newest.0,
    }
}

/// The relation of one cluster to another.
#[derive(Clone, Copy, Debug)]
pub enum Kinship {
    Replaces,
    IsReplaced,
    Unrelated,
}

impl Kinship {
    /// `replaces` tells whether its first argument has fenced its second.
    pub fn between<T: Copy>(one: T, other: T, replaces: impl Fn(T, T) -> bool) -> Self {
        if replaces(one, other) {
            Self::Replaces
        } else if replaces(other, one) {
            Self::IsReplaced
        } else {
            Self::Unrelated
        }
    }
}

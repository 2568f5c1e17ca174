//! Surveys: a writer's periodic listings of the newest objects, to detect other writers and losses.
//!
//! The store has no lock, and a clone of an idle cluster is indistinguishable from its next leader.
//! So a second history is detected only after it is written. The earlier writer keeps the folder.
//!
//! | Objects of another history | Verdict |
//! |---|---|
//! | None | `Own` |
//! | Only groups and bases that appeared after the first survey | `Intruded`: quarantine them |
//! | Any other; or another writer has quarantined objects that this one continues | `Foreign` |

use std::collections::{BTreeMap, BTreeSet};

use raftkv_storage::types::Index;

use super::evidence::{Evidence, LocalLog};
use crate::error::Error;
use crate::folder::{Chunks, Folder};
use crate::objects::names::{BASES, Base, Chunk, FOREIGN, Point, group_path};

/// The first survey lists groups in batches of this size, newest first, until it finds a command.
const FIRST_GROUPS: usize = 8;
/// A group is no longer listed after this many consecutive surveys found no new object in it.
const QUIET_SURVEYS_MAX: u32 = 6;

/// The objects that a writer has listed or written.
#[derive(Clone, Debug, Default)]
pub(crate) struct KnownObjects {
    bases: BTreeSet<Base>,
    groups: BTreeSet<Point>,
    /// The groups that may still grow.
    watched: BTreeMap<Point, WatchedGroup>,
    has_written: bool,
}

#[derive(Clone, Debug, Default)]
struct WatchedGroup {
    chunks: BTreeSet<Chunk>,
    /// Whether another writer created this group after the first survey.
    is_newcomer: bool,
    quiet_surveys: u32,
}

impl KnownObjects {
    pub(crate) fn add_chunk(&mut self, chunk: Chunk) {
        self.groups.insert(chunk.group);
        let watched = self.watched.entry(chunk.group).or_default();
        watched.chunks.insert(chunk);
        (watched.is_newcomer, watched.quiet_surveys, self.has_written) = (false, 0, true);
    }

    pub(crate) fn add_base(&mut self, base: Base) {
        self.bases.insert(base);
    }
}

#[derive(Debug)]
struct Finding {
    /// The path of the group or the base.
    path: String,
    is_newcomer: bool,
    evidence: Evidence,
}

/// The result of comparing an archive folder with a node's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The folder holds only the node's history.
    Own,
    /// The folder holds the node's history, but these newer groups and bases are from another.
    Intruded(Vec<String>),
    /// The folder belongs to another history, which the node must not continue.
    Foreign,
    /// The archive is ahead of the node's log.
    Undecided,
}

/// The changes in a folder since a writer's last survey.
#[derive(Debug, Default)]
pub struct Survey {
    /// The newest base.
    pub base: Option<Base>,
    /// Whether an operator has asked for a new base.
    pub is_base_requested: bool,
    /// Whether an object that a restore to the end may need has vanished or changed its size.
    pub has_loss: bool,
    is_own_data_quarantined: bool,
    findings: Vec<Finding>,
    known: KnownObjects,
}

impl Survey {
    /// Lists a folder, and reads the last objects that others have added.
    pub(crate) fn take(folder: &Folder, known: Option<&KnownObjects>) -> Result<Self, Error> {
        let (groups, foreign_groups) = folder.list_groups()?;
        let bases = folder.list_bases()?;
        let base = bases.own.last().copied();
        let is_base_requested = base.is_some_and(|it| bases.to_renew.contains(&it.point()));
        let mut survey = Self { base, is_base_requested, ..Self::default() };
        survey.known.groups.extend(&groups);
        survey.known.bases.extend(&bases.own);
        let Some(known) = known else {
            return survey.find_end(folder, &groups).map(|()| survey);
        };
        let continues = |group| known.watched.get(group).is_some_and(|it| !it.is_newcomer);
        survey.is_own_data_quarantined = foreign_groups.iter().any(continues)
            || known.bases.iter().any(|base| bases.foreign.contains(&base.point()));
        let is_replaced =
            |old: &Base| base.is_some_and(|it| it == *old || it.point() > old.point());
        let mut vanished = known.groups.difference(&survey.known.groups);
        survey.has_loss = !known.bases.last().is_none_or(is_replaced)
            || vanished.any(|group| base.is_none_or(|it| group.index > it.index + 1));
        for &base in bases.own.iter().filter(|base| !known.bases.contains(base)) {
            survey.read_base(folder, base, true)?;
        }
        survey.follow_groups(folder, known).map(|()| survey)
    }

    fn find_end(&mut self, folder: &Folder, groups: &[Point]) -> Result<(), Error> {
        let mut ends = Vec::new();
        for (round, groups) in groups.rchunks(FIRST_GROUPS).enumerate() {
            let listed = list(folder, groups.to_vec())?;
            ends = last_chunks(listed.values().flat_map(|it| &it.chunks).chain(&ends));
            if round == 0 {
                self.known.watched = listed;
            }
            if ends.iter().any(has_command) {
                break;
            }
        }
        let is_passed =
            |base: &Base| ends.iter().any(|it| has_command(it) && it.last >= base.index);
        if let Some(base) = self.base.filter(|base| !is_passed(base)) {
            self.read_base(folder, base, false)?;
        }
        self.read_chunks(folder, ends, false)
    }

    fn follow_groups(&mut self, folder: &Folder, known: &KnownObjects) -> Result<(), Error> {
        let base_index = self.base.map_or(0, |base| base.index);
        let is_watched = |it: &Point| known.watched.contains_key(it) || !known.groups.contains(it);
        let listed = list(folder, self.known.groups.iter().copied().filter(is_watched).collect())?;
        let is_lost = |chunk: &Chunk| {
            let is_listed = listed.get(&chunk.group).is_some_and(|it| it.chunks.contains(chunk));
            chunk.last > base_index && !chunk.is_marker() && !is_listed
        };
        self.has_loss |= known.watched.values().flat_map(|it| &it.chunks).any(is_lost);
        self.known.has_written = known.has_written;
        let unknown = WatchedGroup { is_newcomer: true, ..WatchedGroup::default() };
        for (group, mut now) in listed {
            let before = known.watched.get(&group).unwrap_or(&unknown);
            let added = last_chunks(now.chunks.difference(&before.chunks));
            now.is_newcomer = before.is_newcomer;
            if added.is_empty() && known.has_written {
                now.quiet_surveys = before.quiet_surveys + 1;
            }
            self.read_chunks(folder, added, now.is_newcomer)?;
            if now.quiet_surveys < QUIET_SURVEYS_MAX {
                self.known.watched.insert(group, now);
            }
        }
        Ok(())
    }

    fn read_base(&mut self, folder: &Folder, base: Base, is_newcomer: bool) -> Result<(), Error> {
        let evidence = folder.evidence_of(base)?;
        self.findings.push(Finding { path: base.path(), is_newcomer, evidence });
        Ok(())
    }

    fn read_chunks(
        &mut self,
        folder: &Folder,
        chunks: Vec<Chunk>,
        is_newcomer: bool,
    ) -> Result<(), Error> {
        for chunk in chunks {
            let found = |evidence| Finding { path: group_path(chunk.group), is_newcomer, evidence };
            self.findings.push(found(Evidence::Reached(chunk.last)));
            if !chunk.is_marker() {
                let entries = folder.last_entries(chunk, chunk.last)?;
                self.findings.extend(entries.iter().map(Evidence::of).map(found));
            }
        }
        Ok(())
    }

    /// Ignores the caller's own base at `index`, which can be listed before its upload returns.
    pub fn ignore_base(&mut self, index: Index) {
        let is_base = |it: &Finding| it.is_newcomer && it.path.starts_with(BASES);
        self.findings.retain(|it| !is_base(it) || it.evidence.index() != index);
    }

    /// Returns whether another writer has just added the newest base. Such a base may come from a
    /// clone of the cluster even if it does not contradict the node's log.
    #[must_use]
    pub fn has_unproven_base(&self) -> bool {
        let path = self.base.map(|base| base.path());
        self.findings.iter().any(|it| it.is_newcomer && Some(&it.path) == path.as_ref())
    }

    /// Returns the highest index in the objects that others have added, if there are any.
    #[must_use]
    pub fn reach(&self) -> Option<Index> {
        self.findings.iter().map(|it| it.evidence.index()).max()
    }

    /// Compares the added objects with a node's log.
    #[must_use]
    pub fn judge(&self, log: &LocalLog<'_>) -> Verdict {
        if self.is_own_data_quarantined {
            return Verdict::Foreign;
        }
        let (mut intruders, mut is_undecided) = (Vec::new(), false);
        for finding in &self.findings {
            match finding.evidence.is_foreign(log) {
                Some(true) if finding.is_newcomer => intruders.push(finding.path.clone()),
                Some(true) => return Verdict::Foreign,
                Some(false) => {}
                None => is_undecided = true,
            }
        }
        if !intruders.is_empty() {
            // A foreign base of the same term may be undetectable, so quarantine all new bases.
            let bases = self.findings.iter().filter(|it| it.path.starts_with(BASES));
            intruders.extend(bases.map(|it| it.path.clone()));
        }
        intruders.sort_unstable();
        intruders.dedup();
        match intruders.is_empty() {
            _ if is_undecided => Verdict::Undecided,
            true => Verdict::Own,
            false => Verdict::Intruded(intruders),
        }
    }

    pub(crate) fn into_known(self) -> KnownObjects {
        self.known
    }
}

impl Folder {
    /// Hides the groups and bases of [`Verdict::Intruded`] from all listings. It deletes nothing.
    pub fn quarantine(&self, paths: &[String]) -> Result<(), Error> {
        paths.iter().try_for_each(|path| self.put_tag(path, FOREIGN))
    }
}

fn list(folder: &Folder, groups: Vec<Point>) -> Result<BTreeMap<Point, WatchedGroup>, Error> {
    let mut listed =
        BTreeMap::from_iter(groups.iter().map(|group| (*group, WatchedGroup::default())));
    for chunk in Chunks::new(folder, groups) {
        let chunk = chunk?;
        listed.entry(chunk.group).or_default().chunks.insert(chunk);
    }
    Ok(listed)
}

fn has_command(chunk: &Chunk) -> bool {
    !chunk.is_marker() && chunk.time_ms > 0
}

/// Returns the last chunk with a command, the last with an entry, and the last of all.
fn last_chunks<'a>(chunks: impl Iterator<Item = &'a Chunk> + Clone) -> Vec<Chunk> {
    let kinds: [fn(&Chunk) -> bool; 3] = [has_command, |it| !it.is_marker(), |_| true];
    let last =
        kinds.map(|is_kind| chunks.clone().copied().filter(is_kind).max_by_key(|it| it.last));
    let mut last = Vec::from_iter(last.into_iter().flatten());
    last.dedup();
    last
}

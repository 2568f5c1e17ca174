//! Finds the clusters with a common origin that write to the same archive. They serve, although no
//! poll may connect them to this cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use raftkv_replica::timeline::root_of;
use raftkv_storage::members::Roster;
use raftkv_storage::types::{ClusterId, Index};

use crate::Archive;
use crate::error::Error;
use crate::folder::{Chunks, Folder};
use crate::objects::names::{Chunk, parse_cluster};

/// The other clusters' folders, as the previous check found them.
#[derive(Clone, Debug, Default)]
pub struct Relatives(BTreeMap<ClusterId, Seen>);

#[derive(Clone, Copy, Debug)]
struct Seen {
    last: Option<Chunk>,
    has_grown: bool,
    /// `None` until the bases of both clusters have been read.
    is_related: Option<bool>,
    /// Whether it is an automatic restore of this cluster. `None` until its base has been read.
    is_restore: Option<bool>,
}

impl Relatives {
    /// Returns the relatives of `own` whose log has grown since the last check, and once before.
    /// One interval proves nothing: a fenced cluster still uploads its last entries.
    pub fn check(&mut self, archive: &Archive, own: &Folder) -> Result<Vec<ClusterId>, Error> {
        let (names, mut writing) = (archive.store.list().wait()?.folders, Vec::new());
        for id in names.iter().filter_map(|name| parse_cluster(name)).filter(|id| *id != own.id) {
            if self.0.get(&id).is_some_and(|seen| seen.is_related == Some(false)) {
                continue;
            }
            let folder = archive.cluster(id);
            let newest = Vec::from_iter(folder.groups()?.pop());
            let last = Chunks::new(&folder, newest).last().transpose()?;
            let seen = self.0.entry(id).or_insert(Seen {
                last,
                has_grown: false,
                is_related: None,
                is_restore: None,
            });
            let has_grown = last > seen.last;
            if has_grown && seen.has_grown {
                seen.is_related = seen.is_related.or_else(|| {
                    let ours = roots(own)?;
                    Some(roots(&folder)?.iter().any(|id| ours.contains(id)))
                });
                writing.extend((seen.is_related == Some(true)).then_some(id));
            }
            (seen.last, seen.has_grown) = (last, seen.has_grown || has_grown);
        }
        Ok(writing)
    }

    /// Returns the highest index above `end` that an automatic restore of `own` had archived at the
    /// last check. A replacement does not count: its versions must stay higher while it may serve.
    pub fn restored_index(&mut self, archive: &Archive, own: &Folder, end: Index) -> Option<Index> {
        let indexes = self.0.iter_mut().filter_map(|(id, seen)| {
            let index = seen.last.map(|chunk| chunk.last).filter(|index| *index > end)?;
            seen.is_restore = seen.is_restore.or_else(|| {
                Some(roster(&archive.cluster(*id))?.watched().iter().any(|it| it.0 == own.id))
            });
            seen.is_restore?.then_some(index)
        });
        indexes.max()
    }
}

fn roster(folder: &Folder) -> Option<Arc<Roster>> {
    folder.roster(folder.bases().ok()?.pop()?)
}

/// Returns the first cluster of the deployment, and that of the source of a copy.
fn roots(folder: &Folder) -> Option<[ClusterId; 2]> {
    let roster = roster(folder)?;
    Some([root_of(folder.id, &roster), roster.lineage.map_or(folder.id, |it| it.root)])
}

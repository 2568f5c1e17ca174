//! Scrubbing: checks that the newest base and the log after it are intact, without replaying them.

use raftkv_storage::types::Index;

use crate::catalog::Catalog;
use crate::error::Error;
use crate::folder::Folder;
use crate::log::evidence::Evidence;
use crate::log::reader::LogReader;
use crate::objects::names::Base;

/// The progress of a scrub, from which it resumes after a failure of the store.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScrubProgress(Option<(Base, Index)>);

/// The size of the newest base and the log after it, which is the cost of a scrub.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScrubCost {
    /// The number of folders to list.
    pub listings: u64,
    /// The number of chunks.
    pub chunks: u64,
    /// The stored size.
    pub bytes: u64,
}

impl Folder {
    /// Checks from object names that the newest base and the log reach index `end`. With
    /// `progress`, also reads the objects. A missing or damaged one calls for a new base.
    pub fn scrub(
        &self,
        end: Index,
        progress: Option<&mut ScrubProgress>,
    ) -> Result<ScrubCost, Error> {
        let folder = self.allowing_unencrypted();
        let newest = folder.bases()?.pop().map_or(Index::MAX, |base| base.index);
        let groups = folder.groups_after(newest)?;
        let listings = groups.len() as u64 + 3;
        let reached = |catalog: &Catalog| catalog.end().map_or(0, |point| point.index);
        let mut catalog = Catalog::list(&folder, groups)?;
        if reached(&catalog) < end {
            // An earlier group may overlap those that were listed.
            catalog = folder.catalog()?;
        }
        let Some(&base) = catalog.bases().last() else {
            return Err(Error::Refused(format!("{self} has no base")));
        };
        if reached(&catalog) < end {
            let object = format!("entry {} of {self}", reached(&catalog) + 1);
            return Err(Error::Missing { object });
        }
        match progress.map_or(Ok(()), |progress| read(&catalog, base, end, progress)) {
            // During a rotation, another node may have a key that this one lacks.
            Ok(()) | Err(Error::Key { .. }) => {}
            Err(error) if error.is_about_content() && folder.bases()?.pop() > Some(base) => {}
            Err(error) => return Err(error),
        }
        let (chunks, log_bytes) = catalog.log_size();
        Ok(ScrubCost { listings, chunks, bytes: base.bytes.saturating_add(log_bytes) })
    }
}

fn read(
    catalog: &Catalog,
    base: Base,
    end: Index,
    ScrubProgress(progress): &mut ScrubProgress,
) -> Result<(), Error> {
    progress.take_if(|(verified, _)| *verified != base);
    if progress.is_none() {
        let evidence = catalog.folder().read_base(base, |backup| {
            let evidence = Evidence::of_base(&backup);
            backup.verify_checksums().map(|()| evidence)
        })?;
        catalog.check_log_continues(evidence, end)?;
    }
    let (_, verified) = progress.get_or_insert((base, base.index));
    let read = LogReader::new(catalog, *verified, end.max(*verified)).read(&mut |entry| {
        *verified = entry.id.index;
        Ok(true)
    });
    read.map(drop)
}

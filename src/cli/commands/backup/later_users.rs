//! Finds the newest users of the cluster that a restore replaces, and leaves them for the new node.

use std::io::Write;
use std::path::Path;

use anyhow::Context;
use raftkv_archive as archive;
use raftkv_archive::{Access, Archive, Group, Location};
use raftkv_replica::persist::later_users::{FILE, LaterUsers};
use raftkv_replica::timeline::root_of;
use raftkv_storage::data_dir::Marker;
use raftkv_storage::keyspace::ClusterState;
use raftkv_storage::keyspace::acl::Users;
use raftkv_storage::members::Roster;
use raftkv_storage::types::{ClusterId, NodeId, SnapshotMeta};

use super::series::Newest;
use crate::output::print_note;

/// The places that may have later users than the restored data.
#[derive(Clone)]
pub(crate) struct UserSearch {
    /// The archives and directories of backups, if the restore stops before their end.
    pub(crate) sources: Vec<(Location, Access)>,
}

impl UserSearch {
    /// Stores the newest users in a restored directory, if they differ from the `restored` ones.
    /// `meta` and `roster` are those of the restored data.
    pub(crate) fn carry_over(
        &self,
        (dir, node): (&Path, NodeId),
        (meta, roster): (&SnapshotMeta, &Roster),
        restored: &Users,
    ) -> anyhow::Result<()> {
        let Some(cluster) = meta.configuration.cluster else { return Ok(()) };
        let (deployment, mut found) = (root_of(cluster, roster), Vec::new());
        let mut add = |name: String, result: anyhow::Result<Vec<LaterUsers>>| match result {
            Ok(all) => found.extend(all.into_iter().map(|users| (users, name.clone()))),
            // Damage is a usual reason for a restore.
            Err(error) => print_note(format_args!(
                "warning: cannot read the later users in {name}: {error:#}; check ACL LIST"
            )),
        };
        for entry in dir.read_dir()? {
            let entry = entry?;
            if entry.file_name().as_encoded_bytes().starts_with(b"superseded-") {
                let users = LaterUsers::in_directory(&entry.path().into(), node, deployment);
                add(
                    entry.path().display().to_string(),
                    users.map(Vec::from_iter).map_err(Into::into),
                );
            }
        }
        for (location, access) in &self.sources {
            add(location.to_string(), in_source(location, access, deployment));
        }
        let newest = found.into_iter().max_by_key(|(it, _)| it.index);
        let Some((later, name)) =
            newest.filter(|(it, _)| it.index > meta.last.index && it.users != *restored)
        else {
            return Ok(());
        };
        let write = || {
            let mut file = archive::create_object(&dir.join(FILE).into(), &Access::default(), 0)?;
            file.write_all(&later.encode())?;
            file.finish()?;
            anyhow::Ok(Marker::Users.write(dir, Some(""))?)
        };
        write().context("cannot store the later users; repeat the restore")?;
        print_note(format_args!(
            "note: the users and passwords have changed since the restored data, and stay as they \
             are in {name}; --restore-users takes them back too"
        ));
        Ok(())
    }
}

/// Returns the users at the end of each archived cluster, and in the newest backup of each.
fn in_source(
    location: &Location,
    access: &Access,
    deployment: ClusterId,
) -> anyhow::Result<Vec<LaterUsers>> {
    let mut states: Vec<(SnapshotMeta, ClusterState)> = Vec::new();
    for layout in Group::root(location.clone(), Archive::open(location, access)?).layouts()? {
        // The other shards copy the users of the first.
        let Some(group) = layout.groups.first() else { continue };
        if layout.has_log {
            for folder in group.archive.clusters()? {
                states.extend(folder.catalog()?.last_users()?);
            }
        } else {
            let summaries = Newest::read(group, access, u64::MAX, None)?.into_summaries();
            states.extend(summaries.map(|it| (it.origin.meta, it.preamble.cluster)));
        }
    }
    Ok(states.iter().filter_map(|(meta, state)| LaterUsers::of(meta, state, deployment)).collect())
}

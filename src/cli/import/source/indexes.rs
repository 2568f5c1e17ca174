//! Asks a running source for the names of its search indexes.

use raftkv_storage::keyspace::DbIndex;

use super::connection::{Refused, is_permanent};
use super::server::{Access, Address, COMMAND_TIMEOUT};
use super::topology::Shard;
use crate::import::inventory::Inventory;
use crate::output::with_causes;

/// Adds the indexes of one server, or the reason why they are unknown.
pub(super) fn list(access: &Access, shard: &Shard, inventory: &mut Inventory) {
    let Shard { address, info, .. } = shard;
    // A server with a search module may have renamed the command.
    let has_module = info.modules().any(|name| matches!(name, "search" | "ft"));
    let last_db = info.numbered("db").map(|(db, _)| db).max().unwrap_or(0);
    match names_by_db(access, address, last_db) {
        Ok(lists) => {
            inventory.is_listed = true;
            for (db, names) in (0..).zip(lists) {
                names.into_iter().for_each(|name| inventory.add_index((db, name), &[]));
            }
        }
        Err(error)
            if !has_module && error.downcast_ref().is_some_and(Refused::is_unknown_command) => {}
        Err(error) => inventory.leave_out(format!(
            "any search indexes of {address}, where FT._LIST fails: {}",
            with_causes(&error)
        )),
    }
}

/// `last_db` is the highest database that is known to have keys.
fn names_by_db(
    access: &Access,
    address: &Address,
    last_db: u64,
) -> anyhow::Result<Vec<Vec<Vec<u8>>>> {
    let (mut connection, mut lists) = (access.connect(address, COMMAND_TIMEOUT)?, Vec::new());
    for db in DbIndex::all() {
        let number = db.to_string();
        if db.get() > 0 {
            match connection.call(&[b"SELECT", number.as_bytes()]) {
                Err(error) if is_permanent(&error) && u64::from(db.get()) > last_db => break,
                selected => drop(selected?),
            }
        }
        let reply = connection.call(&[b"FT._LIST"])?;
        let mut names: Vec<_> = reply.items().iter().map(|name| name.bytes().to_vec()).collect();
        names.sort_unstable();
        lists.push(names);
    }
    // RediSearch indexes only database 0, but gives the same list in all of them.
    if lists.iter().all(|names| *names == lists[0]) {
        lists.truncate(1);
    }
    Ok(lists)
}

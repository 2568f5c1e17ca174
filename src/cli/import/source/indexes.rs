//! Asks a running source for the names of its search indexes.

use raftkv_storage::keyspace::DbIndex;

use super::connection::Refused;
use super::server::{Access, Address, COMMAND_TIMEOUT};
use crate::import::inventory::Inventory;
use crate::output::with_causes;

/// Adds the indexes of one server, or the reason why they are unknown.
pub(super) fn list(access: &Access, address: &Address, inventory: &mut Inventory) {
    match names_by_db(access, address) {
        Ok(lists) => {
            inventory.is_listed = true;
            for (db, names) in (0..).zip(lists) {
                names.into_iter().for_each(|name| inventory.add_index((db, name), &[]));
            }
        }
        Err(error) if error.downcast_ref().is_some_and(is_unknown_command) => {}
        Err(error) => inventory.leave_out(format!(
            "any search indexes of {address}, where FT._LIST fails: {}",
            with_causes(&error)
        )),
    }
}

fn is_unknown_command(refused: &Refused) -> bool {
    refused.0.starts_with("ERR") && !refused.is_transient()
}

fn names_by_db(access: &Access, address: &Address) -> anyhow::Result<Vec<Vec<Vec<u8>>>> {
    let (mut connection, mut lists) = (access.connect(address, COMMAND_TIMEOUT)?, Vec::new());
    for db in DbIndex::all() {
        let number = db.to_string();
        if db.get() > 0 && connection.call_if_allowed(&[b"SELECT", number.as_bytes()])?.is_none() {
            break;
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

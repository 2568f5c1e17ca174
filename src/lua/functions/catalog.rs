//! The catalog of loaded libraries, with an index of their functions.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::script::Libraries;

use super::loader::{Function, Library, METADATA_BYTES_MAX, TOO_MUCH_METADATA};

/// Libraries whose function names do not collide.
#[derive(Clone, Default)]
pub(super) struct Catalog {
    libraries: BTreeMap<Bytes, Rc<Library>>,
    /// By lower-case function name.
    owners: BTreeMap<Bytes, Rc<Library>>,
    metadata_bytes: usize,
}

impl Catalog {
    pub(super) fn libraries(&self) -> impl Iterator<Item = &Rc<Library>> {
        self.libraries.values()
    }

    pub(super) fn contains(&self, library: &[u8]) -> bool {
        self.libraries.contains_key(library)
    }

    pub(super) fn function_count(&self) -> usize {
        self.owners.len()
    }

    /// Finds a function by its lower-case name.
    pub(super) fn find(&self, name: &[u8]) -> Result<(&Library, &Function), Reply> {
        let library = self.owners.get(name).ok_or(Reply::error("ERR Function not found"))?;
        Ok((library, &library.functions[name]))
    }

    pub(super) fn add(&mut self, library: Rc<Library>) -> Result<(), Reply> {
        if self.contains(&library.name) {
            return Err(Reply::error_quoting("ERR Library ", &library.name, " already exists"));
        }
        let taken = library.functions.iter().find(|(name, _)| self.owners.contains_key(*name));
        if let Some((_, function)) = taken {
            return Err(Reply::error_quoting("ERR Function ", &function.name, " already exists"));
        }
        if self.metadata_bytes + library.metadata_bytes > METADATA_BYTES_MAX {
            return Err(Reply::error(format!("ERR {TOO_MUCH_METADATA}")));
        }
        self.metadata_bytes += library.metadata_bytes;
        self.owners.extend(library.functions.keys().map(|name| (name.clone(), library.clone())));
        self.libraries.insert(library.name.clone(), library);
        Ok(())
    }

    pub(super) fn remove(&mut self, name: &[u8]) {
        let Some(library) = self.libraries.remove(name) else { return };
        self.metadata_bytes -= library.metadata_bytes;
        for function in library.functions.keys() {
            self.owners.remove(function);
        }
    }

    /// Removes the libraries that the store has deleted or replaced.
    pub(super) fn retain_stored(&mut self, stored: &Libraries) {
        let is_stale = |library: &&Rc<Library>| stored.get(&library.name) != Some(&library.source);
        for library in self.libraries().filter(is_stale).cloned().collect::<Vec<_>>() {
            self.remove(&library.name);
        }
    }
}

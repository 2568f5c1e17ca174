//! Script store: the replicated source text of cached scripts and function libraries.
//!
//! Only the leader compiles the text. The limits here decide what an entry does, so changing one
//! needs a new feature level.
//!
//! Scripts from EVAL and from SCRIPT LOAD have separate limits, so that a client that sends a new
//! text with every EVAL evicts no loaded script. A script's serial number gives its order of
//! eviction, and tells the two kinds apart.
//!
//! ```text
//! scripts   = (SHA-1, 40 hex digits | serial u64 | length u32 | source)*     ordered by SHA-1
//! libraries = (length u32 | name | length u32 | source)*                     ordered by name
//! ```

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::level::FeatureLevel;
use crate::keyspace::primitives::encoding::{
    corrupt, read_array, read_bytes, read_u64, write_bytes,
};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::values::cow_map::CowMap;

/// The limit for each of: scripts from EVAL, scripts from SCRIPT LOAD, and libraries.
const BYTES_MAX: usize = 32 << 20;
/// The overhead that is counted per text. It also limits their number to 16,384.
const TEXT_BYTES: usize = 2 << 10;
/// The serial number of every script that was loaded below feature level 6.
const PINNED: u64 = 0;
/// The serial numbers of scripts that are loaded from level 6 on are above this.
const LOADED: u64 = 1 << 63;

/// A SHA-1 digest in lower-case hexadecimal.
pub type Sha = [u8; 40];
/// The source of each function library, by name.
pub type Libraries = BTreeMap<Bytes, Bytes>;

/// A change to the [`ScriptStore`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptChange<'a> {
    /// EVAL: stores a source. The oldest of these are evicted when they exceed their limit.
    Cache(&'a Sha, &'a [u8]),
    /// SCRIPT LOAD: stores a source. From feature level 6 on it becomes the newest loaded script,
    /// and evicts the oldest if necessary. Below that it stays until SCRIPT FLUSH.
    Load(&'a Sha, &'a [u8]),
    /// SCRIPT FLUSH.
    FlushScripts,
    /// Adds or replaces a library, given its name and source.
    PutLibrary(&'a [u8], &'a [u8]),
    /// FUNCTION DELETE.
    DeleteLibrary(&'a [u8]),
    /// FUNCTION FLUSH.
    FlushLibraries,
}

impl<'a> ScriptChange<'a> {
    /// Returns the arguments of the internal command that logs this change.
    pub(crate) fn args(self) -> Vec<&'a [u8]> {
        match self {
            Self::Cache(sha, source) => vec![b"cache", sha, source],
            Self::Load(sha, source) => vec![b"load", sha, source],
            Self::FlushScripts => vec![b"flush-scripts"],
            Self::PutLibrary(name, source) => vec![b"put", name, source],
            Self::DeleteLibrary(name) => vec![b"delete", name],
            Self::FlushLibraries => vec![b"flush-libraries"],
        }
    }

    pub(crate) fn parse(args: &[&'a [u8]]) -> Option<Self> {
        Some(match *args {
            [b"cache", sha, source] => Self::Cache(sha.try_into().ok()?, source),
            [b"load", sha, source] => Self::Load(sha.try_into().ok()?, source),
            [b"flush-scripts"] => Self::FlushScripts,
            [b"put", name, source] => Self::PutLibrary(name, source),
            [b"delete", name] => Self::DeleteLibrary(name),
            [b"flush-libraries"] => Self::FlushLibraries,
            _ => return None,
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Script {
    source: Bytes,
    serial: u64,
}

impl Script {
    fn is_loaded(&self) -> bool {
        self.serial == PINNED || self.serial > LOADED
    }
}

/// The scripts that share a limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Pool {
    /// Serial numbers and digests, oldest first.
    order: CowMap<(u64, Sha), ()>,
    /// The counted size.
    bytes: usize,
}

impl Pool {
    fn has_capacity(&self, source: &[u8]) -> bool {
        self.bytes + source.len() + TEXT_BYTES <= BYTES_MAX
    }

    fn oldest(&self) -> Option<(u64, Sha)> {
        self.order.first_key().copied()
    }

    fn newest_serial(&self) -> u64 {
        self.order.last_key().map_or(0, |(serial, _)| *serial)
    }
}

/// Scripts and libraries. A clone is O(1).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScriptStore {
    scripts: CowMap<Sha, Script>,
    libraries: Arc<Libraries>,
    /// Both are derived from `scripts`.
    cached: Pool,
    loaded: Pool,
}

impl ScriptStore {
    /// Returns the bytes of the sources of all scripts, and of all libraries.
    #[must_use]
    pub fn source_bytes(&self) -> [u64; 2] {
        let scripts = self.scripts.values().map(|script| script.source.len() as u64).sum();
        [scripts, self.libraries.values().map(|source| source.len() as u64).sum()]
    }

    /// Returns the source of a script.
    #[must_use]
    pub fn script(&self, sha: &Sha) -> Option<&Bytes> {
        self.scripts.get(sha).map(|script| &script.source)
    }

    /// Returns whether SCRIPT LOAD has stored a script.
    #[must_use]
    pub fn is_loaded(&self, sha: &Sha) -> bool {
        self.scripts.get(sha).is_some_and(Script::is_loaded)
    }

    /// Returns whether a source can be loaded without evicting another.
    #[must_use]
    fn can_load(&self, source: &[u8]) -> bool {
        self.loaded.has_capacity(source)
    }

    /// Returns whether a loaded script is in the older half of a store that is nearly full.
    /// Loading such a script again when it is used approximates LRU eviction with few writes.
    #[must_use]
    pub fn is_near_eviction(&self, sha: &Sha) -> bool {
        let (newest, count) = (self.loaded.newest_serial(), self.loaded.order.len() as u64);
        let is_old = |it: &Script| it.is_loaded() && newest - it.serial > count / 2;
        self.loaded.bytes > BYTES_MAX / 8 * 7 && self.scripts.get(sha).is_some_and(is_old)
    }

    /// Returns the number of scripts.
    #[must_use]
    pub fn script_count(&self) -> usize {
        self.scripts.len()
    }

    /// Returns the libraries. While a clone of the pointer is held, a change replaces it.
    #[must_use]
    pub fn libraries(&self) -> &Arc<Libraries> {
        &self.libraries
    }

    /// Makes a change as a cluster at a feature level does.
    ///
    /// # Errors
    ///
    /// The reply if the text does not fit. The store is then unchanged.
    pub fn apply_at(&mut self, level: FeatureLevel, change: ScriptChange<'_>) -> Result<(), Reply> {
        match change {
            ScriptChange::Load(sha, source) if level.evicts_scripts() => self.load(sha, source),
            _ => self.apply(change),
        }
    }

    /// Makes a change as feature levels 3 to 5 do.
    ///
    /// # Errors
    ///
    /// The reply if the store is full. It is then unchanged.
    pub fn apply(&mut self, change: ScriptChange<'_>) -> Result<(), Reply> {
        match change {
            ScriptChange::Cache(sha, _) if self.scripts.get(sha).is_some() => {}
            ScriptChange::Cache(sha, source) => self.cache(sha, source),
            ScriptChange::Load(sha, _) if self.is_loaded(sha) => {}
            ScriptChange::Load(sha, source) => {
                if !self.can_load(source) {
                    return Err(full("loaded scripts", "SCRIPT FLUSH"));
                }
                self.insert(sha, source, PINNED);
            }
            ScriptChange::FlushScripts => {
                (self.scripts, self.cached, self.loaded) = Default::default();
            }
            ScriptChange::PutLibrary(name, source) => {
                let others = self.libraries.iter().filter(|(other, _)| *other != name);
                if !fits(others.map(|(_, source)| source), source) {
                    return Err(full("function libraries", "FUNCTION DELETE"));
                }
                let [name, source] = [name, source].map(Bytes::copy_from_slice);
                Arc::make_mut(&mut self.libraries).insert(name, source);
            }
            ScriptChange::DeleteLibrary(name) => {
                Arc::make_mut(&mut self.libraries).remove(name);
            }
            ScriptChange::FlushLibraries => self.libraries = Arc::default(),
        }
        Ok(())
    }

    /// Adds the scripts and libraries of another shard. Scripts beyond the limits evict others.
    pub(crate) fn merge(&mut self, other: &Self) -> Result<(), String> {
        for (sha, script) in other.scripts.iter() {
            if script.is_loaded() && !self.is_loaded(sha) {
                self.load(sha, &script.source).map_err(|_| "a script is too long")?;
            } else if self.script(sha).is_none() {
                self.cache(sha, &script.source);
            }
        }
        for (name, source) in other.libraries.iter() {
            if self.libraries.get(name).is_some_and(|own| own != source) {
                let name = name.escape_ascii();
                return Err(format!("the function library {name} differs between the shards"));
            }
            self.apply(ScriptChange::PutLibrary(name, source))
                .map_err(|_| "the function libraries of all shards exceed the limit of one")?;
        }
        Ok(())
    }

    /// Adds a script from EVAL. While it does not fit, evicts the older half of the others.
    fn cache(&mut self, sha: &Sha, source: &[u8]) {
        while !self.cached.has_capacity(source)
            && let Some((oldest, _)) = self.cached.oldest()
        {
            let middle = oldest.midpoint(self.cached.newest_serial());
            while let Some((_, sha)) = self.cached.oldest().filter(|it| it.0 <= middle) {
                self.remove(&sha);
            }
        }
        self.insert(sha, source, self.cached.newest_serial().saturating_add(1));
    }

    /// Makes a script the newest loaded one, and evicts the oldest while it does not fit.
    fn load(&mut self, sha: &Sha, source: &[u8]) -> Result<(), Reply> {
        if source.len() + TEXT_BYTES > BYTES_MAX {
            let limit = BYTES_MAX - TEXT_BYTES;
            return Err(Reply::error(format!("ERR the script is longer than {limit} bytes")));
        }
        let serial = self.loaded.newest_serial().max(LOADED).saturating_add(1);
        self.remove(sha);
        while !self.can_load(source)
            && let Some((_, oldest)) = self.loaded.oldest()
        {
            self.remove(&oldest);
        }
        self.insert(sha, source, serial);
        Ok(())
    }

    fn pool_of(&mut self, script: &Script) -> &mut Pool {
        if script.is_loaded() { &mut self.loaded } else { &mut self.cached }
    }

    fn insert(&mut self, sha: &Sha, source: &[u8], serial: u64) {
        self.remove(sha);
        let script = Script { source: Bytes::copy_from_slice(source), serial };
        let pool = self.pool_of(&script);
        pool.order.insert((serial, *sha), ());
        pool.bytes += source.len() + TEXT_BYTES;
        self.scripts.insert(*sha, script);
    }

    fn remove(&mut self, sha: &Sha) {
        let Some(script) = self.scripts.remove(sha) else { return };
        let pool = self.pool_of(&script);
        pool.order.remove(&(script.serial, *sha));
        pool.bytes -= script.source.len() + TEXT_BYTES;
    }

    pub(crate) fn encode_scripts(&self) -> io::Result<Vec<u8>> {
        let mut output = Vec::new();
        for (sha, script) in self.scripts.iter() {
            output.extend(sha);
            output.extend(script.serial.to_le_bytes());
            write_bytes(&script.source, &mut output)?;
        }
        Ok(output)
    }

    pub(crate) fn decode_scripts(&mut self, input: &mut &[u8]) -> io::Result<()> {
        while !input.is_empty() {
            let (sha, serial) = (read_array(input)?, read_u64(input)?);
            if self.scripts.last_key() >= Some(&sha) {
                return Err(corrupt("scripts out of order"));
            }
            self.insert(&sha, &read_bytes(input, usize::MAX)?, serial);
        }
        Ok(())
    }

    pub(crate) fn encode_libraries(&self) -> io::Result<Vec<u8>> {
        let mut output = Vec::new();
        for (name, source) in self.libraries.iter() {
            write_bytes(name, &mut output)?;
            write_bytes(source, &mut output)?;
        }
        Ok(output)
    }

    pub(crate) fn decode_libraries(&mut self, input: &mut &[u8]) -> io::Result<()> {
        while !input.is_empty() {
            let name = Bytes::from(read_bytes(input, usize::MAX)?);
            if self.libraries.keys().next_back() >= Some(&name) {
                return Err(corrupt("function libraries out of order"));
            }
            Arc::make_mut(&mut self.libraries).insert(name, read_bytes(input, usize::MAX)?.into());
        }
        Ok(())
    }
}

fn fits<'a>(stored: impl Iterator<Item = &'a Bytes>, new: &[u8]) -> bool {
    let sizes = stored.map(Bytes::len).chain([new.len()]);
    sizes.map(|bytes| bytes + TEXT_BYTES).sum::<usize>() <= BYTES_MAX
}

fn full(what: &str, command: &str) -> Reply {
    let limit = BYTES_MAX >> 20;
    Reply::error(format!("OOM {what} exceed the fixed limit of {limit} MiB; use {command}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_oldest_scripts_from_eval_are_evicted() {
        let (mut store, source) = (ScriptStore::default(), vec![b' '; 7 << 20]);
        store.apply(ScriptChange::Load(&[0; 40], &source)).unwrap();
        for number in 1..=5 {
            store.apply(ScriptChange::Cache(&[number; 40], &source)).unwrap();
        }
        assert_eq!(store.scripts.iter().map(|(sha, _)| sha[0]).collect::<Vec<_>>(), [0, 3, 4, 5]);

        let loaded = [5, 6, 7, 8]
            .map(|number| store.apply(ScriptChange::Load(&[number; 40], &source)).is_ok());
        assert_eq!(loaded, [true, true, true, false]);
        let mut restored = ScriptStore::default();
        restored.decode_scripts(&mut &store.encode_scripts().unwrap()[..]).unwrap();
        assert!(restored == store);
    }

    #[test]
    fn level_six_evicts_the_scripts_that_were_loaded_longest_ago() {
        let (mut store, source) = (ScriptStore::default(), vec![b' '; 7 << 20]);
        store.apply(ScriptChange::Load(&[9; 40], &source)).unwrap();
        store.apply(ScriptChange::Cache(&[8; 40], &source)).unwrap();
        for number in [1, 2, 3, 1, 4, 5] {
            store.apply_at(FeatureLevel::V6, ScriptChange::Load(&[number; 40], &source)).unwrap();
        }
        let digests: Vec<_> = store.scripts.iter().map(|(sha, _)| sha[0]).collect();
        assert_eq!(digests, [1, 3, 4, 5, 8]);
        let too_long = ScriptChange::Load(&[6; 40], &vec![b' '; BYTES_MAX]);
        assert!(store.apply_at(FeatureLevel::V6, too_long).is_err());
        let mut restored = ScriptStore::default();
        restored.decode_scripts(&mut &store.encode_scripts().unwrap()[..]).unwrap();
        assert!(restored == store && store.script_count() == 5);
    }
}

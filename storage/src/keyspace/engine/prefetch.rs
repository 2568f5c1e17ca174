//! Key prefetching: decodes the commands that run next, and passes their keys to the trie.
//!
//! In a pipeline or a log entry, only keys at fixed argument positions are prefetched.

use super::batch::Batch;
use super::entry::{Commands, DecodeError};
use crate::keyspace::db::tables::Tables;
use crate::keyspace::db::trie::Store;
use crate::keyspace::db::trie::prefetch::{KEYS, prefetch};
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::hash;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;

/// A smaller database stays in the CPU's cache, so prefetching would only repeat the look-ups.
const STORED_KEYS_MIN: usize = 8 << 10;
/// The keys of a larger request are not prefetched, because finding them decodes all its arguments.
const REQUEST_BYTES_MAX: usize = 1 << 10;

/// Counts the upcoming commands whose keys are already prefetched.
#[derive(Debug, Default)]
pub(super) struct Prefetcher(usize);

impl Prefetcher {
    /// Takes the next command, as [`Commands::next`] does.
    #[inline(always)]
    pub(super) fn next<'a>(
        &mut self,
        commands: &mut Commands<'a>,
        args: &mut Args<'a>,
        store: &Store,
    ) -> Result<Option<&'static Spec>, DecodeError> {
        if self.0 == 0 && store.len() >= STORED_KEYS_MIN {
            self.0 = prefetch_next(&mut commands.clone(), args, store);
        }
        self.0 = self.0.saturating_sub(1);
        commands.next(args)
    }
}

/// Prefetches the keys of all requests in a [shared entry](super::script::sharing), from the
/// database of the first request. Such an entry has so few keys that they stay in the CPU's cache.
#[inline(never)]
pub(super) fn prefetch_shared_entry(mut commands: Commands<'_>, tables: &Tables) {
    let (store, mut args) = (&tables.get(commands.db()).store, Args::default());
    while store.len() >= STORED_KEYS_MIN && prefetch_next(&mut commands, &mut args, store) > 0 {}
}

/// Prefetches the first key of each of the next requests, such as `KEYS[1]` of a script. Returns
/// how many requests that covers.
pub(super) fn prefetch_requests<'a>(
    requests: impl Iterator<Item = &'a Batch>,
    tables: &Tables,
) -> usize {
    if tables.keys() < STORED_KEYS_MIN {
        return usize::MAX;
    }
    let (mut positions, mut keys, mut db) = ([0; KEYS], 0, None);
    for (key_db, key) in requests.take(KEYS).filter_map(first_key) {
        if *db.get_or_insert(key_db) == key_db {
            positions[keys] = hash::position(key);
            keys += 1;
        }
    }
    if let Some(db) = db.filter(|_| keys > 1) {
        prefetch(&tables.get(db).store, &positions[..keys]);
    }
    KEYS
}

/// Returns the first key of the first write in a small request, and its database.
fn first_key(request: &Batch) -> Option<(DbIndex, &[u8])> {
    if request.size() > REQUEST_BYTES_MAX {
        return None;
    }
    let (mut commands, mut args) = (request.written(), Args::default());
    let spec = commands.next(&mut args).ok()??;
    let place = spec.keys(args.from(0)).next().filter(|place| *place < args.len())?;
    Some((commands.db(), args.at(place)))
}

/// Takes the next commands, prefetches their keys, and returns the number of those commands.
#[inline(never)]
fn prefetch_next<'a>(commands: &mut Commands<'a>, args: &mut Args<'a>, store: &Store) -> usize {
    let mut names: [&[u8]; KEYS] = [&[]; KEYS];
    let (mut keys, mut count) = (0, 0);
    // A decoding error is reported later, when the command is taken.
    while keys < KEYS
        && count < KEYS
        && let Ok(Some(spec)) = commands.next(args)
    {
        let places = spec.keys_in_range(args.len());
        for (name, place) in names[keys..].iter_mut().zip(places) {
            *name = args.at(place);
            keys += 1;
        }
        count += 1;
    }
    if keys > 1 {
        let mut positions = [0; KEYS];
        for (position, name) in positions.iter_mut().zip(&names[..keys]) {
            *position = hash::position(name);
        }
        prefetch(store, &positions[..keys]);
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::commands::table::lookup;

    fn batch(commands: &[&[&str]]) -> Batch {
        let mut batch = Batch::new();
        for command in commands {
            let words: Vec<&[u8]> = command.iter().map(|word| word.as_bytes()).collect();
            batch.push(lookup(words[0]).unwrap(), &words[1..]);
        }
        batch
    }

    /// Returns the number of commands that one prefetch covers.
    fn looked_up(commands: &[&[&str]]) -> usize {
        prefetch_next(&mut batch(commands).written(), &mut Args::default(), &Store::default())
    }

    #[test]
    fn first_key_of_a_script_is_its_first_declared_key() {
        let db = DbIndex::new(3_u8).unwrap();
        let script = batch(&[&["EVALSHA", "sha", "2", "a", "b", "c"]]).in_database(db);
        assert_eq!(first_key(&script), Some((db, &b"a"[..])));
        let long = "x".repeat(REQUEST_BYTES_MAX);
        for call in [
            &["EVALSHA", "sha", "0", "a"][..],
            &["EVALSHA", "sha", "1"],
            &["EVALSHA", "sha", "many", "a"],
            &["EVALSHA"],
            &["EVALSHA", "sha", "1", "a", &long],
        ] {
            assert_eq!(first_key(&batch(&[call])), None, "{call:?}");
        }
    }

    #[test]
    fn one_prefetch_covers_several_requests_of_a_shared_entry() {
        let request = batch(&[&["INCR", "a"]]);
        let mut entry = request.clone();
        (0..KEYS).for_each(|_| entry.append_part(&request, 7));
        let (mut commands, mut args) = (entry.written(), Args::default());
        let counts = [(); 3].map(|()| prefetch_next(&mut commands, &mut args, &Store::default()));
        assert_eq!(counts, [KEYS, 1, 0]);
    }

    #[test]
    fn one_prefetch_covers_a_bounded_number_of_keys() {
        let set: &[&str] = &["SET", "a", "1"];
        let pair: &[&str] = &["MSET", "a", "1", "b", "2"];
        assert_eq!(looked_up(&[]), 0);
        assert_eq!(looked_up(&[set, &["FLUSHALL"], pair]), 3);
        assert_eq!(looked_up(&[set; KEYS * 2]), KEYS);
        assert_eq!(looked_up(&[pair; KEYS * 2]), KEYS / 2);
        let many = vec!["a"; KEYS * 4 + 1];
        assert_eq!(looked_up(&[&[&["DEL"], &many[..]].concat(), set]), 1);
    }
}

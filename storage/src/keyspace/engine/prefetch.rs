//! Key prefetching for pipelines: decodes the next commands and passes their keys to the trie.
//!
//! Only keys at fixed argument positions are prefetched.

use super::entry::{Commands, DecodeError};
use crate::keyspace::db::trie::Store;
use crate::keyspace::db::trie::prefetch::{KEYS, prefetch};
use crate::keyspace::primitives::hash;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;

/// A smaller database stays in the CPU's cache, so prefetching would only repeat the look-ups.
const STORED_KEYS_MIN: usize = 8 << 10;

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
            self.0 = prefetch_next(commands.clone(), args, store);
        }
        self.0 = self.0.saturating_sub(1);
        commands.next(args)
    }
}

/// Prefetches the keys of the next commands, and returns how many commands that covers.
#[inline(never)]
fn prefetch_next<'a>(mut commands: Commands<'a>, args: &mut Args<'a>, store: &Store) -> usize {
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
    use crate::keyspace::engine::batch::Batch;

    /// Returns the number of commands that one prefetch covers.
    fn looked_up(commands: &[&[&str]]) -> usize {
        let mut batch = Batch::new();
        for command in commands {
            let words: Vec<&[u8]> = command.iter().map(|word| word.as_bytes()).collect();
            batch.push(lookup(words[0]).unwrap(), &words[1..]);
        }
        prefetch_next(batch.written(), &mut Args::default(), &Store::default())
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

//! Key prefetching for pipelines: decodes the next commands and passes their keys to the trie.
//!
//! Only keys at fixed argument positions are prefetched.

use super::entry::{Commands, DecodeError};
use crate::keyspace::db::trie::Store;
use crate::keyspace::db::trie::prefetch::{KEYS, approach};
use crate::keyspace::primitives::hash;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;

/// For how many of the next commands it is done.
#[derive(Debug, Default)]
pub(super) struct Ahead(usize);

impl Ahead {
    /// Takes the next command, as [`Commands::next`] does.
    pub(super) fn next<'a>(
        &mut self,
        commands: &mut Commands<'a>,
        args: &mut Args<'a>,
        store: &Store,
    ) -> Result<Option<&'static Spec>, DecodeError> {
        if self.0 == 0 {
            self.0 = look_up(commands.clone(), args, store);
        }
        self.0 = self.0.saturating_sub(1);
        commands.next(args)
    }
}

/// Looks up the keys of the next commands, and returns how many commands these are.
fn look_up<'a>(mut commands: Commands<'a>, args: &mut Args<'a>, store: &Store) -> usize {
    let mut positions = [0; KEYS];
    let (mut keys, mut count) = (0, 0);
    // Whoever takes the commands finds what is wrong with them.
    while keys < KEYS
        && count < KEYS
        && let Ok(Some(spec)) = commands.next(args)
    {
        let places = spec.keys_in_range(args.len());
        for (position, place) in positions[keys..].iter_mut().zip(places) {
            *position = hash::position(args.at(place));
            keys += 1;
        }
        count += 1;
    }
    if keys > 1 {
        approach(store, &positions[..keys]);
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::commands::table::lookup;
    use crate::keyspace::engine::batch::Batch;

    /// Returns for how many commands one look is enough.
    fn looked_up(commands: &[&[&str]]) -> usize {
        let mut batch = Batch::new();
        for command in commands {
            let words: Vec<&[u8]> = command.iter().map(|word| word.as_bytes()).collect();
            batch.push(lookup(words[0]).unwrap(), &words[1..]);
        }
        look_up(batch.written(), &mut Args::default(), &Store::default())
    }

    #[test]
    fn one_look_is_for_as_many_keys_as_there_is_room_for() {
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

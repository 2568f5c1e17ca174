//! Transaction workload: transfers between two balances, and counters updated under WATCH.

use raftkv_storage::keyspace::{Reply, View};
use raftkv_test_support::random::Random;

use super::{Heard, Tally, read};
use crate::check::transactions as check;
use crate::commands::{Commands, words};

/// The number of counters: one is a string, and one a hash field.
const COUNTS: u32 = 2;
/// Reads the two balances, which are stored twice: in two strings, and in two fields of a hash.
const LOOK: [&str; 4] = ["GET moved:a", "GET moved:b", "HGET moved a", "HGET moved b"];

/// The request in flight.
#[derive(Clone, Copy, Debug)]
enum Asked {
    Move,
    /// A read of the balances, with or without an unrelated write in the same transaction.
    Look {
        writes: bool,
    },
    Watch(u32),
    Read,
    Write(u32),
}

#[derive(Debug)]
pub(crate) struct Transactions {
    random: Random,
    asked: Asked,
    /// The watched counter, its WATCH version, and its value once that has been read.
    seen: Option<(u32, Vec<u8>, Option<i64>)>,
    pub(crate) tally: Tally,
}

impl Transactions {
    pub(crate) fn new(random: Random) -> Self {
        Self { random, asked: Asked::Look { writes: false }, seen: None, tally: Tally::default() }
    }

    pub(crate) fn next(&mut self) -> Commands {
        match self.seen.take() {
            Some((count, seen, None)) => {
                self.seen = Some((count, seen, None));
                self.asked = Asked::Read;
                return Commands::Pipeline(vec![words(read_of(count))]);
            }
            Some((count, seen, Some(value))) => {
                self.asked = Asked::Write(count);
                let seen = vec![key_of(count).into(), seen];
                let write = match count {
                    0 => format!("SET moved:count {}", value + 1),
                    _ => format!("HSET moved:counts count {}", value + 1),
                };
                let commands = vec![words(&write), words(&format!("INCR moved:written{count}"))];
                return Commands::Transaction { seen, commands };
            }
            None => {}
        }
        let draw = self.random.below_u64(6);
        self.asked = match draw {
            0..=2 => Asked::Watch(u32::from(self.random.one_in(2))),
            3 | 4 => Asked::Move,
            _ => Asked::Look { writes: self.random.one_in(2) },
        };
        let lines: Vec<String> = match self.asked {
            Asked::Watch(count) => return Commands::Watch(vec![key_of(count).into()]),
            Asked::Move => {
                let by = 1 + self.random.below_u64(9);
                let [first, second] = self.random.pick(&[["a", "b"], ["b", "a"]]);
                vec![
                    format!("DECRBY moved:{first} {by}"),
                    format!("HINCRBY moved {first} -{by}"),
                    format!("INCRBY moved:{second} {by}"),
                    format!("HINCRBY moved {second} {by}"),
                ]
            }
            _ => LOOK.map(str::to_owned).to_vec(),
        };
        let mut commands: Vec<_> = lines.iter().map(|line| words(line)).collect();
        if let Asked::Look { writes: true } = self.asked {
            commands.insert(1, words("INCR moved:looks"));
        }
        Commands::Transaction { seen: Vec::new(), commands }
    }

    pub(crate) fn hears(&mut self, check: &mut check::Transactions, heard: &Heard<'_>) {
        let replies = match (heard, self.asked) {
            (Heard::Done(replies), _) => *replies,
            (Heard::Unknown, Asked::Write(count)) => return check.counts.unknown(count),
            // There is nothing to record. The next request repeats the read, or starts over.
            _ => return,
        };
        match (self.asked, replies) {
            (Asked::Move, [first, first_of_hash, second, second_of_hash]) => check.sees(&[
                (0, number(first)),
                (0, number(second)),
                (1, number(first_of_hash)),
                (1, number(second_of_hash)),
            ]),
            (Asked::Look { writes: false }, [a, b, c, d])
            | (Asked::Look { writes: true }, [a, _, b, c, d]) => {
                check.sees(&[(0, number(a)), (0, number(b)), (1, number(c)), (1, number(d))]);
            }
            (Asked::Watch(count), [Reply::Array(seen)]) => {
                let [Reply::Bulk(seen)] = &seen[..] else { panic!("replies: {seen:?} to WATCH") };
                self.seen = Some((count, seen.to_vec(), None));
            }
            (Asked::Read, [value]) => {
                if let Some((_, _, read)) = &mut self.seen {
                    *read = Some(number(value));
                }
            }
            (Asked::Write(_), [Reply::Null]) => self.tally.aborted += 1,
            (Asked::Write(count), [Reply::Ok, _, _]) => {
                self.tally.executed += 1;
                check.counts.acknowledged(count);
            }
            (asked, replies) => panic!("replies: {replies:?} to {asked:?}"),
        }
    }
}

fn key_of(count: u32) -> &'static str {
    if count == 0 { "moved:count" } else { "moved:counts" }
}

fn read_of(count: u32) -> &'static str {
    if count == 0 { "GET moved:count" } else { "HGET moved:counts count" }
}

/// Reads a number; nothing is zero.
fn number(reply: &Reply) -> i64 {
    match reply {
        Reply::Null => 0,
        Reply::Integer(number) => *number,
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).parse().expect("replies: a number"),
        reply => panic!("replies: {reply:?} where a number should be"),
    }
}

/// Checks the final balances and counters.
pub(super) fn check_end(check: &mut check::Transactions, view: &View) {
    let numbers = |lines: &[&str]| -> Vec<i64> {
        let reads = lines.iter().map(|line| words(line)).collect();
        read(view, &Commands::Pipeline(reads)).iter().map(number).collect()
    };
    let amounts = numbers(&LOOK);
    check.sees(&[(0, amounts[0]), (0, amounts[1]), (1, amounts[2]), (1, amounts[3])]);
    for count in 0..COUNTS {
        let values = numbers(&[read_of(count), &format!("GET moved:written{count}")]);
        check.ends(count, values[0], values[1]);
    }
}

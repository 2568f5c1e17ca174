//! CLUSTER SLOT-STATS: selects slots and formats their key counts, the only metric there is.

use std::cmp::Reverse;
use std::ops::RangeInclusive;

use raftkv_storage::keyspace::Reply;

use crate::resp::codec::scanner;
use crate::resp::errors;

const SLOTS: usize = 16_384;
const DEFAULT_LIMIT: usize = 16;

/// The slots that a call asks for.
pub(super) enum Selection {
    Range(RangeInclusive<usize>),
    Ordered { limit: usize, is_ascending: bool },
}

impl Selection {
    /// Parses the arguments after the subcommand.
    pub(super) fn parse(args: &[&[u8]]) -> Result<Self, Reply> {
        match args {
            [form, first, last] if form.eq_ignore_ascii_case(b"slotsrange") => {
                let (first, last) = (slot(first)?, slot(last)?);
                if first > last {
                    return Err(Reply::error(format!(
                        "ERR Start slot number {first} is greater than end slot number {last}"
                    )));
                }
                Ok(Self::Range(first..=last))
            }
            [form, metric, options @ ..] if form.eq_ignore_ascii_case(b"orderby") => {
                if !metric.eq_ignore_ascii_case(b"key-count") {
                    return Err(Reply::error("ERR Unrecognized sort metric for ORDERBY."));
                }
                Self::parse_order(options)
            }
            _ => Err(Reply::unknown_subcommand_or_arity("cluster", b"slot-stats")),
        }
    }

    fn parse_order(options: &[&[u8]]) -> Result<Self, Reply> {
        let (mut limit, mut is_ascending, mut options) = (None, None, options.iter());
        while let Some(option) = options.next() {
            let is_repeated = match option.to_ascii_lowercase().as_slice() {
                b"limit" => {
                    let count = options.next().ok_or_else(errors::syntax)?;
                    let count =
                        scanner::integer(count).filter(|it| (1..=SLOTS as i64).contains(it));
                    let invalid = "ERR Limit has to lie in between 1 and 16384 (maximum number of \
                                   slots).";
                    limit.replace(count.ok_or(Reply::error(invalid))? as usize).is_some()
                }
                b"asc" => is_ascending.replace(true).is_some(),
                b"desc" => is_ascending.replace(false).is_some(),
                _ => return Err(errors::syntax()),
            };
            if is_repeated {
                return Err(Reply::error("ERR Multiple filters of the same type are disallowed."));
            }
        }
        let is_ascending = is_ascending.unwrap_or(false);
        Ok(Self::Ordered { limit: limit.unwrap_or(DEFAULT_LIMIT), is_ascending })
    }

    /// Builds the reply for the `own` slots. `counts` has each slot's key count, or is an error.
    pub(super) fn reply(&self, counts: Reply, own: &RangeInclusive<u16>) -> Reply {
        let Reply::Array(counts) = counts else { return counts };
        let number = |count: &Reply| if let Reply::Integer(count) = count { *count } else { 0 };
        let mut slots: Vec<_> = counts.iter().map(number).enumerate().collect();
        slots.retain(|(slot, _)| own.contains(&(*slot as u16)));
        match self {
            Self::Range(range) => slots.retain(|(slot, _)| range.contains(slot)),
            Self::Ordered { limit, is_ascending } => {
                slots
                    .sort_by_key(|(_, count)| Reverse(if *is_ascending { -count } else { *count }));
                slots.truncate(*limit);
            }
        }
        let entry = |(slot, count)| {
            let metrics = Reply::Map(vec![(Reply::bulk("key-count"), Reply::Integer(count))]);
            Reply::Array(vec![Reply::Integer(slot as i64), metrics])
        };
        Reply::Array(slots.into_iter().map(entry).collect())
    }
}

fn slot(text: &[u8]) -> Result<usize, Reply> {
    let number = scanner::integer(text).and_then(|number| usize::try_from(number).ok());
    number.filter(|slot| *slot < SLOTS).ok_or(Reply::error("ERR Invalid or out of range slot"))
}

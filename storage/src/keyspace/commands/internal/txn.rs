//! Internal commands of `POST /txn`: compares keys, then runs one of two lists of operations.
//!
//! ```text
//! arguments = (action | key | value)*             one triple per step; the value may be empty
//! action    = kind u8 | operator or branch u8 | [version or ttl_ms u64]
//! ```
//!
//! Every check precedes the first change, so a transaction needs no rollback.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use crate::keyspace::commands::events;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::deadline::Deadline;
use crate::keyspace::primitives::number;
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::memory::Growth;
use crate::keyspace::spec::permission::Needs;
use crate::types::Index;

pub(crate) const WITH_PUTS: u16 = 146;
/// The memory limit does not refuse this one.
pub(crate) const WITHOUT_PUTS: u16 = 147;
pub(crate) const READ_ONLY: u16 = 148;

pub(crate) const SPECS: &[Spec] = &[
    internal(Spec::write(WITH_PUTS, "http.txn", -1, write))
        .grows(Growth::Arguments)
        .dry_run_if(has_comparison),
    internal(Spec::write(WITHOUT_PUTS, "http.txn-delete", -1, write)).dry_run_if(|_| true),
    internal(Spec::read(READ_ONLY, "http.txn-read", -1, read)),
];

const fn internal(spec: Spec) -> Spec {
    spec.with(&[F::INTERNAL])
        .needs(Needs::Steps(public_command))
        .keys_at(2, -1, 3)
        .reports_misses_if(|_| false)
        .gated(|_| FeatureLevel::V5)
}

/// The most bytes of values that one transaction returns, apart from its largest value.
pub const READ_BYTES_MAX: usize = 16 << 20;

/// The reply to a transaction that exceeds [`READ_BYTES_MAX`]. It has changed nothing.
pub const READS_TOO_LARGE: Reply =
    Reply::Error(std::borrow::Cow::Borrowed(b"TOOLARGE the transaction reads too much data"));

/// How the stored version or value must relate to the given one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operator {
    /// `=`
    Equal = 0,
    /// `≠`, which also holds if there is no value to compare.
    NotEqual = 1,
    /// `<`
    Less = 2,
    /// `≤`
    LessOrEqual = 3,
    /// `>`
    Greater = 4,
    /// `≥`
    GreaterOrEqual = 5,
}

impl Operator {
    fn decode(code: u8) -> Option<Self> {
        use Operator::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual, NotEqual};
        let all = [Equal, NotEqual, Less, LessOrEqual, Greater, GreaterOrEqual];
        all.get(usize::from(code)).copied()
    }

    fn holds(self, ordering: Option<Ordering>) -> bool {
        ordering.map_or(self == Self::NotEqual, |ordering| match self {
            Self::Equal => ordering.is_eq(),
            Self::NotEqual => ordering.is_ne(),
            Self::Less => ordering.is_lt(),
            Self::LessOrEqual => ordering.is_le(),
            Self::Greater => ordering.is_gt(),
            Self::GreaterOrEqual => ordering.is_ge(),
        })
    }
}

/// One of the two lists of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Branch {
    /// Runs if a comparison fails.
    Failure = 0,
    /// Runs if all comparisons hold.
    Success = 1,
}

/// The meaning of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Compares the key's version, which is zero if the key is missing.
    CompareVersion(Operator, Index),
    /// Compares the key's string with the step's value, byte by byte.
    CompareValue(Operator),
    /// Reads the key.
    Get(Branch),
    /// Stores the step's value, with an optional TTL in milliseconds.
    Put(Branch, Option<u64>),
    /// Deletes the key.
    Delete(Branch),
}

impl Action {
    /// Returns the list of an operation, or `None` for a comparison.
    #[must_use]
    pub fn branch(self) -> Option<Branch> {
        match self {
            Self::CompareVersion(..) | Self::CompareValue(_) => None,
            Self::Get(branch) | Self::Put(branch, _) | Self::Delete(branch) => Some(branch),
        }
    }

    /// Returns a buffer, and the length of the encoding in it.
    pub(crate) fn encode(self) -> ([u8; 10], usize) {
        let (kind, code, number) = match self {
            Self::CompareVersion(operator, version) => (b'#', operator as u8, Some(version)),
            Self::CompareValue(operator) => (b'=', operator as u8, None),
            Self::Get(branch) => (b'g', branch as u8, None),
            Self::Put(branch, ttl_ms) => (b'p', branch as u8, ttl_ms),
            Self::Delete(branch) => (b'd', branch as u8, None),
        };
        let mut bytes = [kind, code, 0, 0, 0, 0, 0, 0, 0, 0];
        bytes[2..].copy_from_slice(&number.unwrap_or(0).to_le_bytes());
        (bytes, if number.is_some() { 10 } else { 2 })
    }

    fn decode(arg: &[u8]) -> Option<Self> {
        let (&[kind, code], rest) = arg.split_first_chunk()?;
        let number = match rest {
            [] => None,
            bytes => Some(u64::from_le_bytes(bytes.try_into().ok()?)),
        };
        let branch = [Branch::Failure, Branch::Success].get(usize::from(code)).copied();
        Some(match (kind, number) {
            (b'#', Some(version)) => Self::CompareVersion(Operator::decode(code)?, version),
            (b'=', None) => Self::CompareValue(Operator::decode(code)?),
            (b'g', None) => Self::Get(branch?),
            (b'p', ttl_ms) => Self::Put(branch?, ttl_ms),
            (b'd', None) => Self::Delete(branch?),
            _ => return None,
        })
    }
}

/// A comparison or an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step<B = Vec<u8>> {
    /// The meaning of the step.
    pub action: Action,
    /// The key.
    pub key: B,
    /// The value to compare or to store; empty for the other actions.
    pub value: B,
}

/// Returns the name of the Redis command whose permission an encoded action needs.
fn public_command(action: &[u8]) -> &'static str {
    match Action::decode(action) {
        Some(Action::Put(..)) => "set",
        Some(Action::Delete(_)) => "del",
        _ => "get",
    }
}

fn has_comparison(args: &[&[u8]]) -> bool {
    args.first().and_then(|action| Action::decode(action)).is_some_and(|it| it.branch().is_none())
}

/// The branch to run, and its operations.
type Chosen<'a> = (Branch, Vec<Step<&'a [u8]>>);

/// Evaluates the comparisons.
fn choose<'a>(reader: &Reader<'_>, args: &Args<'a>) -> Result<Chosen<'a>, Reply> {
    let (triples, []) = args.from(0).as_chunks() else { return Err(SYNTAX) };
    let (mut holds, mut operations) = (true, Vec::with_capacity(triples.len()));
    for &[action, key, value] in triples {
        match Action::decode(action).ok_or(SYNTAX)? {
            Action::CompareVersion(operator, version) => {
                let stored = reader.get(key).map_or(0, |item| reader.version(item));
                holds &= operator.holds(Some(stored.cmp(&version)));
            }
            Action::CompareValue(operator) => {
                holds &= operator.holds(string(reader, key).map(|stored| stored.cmp(value)));
            }
            action => operations.push(Step { action, key, value }),
        }
    }
    let branch = if holds { Branch::Success } else { Branch::Failure };
    operations.retain(|step| step.action.branch() == Some(branch));
    check_read_size(reader, &operations)?;
    Ok((branch, operations))
}

fn string<'a>(reader: &Reader<'a>, key: &[u8]) -> Option<&'a [u8]> {
    Some(reader.get(key)?.value().as_str().ok()?.as_bytes())
}

/// Enforces [`READ_BYTES_MAX`] on the values that the operations would return.
fn check_read_size(reader: &Reader<'_>, operations: &[Step<&[u8]>]) -> Result<(), Reply> {
    if operations.iter().filter(|step| matches!(step.action, Action::Get(_))).count() < 2 {
        return Ok(());
    }
    let (mut written, mut total, mut largest) = (BTreeMap::new(), 0usize, 0);
    for Step { action, key, value } in operations {
        if let Action::Get(_) = action {
            let stored = || string(reader, key).map_or(0, <[u8]>::len);
            let bytes = written.get(key).copied().unwrap_or_else(stored);
            (total, largest) = (total.saturating_add(bytes), largest.max(bytes));
        } else {
            written.insert(key, value.len());
        }
    }
    if total - largest > READ_BYTES_MAX { Err(READS_TOO_LARGE) } else { Ok(()) }
}

/// Returns the start of the reply. Each operation adds one element.
fn begin_reply(branch: Branch, revision: Index, operations: usize) -> Vec<Reply> {
    let mut replies = Vec::with_capacity(2 + operations);
    replies.extend([Reply::Integer(branch as i64), number::reply(revision)]);
    replies
}

fn write(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (branch, operations) = choose(&writer.reader(), args)?;
    let mut replies = begin_reply(branch, writer.index, operations.len());
    for Step { action, key, value } in operations {
        writer.begin_command();
        replies.push(match action {
            Action::Put(_, ttl_ms) => {
                let deadline = ttl_ms.map(|ms| Deadline::relative(writer.now.saturating_add(ms)));
                events::set(writer, key, value, deadline);
                Reply::Ok
            }
            Action::Delete(_) => events::delete(writer, key).map_or(Reply::Null, |_| Reply::Ok),
            _ => get(&writer.reader(), key),
        });
        if writer.database.is_abandoned() {
            break;
        }
    }
    Ok(Reply::Array(replies))
}

fn read(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (branch, operations) = choose(reader, args)?;
    let mut replies = begin_reply(branch, reader.applied, operations.len());
    for Step { action, key, .. } in operations {
        let Action::Get(_) = action else { return Err(SYNTAX) };
        replies.push(get(reader, key));
    }
    Ok(Reply::Array(replies))
}

/// Returns the type, value, version and TTL of a key, or null. The reply may be recorded for an
/// idempotency key, so it has no field names.
fn get(reader: &Reader<'_>, key: &[u8]) -> Reply {
    let Some(item) = reader.get(key) else { return Reply::Null };
    Reply::Array(vec![
        Reply::Bulk(item.value().type_name().as_bytes().into()),
        item.value().as_str().map_or(Reply::Null, |value| Reply::Bulk(value.to_bytes())),
        number::reply(reader.version(item)),
        item.deadline().map_or(Reply::Null, |deadline| number::reply(reader.left(deadline))),
    ])
}

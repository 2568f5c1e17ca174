//! The requests of `raftkv import`, and the check of a request that arrives over HTTP.

use crate::keyspace::commands::internal::import::{
    BEGINS, CLAIM, CLOSES, END, FLUSH, HOLDS_EXPIRY, MERGE, PAUSES, REPAIRS, REPLACES, RESTORE,
    STATE, STEP, UNDOES,
};
use crate::keyspace::commands::table::by_id;
use crate::keyspace::db::imports::{DbSet, Record};
use crate::keyspace::db::shard::Shard;
use crate::keyspace::engine::batch::Batch;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::hash_slot::slot_of;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::rdb::part::KEY_BYTES_MAX;
use crate::keyspace::spec::args::{Args, at};
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags;

/// Why a shard refuses the keys of another database.
pub const ONE_DATABASE: &str = "a sharded deployment has only database 0";

/// What a step does to its import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepKind {
    /// Starts the import, or starts it again. The keys that exist count as old, so this step
    /// should have no commands. It discards a partly restored value.
    Begin,
    /// Continues it, unless it has failed.
    Continue,
    /// Continues it with newer values of keys that it may have copied before.
    Repair,
    /// Continues it also after a failure, so that the step can remove its keys.
    Undo,
    /// Ends the hold on expiry, and keeps the position.
    Pause,
    /// Ends it, and leaves a record with only the position, from which [`StepKind::Begin`] can
    /// start again. It needs feature level 11, and should have no commands.
    Close,
}

/// The guard that makes the rest of a batch a step of an import.
#[derive(Clone, Copy, Debug)]
pub struct Step<'a> {
    /// The import.
    pub id: u64,
    /// The token of the previous step, or zero if the import has no record.
    pub expected: u64,
    /// The token of this step. It must differ from zero and from `expected`.
    pub token: u64,
    /// What the step does to the import.
    pub kind: StepKind,
    /// Whether the import replays commands, so that nothing may expire.
    pub holds_expiry: bool,
    /// Whether old keys may be overwritten.
    pub replaces: bool,
    /// How far the import has come after this step, in at most 1 KiB.
    pub position: &'a [u8],
}

impl Step<'_> {
    /// Returns the request for an atomic batch of the guard, whose reply is OK or null, and then
    /// the writes of `commands`.
    #[must_use]
    pub fn encode(self, commands: &Batch) -> Vec<u8> {
        let kind = match self.kind {
            StepKind::Begin => BEGINS,
            StepKind::Continue => 0,
            StepKind::Repair => REPAIRS,
            StepKind::Undo => UNDOES,
            StepKind::Pause => PAUSES,
            StepKind::Close => BEGINS | CLOSES,
        };
        let holds = self.holds_expiry && self.kind != StepKind::Pause;
        let flags =
            kind | (u64::from(holds) * HOLDS_EXPIRY) | (u64::from(self.replaces) * REPLACES);
        let numbers = [self.id, self.expected, self.token, flags].map(|it| it.to_string());
        let [id, expected, token, flags] = numbers.each_ref().map(String::as_bytes);
        let mut batch = Batch::of_id(STEP, &[id, expected, token, flags, self.position]);
        batch.set_atomic();
        let mut request = batch.to_wire();
        request.extend_from_slice(commands.written().rest);
        request
    }
}

/// The reply to [`state`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// The databases that have keys.
    pub occupied: DbSet,
    /// The record of the import, unless it has ended or expired.
    pub record: Option<Record>,
}

impl State {
    /// Decodes the reply to [`state`].
    #[must_use]
    pub fn decode(reply: &Reply) -> Option<Self> {
        let Reply::Bulk(bytes) = reply else { return None };
        let (occupied, mut rest) = bytes.split_first_chunk()?;
        let record = (!rest.is_empty()).then(|| Record::decode(&mut rest)).transpose().ok()?;
        Some(Self { occupied: DbSet(u16::from_le_bytes(*occupied)), record })
    }
}

fn spec(id: u16) -> &'static Spec {
    by_id(id).expect("internal commands are in the table")
}

/// Builds the batch that reads an import's [`State`].
#[must_use]
pub fn state(id: u64) -> Batch {
    Batch::of_id(STATE, &[id.to_string().as_bytes()])
}

/// Builds the batch that counts the keys in all databases. Like [`ids`], [`owned`] and [`lasting`],
/// it needs feature level 6, and its reply is an array of integers.
#[must_use]
pub fn keys() -> Batch {
    Batch::of_id(STATE, &[b"keys"])
}

/// Builds the batch that lists the IDs of all imports.
#[must_use]
pub fn ids() -> Batch {
    Batch::of_id(STATE, &[b"ids"])
}

/// Builds the batch that tells for each key whether it counts as written by an import: 1 or 0.
#[must_use]
pub fn owned(id: u64, keys: &[(DbIndex, Vec<u8>)]) -> Batch {
    let keys = keys.iter().flat_map(|(db, key)| [db.to_string().into_bytes(), key.clone()]);
    query(b"owned", id, keys)
}

/// A database, a key, and perhaps one of its hash fields.
pub type KeyOrField = (DbIndex, Vec<u8>, Option<Vec<u8>>);

/// Builds the batch that tells for each key, or for its hash field, whether it exists and does not
/// expire within `margin_ms`: 1 or 0.
#[must_use]
pub fn lasting(margin_ms: u64, keys: &[KeyOrField]) -> Batch {
    let keys = keys.iter().flat_map(|(db, key, field)| {
        let field = field.as_ref().map(|name| [b".", &name[..]].concat());
        [db.to_string().into_bytes(), key.clone(), field.unwrap_or_default()]
    });
    query(b"lasting", margin_ms, keys)
}

fn query(form: &[u8], number: u64, rest: impl Iterator<Item = Vec<u8>>) -> Batch {
    let args: Vec<_> = [form.to_vec(), number.to_string().into()].into_iter().chain(rest).collect();
    Batch::of_id(STATE, &args.iter().map(Vec::as_slice).collect::<Vec<_>>())
}

/// Builds the batch that forgets an import, if its last step has this token.
#[must_use]
pub fn end(id: u64, token: u64) -> Batch {
    Batch::of_id(END, &[id.to_string().as_bytes(), token.to_string().as_bytes()])
}

/// Returns the command, without arguments, that deletes an import's own keys from a database.
#[must_use]
pub fn flush() -> &'static Spec {
    spec(FLUSH)
}

/// Returns the command that only names a key, so that an old one is refused or deleted.
#[must_use]
pub fn claim() -> &'static Spec {
    spec(CLAIM)
}

/// Decodes a batch from [`Batch::to_wire`], if `raftkv import` could have sent it. Any bytes are
/// safe. The caller still has to check the user's permissions.
#[must_use]
pub fn decode_request(bytes: &[u8]) -> Option<Batch> {
    let batch = Batch::from_wire(bytes).filter(|batch| batch.caller().is_none())?;
    let is_step = batch.first_spec()?.id == STEP && batch.is_atomic();
    let (mut position, [mut reads, mut writes]) = (0, batch.commands());
    let mut args = Args::default();
    while let Some(spec) = reads.next(&mut args).ok()?.or_else(|| writes.next(&mut args).ok()?) {
        let is_allowed = match spec.id {
            STEP => is_step && position == 0,
            STATE | END => batch.len() == 1,
            FLUSH | CLAIM | RESTORE | MERGE => is_step,
            _ if spec.name == "rdb.part" => is_step,
            _ if spec.flags.contains(Flags::INTERNAL) => false,
            _ if spec.is_scripting() => spec.name == "function" && batch.len() == 1,
            _ if spec.is_write() => is_step,
            _ => spec.name == "exists",
        };
        let is_long = |at| args.at(at).len() > KEY_BYTES_MAX;
        if !is_allowed || !spec.accepts(args.len()) || spec.keys(args.from(0)).any(is_long) {
            return None;
        }
        position += 1;
    }
    Some(batch)
}

/// Returns whether a step merges keys, so that the importer needs the reply to each command.
#[must_use]
pub fn merges(step: &Batch) -> bool {
    let [_, writes] = step.commands();
    writes.specs().any(|spec| spec.id == MERGE)
}

/// Returns the shard that can run a call, or `None` if it has no keys. `shards` is any shard of the
/// deployment. Unlike a client's keys, these may be in several slots of that shard.
///
/// # Errors
///
/// The reason why no shard can run it.
pub fn owner(
    db: DbIndex,
    spec: &Spec,
    args: &[&[u8]],
    shards: Shard,
) -> Result<Option<Shard>, &'static str> {
    if db != DbIndex::ZERO {
        return Err(ONE_DATABASE);
    } else if spec.check_in_cluster(args).is_err() {
        return Err("it may use another database or slot, which a shard cannot do");
    }
    let (mut first, mut is_same) = (None, true);
    spec.visit_accessed_keys(args, |position, _| {
        let owner = shards.owner(slot_of(at(args, position)));
        is_same &= *first.get_or_insert(owner) == owner;
    });
    is_same.then_some(first).ok_or("its keys are in different shards")
}

/// Checks that a request from [`decode_request`] stays within a shard.
///
/// # Errors
///
/// The first command that does not, and the reason.
pub fn check_shard(batch: &Batch, own: Shard) -> Result<(), String> {
    let mut args = Args::default();
    for mut commands in batch.commands() {
        while let Ok(Some(spec)) = commands.next(&mut args) {
            let found = owner(commands.db(), spec, args.from(0), own);
            let found = found.map_err(|problem| format!("{}: {problem}", spec.name))?;
            if let Some(other) = found.filter(|shard| *shard != own) {
                return Err(format!("{}: its key belongs to {other}, not to {own}", spec.name));
            }
        }
    }
    Ok(())
}

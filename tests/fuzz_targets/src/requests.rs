//! Generators of command batches, shared by the keyspace targets.

use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{Batch, EntryHeader, Spec, all, by_id, lookup};
use raftkv_storage::keyspace::dedup::{DedupId, IdempotencyKey};
use raftkv_storage::keyspace::pubsub::EventSetting;
use raftkv_storage::keyspace::script::{Aborted, Host, Interpreter, ScriptChange, Speculation};
use raftkv_storage::keyspace::txn::{self, Action, Branch, Operator, Step};
use raftkv_storage::keyspace::{DbIndex, FeatureLevel, Keyspace, Reply};
use raftkv_test_support::generators;
use raftkv_test_support::keyspace::push;
use raftkv_test_support::random::Random;

use super::input::Input;

/// The input byte with which a target selects [`level_3`].
pub(crate) const LEVEL_3: u8 = 0xf3;
/// The same for [`level_4`].
pub(crate) const LEVEL_4: u8 = 0xf4;
/// The same for [`level_5`].
pub(crate) const LEVEL_5: u8 = 0xf5;

/// Common arguments: keys, the empty string, numbers at their limits, and options.
const WORDS: &str = "\
    a b c d e {a}b {a}c  0 1 2 3 10 -1 -2 100 9223372036854775807 -9223372036854775808 \
    18446744073709551615 1.5 -0.1 1e300 3.0e-5 inf nan 4611686018427387904 EX PX EXAT PXAT \
    NX XX GT LT GET KEEPTTL PERSIST REPLACE DB MATCH COUNT TYPE string IDX LEN MINMATCHLEN \
    WITHMATCHLEN ENCODING REFCOUNT FREQ IDLETIME HELP ASYNC SYNC * + a* [a-d] \\* >a 1000 \
    1000000 1500000000 1500000000000";

/// Draws a few commands on database 0, internal ones included.
pub(crate) fn batch(input: &mut Input<'_>) -> Batch {
    let mut batch = Batch::new();
    for _ in 0..=input.below(4) {
        // An unused ID selects SET.
        let spec = by_id(input.byte().into()).or(by_id(1)).unwrap();
        batch.push(spec, &args(input, spec));
    }
    batch
}

/// Draws a client's pipeline or transaction over several databases.
pub(crate) fn client_batch(input: &mut Input<'_>) -> Batch {
    let mut batch = Batch::new();
    if input.coin() {
        batch.set_atomic();
    }
    for _ in 0..=input.below(4) {
        batch.select(database(input));
        let spec = public_command(input);
        batch.push(spec, &args(input, spec));
    }
    batch
}

/// Draws the keyspace's next entry: the upgrade to feature level 3, or one that uses that level.
pub(crate) fn level_3(input: &mut Input<'_>, keyspace: &Keyspace, stamp: EntryHeader) -> Batch {
    if keyspace.cluster().level < FeatureLevel::V3 {
        return AdminEntry::Upgrade(FeatureLevel::V3).batch();
    }
    let mut batch = match input.below(4) {
        0 => {
            let classes = EventSetting::parse(input.pick(&["", "KEA", "Exmn"]).as_bytes());
            return AdminEntry::SetNotifiedEvents(classes.unwrap()).batch();
        }
        1 => {
            let mut batch = Batch::new();
            batch.push(lookup(b"eval").unwrap(), &[b"", b"0"]);
            batch
        }
        _ => client_batch(input),
    };
    if input.coin() {
        let [session, slot, sequence, attempt] = [40, 40, 3, 2].map(|end| input.byte() % end);
        batch.set_dedup_id(DedupId {
            session: session.into(),
            slot: slot.into(),
            sequence: sequence.into(),
            attempt: attempt.into(),
        });
    }
    if !batch.is_speculative() {
        return batch;
    }
    let index = keyspace.applied() + 1;
    let evaluated = Speculation::new(keyspace).evaluate(&batch, index, stamp, 1 << 20, input);
    evaluated.effects.unwrap_or_default()
}

/// As [`level_3`], for feature level 4. Most entries come from the generators of the differential
/// tests, because random words rarely form a valid call of a command with many options.
pub(crate) fn level_4(input: &mut Input<'_>, keyspace: &Keyspace, stamp: EntryHeader) -> Batch {
    if keyspace.cluster().level < FeatureLevel::V4 {
        return AdminEntry::Upgrade(FeatureLevel::V4).batch();
    }
    let mut generators = generators::core();
    let choice = input.below(generators.len() + 1);
    let Some(generator) = generators.get_mut(choice) else {
        return level_3(input, keyspace, stamp);
    };
    let (mut batch, mut random) = (Batch::new(), Random(input.number()));
    for _ in 0..=input.below(8) {
        let command = generator.draw(&mut random);
        push(&mut batch, &command.iter().map(Vec::as_slice).collect::<Vec<_>>());
    }
    batch
}

/// As [`level_3`], for feature level 5: requests with idempotency keys, and transactions.
pub(crate) fn level_5(input: &mut Input<'_>, keyspace: &Keyspace, stamp: EntryHeader) -> Batch {
    if keyspace.cluster().level < FeatureLevel::V5 {
        return AdminEntry::Upgrade(FeatureLevel::V5).batch();
    }
    let mut batch = match input.below(8) {
        0 => return AdminEntry::ResetClock(input.number()).batch(),
        1..4 => level_3(input, keyspace, stamp),
        _ => txn::batch(&(0..input.below(6)).map(|_| step(input)).collect::<Vec<_>>()),
    };
    if input.coin() {
        let [id, part, fingerprint] = [8, 2, 2].map(|end| input.byte() % end);
        let (id, part, fingerprint) = ([id; 16], part.into(), [fingerprint; 16]);
        batch.set_idempotency_key(IdempotencyKey { id, part, fingerprint });
    }
    batch
}

fn step(input: &mut Input<'_>) -> Step {
    let branch = input.pick(&[Branch::Success, Branch::Failure]);
    let operator = input.pick(&[Operator::Equal, Operator::NotEqual, Operator::Less]);
    let action = match input.below(5) {
        0 => Action::CompareVersion(operator, input.number()),
        1 => Action::CompareValue(operator),
        2 => Action::Get(branch),
        3 => Action::Put(branch, input.coin().then(|| input.number())),
        _ => Action::Delete(branch),
    };
    Step { action, key: arg(input).to_vec(), value: arg(input).to_vec() }
}

/// A script whose actions are drawn from the input.
impl Interpreter for Input<'_> {
    fn execute(
        &mut self,
        _: &'static Spec,
        _: &[&[u8]],
        host: &mut Host<'_>,
    ) -> Result<Reply, Aborted> {
        let (sha, name, source) = ([self.pick(b"abc"); 40], self.pick(&[b"a", b"b"]), arg(self));
        host.change_scripts(match self.below(6) {
            0 => ScriptChange::Cache(&sha, source),
            1 => ScriptChange::Load(&sha, source),
            2 => ScriptChange::PutLibrary(name, source),
            3 => ScriptChange::DeleteLibrary(name),
            4 => ScriptChange::FlushScripts,
            _ => ScriptChange::FlushLibraries,
        })?;
        let mut replies = Vec::new();
        for _ in 0..self.below(4) {
            host.select(database(self));
            let spec = public_command(self);
            replies.push(host.call(spec, &args(self, spec))?);
        }
        Ok(Reply::Array(replies))
    }
}

fn database(input: &mut Input<'_>) -> DbIndex {
    DbIndex::new(input.pick(&[0, 1, 2, DbIndex::COUNT - 1])).unwrap()
}

/// Draws a command that the keyspace executes. Half are from a list that exercises level 3.
fn public_command(input: &mut Input<'_>) -> &'static Spec {
    const COMMON: [&str; 8] =
        ["set", "psetex", "rpush", "move", "copy", "swapdb", "flushdb", "publish"];
    let any = input.coin().then(|| &all()[input.below(1 << 16) % all().len()]);
    any.filter(|spec| !spec.is_session() && !spec.is_scripting())
        .unwrap_or_else(|| lookup(input.pick(&COMMON).as_bytes()).unwrap())
}

/// Draws arguments, usually as many as the command takes.
fn args<'a>(input: &mut Input<'a>, spec: &Spec) -> Vec<&'a [u8]> {
    let arity = usize::from(spec.arity.unsigned_abs()) - 1;
    let count = match input.below(8) {
        0 => input.below(8),
        more => arity + if spec.arity < 0 { more - 1 } else { 0 },
    };
    (0..count).map(|_| arg(input)).collect()
}

fn arg<'a>(input: &mut Input<'a>) -> &'a [u8] {
    match WORDS.split(' ').nth(input.byte().into()) {
        Some(word) => word.as_bytes(),
        None => input.bytes(),
    }
}

//! Tests of pending entries lists against a model, and of the stream snapshot encoding.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use raftkv_test_support::needs;

use super::Stream;
use super::group::{Delivery, Group, NEVER_ACTIVE};
use super::id::Id;
use crate::keyspace::values::content::Content;

const GROUPS: [&[u8]; 2] = [b"", b"group"];
const CONSUMERS: [&[u8]; 4] = [b"", b"a", b"b", b"c"];

/// An operation on a stream. Its numbers select among the existing IDs and consumers.
#[derive(Clone, Debug)]
enum Step {
    Add(u64),
    Remove(u64),
    See(usize),
    Deliver {
        id: u64,
        consumer: usize,
        time: u64,
        count: i64,
    },
    Acknowledge(u64),
    RemoveConsumer(usize),
    RemoveGroup,
    /// Keeps a clone, as a snapshot does.
    Freeze,
}

fn steps(ids: u64) -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => (0..3u64).prop_map(Step::Add),
        2 => (0..ids).prop_map(Step::Remove),
        1 => (0..CONSUMERS.len()).prop_map(Step::See),
        8 => (0..ids, 0..CONSUMERS.len(), any::<u64>(), any::<i64>())
            .prop_map(|(id, consumer, time, count)| Step::Deliver { id, consumer, time, count }),
        4 => (0..ids).prop_map(Step::Acknowledge),
        1 => (0..CONSUMERS.len()).prop_map(Step::RemoveConsumer),
        1 => Just(Step::RemoveGroup),
        1 => Just(Step::Freeze),
    ];
    proptest::collection::vec(step, 0..400)
}

/// The expected pending entries and consumers.
#[derive(Default)]
struct Model {
    pending: BTreeMap<Id, (Vec<u8>, u64, i64)>,
    consumers: BTreeSet<Vec<u8>>,
}

fn id(number: u64) -> Id {
    Id { ms: number / 3, sequence: number % 3 }
}

fn group(stream: &mut Stream) -> super::GroupMut<'_> {
    stream.group_mut(GROUPS[0]).expect("a group that was made").0
}

fn apply(stream: &mut Stream, model: &mut Model, step: &Step) {
    let name = GROUPS[0];
    if stream.group(name).is_none() {
        stream.add_group(name, Group::default());
        *model = Model::default();
    }
    match *step {
        Step::See(consumer) => {
            group(stream).set_consumer(CONSUMERS[consumer], 7, NEVER_ACTIVE);
            model.consumers.insert(CONSUMERS[consumer].to_vec());
        }
        Step::Deliver { id: number, consumer, time, count } => {
            let name = CONSUMERS[consumer];
            let (id, consumer) = (id(number), group(stream).touch_consumer(name, time));
            group(stream).deliver(Delivery { id, consumer, time, count });
            model.consumers.insert(name.to_vec());
            model.pending.insert(id, (name.to_vec(), time, count));
        }
        Step::Acknowledge(number) => {
            let id = id(number);
            assert_eq!(group(stream).acknowledge(id), model.pending.remove(&id).is_some());
        }
        Step::RemoveConsumer(consumer) => {
            let name = CONSUMERS[consumer];
            let before = model.pending.len();
            model.pending.retain(|_, (owner, ..)| owner != name);
            let is_known = model.consumers.remove(name);
            let removed = is_known.then_some(before - model.pending.len());
            assert_eq!(group(stream).remove_consumer(name), removed);
        }
        Step::RemoveGroup => stream.remove_group(name),
        Step::Add(gap) => {
            let next = stream.last_id.next().expect("few IDs");
            stream.append(Id { ms: next.ms + gap, ..next }, &[b"field", b"value"]);
        }
        Step::Remove(number) => drop(stream.remove(id(number))),
        Step::Freeze => {}
    }
}

/// Checks that each entry of the group's PEL is in the PEL of exactly the consumer that it names.
fn check(group: &Group, model: &Model) {
    let names: Vec<_> = group.consumers().map(|consumer| consumer.name.to_vec()).collect();
    assert_eq!(names, model.consumers.iter().cloned().collect::<Vec<_>>());
    let found = group.pending().iter().map(|piece| {
        let Delivery { id, consumer, time, count } = Delivery::of(piece.as_bytes());
        let consumer = group.numbered(consumer).expect("every pending entry has a consumer");
        (id, (consumer.name.to_vec(), time, count))
    });
    assert!(found.eq(model.pending.iter().map(|(id, of)| (*id, of.clone()))));
    for consumer in group.consumers() {
        let found = consumer.pending().iter().map(|piece| Id::of(piece.as_bytes()));
        let of_it = model.pending.iter().filter(|(_, (name, ..))| *name == consumer.name[..]);
        assert!(found.eq(of_it.map(|(id, _)| *id)));
    }
}

fn bytes_of(stream: &Stream) -> Vec<u8> {
    let mut bytes = Vec::new();
    stream.write_to(&mut bytes).expect("writing to a Vec cannot fail");
    bytes
}

/// Decodes a stream, and rejects trailing bytes.
fn read(mut bytes: &[u8]) -> Option<Stream> {
    Stream::read_from(&mut bytes).ok().filter(|_| bytes.is_empty())
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn pending_lists_match_the_model(steps in steps(120)) {
        let (mut stream, mut model) = (Stream::default(), Model::default());
        let mut frozen = Vec::new();
        for step in &steps {
            apply(&mut stream, &mut model, step);
            if let Step::Freeze = step {
                frozen.push((stream.clone(), bytes_of(&stream)));
            }
            if let Some(group) = stream.group(GROUPS[0]) {
                check(group, &model);
            }
        }
        for (view, bytes) in frozen {
            prop_assert!(bytes_of(&view) == bytes, "a view has changed");
        }
        let bytes = bytes_of(&stream);
        let copy = read(&bytes).expect("what was written is read");
        prop_assert_eq!(bytes_of(&copy), bytes);
        // The decoded copy must behave like the original from here on.
        let mut copy = copy;
        let mut copied = Model::default();
        (copied.pending, copied.consumers) = (model.pending.clone(), model.consumers.clone());
        for step in steps.iter().take(50) {
            apply(&mut stream, &mut model, step);
            apply(&mut copy, &mut copied, step);
        }
        prop_assert_eq!(bytes_of(&copy), bytes_of(&stream));
    }

    /// Damaged bytes are rejected, or are the canonical encoding of another stream.
    #[test]
    fn damaged_bytes_are_refused(
        steps in steps(12),
        damage in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
        cut in any::<prop::sample::Index>(),
    ) {
        let (mut stream, mut model) = (Stream::default(), Model::default());
        steps.iter().for_each(|step| apply(&mut stream, &mut model, step));
        if stream.group(GROUPS[1]).is_none() {
            stream.add_group(GROUPS[1], Group::new(Id::MAX, Some(3)));
        }
        let mut bytes = bytes_of(&stream);
        prop_assert!(read(&bytes[..cut.index(bytes.len())]).is_none());
        for (at, byte) in damage {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        if let Some(stream) = read(&bytes) {
            prop_assert_eq!(bytes_of(&stream), bytes);
        }
    }
}

/// Delivers and acknowledges many entries one by one. At linear cost each, it would not finish.
#[needs("slow-tests")]
#[test]
fn acknowledging_does_not_take_linear_time() {
    let mut group = Group::default();
    let consumer = group.touch_consumer(b"consumer", 1);
    for ms in 1..=200_000 {
        let id = Id { ms, sequence: 0 };
        group.deliver(Delivery { id, consumer, time: 1, count: 1 });
    }
    for ms in (1..=200_000).rev() {
        assert!(group.acknowledge(Id { ms, sequence: 0 }));
    }
    assert!(group.pending().is_empty());
}

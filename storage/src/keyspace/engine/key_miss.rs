//! `keymiss` notifications: a command reads a key that does not exist.
//!
//! Reads normally bypass the log. While this class is enabled, those that miss are logged, so that
//! the subscribers of every node are notified.

use super::entry::Commands;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;

fn missing_keys<'a>(reader: Reader<'_>, spec: &Spec, args: &[&'a [u8]]) -> Vec<&'a [u8]> {
    if !spec.accepts(args.len()) || spec.validate(args).is_err() {
        return Vec::new();
    }
    spec.keys_reporting_misses(args).filter(|key| reader.get(key).is_none()).collect()
}

/// Returns whether one of the reads would cause a notification, or could if its keys `may_change`.
pub(super) fn occurs_in(reader: Reader<'_>, mut reads: Commands<'_>, may_change: bool) -> bool {
    let mut args = Args::default();
    while reader.cluster.notified_events.publishes(EventClasses::KEY_MISS)
        && let Ok(Some(spec)) = reads.next(&mut args)
    {
        if may_change || !missing_keys(reader.select(reads.db()), spec, args.from(0)).is_empty() {
            return true;
        }
    }
    false
}

/// Publishes the notifications of a command that is about to run. Returns whether there were any.
#[inline(always)]
pub(super) fn notify(writer: &mut Writer<'_>, spec: &Spec, args: &[&[u8]]) -> bool {
    if !writer.notifies(EventClasses::KEY_MISS) {
        return false;
    }
    let keys = missing_keys(writer.reader(), spec, args);
    for key in &keys {
        writer.notify(EventClasses::KEY_MISS, "keymiss", key);
    }
    !keys.is_empty()
}

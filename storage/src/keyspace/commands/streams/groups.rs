//! XGROUP: manages consumer groups and their consumers.

use super::common::{edit_group, edit_metadata, is_v4, no_such_group};
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::number::{self, integer};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::{Args, at, from, upper};
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::container;
use crate::keyspace::spec::family::Family;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::memory::QueueRole;
use crate::keyspace::values::stream::Stream;
use crate::keyspace::values::stream::group::{Group, NEVER_ACTIVE};
use crate::keyspace::values::stream::id::{self, Id};

/// The subcommands of XGROUP.
pub(super) const XGROUP: &[Spec] = &Family::new("stream", &[F::CAT_STREAM]).of([
    Spec::session("xgroup|create", -5)
        .on_queue(QueueRole::Joins)
        .with(&[F::WRITE, F::DENYOOM])
        .keys_at(2, 2, 1)
        .key_flags(&["RW insert"])
        .since("5.0.0"),
    Spec::session("xgroup|createconsumer", 5)
        .on_queue(QueueRole::Joins)
        .with(&[F::WRITE, F::DENYOOM])
        .keys_at(2, 2, 1)
        .key_flags(&["RW insert"])
        .since("6.2.0"),
    Spec::session("xgroup|delconsumer", 5)
        .with(&[F::WRITE])
        .keys_at(2, 2, 1)
        .key_flags(&["RW delete"])
        .since("5.0.0"),
    Spec::session("xgroup|destroy", 4)
        .with(&[F::WRITE])
        .keys_at(2, 2, 1)
        .key_flags(&["RW delete"])
        .since("5.0.0"),
    Spec::session("xgroup|help", 2).with(&[F::LOADING, F::STALE]).since("5.0.0"),
    Spec::session("xgroup|setid", -5)
        .with(&[F::WRITE])
        .keys_at(2, 2, 1)
        .key_flags(&["RW update"])
        .since("5.0.0"),
]);

/// Estimates the work of XGROUP. DELCONSUMER visits all of a consumer's pending entries, which can
/// outnumber the entries of the stream.
pub(super) fn work(args: &[&[u8]], _: usize) -> usize {
    let deletes = args.first().is_some_and(|name| name.eq_ignore_ascii_case(b"delconsumer"));
    if deletes { usize::MAX } else { 0 }
}

pub(super) struct GroupOptions {
    subcommand: &'static str,
    /// MKSTREAM: creates a missing stream.
    makes_stream: bool,
    entries_read: Option<i64>,
}

impl GroupOptions {
    pub(super) fn parse(args: &[&[u8]]) -> Result<Self, Reply> {
        let subcommand = container::subcommand("xgroup", XGROUP, args)?.short_name();
        let mut call = Self { subcommand, makes_stream: false, entries_read: None };
        let mut options = from(args, 4).iter();
        while let Some(option) = options.next() {
            match (upper(option, &mut [0; 16]), options.as_slice()) {
                (b"MKSTREAM", _) if subcommand == "create" => call.makes_stream = true,
                (b"ENTRIESREAD", [number, ..]) => {
                    call.entries_read = entries_read(number)?;
                    options.next();
                }
                _ => return Err(wrong_arguments(args)),
            }
        }
        Ok(call)
    }

    /// Returns the ENTRIESREAD option. From level 4 on, it cannot exceed the entries ever added.
    fn entries_read(&self, writer: &Writer<'_>, key: &[u8]) -> Result<Option<i64>, Reply> {
        let added = writer.kind::<Stream>(key)?.map_or(0, |stream| stream.entries_added);
        let most = i64::try_from(added).ok().filter(|_| is_v4(writer.database.cluster()));
        Ok(self.entries_read.map(|read| read.min(most.unwrap_or(i64::MAX))))
    }
}

/// Parses the argument of ENTRIESREAD, where -1 means unknown.
fn entries_read(text: &[u8]) -> Result<Option<i64>, Reply> {
    match integer(text)? {
        -1 => Ok(None),
        number @ 0.. => Ok(Some(number)),
        _ => Err(Reply::error("ERR value for ENTRIESREAD must be positive or -1")),
    }
}

fn wrong_arguments(args: &[&[u8]]) -> Reply {
    Reply::unknown_subcommand_or_arity("xgroup", at(args, 0))
}

pub(super) fn xgroup(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let call = GroupOptions::parse(args.from(0))?;
    let (key, name) = (args.at(1), args.at(2));
    let stream = writer.kind::<Stream>(key)?;
    if stream.is_none() && !call.makes_stream {
        return Err(Reply::error(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may \
             want to use the MKSTREAM option to create an empty stream automatically.",
        ));
    }
    let has_group = stream.is_some_and(|stream| stream.group(name).is_some());
    match (call.subcommand, args.len()) {
        ("create", 4..=7) => create(writer, args, &call),
        ("destroy", _) if !has_group => Ok(Reply::Integer(0)),
        ("create", _) => Err(wrong_arguments(args.from(0))),
        _ if !has_group => Err(no_such_group(key, name)),
        ("destroy", _) => destroy(writer, key, name),
        ("setid", 4 | 6) => set_id(writer, args, &call),
        ("createconsumer", _) => create_consumer(writer, args),
        ("delconsumer", _) => {
            let removed = edit_metadata(writer, key, |stream| {
                stream.group_mut(name).and_then(|(mut group, _)| group.remove_consumer(args.at(3)))
            })?;
            if removed.is_some() {
                writer.notify(EventClasses::STREAM, "xgroup-delconsumer", key);
            }
            Ok(number::reply(removed.unwrap_or(0)))
        }
        _ => Err(wrong_arguments(args.from(0))),
    }
}

fn create(writer: &mut Writer<'_>, args: &Args<'_>, call: &GroupOptions) -> Result<Reply, Reply> {
    let (key, name) = (args.at(1), args.at(2));
    let stream = writer.kind::<Stream>(key)?;
    let last_id = match args.at(3) {
        b"$" => stream.map_or(Id::MIN, |stream| stream.last_id),
        text => id::parse(text, 0)?,
    };
    if stream.is_some_and(|stream| stream.group(name).is_some()) {
        return Err(Reply::error("BUSYGROUP Consumer Group name already exists"));
    }
    let (is_new, entries_read) = (stream.is_none(), call.entries_read(writer, key)?);
    writer.edit(key, |stream: &mut Stream| {
        stream.add_group(name, Group::new(last_id, entries_read));
        ((), is_new)
    })?;
    writer.notify(EventClasses::STREAM, "xgroup-create", key);
    Ok(Reply::Ok)
}

/// Records the key as changed, so that clients blocked on the group are woken.
fn destroy(writer: &mut Writer<'_>, key: &[u8], name: &[u8]) -> Result<Reply, Reply> {
    edit_metadata(writer, key, |stream| stream.remove_group(name))?;
    if let Some(database) = writer.database.change() {
        database.recorder.edit_metadata(key);
    }
    writer.notify(EventClasses::STREAM, "xgroup-destroy", key);
    Ok(Reply::Integer(1))
}

fn set_id(writer: &mut Writer<'_>, args: &Args<'_>, call: &GroupOptions) -> Result<Reply, Reply> {
    let given = match args.at(3) {
        b"$" => None,
        text => Some(id::parse_any(text, 0)?),
    };
    let entries_read = call.entries_read(writer, args.at(1))?;
    edit_metadata(writer, args.at(1), |stream| {
        let last_id = given.unwrap_or(stream.last_id);
        if let Some((mut group, _)) = stream.group_mut(args.at(2)) {
            (group.last_id, group.entries_read) = (last_id, entries_read);
        }
    })?;
    writer.notify(EventClasses::STREAM, "xgroup-setid", args.at(1));
    Ok(Reply::Ok)
}

fn create_consumer(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (now, consumer) = (writer.now, args.at(3));
    let active = if is_v4(writer.database.cluster()) { NEVER_ACTIVE } else { now };
    let is_new = edit_group(writer, args.at(1), args.at(2), |stream| {
        let Some((mut group, _)) = stream.group_mut(args.at(2)) else { return false };
        let is_new = group.consumer(consumer).is_none();
        if is_new {
            group.set_consumer(consumer, now, active);
        }
        is_new
    })?;
    Ok(Reply::Integer(is_new.into()))
}

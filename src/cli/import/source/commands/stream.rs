//! Copies a stream to an RDB file, with XINFO STREAM, XRANGE and XPENDING.
//!
//! The counters, groups and consumers come from one reply, and the entries end at its last ID. So
//! the result is a valid stream, however clients change the source meanwhile.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};

use super::PAGE_PACE;
use crate::import::remarks::{DROPPED, PRODUCERS, RELEASE_ORDER, UNSUPPORTED};
use crate::import::source::connection::{Connection, Value};
use crate::import::source::rdb_writer::RdbWriter;
use crate::import::source::ttl::now_ms;

/// The RDB type of Redis 8.8.
const STREAM: u8 = 27;
/// The default of both `idmp-duration` and `idmp-maxsize`, for a server that has neither.
const IDMP_DEFAULT: u64 = 100;
/// RDB lists a group's pending entries twice, the second time by consumer. This much memory holds
/// the IDs in between, which is enough for 8 million.
const OWNED_BYTES_MAX: usize = 128 << 20;
const CONSUMER_OVERHEAD_BYTES: usize = 128;
const DELIVERY_TIMES: &str = "the exact delivery times of pending stream entries, which are \
    computed from their idle times";
const MALFORMED: &str = "a reply about the stream is malformed";

/// The milliseconds and the sequence number.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Id(u64, u64);

impl Id {
    fn parse(text: &str) -> anyhow::Result<Self> {
        let (ms, sequence) = text.split_once('-').context(MALFORMED)?;
        ms.parse().ok().zip(sequence.parse().ok()).map(|it| Self(it.0, it.1)).context(MALFORMED)
    }

    fn text(self) -> String {
        format!("{}-{}", self.0, self.1)
    }

    fn bits(self) -> u128 {
        u128::from(self.0) << 64 | u128::from(self.1)
    }

    fn next(self) -> Option<Self> {
        self.bits().checked_add(1).map(|bits| Self((bits >> 64) as u64, bits as u64))
    }
}

/// The error for a group whose pending entries exceed [`OWNED_BYTES_MAX`].
#[derive(Debug, thiserror::Error)]
#[error("a consumer group has too many pending entries to be read with ordinary commands")]
struct TooManyPending;

/// Returns a number in a map. An older server lacks some, and an unknown counter is null.
fn number(map: &Value, name: &str) -> anyhow::Result<Option<u64>> {
    let value = map.get(name).filter(|value| !matches!(value, Value::Null));
    let number = value.map(|value| value.text().parse::<i64>().context(MALFORMED)).transpose()?;
    Ok(number.map(i64::cast_unsigned))
}

/// Adds the key, and remarks about the state that no command shows.
pub(super) fn add(
    connection: &mut Connection,
    file: &mut RdbWriter,
    key: &[u8],
    deadline_ms: Option<u64>,
) -> anyhow::Result<()> {
    let info = connection.call(&[b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"1"])?;
    let start = file.offset();
    file.put_key(key, STREAM, deadline_ms)?;
    let mut copy = StreamCopy { connection, file, key, lacks_release_order: false };
    match copy.put_value(&info) {
        Err(error) if error.is::<TooManyPending>() => {
            copy.file.truncate(start);
            return copy.file.put_remark(UNSUPPORTED, key, &error.to_string());
        }
        copied => copied?,
    }
    let has_producers = number(&info, "pids-tracked")?.is_some_and(|count| count > 0);
    for (is_lost, what) in [(has_producers, PRODUCERS), (copy.lacks_release_order, RELEASE_ORDER)] {
        if is_lost {
            copy.file.put_remark(DROPPED, key, what)?;
        }
    }
    Ok(())
}

/// The pending IDs of a group, by consumer.
#[derive(Default)]
struct Owners {
    owned: BTreeMap<Vec<u8>, Vec<Id>>,
    /// The entries that XNACK has released.
    released: Vec<Id>,
    bytes: usize,
}

impl Owners {
    fn add(&mut self, id: Id, owner: Option<&[u8]>) -> Result<(), TooManyPending> {
        match owner {
            None => self.released.push(id),
            Some(name) => {
                let ids = self.owned.entry(name.to_vec()).or_default();
                self.bytes += if ids.is_empty() { CONSUMER_OVERHEAD_BYTES + name.len() } else { 0 };
                ids.push(id);
            }
        }
        self.bytes += size_of::<Id>();
        if self.bytes > OWNED_BYTES_MAX { Err(TooManyPending) } else { Ok(()) }
    }
}

struct StreamCopy<'a> {
    connection: &'a mut Connection,
    file: &'a mut RdbWriter,
    key: &'a [u8],
    lacks_release_order: bool,
}

impl StreamCopy<'_> {
    fn put_value(&mut self, info: &Value) -> anyhow::Result<()> {
        let last_id = Id::parse(info.field("last-generated-id"))?;
        let max_deleted_id = info.get("max-deleted-entry-id").map(|it| Id::parse(it.text()));
        let count = self.put_entries(last_id)?;
        self.file.put_number(count)?;
        // The reader derives the first ID from the entries.
        for id in [last_id, Id::default(), max_deleted_id.transpose()?.unwrap_or_default()] {
            self.put_id(id)?;
        }
        self.file.put_number(number(info, "entries-added")?.unwrap_or(0).max(count))?;
        let groups = info.get("groups").context(MALFORMED)?.items();
        self.file.put_number(groups.len() as u64)?;
        groups.iter().try_for_each(|group| self.put_group(group))?;
        for name in ["idmp-duration", "idmp-maxsize"] {
            self.file.put_number(number(info, name)?.unwrap_or(IDMP_DEFAULT))?;
        }
        // No command lists the producers.
        self.file.put_number(0)?;
        for name in ["iids-added", "iids-duplicates"] {
            self.file.put_number(number(info, name)?.unwrap_or(0))?;
        }
        Ok(())
    }

    fn put_id(&mut self, id: Id) -> anyhow::Result<()> {
        self.file.put_number(id.0)?;
        self.file.put_number(id.1)
    }

    /// Copies the entries up to an ID, and returns their number.
    fn put_entries(&mut self, last_id: Id) -> anyhow::Result<u64> {
        let count_offset = self.file.reserve_number()?;
        let (mut count, mut next, mut pace) = (0, Some(Id::default()), PAGE_PACE);
        while let Some(from) = next.filter(|id| *id <= last_id) {
            let words = [from.text(), last_id.text(), pace.count.to_string()];
            let [from, to, asked] = words.each_ref().map(String::as_bytes);
            self.connection.send(&[b"XRANGE", self.key, from, to, b"COUNT", asked])?;
            let (length, bytes_before) = (self.connection.array_length()?, self.file.bytes_put);
            for _ in 0..length {
                let id = self.put_entry()?;
                ensure!(next.is_some_and(|next| next <= id), MALFORMED);
                next = id.next();
            }
            count += length;
            if length < pace.count as u64 {
                break;
            }
            pace.adapt(pace.count, self.file.bytes_put - bytes_before);
        }
        self.file.patch_number(count_offset, count).map(|()| count)
    }

    /// Copies one entry as a node of its own, which is an ID and a listpack.
    fn put_entry(&mut self) -> anyhow::Result<Id> {
        let Self { connection, file, .. } = self;
        ensure!(connection.array_length()? == 2, MALFORMED);
        let id = Id::parse(connection.receive()?.text())?;
        let texts = connection.array_length()?;
        ensure!(texts > 0 && texts.is_multiple_of(2), MALFORMED);
        file.put_string(&id.bits().to_be_bytes())?;
        let (size_offset, start) = (file.reserve_number()?, file.offset());
        // The listpack's size, and the count of its items, which may be unknown.
        file.put(&[0, 0, 0, 0, 0xff, 0xff])?;
        // The node has one entry, no deleted ones, and no shared field names, whose list ends with
        // a zero. The entry has no flags, and both parts of its ID are those of the node.
        for number in [1, 0, 0, 0, 0, 0, 0, texts / 2] {
            put_packed_number(file, number)?;
        }
        for _ in 0..texts {
            let length = connection.string_length()?.context(MALFORMED)?;
            file.put(&[0xf0])?;
            file.put(&length.to_le_bytes())?;
            connection.copy(length, |bytes| file.put(bytes))?;
            connection.end_string()?;
            put_back_length(file, 5 + u64::from(length))?;
        }
        // An entry ends with the number of its items.
        put_packed_number(file, 4 + texts)?;
        file.put(&[0xff])?;
        let size = u32::try_from(file.offset() - start).context("an entry exceeds 4 GiB")?;
        file.patch(start, &size.to_le_bytes())?;
        file.patch_number(size_offset, size.into()).map(|()| id)
    }

    fn put_group(&mut self, group: &Value) -> anyhow::Result<()> {
        let name = group.get("name").context(MALFORMED)?.bytes();
        self.file.put_string(name)?;
        self.put_id(Id::parse(group.field("last-delivered-id"))?)?;
        self.file.put_number(number(group, "entries-read")?.unwrap_or(u64::MAX))?;
        let pending = number(group, "pel-count")?.context(MALFORMED)?;
        let Owners { mut owned, released, .. } = self.put_pending(name, pending)?;
        let (count_offset, mut count) = (self.file.reserve_number()?, 0);
        for consumer in group.get("consumers").context(MALFORMED)?.items() {
            let name = consumer.get("name").context(MALFORMED)?.bytes();
            let seen_ms = number(consumer, "seen-time")?.context(MALFORMED)?;
            let times_ms = [seen_ms, number(consumer, "active-time")?.unwrap_or(seen_ms)];
            self.put_consumer(name, times_ms, &owned.remove(name).unwrap_or_default())?;
            count += 1;
        }
        // These consumers were created after the reply to XINFO.
        for (name, ids) in owned {
            self.put_consumer(&name, [now_ms(); 2], &ids)?;
            count += 1;
        }
        self.file.patch_number(count_offset, count)?;
        self.lacks_release_order |= released.len() > 1;
        self.put_ids(&released)
    }

    /// Copies the pending entries of a group that had `expected` of them, and returns their owners.
    fn put_pending(&mut self, group: &[u8], expected: u64) -> anyhow::Result<Owners> {
        let (count_offset, mut owners) = (self.file.reserve_number()?, Owners::default());
        let (mut count, mut next, asked) = (0, Some(Id::default()), b"1000");
        while let Some(from) = next.filter(|_| count < expected).map(Id::text) {
            let sent_ms = now_ms();
            let command: [&[u8]; 6] = [b"XPENDING", self.key, group, from.as_bytes(), b"+", asked];
            let page = self.connection.call(&command)?;
            if page.items().is_empty() {
                break;
            }
            self.file.inventory.leave_out(DELIVERY_TIMES.to_owned());
            for entry in page.items() {
                let [id, owner, idle, deliveries, ..] = entry.items() else { bail!(MALFORMED) };
                let id = Id::parse(id.text())?;
                ensure!(next.is_some_and(|next| next <= id), MALFORMED);
                let [idle_ms, deliveries] = [idle, deliveries].map(|it| it.text().parse::<i64>());
                let idle_ms = idle_ms.context(MALFORMED)?;
                let is_released = idle_ms < 0 && owner.bytes().is_empty();
                let time_ms = sent_ms.saturating_sub(idle_ms.max(0).cast_unsigned());
                self.file.put(&id.bits().to_be_bytes())?;
                self.file.put(&(if is_released { 0 } else { time_ms }).to_le_bytes())?;
                self.file.put_number(deliveries.context(MALFORMED)?.cast_unsigned())?;
                owners.add(id, (!is_released).then(|| owner.bytes()))?;
                (count, next) = (count + 1, id.next());
            }
        }
        self.file.patch_number(count_offset, count).map(|()| owners)
    }

    /// `times_ms` says when the consumer was last seen, and when it was last active.
    fn put_consumer(&mut self, name: &[u8], times_ms: [u64; 2], ids: &[Id]) -> anyhow::Result<()> {
        self.file.put_string(name)?;
        self.file.put(times_ms.map(u64::to_le_bytes).as_flattened())?;
        self.put_ids(ids)
    }

    fn put_ids(&mut self, ids: &[Id]) -> anyhow::Result<()> {
        self.file.put_number(ids.len() as u64)?;
        ids.iter().try_for_each(|id| self.file.put(&id.bits().to_be_bytes()))
    }
}

/// Puts a number as an item of a listpack.
fn put_packed_number(file: &mut RdbWriter, number: u64) -> anyhow::Result<()> {
    if number < 0x80 {
        return file.put(&[number as u8, 1]);
    }
    file.put(&[0xf4])?;
    file.put(&number.to_le_bytes())?;
    put_back_length(file, 9)
}

/// Ends an item of a listpack with its size: seven bits in each byte, the high ones first. All
/// bytes but the first have their top bit set.
fn put_back_length(file: &mut RdbWriter, size: u64) -> anyhow::Result<()> {
    let first = size.ilog2() / 7;
    (0..=first).rev().try_for_each(|place| {
        let bits = (size >> (7 * place)) as u8 & 0x7f;
        file.put(&[if place == first { bits } else { bits | 0x80 }])
    })
}

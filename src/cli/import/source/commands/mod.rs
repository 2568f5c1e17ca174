//! Reads values with ordinary commands such as GET and HSCAN, and writes them in RDB encoding. This
//! works with a server whose own RDB format the importer does not know.
//!
//! One pipeline asks for the types of many keys, and a second for a short first page of each value.
//! Longer values with small elements are requested again, also in pipelines, with longer pages. Any
//! other value is then read alone. Replies go straight to the file, so memory does not grow with a
//! value. A value that changes between its pages can mix several moments.

mod pages;
mod stream;

use anyhow::{Context, bail, ensure};

use super::connection::{Connection, Refused, Value, encode};
use super::pace::Pace;
use super::rdb_writer::RdbWriter;
use super::server::Info;
use super::ttl::{TtlQuery, now_ms};
use crate::import::remarks::UNSUPPORTED;
use crate::import::survey::describe;
use pages::{Fields, Kind, Pages};

/// The RDB version of Redis 8.8, whose encodings are written.
const VERSION: u16 = 14;
/// How many elements a page has at first, and at most.
const PAGE_PACE: Pace = Pace::new(32, 1000);
/// The lengths of the first page in the later pipelines. They grow in steps, because a value's
/// later elements may be much larger than its first ones.
const LONGER_PAGES: [usize; 3] = [128, 512, 1000];
/// A value is read alone if its elements so far have more bytes than this on average.
const SMALL_ELEMENT_BYTES: u64 = 1024;
/// How many keys a pipeline for longer pages has at first, and at most.
const LONGER_PAGES_PACE: Pace = Pace::new(4, 1000);
/// How often a key is read if it is replaced during each attempt.
const ATTEMPTS_MAX: usize = 10;
/// A deadline that has passed.
const EXPIRED_MS: u64 = 1;
const UNSEEN_STATE: &str = "any state of keys that ordinary read commands do not show, such as \
    the metadata of modules, or a feature that is newer than this raftkv";

/// The commands that a server has.
#[derive(Clone, Copy)]
pub(super) struct Features {
    has_field_ttls: bool,
}

/// Prepares the file, and finds out which commands the server has.
pub(super) fn start(connection: &mut Connection, file: &mut RdbWriter) -> anyhow::Result<Features> {
    file.raise_version(VERSION)?;
    file.inventory.leave_out(UNSEEN_STATE.to_owned());
    let probe = connection.call(&[b"HPEXPIRETIME", b"", b"FIELDS", b"1", b""]);
    let refusal = probe.err().map(anyhow::Error::downcast::<Refused>).transpose()?;
    // Any other refusal, such as NOPERM or MOVED, shows that the command exists.
    let Some(refusal) = refusal.filter(|it| it.0.starts_with("ERR")) else {
        return Ok(Features { has_field_ttls: true });
    };
    let info = Info::read(connection)?;
    ensure!(
        !info.has_field_ttls(),
        Refused("it has hash fields with a TTL, but refuses HPEXPIRETIME".to_owned())
    );
    if !(refusal.is_unknown_command() && info.is_older_than([7, 4])) {
        file.inventory
            .leave_out(format!("any TTLs of hash fields, because HPEXPIRETIME fails: {refusal}"));
    }
    Ok(Features { has_field_ttls: false })
}

/// Returns whether a command has failed because its key or consumer group was deleted or replaced.
fn is_replaced(error: &anyhow::Error) -> bool {
    let starts = ["WRONGTYPE", "NOGROUP", "ERR no such key"];
    error.downcast_ref().is_some_and(|Refused(text)| starts.iter().any(|it| text.starts_with(it)))
}

/// A key that exists, with its reply to TYPE.
struct Found {
    type_name: String,
    deadline_ms: Option<u64>,
}

/// A key whose value is read in pages, with its type and its deadline in milliseconds.
type Paged<'k> = (&'k [u8], Kind, Option<u64>);

/// Copies keys of the selected database to the file.
pub(super) struct ValueReader<'a> {
    connection: &'a mut Connection,
    file: &'a mut RdbWriter,
    ttls: TtlQuery,
    features: Features,
}

impl<'a> ValueReader<'a> {
    pub(super) fn new(
        connection: &'a mut Connection,
        file: &'a mut RdbWriter,
        ttls: TtlQuery,
        features: Features,
    ) -> Self {
        Self { connection, file, ttls, features }
    }

    /// Adds these keys, and returns those that do not exist.
    pub(super) fn add<'k>(mut self, keys: &[&'k [u8]]) -> anyhow::Result<Vec<&'k [u8]>> {
        let (mut missing, mut paged, mut alone) = (Vec::new(), Vec::new(), Vec::new());
        for (&key, found) in keys.iter().zip(self.look_up(keys)?) {
            match found.map(|found| (Kind::named(&found.type_name), found.deadline_ms)) {
                None => missing.push(key),
                Some((Some(kind), deadline_ms)) => paged.push((key, kind, deadline_ms)),
                Some((None, _)) => alone.push(key),
            }
        }
        let mut count = PAGE_PACE.count;
        let mut incomplete = self.add_first_pages(&paged, count)?;
        for next_count in LONGER_PAGES {
            let mut small = Vec::new();
            for (value, page_bytes) in incomplete {
                let is_small = page_bytes <= count as u64 * SMALL_ELEMENT_BYTES;
                if is_small { small.push(value) } else { alone.push(value.0) }
            }
            (incomplete, count) = (self.add_longer_pages(&small, next_count)?, next_count);
        }
        alone.extend(incomplete.into_iter().map(|((key, ..), _)| key));
        let db = self.file.db();
        for key in alone {
            if !self.add_alone(key).with_context(|| describe(db, key))? {
                missing.push(key);
            }
        }
        Ok(missing)
    }

    fn look_up(&mut self, keys: &[&[u8]]) -> anyhow::Result<Vec<Option<Found>>> {
        let mut request = Vec::new();
        for key in keys {
            self.ttls.encode(key, &mut request);
            encode(&[b"TYPE", key], &mut request);
        }
        self.connection.write(&request)?;
        let (db, sent_ms) = (self.file.db(), now_ms());
        let mut receive = || {
            let ttl = self.ttls.receive(self.connection, sent_ms)?;
            let line = self.connection.read_line()?;
            let name = line.strip_prefix('+').context("the reply to TYPE is malformed")?;
            let ttl = ttl.filter(|_| name != "none");
            anyhow::Ok(
                ttl.map(|it| Found { type_name: name.to_owned(), deadline_ms: it.deadline_ms }),
            )
        };
        keys.iter().map(|key| receive().with_context(|| describe(db, key))).collect()
    }

    /// Calls [`Self::add_first_pages`] in batches, whose size follows the size of the replies.
    fn add_longer_pages<'k>(
        &mut self,
        mut keys: &[Paged<'k>],
        count: usize,
    ) -> anyhow::Result<Vec<(Paged<'k>, u64)>> {
        let (mut others, mut pace) = (Vec::new(), LONGER_PAGES_PACE);
        while !keys.is_empty() {
            let (batch, rest) = keys.split_at(pace.count.min(keys.len()));
            let bytes_before = self.file.bytes_put;
            others.extend(self.add_first_pages(batch, count)?);
            pace.adapt(batch.len(), self.file.bytes_put - bytes_before);
            keys = rest;
        }
        Ok(others)
    }

    /// Adds the values that one page of about `count` elements completes. Returns the other keys,
    /// each with the size of its page in bytes.
    fn add_first_pages<'k>(
        &mut self,
        keys: &[Paged<'k>],
        count: usize,
    ) -> anyhow::Result<Vec<(Paged<'k>, u64)>> {
        let mut request = Vec::new();
        for (key, kind, _) in keys {
            kind.encode_request(key, pages::START, count, &mut request);
        }
        self.connection.write(&request)?;
        let (db, mut others, mut hashes) = (self.file.db(), Vec::new(), Vec::new());
        let mut field_bytes = 0;
        for &(key, kind, deadline_ms) in keys {
            let start = self.file.offset();
            let mut pages = Pages::begin(self.file, key, kind, deadline_ms)?;
            match pages.receive(self.connection, self.file, count) {
                Err(error) if !is_replaced(&error) => return Err(error.context(describe(db, key))),
                Ok(fields)
                    if pages.cursor.is_none()
                        && pages.count > 0
                        && field_bytes + fields.bytes <= pages::FIELD_BYTES_MAX =>
                {
                    pages.finish(self.file)?;
                    field_bytes += fields.bytes;
                    hashes.push((key, fields));
                }
                _ => {
                    others.push(((key, kind, deadline_ms), self.file.offset() - start));
                    self.file.truncate(start);
                }
            }
        }
        self.add_field_deadlines(hashes)?;
        Ok(others)
    }

    /// Adds one key of any type and size. Returns whether it exists.
    fn add_alone(&mut self, key: &[u8]) -> anyhow::Result<bool> {
        let start = self.file.offset();
        for _ in 0..ATTEMPTS_MAX {
            let Some(Found { type_name, deadline_ms }) = self.look_up(&[key])?.pop().flatten()
            else {
                return Ok(false);
            };
            let added = match Kind::named(&type_name) {
                Some(kind) => self.add_pages(key, kind, deadline_ms),
                None if type_name == "stream" => {
                    stream::add(self.connection, self.file, key, deadline_ms).map(|()| true)
                }
                None => {
                    let reason = format!("type {type_name} is not supported");
                    self.file.put_remark(UNSUPPORTED, key, &reason).map(|()| true)
                }
            };
            match added {
                Ok(true) => return Ok(true),
                Ok(false) => {
                    self.file.truncate(start);
                    return Ok(false);
                }
                Err(error) if is_replaced(&error) => self.file.truncate(start),
                Err(error) => return Err(error),
            }
        }
        bail!("it was replaced during each of {ATTEMPTS_MAX} attempts to read it")
    }

    /// Adds all pages of a value. Returns false if they are empty, because the key was deleted or
    /// all its fields have expired.
    fn add_pages(
        &mut self,
        key: &[u8],
        kind: Kind,
        deadline_ms: Option<u64>,
    ) -> anyhow::Result<bool> {
        // Clients may add to a list faster than it is read.
        let count_max = match kind {
            Kind::List => self.connection.call(&[b"LLEN", key])?.number()?,
            _ => u64::MAX,
        };
        let (mut pages, mut pace) = (Pages::begin(self.file, key, kind, deadline_ms)?, PAGE_PACE);
        while pages.count < count_max
            && let Some(cursor) = &pages.cursor
        {
            let (mut request, bytes_before) = (Vec::new(), self.file.bytes_put);
            kind.encode_request(key, cursor, pace.count, &mut request);
            self.connection.write(&request)?;
            let fields = pages.receive(self.connection, self.file, pace.count)?;
            self.add_field_deadlines(vec![(key, fields)])?;
            pace.adapt(pace.count, self.file.bytes_put - bytes_before);
        }
        pages.finish(self.file)?;
        Ok(pages.count > 0)
    }

    /// Fills in the deadlines of hash fields that are in the file.
    fn add_field_deadlines(&mut self, mut hashes: Vec<(&[u8], Fields)>) -> anyhow::Result<()> {
        hashes.retain(|(_, fields)| self.features.has_field_ttls && !fields.names.is_empty());
        let (db, mut request) = (self.file.db(), Vec::new());
        for (key, Fields { names, .. }) in &hashes {
            let count = names.len().to_string();
            let mut command: Vec<&[u8]> = vec![b"HPEXPIRETIME", key, b"FIELDS", count.as_bytes()];
            command.extend(names.iter().map(Vec::as_slice));
            encode(&command, &mut request);
        }
        self.connection.write(&request)?;
        for (key, fields) in &hashes {
            self.receive_deadlines(&fields.offsets).with_context(|| describe(db, key))?;
        }
        Ok(())
    }

    /// A field that has gone since it was read is written as expired.
    fn receive_deadlines(&mut self, offsets: &[u64]) -> anyhow::Result<()> {
        let reply = match self.connection.receive() {
            Err(error) if is_replaced(&error) => Value::Null,
            reply => reply?,
        };
        if matches!(reply, Value::Null) {
            return offsets.iter().try_for_each(|at| self.file.patch_number(*at, EXPIRED_MS));
        }
        ensure!(reply.items().len() == offsets.len(), "the reply to HPEXPIRETIME is malformed");
        for (offset, deadline) in offsets.iter().zip(reply.items()) {
            match deadline.text() {
                "-1" => {}
                "-2" | "0" => self.file.patch_number(*offset, EXPIRED_MS)?,
                _ => self.file.patch_number(*offset, deadline.number()?)?,
            }
        }
        Ok(())
    }
}

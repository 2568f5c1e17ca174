//! Reads a server with SCAN and DUMP, and writes what it finds as a temporary RDB file.
//!
//! A DUMP payload is a value in RDB encoding, so the rest of the importer treats this file like a
//! snapshot. It is not one: each key is from another moment, and a key can occur twice.

use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::fs::FileExt;
use std::time::UNIX_EPOCH;

use anyhow::{Context, anyhow, bail, ensure};
use raftkv_storage::keyspace::script::parse_libraries;

use super::connection::{Connection, encode};
use super::replication::SILENCE_TIMEOUT;
use super::server::{Access, Address, Info};
use crate::import::input::{Input, NoTemporarySpace, RELATIVE_TTLS, temporary_file};
use crate::import::survey::describe;
use crate::output::{Progress, print_note};

/// The source holds the replies of a pipeline in memory, so their size decides its length.
const PIPELINE_BYTES: u64 = 4 << 20;
const PIPELINE_KEYS_FIRST: usize = 4;
const PIPELINE_KEYS_MAX: usize = 8000;
/// Each page of SCAN costs a round trip. One of this size occupies the source for about 2 ms.
const PAGE_KEYS: &[u8] = b"5000";
/// The version, the checksum and the end of the line.
const FOOTER_BYTES: usize = 12;
const VALKEY_VERSION: u16 = 80;

const KEY_METADATA: u8 = 243;
const LIBRARY: u8 = 245;
const AUX: u8 = 250;
const DEADLINE_MS: u8 = 252;
const SELECT: u8 = 254;
const END: u8 = 255;
/// Precedes a big-endian 64-bit length.
const LENGTH_64: u8 = 0x81;

pub(crate) struct Dump {
    connection: Connection,
    url: String,
    file: BufWriter<File>,
    /// The highest RDB version of a payload.
    version: u16,
    /// Whether the server has PEXPIRETIME. If not, PTTL gives an approximate deadline.
    has_deadlines: bool,
    pipeline_keys: usize,
    db: u64,
    lacks_libraries: bool,
}

impl Dump {
    pub(super) fn start(access: &Access, address: &Address) -> anyhow::Result<Self> {
        let mut connection = access.connect(address, SILENCE_TIMEOUT)?;
        // Reading every key must not change which ones the source evicts.
        connection.call_if_allowed(&[b"CLIENT", b"NO-TOUCH", b"ON"])?;
        let has_deadlines = match connection.call_if_allowed(&[b"PEXPIRETIME", b""]) {
            Ok(reply) => reply.is_some(),
            // Another shard has that key.
            Err(error) if error.to_string().starts_with("MOVED") => true,
            Err(error) => return Err(error),
        };
        let (url, file) = (access.url(address), BufWriter::new(temporary_file()?));
        let pipeline_keys = PIPELINE_KEYS_FIRST;
        let mut dump = Self {
            connection,
            url,
            file,
            version: 9,
            has_deadlines,
            pipeline_keys,
            db: 0,
            lacks_libraries: false,
        };
        dump.put(b"REDIS0000")?;
        if !has_deadlines {
            dump.put(&[AUX])?;
            dump.put_string(RELATIVE_TTLS)?;
            dump.put_string(b"1")?;
        }
        Ok(dump)
    }

    /// Adds all keys and function libraries.
    pub(super) fn add_all(&mut self) -> anyhow::Result<()> {
        let info = Info::read(&mut self.connection)?;
        let dbs: Vec<u64> = match info.lists_databases() {
            true => info.numbered("db").map(|(db, _)| db).collect(),
            false => (0..16).collect(),
        };
        let (mut progress, mut count) = (Progress::start(), 0);
        for db in dbs {
            match self.select(db) {
                Err(error) if !info.lists_databases() && error.to_string().starts_with("ERR") => {
                    break;
                }
                selected => selected?,
            }
            // This database may have much larger values than the previous one.
            self.pipeline_keys = PIPELINE_KEYS_FIRST;
            let mut cursor = b"0".to_vec();
            loop {
                let page = self.connection.call(&[b"SCAN", &cursor, b"COUNT", PAGE_KEYS])?;
                let [next, keys] = page.items() else { bail!("the reply to SCAN is malformed") };
                let keys: Vec<_> = keys.items().iter().map(|key| key.bytes()).collect();
                count += keys.len() - self.add(db, &keys)?.len();
                progress.update(format_args!("scanning {}: {count} keys", self.url));
                cursor = next.bytes().to_vec();
                if cursor == b"0" {
                    break;
                }
            }
        }
        self.add_libraries()
    }

    fn add_libraries(&mut self) -> anyhow::Result<()> {
        let payload = match self.connection.call(&[b"FUNCTION", b"DUMP"]) {
            Err(error) if error.to_string().starts_with("ERR") => return Ok(()),
            Err(error) if error.to_string().starts_with("NOPERM") => {
                print_note("warning: function libraries are left out; allow +function|dump");
                self.lacks_libraries = true;
                return Ok(());
            }
            payload => payload?,
        };
        let sources = parse_libraries(payload.bytes());
        for source in sources.map_err(|_| anyhow!("the reply to FUNCTION DUMP is malformed"))? {
            self.put(&[LIBRARY])?;
            self.put_string(&source)?;
        }
        Ok(())
    }

    /// Adds these keys, and returns those that do not exist.
    pub(crate) fn add<'a>(&mut self, db: u64, keys: &[&'a [u8]]) -> anyhow::Result<Vec<&'a [u8]>> {
        self.select(db)?;
        let (mut missing, mut rest) = (Vec::new(), keys);
        let ttl: &[u8] = if self.has_deadlines { b"PEXPIRETIME" } else { b"PTTL" };
        while !rest.is_empty() {
            let (pipeline, mut request, mut bytes);
            (pipeline, rest) = rest.split_at(self.pipeline_keys.min(rest.len()));
            (request, bytes) = (Vec::new(), 1u64);
            for key in pipeline {
                encode(&[ttl, key], &mut request);
                encode(&[b"DUMP", key], &mut request);
            }
            self.connection.write(&request)?;
            let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
            for &key in pipeline {
                match self.receive_key(key, now_ms).with_context(|| describe(db, key))? {
                    Some(length) => bytes = bytes.saturating_add(length),
                    None => missing.push(key),
                }
            }
            let fitting = (PIPELINE_BYTES * pipeline.len() as u64 / bytes) as usize;
            self.pipeline_keys = fitting.clamp(1, PIPELINE_KEYS_MAX.min(2 * self.pipeline_keys));
        }
        Ok(missing)
    }

    /// Copies the replies for one key to the file. Returns the value's size, if the key exists.
    fn receive_key(&mut self, key: &[u8], now_ms: u64) -> anyhow::Result<Option<u64>> {
        let ttl: i64 = self.connection.receive()?.text().parse().context("its TTL is malformed")?;
        let line = self.connection.read_line()?;
        if line == "$-1" {
            return Ok(None);
        }
        let length = line.strip_prefix('$').and_then(|it| it.parse::<u32>().ok());
        let length = length.and_then(|it| (u64::from(it) + 1).checked_sub(FOOTER_BYTES as u64));
        let length = length.context("the reply to DUMP is malformed")?;
        let (mut value_type, mut footer) = ([0], [0; FOOTER_BYTES]);
        self.connection.stream.read_exact(&mut value_type)?;
        ensure!(value_type != [KEY_METADATA], "it has metadata of a module");
        // A key that was created between the two commands has an unknown deadline.
        let exists = ttl != -2;
        if let Ok(ttl) = u64::try_from(ttl) {
            self.put(&[DEADLINE_MS])?;
            self.put(&(if self.has_deadlines { ttl } else { now_ms + ttl }).to_le_bytes())?;
        }
        if exists {
            self.put(&value_type)?;
            self.put_string(key)?;
        }
        let output: &mut dyn Write = if exists { &mut self.file } else { &mut io::sink() };
        io::copy(&mut (&mut self.connection.stream).take(length), output)?;
        self.connection.stream.read_exact(&mut footer)?;
        self.version = self.version.max(u16::from_le_bytes([footer[0], footer[1]]));
        Ok(exists.then_some(length))
    }

    fn select(&mut self, db: u64) -> anyhow::Result<()> {
        if db != self.db {
            self.connection.call(&[b"SELECT", db.to_string().as_bytes()])?;
            self.db = db;
            self.put(&[SELECT, LENGTH_64])?;
            self.put(&db.to_be_bytes())?;
        }
        Ok(())
    }

    fn put(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.file.write_all(bytes).context(NoTemporarySpace)
    }

    fn put_string(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.put(&[LENGTH_64])?;
        self.put(&(bytes.len() as u64).to_be_bytes())?;
        self.put(bytes)
    }

    /// Completes the file. Its checksum is zero, which means none.
    pub(crate) fn finish(mut self) -> anyhow::Result<Input> {
        self.put(&[END, 0, 0, 0, 0, 0, 0, 0, 0])?;
        let file = self.file.into_inner().map_err(io::Error::from).context(NoTemporarySpace)?;
        let header = match self.version.min(999) {
            version @ ..VALKEY_VERSION => format!("REDIS{version:04}"),
            version => format!("VALKEY{version:03}"),
        };
        file.write_all_at(header.as_bytes(), 0)?;
        let mut input = Input::of_file(self.url, file)?;
        if self.lacks_libraries {
            input.inventory.leave_out("any function libraries; allow +function|dump".to_owned());
        }
        Ok(input)
    }
}

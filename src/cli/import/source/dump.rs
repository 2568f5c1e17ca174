//! Reads a server with SCAN, and writes what it finds as a temporary RDB file. Each value comes
//! from DUMP, whose payload is in RDB encoding, or from ordinary read [`commands`].
//!
//! The rest of the importer treats this file like a snapshot. It is not one: each key is from
//! another moment, and a key can occur twice.

use std::collections::BTreeSet;

use anyhow::{Context, bail, ensure};
use raftkv_storage::keyspace::script::parse_libraries;

use super::commands::{self, Features, ValueReader};
use super::connection::{Connection, Refused, Value, encode, is_permanent};
use super::pace::Pace;
use super::rdb_writer::RdbWriter;
use super::replication::SILENCE_TIMEOUT;
use super::server::{Access, Address, Info};
use super::ttl::{TtlQuery, now_ms};
use crate::import::input::{Input, RELATIVE_TTLS};
use crate::import::survey::describe;
use crate::output::Progress;

/// How many keys a pipeline has at first, and at most.
const DUMP_PACE: Pace = Pace::new(4, 8000);
const COMMANDS_PACE: Pace = Pace::new(4, 1000);
/// Each page of SCAN costs a round trip. One of this size occupies the source for about 2 ms.
const PAGE_KEYS: &[u8] = b"5000";
/// How many databases are tried if INFO does not list them. Keys beyond the cluster's 16 databases
/// must be found too, so that they are refused.
const DATABASES_PROBED: u64 = 1024;
/// The version and the checksum.
const FOOTER_BYTES: usize = 10;
/// A payload that starts with this byte or a higher one starts with an opcode, not with its type.
const OPCODE_MIN: u8 = 224;
const KEY_METADATA: u8 = 243;

/// A payload of DUMP or FUNCTION DUMP that the importer cannot decode.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct UnknownPayload(String);

pub(crate) struct Dump {
    connection: Connection,
    url: String,
    file: RdbWriter,
    ttls: TtlQuery,
    /// Present if values are read with ordinary commands instead of DUMP.
    commands: Option<Features>,
    first_pace: Pace,
    pace: Pace,
}

impl Dump {
    pub(super) fn start(
        access: &Access,
        address: &Address,
        reads_commands: bool,
    ) -> anyhow::Result<Self> {
        let mut connection = access.connect(address, SILENCE_TIMEOUT)?;
        // Reading every key must not change which ones the source evicts.
        connection.call_if_allowed(&[b"CLIENT", b"NO-TOUCH", b"ON"])?;
        let (ttls, mut file) = (TtlQuery::probe(&mut connection)?, RdbWriter::new()?);
        if !ttls.is_absolute {
            file.put_aux(RELATIVE_TTLS, b"1")?;
        }
        let start = || commands::start(&mut connection, &mut file);
        let commands = reads_commands.then(start).transpose()?;
        let (url, pace) =
            (access.url(address), if reads_commands { COMMANDS_PACE } else { DUMP_PACE });
        Ok(Self { connection, url, file, ttls, commands, first_pace: pace, pace })
    }

    /// Adds all keys and function libraries.
    pub(super) fn add_all(&mut self) -> anyhow::Result<()> {
        let info = Info::read(&mut self.connection)?;
        let dbs: BTreeSet<u64> = match info.lists_databases() {
            // A proxy's INFO may list no database although there are keys.
            true => info.numbered("db").map(|(db, _)| db).chain([0]).collect(),
            false => (0..DATABASES_PROBED).collect(),
        };
        let (mut progress, mut count) = (Progress::start(), 0);
        for db in dbs {
            match self.select(db) {
                Err(error) if !info.lists_databases() && error.to_string().starts_with("ERR") => {
                    if !error.downcast_ref().is_some_and(Refused::is_unknown_database) {
                        self.file.inventory.leave_out(format!(
                            "any keys in the databases from {db} on, because SELECT fails: {error}"
                        ));
                    }
                    break;
                }
                selected => selected?,
            }
            // This database may have much larger values than the previous one.
            self.pace = self.first_pace;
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
        self.add_libraries(&info)
    }

    /// Some services have libraries, but only one of the two commands that read them.
    fn add_libraries(&mut self, info: &Info) -> anyhow::Result<()> {
        let dump = match self.commands {
            Some(_) => None,
            None => self.connection.call_if_allowed(&[b"FUNCTION", b"DUMP"])?,
        };
        let sources = match dump {
            Some(reply) => parse_libraries(reply.bytes()).map_err(|_| {
                UnknownPayload("the reply to FUNCTION DUMP has an unknown format".to_owned())
            })?,
            None => self.list_libraries(info)?,
        };
        sources.iter().try_for_each(|source| self.file.put_library(source))
    }

    /// A refusal means that there are no libraries only if INFO confirms that.
    fn list_libraries(&mut self, info: &Info) -> anyhow::Result<Vec<Vec<u8>>> {
        let error = match self.connection.call(&[b"FUNCTION", b"LIST", b"WITHCODE"]) {
            Ok(reply) => {
                return listed_libraries(&reply).context("the reply to FUNCTION LIST is malformed");
            }
            Err(error) if is_permanent(&error) => error,
            Err(error) => return Err(error),
        };
        let is_unknown = error.downcast_ref().is_some_and(Refused::is_unknown_command);
        let has_none = info.field("number_of_libraries") == Some("0")
            || is_unknown && info.is_older_than([7, 0]);
        if !has_none {
            self.file.inventory.lacks_libraries = true;
            self.file.inventory.leave_out(format!(
                "any function libraries, because FUNCTION LIST fails: {error}. Allow \
                 +function|list, or load them into the cluster with FUNCTION LOAD"
            ));
        }
        Ok(Vec::new())
    }

    /// Adds these keys, and returns those that do not exist.
    pub(crate) fn add<'a>(&mut self, db: u64, keys: &[&'a [u8]]) -> anyhow::Result<Vec<&'a [u8]>> {
        self.select(db)?;
        let (mut missing, mut rest) = (Vec::new(), keys);
        while !rest.is_empty() {
            let pipeline;
            (pipeline, rest) = rest.split_at(self.pace.count.min(rest.len()));
            let bytes_before = self.file.bytes_put;
            missing.extend(match self.commands {
                Some(features) => {
                    ValueReader::new(&mut self.connection, &mut self.file, self.ttls, features)
                        .add(pipeline)?
                }
                None => self.add_payloads(pipeline)?,
            });
            self.pace.adapt(pipeline.len(), self.file.bytes_put - bytes_before);
        }
        Ok(missing)
    }

    fn add_payloads<'a>(&mut self, keys: &[&'a [u8]]) -> anyhow::Result<Vec<&'a [u8]>> {
        let (mut missing, mut request) = (Vec::new(), Vec::new());
        for key in keys {
            self.ttls.encode(key, &mut request);
            encode(&[b"DUMP", key], &mut request);
        }
        self.connection.write(&request)?;
        let (db, sent_ms) = (self.file.db(), now_ms());
        for &key in keys {
            if !self.receive_key(key, sent_ms).with_context(|| describe(db, key))? {
                missing.push(key);
            }
        }
        Ok(missing)
    }

    /// Copies the replies for one key to the file. Returns whether the key exists.
    fn receive_key(&mut self, key: &[u8], sent_ms: u64) -> anyhow::Result<bool> {
        let Self { connection, file, .. } = self;
        let ttl = self.ttls.receive(connection, sent_ms)?;
        let Some(length) = connection.string_length()? else { return Ok(false) };
        let length = length.checked_sub(1 + FOOTER_BYTES as u32);
        let length = length.context("the reply to DUMP is malformed")?;
        let (start, [value_type]) = (file.offset(), connection.read_array()?);
        file.put_key(key, value_type, ttl.and_then(|ttl| ttl.deadline_ms))?;
        connection.copy(length, |bytes| file.put(bytes))?;
        let [low, high, ..] = connection.read_array::<FOOTER_BYTES>()?;
        connection.end_string()?;
        file.raise_version(u16::from_le_bytes([low, high]))?;
        ensure!(
            value_type != KEY_METADATA,
            "it has metadata of a module; --read-commands imports the key without that"
        );
        if value_type >= OPCODE_MIN {
            let key = describe(file.db(), key);
            bail!(UnknownPayload(format!("{key} has the unknown opcode {value_type}")));
        }
        // A key that was created between the two commands has an unknown deadline.
        if ttl.is_none() {
            file.truncate(start);
        }
        Ok(ttl.is_some())
    }

    fn select(&mut self, db: u64) -> anyhow::Result<()> {
        if db != self.file.db() {
            self.connection.call(&[b"SELECT", db.to_string().as_bytes()])?;
            self.file.select(db)?;
        }
        Ok(())
    }

    pub(crate) fn finish(self) -> anyhow::Result<Input> {
        self.file.finish(self.url)
    }
}

/// Returns the sources in a reply to FUNCTION LIST WITHCODE.
fn listed_libraries(reply: &Value) -> Option<Vec<Vec<u8>>> {
    let Value::Array(libraries) = reply else { return None };
    libraries.iter().map(|library| Some(library.get("library_code")?.bytes().to_vec())).collect()
}

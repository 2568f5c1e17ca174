//! A replica's side of the replication handshake, and the transfer of the snapshot.
//!
//! The source must not mistake the importer for a replica that can take over. So the importer
//! announces no usable port, which excludes it from a Sentinel's failover, and never acknowledges
//! an offset above zero, which excludes it from FAILOVER and WAIT.

use std::fs::File;
use std::io::{BufRead, BufReader, Seek, Write};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use raftkv_storage::keyspace::rdb_file::{FileReader, Limits, Record};

use super::connection::{Connection, Refused, is_permanent};
use super::rdb_writer::{HEADER_BYTES, check_header};
use super::server::{Access, Address, COMMAND_TIMEOUT, Info, is_replication_id};
use crate::import::input::{Input, NoTemporarySpace, temporary_file};
use crate::output::Progress;

/// As Redis' `repl-timeout`. A source sends a newline or a PING at least every 10 s.
pub(super) const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);
const MARK_BYTES: usize = 40;
/// Sentinel ignores a replica that announces this port. It would list one with port 0, and delay a
/// failover until that is marked down. Clients that parse INFO may reject 65536, so a source
/// without Sentinels is told port 0.
const INVALID_PORT: &[u8] = b"65536";

/// The context of a permanent refusal of PSYNC.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0} does not replicate to this user; allow +psync +replconf, give a renamed PSYNC in --source-psync-command, or use --scan"
)]
pub(super) struct Forbidden(String);

/// A connection after PSYNC.
pub(crate) struct Replication {
    pub(super) connection: Connection,
    url: String,
    pub(super) address: Address,
    /// The server's state just before PSYNC.
    pub(crate) info: Info,
    /// Whether the server takes REPLCONF. If not, newlines keep the connection alive.
    pub(super) has_replconf: bool,
    /// The replication ID and the offset from which the stream continues.
    pub(crate) id: String,
    pub(crate) offset: u64,
    /// Whether a snapshot precedes the stream.
    pub(crate) is_full: bool,
    /// The snapshot's first line, if that was the reply. Redis treats a renamed PSYNC as SYNC, and
    /// then only the snapshot tells the ID and the offset.
    header: Option<String>,
}

impl Replication {
    /// Asks to become a replica. `from` is a replication ID, or a prefix of one, and the last
    /// offset that was applied.
    pub(super) fn start(
        access: &Access,
        address: &Address,
        command: &str,
        from: Option<(&str, u64)>,
        has_sentinels: bool,
    ) -> anyhow::Result<Self> {
        let (url, mut connection) =
            (access.url(address), access.connect(address, COMMAND_TIMEOUT)?);
        let info = Info::read(&mut connection)?;
        ensure!(!info.is_shutting_down(), "{url} is shutting down");
        let capabilities: [&[u8]; 5] = [b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"];
        let has_replconf = connection.call_if_allowed(&capabilities)?.is_some();
        if has_sentinels || may_be_monitored(&mut connection, &info)? {
            connection.call_if_allowed(&[b"REPLCONF", b"listening-port", INVALID_PORT])?;
        }
        // Valkey sends field TTLs only to a replica that states its version. Redis refuses that.
        connection.call_if_allowed(&[b"REPLCONF", b"version", b"9.1.0"])?;
        let complete = |id| info.replication_ids().find(|it| it.starts_with(id)).unwrap_or(id);
        let from = from.map(|(id, offset)| (complete(id), offset));
        let (id, offset, is_full, header) =
            psync(&mut connection, command, from).map_err(|error| match is_permanent(&error) {
                true => error.context(Forbidden(url.clone())),
                false => error.context(format!("PSYNC on {url} failed; --scan does not need it")),
            })?;
        if offset == 0 {
            advance_offset(access, address);
        }
        let address = address.clone();
        Ok(Self { connection, url, address, info, has_replconf, id, offset, is_full, header })
    }

    /// Copies the snapshot of a full resync to a temporary file.
    pub(crate) fn receive_snapshot(&mut self) -> anyhow::Result<Input> {
        let mut file = temporary_file()?;
        let is_sync = self.header.is_some();
        let received = receive_rdb(&mut self.connection, self.header.take(), &mut file);
        received.with_context(|| {
            format!("the snapshot from {} broke off; --scan needs none", self.url)
        })?;
        if is_sync {
            let problem = "the source's snapshot has no replication offset; use --scan";
            (self.id, self.offset) = place_of(&mut file).context(Refused(problem.to_owned()))?;
        }
        Input::of_file(self.url.clone(), file)
    }
}

/// Returns false if no Sentinel monitors the server: its Sentinel channel has no subscriber.
fn may_be_monitored(connection: &mut Connection, info: &Info) -> anyhow::Result<bool> {
    if info.field("pubsub_channels") == Some("0") || info.mode() == Some("cluster") {
        return Ok(false);
    }
    let reply = connection.call_if_allowed(&[b"PUBSUB", b"NUMSUB", b"__sentinel__:hello"])?;
    Ok(reply.is_none_or(|counts| counts.field("__sentinel__:hello") != "0"))
}

/// While a source's own offset is zero, FAILOVER takes the importer for a replica that has caught
/// up. WAIT makes the source put a request for acknowledgements into its stream. If that is
/// forbidden, the next write or PING has the same effect.
fn advance_offset(access: &Access, address: &Address) {
    if let Ok(mut connection) = access.connect(address, COMMAND_TIMEOUT) {
        let _ = connection.call(&[b"WAIT", b"1000000", b"1"]);
    }
}

/// Returns the replication ID and the offset in the first fields of a snapshot.
fn place_of(file: &mut File) -> Option<(String, u64)> {
    file.rewind().ok()?;
    let limits = Limits { value_bytes_max: 1024, part_bytes: 1024, part_bytes_max: 1024 };
    let mut reader = FileReader::new(BufReader::new(file), limits).ok()?;
    let (mut id, mut offset) = (None, None);
    while let Ok(Some(Record::Aux { name, value })) = reader.next_record() {
        match &name[..] {
            b"repl-id" => id = String::from_utf8(value).ok().filter(|id| is_replication_id(id)),
            b"repl-offset" => offset = String::from_utf8_lossy(&value).parse::<i64>().ok(),
            _ => {}
        }
    }
    id.zip(u64::try_from(offset?).ok())
}

/// Returns the stream's replication ID and offset, whether a snapshot precedes it, and the reply if
/// it is the first line of that snapshot.
fn psync(
    connection: &mut Connection,
    command: &str,
    from: Option<(&str, u64)>,
) -> anyhow::Result<(String, u64, bool, Option<String>)> {
    let (id, next) = from.map_or(("?", -1), |(id, offset)| (id, i128::from(offset) + 1));
    connection.socket.set_read_timeout(Some(SILENCE_TIMEOUT))?;
    connection.send(&[command.as_bytes(), id.as_bytes(), next.to_string().as_bytes()])?;
    let line = connection.read_line().map_err(|mut error| {
        // Redis quotes an unknown command, and the name of a renamed one is a secret.
        if let Some(Refused(text)) = error.downcast_mut::<Refused>().filter(|_| command != "PSYNC")
        {
            *text = text.replace(&format!("'{command}'"), "'...'");
        }
        error
    })?;
    match (&line.split(' ').collect::<Vec<_>>()[..], from) {
        (["+CONTINUE"], Some((id, offset))) => Ok((id.to_owned(), offset, false, None)),
        (&["+CONTINUE", id], Some((_, offset))) if is_replication_id(id) => {
            Ok((id.to_owned(), offset, false, None))
        }
        (&["+FULLRESYNC", id, offset], _) if is_replication_id(id) => {
            Ok((id.to_owned(), offset.parse::<i64>()?.try_into()?, true, None))
        }
        _ if line.starts_with('$') => Ok((String::new(), 0, true, Some(line.clone()))),
        _ => bail!("unexpected reply \"{line:.60}\""),
    }
}

/// Copies RDB data, which either has a length or ends with a mark. Nothing follows the mark until
/// the replica's first acknowledgement. It stops at once if the data has an unknown version.
fn receive_rdb(
    connection: &mut Connection,
    header: Option<String>,
    file: &mut File,
) -> anyhow::Result<()> {
    let line = header.map_or_else(|| connection.read_line(), Ok)?;
    let mark = line.strip_prefix("$EOF:").filter(|mark| mark.len() == MARK_BYTES);
    let length = if mark.is_some() { u64::MAX } else { line[1..].parse()? };
    let (mut received, mut tail, mut progress) = (0, Vec::new(), Progress::start());
    let (mut answered, mut head) = (Instant::now(), Vec::new());
    while received < length {
        let chunk = connection.stream.fill_buf()?;
        ensure!(!chunk.is_empty(), "the connection was closed");
        let count = (length - received).min(chunk.len() as u64) as usize;
        if head.len() < HEADER_BYTES {
            head.extend_from_slice(&chunk[..count.min(HEADER_BYTES)]);
            if head.len() >= HEADER_BYTES {
                check_header(&head)?;
            }
        }
        file.write_all(&chunk[..count]).context(NoTemporarySpace)?;
        tail.extend_from_slice(&chunk[count.saturating_sub(MARK_BYTES)..count]);
        tail.drain(..tail.len().saturating_sub(MARK_BYTES));
        connection.stream.consume(count);
        received += count as u64;
        if mark.is_some_and(|mark| mark.as_bytes() == tail) {
            return Ok(file.set_len(received - MARK_BYTES as u64)?);
        }
        if answered.elapsed() > Duration::from_secs(1) {
            answered = Instant::now();
            connection.write(b"\n")?;
        }
        progress.update(format_args!("receiving the snapshot: {} MiB", received >> 20));
    }
    Ok(())
}

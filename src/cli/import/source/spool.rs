//! Receives the replication stream on a thread of its own, and keeps the connection alive.
//!
//! A source drops a replica that reads too slowly. So the thread never waits for the cluster: what
//! has not been applied yet is kept in memory up to a limit, and beyond that in temporary files.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, BufRead, Read};
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, OnceLock};
use std::thread::Thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};

use super::connection::{Connection, is_timeout};
use super::replication::{Replication, SILENCE_TIMEOUT};
use super::server::Address;
use crate::import::input::{NoTemporarySpace, temporary_file};
use crate::output::with_causes;

const MEMORY_BYTES_MAX: usize = 16 << 20;
/// The memory that is counted for a chunk, beside its bytes.
const CHUNK_OVERHEAD_BYTES: usize = 64;
const FILE_CHUNK_BYTES: usize = 256 << 10;
/// A file is freed once all of it has been read.
const FILE_BYTES: u64 = 256 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const ACK_INTERVAL: Duration = Duration::from_secs(1);
/// The offset is always zero, so that FAILOVER and WAIT do not count the importer.
const ACK: &[u8] = b"*3\r\n$8\r\nREPLCONF\r\n$3\r\nACK\r\n$1\r\n0\r\n";

/// The state of one replication connection, shared between threads.
#[derive(Debug)]
pub(crate) struct Feed {
    pub(crate) address: Address,
    /// Identifies the server's process, because an address can move to another.
    pub(crate) run_id: Option<String>,
    pub(crate) received: AtomicU64,
    /// The offset up to which the cluster has the stream.
    pub(crate) committed: AtomicU64,
    /// Ends the connection. What has been received can still be read.
    cancellation: OnceLock<&'static str>,
}

impl Feed {
    pub(crate) fn cancel(&self, reason: &'static str) {
        let _ = self.cancellation.set(reason);
    }
}

enum SpoolChunk {
    Memory(Vec<u8>),
    File(Arc<File>, u64, usize),
    /// The reason why the stream has ended.
    End(String),
}

/// The reading end. Its input ends when the connection has.
pub(crate) struct Spool {
    chunks: Receiver<SpoolChunk>,
    current: io::Cursor<Vec<u8>>,
    memory_bytes: Arc<AtomicUsize>,
    pub(crate) feed: Arc<Feed>,
    pub(crate) end: Option<String>,
}

impl Spool {
    /// Starts to receive. `reader` is unparked whenever there is new input.
    pub(crate) fn start(replication: Replication, reader: Thread) -> io::Result<Self> {
        let Replication { connection, address, info, has_replconf, offset, .. } = replication;
        connection.socket.set_read_timeout(Some(POLL_INTERVAL))?;
        let feed = Arc::new(Feed {
            address,
            run_id: info.field("run_id").map(str::to_owned),
            received: offset.into(),
            committed: offset.into(),
            cancellation: OnceLock::new(),
        });
        let ((sender, chunks), memory_bytes) = (mpsc::channel(), Arc::default());
        let mut writer = SpoolWriter {
            sender,
            reader,
            feed: Arc::clone(&feed),
            memory_bytes: Arc::clone(&memory_bytes),
            pending: Vec::new(),
            file: None,
        };
        std::thread::Builder::new().name("replication".into()).spawn(move || {
            let Err(error) = writer.receive(connection, if has_replconf { ACK } else { b"\n" });
            let _ = writer.spill();
            writer.send(SpoolChunk::End(with_causes(&error)));
        })?;
        Ok(Self { chunks, current: io::Cursor::default(), memory_bytes, feed, end: None })
    }

    /// Waits for input or its end, and returns whether either is there.
    pub(crate) fn wait(&mut self, timeout: Duration) -> bool {
        if self.end.is_some() || self.current.position() < self.current.get_ref().len() as u64 {
            return true;
        }
        let mut bytes = Vec::new();
        match self.chunks.recv_timeout(timeout) {
            Ok(SpoolChunk::Memory(chunk)) => {
                self.memory_bytes.fetch_sub(chunk.len() + CHUNK_OVERHEAD_BYTES, SeqCst);
                bytes = chunk;
            }
            Ok(SpoolChunk::File(file, offset, length)) => {
                bytes.resize(length, 0);
                if let Err(error) = file.read_exact_at(&mut bytes, offset) {
                    bytes.clear();
                    self.end = Some(format!("cannot read a temporary file: {error}"));
                }
            }
            Ok(SpoolChunk::End(reason)) => self.end = Some(reason),
            Err(RecvTimeoutError::Disconnected) => self.end = Some("the receiver failed".into()),
            Err(RecvTimeoutError::Timeout) => return false,
        }
        self.current = io::Cursor::new(bytes);
        true
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        self.feed.cancel("the import has stopped");
    }
}

impl BufRead for Spool {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while !self.wait(SILENCE_TIMEOUT) {}
        self.current.fill_buf()
    }

    fn consume(&mut self, count: usize) {
        self.current.consume(count);
    }
}

impl Read for Spool {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.fill_buf()?;
        self.current.read(bytes)
    }
}

struct SpoolWriter {
    sender: Sender<SpoolChunk>,
    reader: Thread,
    feed: Arc<Feed>,
    memory_bytes: Arc<AtomicUsize>,
    /// Bytes that wait to be written to a file.
    pending: Vec<u8>,
    /// The current file and its length.
    file: Option<(Arc<File>, u64)>,
}

impl SpoolWriter {
    fn receive(&mut self, mut connection: Connection, ack: &[u8]) -> anyhow::Result<Infallible> {
        let (started, mut acknowledged) = (Instant::now(), None::<Instant>);
        let mut heard = started;
        loop {
            if let Some(reason) = self.feed.cancellation.get() {
                bail!(*reason);
            }
            // After a snapshot, the stream starts with the first acknowledgement that arrives
            // once the source has finished its side of the transfer.
            let interval = ACK_INTERVAL.min(started.elapsed() / 2);
            if acknowledged.is_none_or(|at| at.elapsed() > interval) {
                connection.write(ack)?;
                acknowledged = Some(Instant::now());
            }
            match connection.stream.fill_buf() {
                Ok([]) => bail!("the source has closed the connection"),
                Ok(bytes) => {
                    let count = bytes.len();
                    self.pending.extend_from_slice(bytes);
                    connection.stream.consume(count);
                    self.feed.received.fetch_add(count as u64, SeqCst);
                    heard = Instant::now();
                }
                Err(error) if is_timeout(&error) || error.kind() == io::ErrorKind::Interrupted => {
                    ensure!(heard.elapsed() < SILENCE_TIMEOUT, "the source is silent");
                }
                Err(error) => return Err(error.into()),
            }
            self.pass_on()?;
        }
    }

    fn send(&self, chunk: SpoolChunk) {
        let _ = self.sender.send(chunk);
        self.reader.unpark();
    }

    fn pass_on(&mut self) -> anyhow::Result<()> {
        if self.pending.is_empty() {
            return Ok(());
        }
        if self.memory_bytes.load(SeqCst) < MEMORY_BYTES_MAX {
            self.memory_bytes.fetch_add(self.pending.len() + CHUNK_OVERHEAD_BYTES, SeqCst);
            let chunk = SpoolChunk::Memory(std::mem::take(&mut self.pending));
            self.send(chunk);
        } else if self.pending.len() >= FILE_CHUNK_BYTES {
            self.spill()?;
        }
        Ok(())
    }

    fn spill(&mut self) -> anyhow::Result<()> {
        if self.pending.is_empty() {
            return Ok(());
        }
        let (file, offset) = match self.file.take().filter(|(_, length)| *length < FILE_BYTES) {
            Some(file) => file,
            None => (Arc::new(temporary_file()?), 0),
        };
        file.write_all_at(&self.pending, offset).context(NoTemporarySpace)?;
        let length = std::mem::take(&mut self.pending).len();
        self.send(SpoolChunk::File(Arc::clone(&file), offset, length));
        self.file = Some((file, offset + length as u64));
        Ok(())
    }
}

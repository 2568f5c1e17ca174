//! Feeds a byte stream to a blocking consumer on another thread, with progress and cancellation.
//!
//! SIGINT and SIGTERM end the consumer's input, so it cleans up as after a truncated stream.

use std::cell::Cell;
use std::io::{self, IsTerminal, Read};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::{Buf, Bytes};
use raftkv_archive as archive;
use raftkv_archive::{Access, Keys, Location};
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::output::{Progress, print_note};
use crate::runtime::{self, Signals};

const CHUNK_BYTES: usize = 256 << 10;
const CHUNKS_MAX: usize = 8;
/// How long a cancelled consumer may take to clean up. It may be stuck on a full pipe.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Runs a command, and does not wait for threads that are still blocked on a pipe.
pub fn block_on<T>(command: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = runtime::start()?;
    let result = runtime.block_on(command);
    runtime.shutdown_background();
    result
}

/// Runs blocking work on another thread. A signal sets its flag, after which it should clean up.
pub(crate) async fn until_signal<T: Send + 'static>(
    work: impl FnOnce(&AtomicBool) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let (mut signals, stop) = (Signals::install()?, Arc::new(AtomicBool::new(false)));
    let flag = Arc::clone(&stop);
    let mut task = tokio::task::spawn_blocking(move || work(&flag));
    let error = match signals.interrupt(&mut task).await {
        Ok(result) => return result?,
        Err(error) => error,
    };
    stop.store(true, Ordering::Relaxed);
    match timeout(CLEANUP_TIMEOUT, task).await {
        Ok(Ok(Ok(result))) => Ok(result),
        _ => Err(error),
    }
}

/// The consumer's end of a stream.
pub(crate) struct Input {
    chunks: mpsc::Receiver<Bytes>,
    current: Bytes,
}

impl Read for Input {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            let Some(next) = self.chunks.blocking_recv() else { return Ok(0) };
            self.current = next;
        }
        (&mut self.current).reader().read(bytes)
    }
}

/// Passes the chunks from `next` to `consume`, which must detect a truncated input. Returns its
/// result and the number of bytes.
pub(crate) async fn run<T: Send + 'static>(
    verb: &str,
    signals: &mut Signals,
    mut next: impl AsyncFnMut() -> anyhow::Result<Option<Bytes>>,
    consume: impl FnOnce(Input) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<(T, u64)> {
    let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
    let mut consumer =
        tokio::task::spawn_blocking(|| consume(Input { chunks, current: Bytes::new() }));
    let bytes = &Cell::new(0);
    let feed = async move {
        while let Some(chunk) = next().await? {
            bytes.set(bytes.get() + chunk.len() as u64);
            if sender.send(chunk).await.is_err() {
                break;
            }
        }
        anyhow::Ok(())
    };
    let transfer = async {
        tokio::select! {
            consumed = &mut consumer => Ok(consumed),
            Err(error) = feed => Err(error),
            never = show_progress(verb, bytes) => never,
        }
    };
    let result = match signals.interrupt(transfer).await.flatten() {
        Ok(consumed) => consumed??,
        Err(error) => match timeout(CLEANUP_TIMEOUT, consumer).await {
            // It already had all of its input.
            Ok(Ok(Ok(result))) => result,
            _ => return Err(error),
        },
    };
    Ok((result, bytes.get()))
}

async fn show_progress(verb: &str, bytes: &Cell<u64>) -> ! {
    let mut progress = Progress::start();
    loop {
        sleep(PROGRESS_POLL_INTERVAL).await;
        progress.update(format_args!("{verb} {} MiB", bytes.get() >> 20));
    }
}

/// As [`run`], from a file or from standard input (`-`). `consume` also gets the input's name.
pub(crate) async fn from_file<T: Send + 'static>(
    verb: &str,
    path: &Path,
    consume: impl FnOnce(&Path, Input) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<(T, u64)> {
    let (name, file) = if path == "-" {
        ("standard input".as_ref(), io::stdin().as_fd().try_clone_to_owned().map(Into::into))
    } else {
        (path, std::fs::File::open(path))
    };
    let cannot_read = || format!("cannot read {}", name.display());
    let file = file.with_context(cannot_read)?;
    ensure!(!file.is_terminal(), "{} is a terminal; give a backup file", name.display());
    let mut file = tokio::fs::File::from_std(file);
    let next = async || {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let length = file.read_buf(&mut chunk).await.with_context(cannot_read)?;
        Ok((length > 0).then(|| chunk.into()))
    };
    let name = name.to_owned();
    run(verb, &mut Signals::install()?, next, move |input| consume(&name, input)).await
}

/// As `from_file`, from a path or URL. `consume` gets decrypted, decompressed bytes.
pub(crate) async fn from_backup<T: Send + 'static>(
    verb: &str,
    location: &Location,
    access: &Access,
    consume: impl FnOnce(&Path, Box<dyn Read + Send>) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<(T, u64)> {
    if let Some(path) = location.as_path() {
        let keys = access.keys.clone();
        let unpack = move |name: &Path, input| {
            consume(name, unpack_file(&name.to_string_lossy(), input, &keys)?)
        };
        return from_file(verb, path, unpack).await;
    }
    let (name, location, access) = (location.to_string(), location.clone(), access.clone());
    let (sender, mut chunks) = mpsc::channel(CHUNKS_MAX);
    let download = tokio::task::spawn_blocking(move || {
        let mut input = archive::open_backup(&location, &access)?;
        loop {
            let mut chunk = Vec::new();
            let length = input.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
            if length == 0 || sender.blocking_send(Bytes::from(chunk)).is_err() {
                return anyhow::Ok(());
            }
        }
    });
    let mut download = Some(download);
    let next = async || {
        let chunk = chunks.recv().await;
        if let Some(download) = download.take_if(|_| chunk.is_none()) {
            download.await??;
        }
        Ok(chunk)
    };
    let consume = move |input| consume(name.as_ref(), Box::new(input));
    run(verb, &mut Signals::install()?, next, consume).await
}

/// Returns the plain bytes of a local file. The user has chosen it, so it need not be encrypted.
pub(crate) fn unpack_file(
    name: &str,
    input: impl Read + Send + 'static,
    keys: &Keys,
) -> anyhow::Result<Box<dyn Read + Send>> {
    let input = archive::unpack(name, input, keys)?;
    if input.check_encrypted(keys).is_err() {
        print_note(format_args!("warning: {name} is not encrypted, so no key authenticates it"));
    }
    Ok(Box::new(input))
}

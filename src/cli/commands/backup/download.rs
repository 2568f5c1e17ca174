//! Saves a node's streamed response, for `raftkv backup` and `raftkv export`.

use std::fs::{File, Metadata};
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, ensure};
use bytes::Bytes;
use raftkv_api_client::{Download, Endpoint, Error, responses};
use raftkv_archive as archive;
use raftkv_archive::{Access, Location, Upload};
use raftkv_replica::persist::backup::Tee;
use tokio::task::spawn_blocking;

use super::previous::Previous;
use super::transfer::{self, Input};
use crate::output::{self, CodedError, Report};

/// A shared handle on an upload, so that it can be finished after the verifier drops its input.
pub(crate) struct SharedUpload(Arc<Mutex<Upload>>);

impl Write for SharedUpload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A file that arrives in chunks.
pub(crate) trait Chunks {
    /// Returns `None` at the end. `endpoint` is the node that was asked for the file.
    async fn next(&mut self, endpoint: &Endpoint) -> anyhow::Result<Option<Bytes>>;
}

impl Chunks for Download {
    async fn next(&mut self, endpoint: &Endpoint) -> anyhow::Result<Option<Bytes>> {
        let chunk = self.chunk().await;
        chunk.with_context(|| format!("the stream from {endpoint} broke off; repeat the command"))
    }
}

/// Where a response is saved.
pub(crate) struct Destination<'a> {
    pub(crate) location: &'a Location,
    pub(crate) access: Access,
    /// Whether an existing file is replaced without a check.
    pub(crate) overwrites: bool,
}

/// Awaits `request` and writes its response to the destination, if `verify` accepts it. `verify`
/// must read all of it. `check` gets an existing file, that result and the number of received
/// bytes, and may forbid the replacement. Returns the result and the number of stored bytes.
pub(crate) async fn save<T: Send + 'static>(
    noun: &str,
    Destination { location, access, overwrites }: Destination<'_>,
    endpoint: &Endpoint,
    request: impl Future<Output = Result<impl Chunks, Error>>,
    verify: impl FnOnce(Tee<Input, SharedUpload>) -> anyhow::Result<T> + Send + 'static,
    check: fn(&Previous<'_>, &T, u64) -> anyhow::Result<()>,
) -> anyhow::Result<(T, u64)> {
    let mut signals = crate::runtime::Signals::install()?;
    let status = match location.as_path() {
        Some(_) => None,
        None => signals.interrupt(endpoint.get("/status")).await?.ok(),
    };
    let data_bytes =
        status.and_then(|it| responses::decode_status(it).used_memory_dataset).unwrap_or(0);
    let is_checked = !overwrites && location.as_path().is_none_or(|it| as_stdout(it).is_none());
    let (place, checked) = (location.clone(), (location.clone(), access.clone()));
    // Opening a named pipe waits for its reader.
    let open = spawn_blocking(move || {
        anyhow::Ok(open(&place, &access, data_bytes)?.encrypted(&access.keys)?)
    });
    let cannot_write = || format!("cannot write the {noun} to {location}");
    let upload = Arc::new(Mutex::new(signals.interrupt(open).await??.with_context(cannot_write)?));
    let mut download = signals.interrupt(request).await??;
    let next = async || download.next(endpoint).await;
    let output = SharedUpload(Arc::clone(&upload));
    let copy = move |input| verify(Tee { input, output });
    let copied = transfer::run("received", &mut signals, next, copy).await;
    let (result, bytes) = copied.with_context(|| format!("the {noun} failed"))?;
    let checking = spawn_blocking(move || {
        if is_checked && let Some(previous) = Previous::at(&checked.0, &checked.1)? {
            check(&previous, &result, bytes)?;
        }
        anyhow::Ok(result)
    });
    let result = signals.interrupt(checking).await???;
    let upload = Arc::into_inner(upload).and_then(|it| it.into_inner().ok());
    let upload = upload.expect("the verifier has returned");
    let committed = signals.interrupt(spawn_blocking(|| upload.finish())).await??;
    Ok((result, committed.with_context(cannot_write)?))
}

fn open(location: &Location, access: &Access, data_bytes: u64) -> anyhow::Result<Upload> {
    let create = |location: &Location| Ok(archive::create_object(location, access, data_bytes)?);
    let Some(path) = location.as_path() else { return create(location) };
    ensure!(!names_directory(path), "it is a directory; give a file name");
    let file = match as_stdout(path) {
        Some(stdout) => stdout,
        None if path.exists() && !path.is_file() => File::options().write(true).open(path)?,
        None if path.is_symlink() => return create(&path.canonicalize()?.into()),
        // The store would create a missing directory, which may be a missing mount.
        None => return path.with_file_name(".").metadata().map(|_| create(location))?,
    };
    ensure!(!file.is_terminal(), "it is a terminal; give a file name, or redirect the output");
    Ok(Upload::in_place(file))
}

/// Returns standard output if the path is `-`, or another name for it such as `/dev/stdout`.
fn as_stdout(path: &Path) -> Option<File> {
    let stdout = File::from(io::stdout().as_fd().try_clone_to_owned().ok()?);
    let id = |metadata: io::Result<Metadata>| metadata.ok().map(|found| (found.dev(), found.ino()));
    (path == "-" || id(stdout.metadata())? == id(path.metadata())?).then_some(stdout)
}

/// Returns whether the path is that of a directory, which need not exist.
pub(super) fn names_directory(path: &Path) -> bool {
    path != "-" && (path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/"))
}

pub(crate) fn name(location: &Location) -> String {
    match location.as_path() {
        Some(path) if path == "-" => "standard output".to_owned(),
        _ => location.to_string(),
    }
}

/// Runs a command with the destination that `argument` names, and prints its report. The report
/// goes to standard error if the destination is standard output.
pub(crate) fn run(
    argument: &Path,
    is_json: bool,
    command: impl FnOnce(Location) -> anyhow::Result<Report>,
) -> anyhow::Result<()> {
    let location = match Location::parse(argument.as_os_str()) {
        Ok(location) => location,
        Err(error) => return output::finish(is_json, Err(CodedError::usage(error).into())),
    };
    if location.as_path().is_none_or(|path| as_stdout(path).is_none()) {
        return output::finish(is_json, command(location));
    }
    let Report { text, json } = command(location)?;
    output::print_note(if is_json { json.to_string() } else { text });
    Ok(())
}

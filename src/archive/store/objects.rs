//! A store behind the `object_store` crate. Large objects move in parts of bounded size.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, Read};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use futures_util::{StreamExt, stream};
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt};

use super::policy::BRIEF_OUTAGE;
use super::runtime::{ABORT_TIMEOUT, EXITING};
use super::transport::describe;
use super::{Backend, Listing, Pending, Sink, Store, Upload};
use crate::error::Error;

const PART_BYTES_MIN: usize = 8 << 20;
const PART_BYTES_MAX: u64 = 1 << 30;
/// Cloudflare R2 needs equal-sized parts, so the part size lets this many parts hold twice the
/// expected data. S3 allows 10,000 parts, so any further parts have at least `LARGE_PART_BYTES`.
const EQUAL_PARTS: usize = 5_000;
const LARGE_PART_BYTES: usize = 128 << 20;
const RANGE_BYTES: u64 = 4 << 20;
const RANGES_AHEAD: usize = 2;
/// While a part's upload is stalled, up to this many more bytes are buffered, at a low rate.
/// Otherwise the node that streams the backup would time out and close the connection.
const BACKLOG_BYTES: usize = 24 << 20;
const BACKLOG_BYTES_PER_SECOND: f64 = 65_536.0;
/// How many leading bytes identify an object: they contain its creation time or its own key.
const START_BYTES: usize = 4 << 10;
/// Bounds a listing, in case the store keeps returning further pages.
const LISTING_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone)]
pub(super) struct Objects {
    store: Arc<dyn ObjectStore>,
    /// A client of the same store that sends one request for each object to delete.
    single: Option<Arc<dyn ObjectStore>>,
    root: Arc<str>,
    path: Path,
    part_bytes: usize,
}

impl Objects {
    pub(super) fn new(store: Arc<dyn ObjectStore>, url: &str) -> Self {
        let (root, path) = (url.into(), Path::default());
        Self { store, single: None, root, path, part_bytes: PART_BYTES_MIN }
    }

    pub(super) fn with_single_deletes(self, single: Arc<dyn ObjectStore>) -> Self {
        Self { single: Some(single), ..self }
    }

    fn child(&self, path: &str) -> Path {
        let whole = format!("{}/{path}", self.path);
        // Only `parse` keeps the special characters of a prefix as they were given.
        Path::parse(&whole).unwrap_or_else(|_| Path::from(whole))
    }

    fn request<T: Send + 'static, F: Future<Output = object_store::Result<T>> + Send + 'static>(
        &self,
        operation: &'static str,
        request: impl FnOnce(Self) -> F,
    ) -> Pending<T> {
        let (object, request) = (self.to_string(), request(self.clone()));
        Pending::spawn(async move {
            let mut exiting = EXITING.subscribe();
            let result = tokio::select! {
                result = request => result,
                _ = exiting.wait_for(|it| *it) => return Err(Error::Interrupted),
            };
            result.map_err(|error| match error {
                object_store::Error::NotFound { .. } if operation == "read" => {
                    Error::Missing { object }
                }
                error => Error::store(operation, &object, describe(&error)),
            })
        })
    }

    fn get(&self, range: Range<u64>) -> Pending<Bytes> {
        self.request("read", |it| async move {
            let (started, get) = (Instant::now(), || it.store.get_range(&it.path, range.clone()));
            match get().await {
                // Retry here: the transport does not retry a complete but malformed response.
                Err(object_store::Error::Generic { .. }) if started.elapsed() < BRIEF_OUTAGE => {
                    get().await
                }
                result => result,
            }
        })
    }
}

fn part_bytes(data_bytes: u64) -> usize {
    let fitted = data_bytes.div_ceil(EQUAL_PARTS as u64 / 2).next_multiple_of(1 << 20);
    PART_BYTES_MIN.max(fitted.min(PART_BYTES_MAX) as usize)
}

async fn delete_all(store: &dyn ObjectStore, paths: Vec<Path>) -> object_store::Result<()> {
    let mut results = store.delete_stream(stream::iter(paths).map(Ok).boxed());
    while let Some(result) = results.next().await {
        if !matches!(result, Err(object_store::Error::NotFound { .. })) {
            result?;
        }
    }
    Ok(())
}

impl fmt::Display for Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.path.as_ref().is_empty() { "" } else { "/" };
        write!(f, "{}{separator}{}", self.root, self.path)
    }
}

/// Prints only the URL, because the client's own `Debug` output could show credentials.
impl fmt::Debug for Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl Backend for Objects {
    fn join(&self, path: &str) -> Store {
        Store(Arc::new(Self { path: self.child(path), ..self.clone() }))
    }

    fn for_copy(&self, data_bytes: u64) -> Store {
        Store(Arc::new(Self { part_bytes: part_bytes(data_bytes), ..self.clone() }))
    }

    fn list(&self) -> Pending<Listing> {
        self.request("list", |it| async move {
            let pages = it.store.list_with_delimiter(Some(&it.path));
            let late = |_| object_store::Error::Generic { store: "S3", source: "timed out".into() };
            let found = tokio::time::timeout(LISTING_TIMEOUT, pages).await.map_err(late)??;
            let name = |path: &Path| path.filename().unwrap_or_default().to_owned();
            Ok(Listing {
                folders: found.common_prefixes.iter().map(name).collect(),
                objects: found.objects.iter().map(|it| (name(&it.location), it.size)).collect(),
            })
        })
    }

    fn size(&self) -> Result<Option<u64>, Error> {
        match self.request("read", |it| async move { it.store.head(&it.path).await }).wait() {
            // Some stores present a folder as an empty object.
            Ok(found) => Ok(Some(found.size).filter(|size| *size > 0)),
            Err(Error::Missing { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn read(&self, size: u64) -> Result<Box<dyn Read + Send>, Error> {
        let (object, ahead, current) = (self.clone(), VecDeque::new(), Bytes::new());
        let mut download = Download { object, unrequested: 0..size, ahead, current };
        download.request_ahead();
        Ok(Box::new(download))
    }

    fn create(&self) -> Result<Upload, Error> {
        Ok(Upload::new(Parts::new(self.clone())))
    }

    fn delete(&self, names: Vec<String>) -> Result<(), Error> {
        let paths: Vec<_> = names.iter().map(|name| self.child(name)).collect();
        if paths.is_empty() {
            return Ok(());
        }
        let request = self.request("delete from", |it| async move {
            match (delete_all(&*it.store, paths.clone()).await, it.single) {
                // Stores without DeleteObjects refuse it in many ways, so try one object alone.
                (Err(_), Some(single)) => {
                    delete_all(&*single, paths[..1].to_vec()).await?;
                    delete_all(&*single, paths[1..].to_vec()).await
                }
                (result, _) => result,
            }
        });
        request.wait()
    }
}

/// A download through range requests, with read-ahead.
struct Download {
    object: Objects,
    unrequested: Range<u64>,
    ahead: VecDeque<Pending<Bytes>>,
    current: Bytes,
}

impl Download {
    fn request_ahead(&mut self) {
        while self.ahead.len() < RANGES_AHEAD && !self.unrequested.is_empty() {
            let Range { start, end } = self.unrequested;
            let range = start..end.min(start.saturating_add(RANGE_BYTES));
            self.unrequested.start = range.end;
            self.ahead.push_back(self.object.get(range));
        }
    }
}

impl Read for Download {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.current.is_empty()
            && let Some(request) = self.ahead.pop_front()
        {
            // A later read must not continue after the missing range.
            self.current = request.wait().inspect_err(|_| self.ahead.clear())?;
            self.request_ahead();
        }
        (&mut self.current).reader().read(bytes)
    }
}

/// An upload: one request for a small object, or else parts. One part is sent while the next fills.
struct Parts {
    object: Objects,
    buffer: Vec<u8>,
    /// The first bytes of the first part.
    start: Vec<u8>,
    /// The number of parts before the buffer.
    sent: usize,
    upload: Option<Arc<tokio::sync::Mutex<Box<dyn MultipartUpload>>>>,
    in_flight: Option<Pending<()>>,
}

impl Parts {
    fn new(object: Objects) -> Self {
        let (buffer, start) = Default::default();
        Self { object, buffer, start, sent: 0, upload: None, in_flight: None }
    }

    fn part_bytes(&self) -> usize {
        self.object.part_bytes.max(if self.sent < EQUAL_PARTS { 0 } else { LARGE_PART_BYTES })
    }

    /// Returns whether the store has this object, rather than an older one of the same name.
    fn is_stored(&self, bytes: u64) -> Result<bool, Error> {
        Ok(self.object.size()? == Some(bytes)
            && self.object.get(0..START_BYTES as u64).wait()? == self.start)
    }

    fn send_part(&mut self) -> Result<(), Error> {
        self.in_flight.take().map(Pending::wait).transpose()?;
        let upload = match &self.upload {
            Some(upload) => Arc::clone(upload),
            None => {
                self.start = self.buffer[..START_BYTES].to_vec();
                let begin = |it: Objects| async move { it.store.put_multipart(&it.path).await };
                let upload = self.object.request("write", begin).wait()?;
                Arc::clone(self.upload.insert(Arc::new(upload.into())))
            }
        };
        let rest = self.buffer.split_off(self.part_bytes().min(self.buffer.len()));
        let part = std::mem::replace(&mut self.buffer, rest).into();
        let send = |_| async move { upload.lock().await.put_part(part).await };
        self.in_flight = Some(self.object.request("write", send));
        self.sent += 1;
        Ok(())
    }
}

impl Sink for Parts {
    fn append(&mut self, bytes: &[u8]) -> Result<(), Error> {
        for bytes in bytes.chunks(1 << 20) {
            self.buffer.extend_from_slice(bytes);
            while self.buffer.len() > self.part_bytes() {
                let has_space = self.buffer.len() < self.part_bytes() + BACKLOG_BYTES;
                if let Some(part) = self.in_flight.as_ref().filter(|_| has_space) {
                    let pause =
                        Duration::from_secs_f64(bytes.len() as f64 / BACKLOG_BYTES_PER_SECOND);
                    let Some(result) = part.wait_at_most(pause) else { break };
                    self.in_flight = None;
                    result?;
                }
                self.send_part()?;
            }
        }
        Ok(())
    }

    fn commit(mut self: Box<Self>, bytes: u64) -> Result<u64, Error> {
        let Some(upload) = self.upload.clone() else {
            let whole = std::mem::take(&mut self.buffer).into();
            let put = |it: Objects| async move { it.store.put(&it.path, whole).await };
            return self.object.request("write", put).wait().map(|_| bytes);
        };
        while !self.buffer.is_empty() {
            self.send_part()?;
        }
        self.in_flight.take().map(Pending::wait).transpose()?;
        let complete = |_| async move { upload.lock().await.complete().await };
        // If a response was lost, the repeated request finds the upload gone.
        if let Err(error) = self.object.request("write", complete).wait()
            && !(error.to_string().contains("NoSuchUpload") && self.is_stored(bytes)?)
        {
            return Err(error);
        }
        self.upload = None;
        Ok(bytes)
    }
}

/// Aborts an unfinished upload. The store would otherwise keep its parts, and charge for them.
impl Drop for Parts {
    fn drop(&mut self) {
        self.in_flight = None;
        if let Some(upload) = self.upload.take() {
            let abort = async move { Ok(upload.lock().await.abort().await) };
            Pending::spawn(abort).detach_after(ABORT_TIMEOUT);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_parts_hold_twice_the_expected_data() {
        for data_bytes in [0, 39 << 30, 100 << 30, 2 << 40] {
            assert!((part_bytes(data_bytes) * EQUAL_PARTS) as u64 >= 2 * data_bytes);
        }
        assert_eq!(part_bytes(10 << 30), PART_BYTES_MIN);
    }

    #[test]
    fn object_that_outgrows_its_estimate_gets_larger_parts() {
        let object = Objects::new(Arc::new(object_store::memory::InMemory::new()), "store:");
        let object = Objects { path: "base".into(), ..object };
        let (mut parts, bytes) = (Parts::new(object.clone()), 3 * PART_BYTES_MIN);
        parts.sent = EQUAL_PARTS - 1;
        parts.append(&vec![7; bytes]).unwrap();
        assert_eq!((parts.sent, parts.buffer.len()), (EQUAL_PARTS, 2 * PART_BYTES_MIN));
        Box::new(parts).commit(bytes as u64).unwrap();
        assert_eq!(object.size().unwrap(), Some(bytes as u64));
    }

    #[test]
    fn upload_takes_bytes_while_a_part_is_delayed() {
        let mut parts =
            Parts::new(Objects::new(Arc::new(object_store::memory::InMemory::new()), ""));
        parts.in_flight = Some(Pending::spawn(std::future::pending()));
        parts.append(&vec![7; PART_BYTES_MIN + 1]).unwrap();
    }
}

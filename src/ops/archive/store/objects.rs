//! A store behind the `object_store` crate. Large objects move in parts of bounded size.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, Read};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::{StreamExt, stream};
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt};

use super::{Backend, Listing, Pending, Sink, Store, Upload};
use crate::archive::error::Error;

const PART_BYTES: usize = 8 << 20;
/// S3 takes at most 10,000 parts, so those after the first half are larger. That allows 664 GiB.
const SMALL_PARTS: usize = 5_000;
const LARGE_PART_BYTES: usize = 128 << 20;
const RANGE_BYTES: u64 = 4 << 20;
const RANGES_AHEAD: usize = 2;
const RANGE_ATTEMPTS: usize = 3;
/// The limit for a request with its retries, or for all pages of a listing.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);
const REASON_CHARS_MAX: usize = 500;

#[derive(Clone)]
pub(super) struct Objects {
    store: Arc<dyn ObjectStore>,
    root: Arc<str>,
    path: Path,
}

impl Objects {
    pub(super) fn new(store: Arc<dyn ObjectStore>, url: &str) -> Self {
        Self { store, root: url.into(), path: Path::default() }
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
            match tokio::time::timeout(REQUEST_TIMEOUT, request).await {
                Ok(Ok(answer)) => Ok(answer),
                Ok(Err(object_store::Error::NotFound { .. })) if operation == "read" => {
                    Err(Error::Missing { object })
                }
                Ok(Err(error)) => Err(Error::store(operation, &object, describe(&error))),
                Err(_) => Err(Error::store(operation, &object, "timed out")),
            }
        })
    }

    fn get(&self, range: Range<u64>) -> Pending<Bytes> {
        self.request("read", |it| async move { it.store.get_range(&it.path, range).await })
    }
}

/// Returns an error in one line. Of a response it keeps only the code and the message, because the
/// rest may repeat the request's credentials.
fn describe(error: &object_store::Error) -> String {
    let whole = error.to_string();
    let element = |name: &str| {
        let (_, rest) = whole.split_once(&format!("<{name}>"))?;
        rest.split('<').next()
    };
    let mut text = whole.split('<').next().unwrap_or_default().to_owned();
    if let Some(code) = element("Code") {
        text = format!("the store answers {code}: {}", element("Message").unwrap_or_default());
    } else if let Some(cause) =
        std::iter::successors(Some(error as &dyn std::error::Error), |it| it.source()).last()
        && !whole.contains(&cause.to_string())
    {
        text = format!("{text}: {cause}");
    }
    let words = text.split(|it: char| it.is_whitespace() || it.is_control());
    let line = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
    line.chars().take(REASON_CHARS_MAX).collect()
}

impl fmt::Display for Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.path.as_ref().is_empty() { "" } else { "/" };
        write!(f, "{}{separator}{}", self.root, self.path)
    }
}

/// The client's own form could show credentials.
impl fmt::Debug for Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl Backend for Objects {
    fn join(&self, path: &str) -> Store {
        Store(Arc::new(Self { path: self.child(path), ..self.clone() }))
    }

    fn list(&self) -> Pending<Listing> {
        self.request("list", |it| async move {
            let found = it.store.list_with_delimiter(Some(&it.path)).await?;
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
        let object = self.clone();
        Ok(Upload::new(Parts {
            object,
            buffer: Vec::new(),
            sent: 0,
            upload: None,
            in_flight: None,
        }))
    }

    fn delete(&self, names: Vec<String>) -> Result<(), Error> {
        let paths: Vec<_> = names.iter().map(|name| Ok(self.child(name))).collect();
        if paths.is_empty() {
            return Ok(());
        }
        let request = self.request("delete from", |it| async move {
            let mut results = it.store.delete_stream(stream::iter(paths).boxed());
            while let Some(result) = results.next().await {
                if !matches!(result, Err(object_store::Error::NotFound { .. })) {
                    result?;
                }
            }
            Ok(())
        });
        request.wait()
    }
}

/// A download in ranges. After a failure it resumes with the range that failed.
struct Download {
    object: Objects,
    unrequested: Range<u64>,
    ahead: VecDeque<(Range<u64>, Pending<Bytes>)>,
    current: Bytes,
}

impl Download {
    fn request_ahead(&mut self) {
        while self.ahead.len() < RANGES_AHEAD && !self.unrequested.is_empty() {
            let Range { start, end } = self.unrequested;
            let range = start..end.min(start.saturating_add(RANGE_BYTES));
            self.unrequested.start = range.end;
            self.ahead.push_back((range.clone(), self.object.get(range)));
        }
    }
}

impl Read for Download {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.current.is_empty()
            && let Some((range, request)) = self.ahead.pop_front()
        {
            let mut result = request.wait();
            for _ in 1..RANGE_ATTEMPTS {
                if matches!(result, Err(Error::Store { .. })) {
                    result = self.object.get(range.clone()).wait();
                }
            }
            // A later read must not continue after the missing range.
            self.current = result.inspect_err(|_| self.ahead.clear())?;
            self.request_ahead();
        }
        (&mut self.current).reader().read(bytes)
    }
}

/// An upload: one request for a small object, or else parts. One part is sent while the next fills.
struct Parts {
    object: Objects,
    buffer: Vec<u8>,
    /// The number of parts before the buffer.
    sent: usize,
    upload: Option<Arc<tokio::sync::Mutex<Box<dyn MultipartUpload>>>>,
    in_flight: Option<Pending<()>>,
}

impl Parts {
    /// Returns how many more bytes the current part takes.
    fn free_bytes(&self) -> usize {
        (if self.sent < SMALL_PARTS { PART_BYTES } else { LARGE_PART_BYTES }) - self.buffer.len()
    }

    fn send_part(&mut self) -> Result<(), Error> {
        self.in_flight.take().map(Pending::wait).transpose()?;
        let upload = match &self.upload {
            Some(upload) => Arc::clone(upload),
            None => {
                let begin = |it: Objects| async move { it.store.put_multipart(&it.path).await };
                let upload = self.object.request("write", begin).wait()?;
                Arc::clone(self.upload.insert(Arc::new(upload.into())))
            }
        };
        let part = std::mem::take(&mut self.buffer).into();
        let send = |_| async move { upload.lock().await.put_part(part).await };
        self.in_flight = Some(self.object.request("write", send));
        self.sent += 1;
        Ok(())
    }
}

impl Sink for Parts {
    fn append(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        while !bytes.is_empty() {
            if self.free_bytes() == 0 {
                self.send_part()?;
            }
            let (now, later) = bytes.split_at(bytes.len().min(self.free_bytes()));
            self.buffer.extend_from_slice(now);
            bytes = later;
        }
        Ok(())
    }

    fn commit(mut self: Box<Self>) -> Result<(), Error> {
        let Some(upload) = self.upload.clone() else {
            let whole = std::mem::take(&mut self.buffer).into();
            let put = |it: Objects| async move { it.store.put(&it.path, whole).await };
            return self.object.request("write", put).wait().map(drop);
        };
        self.send_part()?;
        self.in_flight.take().map(Pending::wait).transpose()?;
        let complete = |_| async move { upload.lock().await.complete().await };
        self.object.request("write", complete).wait()?;
        self.upload = None;
        Ok(())
    }
}

/// The store keeps the parts of an unfinished upload, and charges for them.
impl Drop for Parts {
    fn drop(&mut self) {
        self.in_flight = None;
        if let Some(upload) = self.upload.take() {
            let abort = |_| async move { upload.lock().await.abort().await };
            self.object.request("abort", abort).wait_at_most(ABORT_TIMEOUT);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_parts_are_larger() {
        let object = Objects::new(Arc::new(object_store::memory::InMemory::new()), "store:");
        let (object, sent) = (Objects { path: "base".into(), ..object }, SMALL_PARTS - 1);
        let mut parts = Parts { object, buffer: Vec::new(), sent, upload: None, in_flight: None };
        parts.append(&vec![7; 3 * PART_BYTES]).unwrap();
        assert_eq!((parts.sent, parts.buffer.len()), (SMALL_PARTS, 2 * PART_BYTES));
        let object = parts.object.clone();
        Box::new(parts).commit().unwrap();
        assert_eq!(object.size().unwrap(), Some(3 * PART_BYTES as u64));
    }

    #[test]
    fn error_omits_the_request_that_a_response_repeats() {
        let body = "403: <?xml?>\n<Error><Code>SignatureDoesNotMatch</Code><Message>Check the\nkey\
                    </Message><CanonicalRequest>x-amz-security-token:secret</CanonicalRequest>";
        let error = object_store::Error::Generic { store: "S3", source: body.into() };
        assert_eq!(describe(&error), "the store answers SignatureDoesNotMatch: Check the key");
    }
}

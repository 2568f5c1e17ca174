//! The HTTP layer of the S3 client: signs each request, watches its progress, and repeats it as
//! the policy says. Objects are immutable, so any request can be repeated.

use std::convert::Infallible;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures_util::stream;
use http_body_util::BodyExt;
use hyper::header::{CONTENT_LENGTH, RANGE};
use hyper::http::response::Parts;
use hyper::{Method, Request, Response, StatusCode};
use md5::{Digest, Md5};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use raftkv_support::task::BoxFuture;
use tokio::sync::watch;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::lookup::Lookups;
use super::policy::{BRIEF_OUTAGE, Outage, is_transient, stall_timeout};

/// Request bodies are sent in frames of this size, so that upload progress can be measured.
const FRAME_BYTES: usize = 16 << 10;
/// Response size limit: several times the largest range request or listing page.
const RESPONSE_BYTES_MAX: usize = 32 << 20;
/// The host names that one request may need: those of the credentials and of the store.
const LOOKUPS_MAX: u32 = 2;
const REASON_CHARS_MAX: usize = 500;

type Cause = dyn std::error::Error + 'static;

/// The store's reachability, shared by all requests that use the same S3 settings.
#[derive(Debug, Default)]
pub struct Reachability {
    first_failure: OnceLock<Instant>,
    has_answered: AtomicBool,
    /// The error text of a request that is being retried. It is dropped when that request ends.
    outage: Mutex<Weak<String>>,
}

impl Reachability {
    pub(super) fn outage(&self) -> Option<Arc<String>> {
        self.outage.lock().unwrap_or_else(PoisonError::into_inner).upgrade()
    }
}

#[derive(Debug)]
pub(super) struct Transport {
    pub(super) client: reqwest::Client,
    pub(super) credentials: AwsCredentialProvider,
    pub(super) lookups: Lookups,
    pub(super) region: String,
    pub(super) contact: Arc<Reachability>,
    pub(super) is_on_node: bool,
}

/// The received part of a range, which the next attempt continues.
#[derive(Default)]
struct Received {
    head: Option<Parts>,
    bytes: Vec<u8>,
}

impl HttpService for Transport {
    fn call<'a: 'f, 'f>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'f, Result<HttpResponse, HttpError>> {
        Box::pin(async move {
            match self.send(request).await {
                Ok(response) => Ok(response.map(Into::into)),
                Err(error) => Err(HttpError::new_boxed(HttpErrorKind::Unknown, error.into())),
            }
        })
    }
}

impl Transport {
    /// Repeats a request until it has a final response, or the policy gives up.
    async fn send(&self, request: HttpRequest) -> anyhow::Result<Response<Vec<u8>>> {
        let request = with_checksum(request).await?;
        let is_transfer = request.headers().contains_key(RANGE)
            || request.uri().query().is_some_and(|query| query.contains("uploadId="));
        let caller_retries = self.is_on_node && !is_transfer;
        let (mut received, mut stalls, mut lookups) = (Received::default(), 0, 0);
        let (mut failed_at, mut retries, mut notice) = (None, 0, None);
        loop {
            let kept_bytes = received.bytes.len();
            let result = self.attempt(&request, &mut received, stalls).await;
            let Some(cause) = transient_cause(request.method(), &result) else { return result };
            if result.is_err() && lookups < LOOKUPS_MAX && self.lookups.finish().await {
                lookups += 1;
                continue;
            }
            stalls += u32::from(result.as_ref().is_err_and(anyhow::Error::is::<Elapsed>));
            if received.bytes.len() > kept_bytes {
                (failed_at, retries, notice) = (None, 0, None);
            }
            let elapsed = failed_at.get_or_insert_with(Instant::now).elapsed();
            let has_answered = self.contact.has_answered.load(Relaxed);
            let first_failure = self.contact.first_failure.get_or_init(Instant::now);
            let unanswered = (!has_answered).then(|| first_failure.elapsed());
            let outage = Outage { retries, elapsed, unanswered, caller_retries };
            let jitter = RandomState::new().hash_one(retries) as u8;
            let Some(pause) = outage.backoff(jitter) else { return result };
            if notice.is_none() && (elapsed + pause >= BRIEF_OUTAGE || stalls > 0) {
                notice = Some(self.contact.outage().unwrap_or_else(|| self.announce(cause)));
            }
            sleep(pause).await;
            retries += 1;
        }
    }

    /// Logs an outage. `Reachability::outage` reports it until the returned text is dropped.
    fn announce(&self, cause: String) -> Arc<String> {
        let text = Arc::new(format!("an S3 request has failed, and is being retried: {cause}"));
        match self.is_on_node {
            true => warn!("{text}"),
            false => drop(writeln!(io::stderr(), "warning: {text}")),
        }
        *self.contact.outage.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(&text);
        text
    }

    async fn attempt(
        &self,
        request: &HttpRequest,
        received: &mut Received,
        stalls: u32,
    ) -> anyhow::Result<Response<Vec<u8>>> {
        let mut request = request.clone();
        let rest = range_after(&request, received.bytes.len());
        if let Some(rest) = &rest {
            request.headers_mut().insert(RANGE, rest.parse()?);
        }
        // Signatures and credentials expire, so each attempt has its own.
        let credential = self.credentials.get_credential().await?;
        AwsAuthorizer::new(&credential, "s3", &self.region).try_authorize(&mut request, None)?;
        let (progress, sent) = watch::channel(0);
        let request = request.map(|body| match body.as_bytes().filter(|it| !it.is_empty()) {
            Some(bytes) => in_frames(bytes.clone(), progress),
            None => Bytes::new().into(),
        });
        let response =
            until_stalled(self.client.execute(request.try_into()?), sent, stalls).await?;
        let response = response.map_err(reqwest::Error::without_url)?;
        self.contact.has_answered.store(true, Relaxed);

        let (head, mut body) = Response::<reqwest::Body>::from(response).into_parts();
        let mut whole = Received::default();
        let is_range = rest.is_some() && head.status == StatusCode::PARTIAL_CONTENT;
        let received = if is_range { received } else { &mut whole };
        let head = received.head.get_or_insert(head).clone();
        let limit = stall_timeout(0, Duration::ZERO, stalls);
        while let Some(frame) = within(limit, body.frame()).await? {
            let bytes = frame?.into_data().unwrap_or_default();
            let total = received.bytes.len() + bytes.len();
            anyhow::ensure!(total <= RESPONSE_BYTES_MAX, "the response is too large");
            received.bytes.extend_from_slice(&bytes);
        }
        Ok(Response::from_parts(head, std::mem::take(received).bytes))
    }
}

/// Joins the body into one buffer. An upload gets `Content-MD5`, which Object Lock requires, and
/// which more stores accept than the `x-amz-checksum` headers.
async fn with_checksum(request: HttpRequest) -> anyhow::Result<HttpRequest> {
    let (mut head, body) = request.into_parts();
    let body = body.collect().await?.to_bytes();
    if head.method == Method::PUT {
        head.headers.insert("content-md5", BASE64_STANDARD.encode(Md5::digest(&body)).parse()?);
    }
    if !body.is_empty() {
        head.headers.insert(CONTENT_LENGTH, body.len().into());
    }
    Ok(Request::from_parts(head, body.into()))
}

/// Returns the request's `Range` header, with the start advanced by `skipped` bytes.
fn range_after(request: &HttpRequest, skipped: usize) -> Option<String> {
    let range = request.headers().get(RANGE)?.to_str().ok()?;
    let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
    Some(format!("bytes={}-{last}", first.parse::<u64>().ok()?.checked_add(skipped as u64)?))
}

/// Returns a body that reports how many of its bytes the connection has taken.
fn in_frames(bytes: Bytes, progress: watch::Sender<u64>) -> reqwest::Body {
    let frames = (0..bytes.len()).step_by(FRAME_BYTES).map(move |start| {
        let end = bytes.len().min(start + FRAME_BYTES);
        progress.send_replace(end as u64);
        Ok::<_, Infallible>(bytes.slice(start..end))
    });
    reqwest::Body::wrap_stream(stream::iter(frames))
}

/// Awaits a response for as long as the number of sent bytes grows.
async fn until_stalled<T>(
    response: impl Future<Output = T>,
    mut sent: watch::Receiver<u64>,
    stalls: u32,
) -> anyhow::Result<T> {
    let (started, mut response) = (Instant::now(), std::pin::pin!(response));
    loop {
        let limit = stall_timeout(*sent.borrow_and_update(), started.elapsed(), stalls);
        tokio::select! {
            result = within(limit, &mut response) => return result,
            Ok(()) = sent.changed() => {}
        }
    }
}

async fn within<T>(limit: Duration, step: impl Future<Output = T>) -> anyhow::Result<T> {
    let stalled = || format!("timed out after {} s without progress", limit.as_secs());
    anyhow::Context::with_context(timeout(limit, step).await, stalled)
}

/// Describes the failure of an attempt, if another attempt may succeed.
fn transient_cause(method: &Method, result: &anyhow::Result<Response<Vec<u8>>>) -> Option<String> {
    match result {
        Err(error) => (!error.chain().any(is_certificate_error)).then(|| describe(error.as_ref())),
        Ok(response) if response.status().is_success() && method != Method::POST => None,
        Ok(response) => {
            let (status, body) = (response.status(), String::from_utf8_lossy(response.body()));
            let is_repeated = is_transient(status.as_u16(), element(&body, "Code"));
            is_repeated.then(|| describe(&io::Error::other(format!("{status} {body}"))))
        }
    }
}

fn is_certificate_error(error: &Cause) -> bool {
    // `source` skips the error that an I/O error wraps.
    let inner = error.downcast_ref().and_then(io::Error::get_ref);
    matches!(error.downcast_ref(), Some(rustls::Error::InvalidCertificate(_)))
        || inner.is_some_and(|inner| is_certificate_error(inner))
}

fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    xml.split_once(&format!("<{name}>"))?.1.split('<').next()
}

/// Returns an error in one line. Of a response it keeps only the code and the message, because the
/// rest may repeat the request's credentials.
pub(super) fn describe(error: &Cause) -> String {
    let whole = error.to_string();
    let mut text = whole.split('<').next().unwrap_or_default().to_owned();
    if let Some(code) = element(&whole, "Code") {
        let message = element(&whole, "Message").unwrap_or_default();
        text = format!("the store answers {code}: {message}");
    } else if let Some(cause) = std::iter::successors(Some(error), |it| it.source()).last()
        && !whole.contains(&cause.to_string())
        && !cause.is::<Elapsed>()
    {
        text = format!("{text}: {cause}");
    }
    let words = text.split(|it: char| it.is_whitespace() || it.is_control());
    let line = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
    line.chars().take(REASON_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn upload_times_out_only_without_progress() {
        let (progress, sent) = watch::channel(0);
        let mut body = in_frames(vec![0; 8 << 20].into(), progress);
        let slow_link = async {
            while body.frame().await.is_some() {
                sleep(Duration::from_secs(10)).await;
            }
        };
        until_stalled(slow_link, sent.clone(), 0).await.unwrap();
        let error = until_stalled(std::future::pending::<()>(), sent, 0).await.unwrap_err();
        assert!(error.is::<Elapsed>());
        assert_eq!(describe(error.as_ref()), "timed out after 60 s without progress");
    }

    #[test]
    fn error_omits_the_request_that_a_response_repeats() {
        let body = "403: <?xml?>\n<Error><Code>SignatureDoesNotMatch</Code><Message>Check the\nkey\
                    </Message><CanonicalRequest>x-amz-security-token:secret</CanonicalRequest>";
        let error = object_store::Error::Generic { store: "S3", source: body.into() };
        assert_eq!(describe(&error), "the store answers SignatureDoesNotMatch: Check the key");
    }
}

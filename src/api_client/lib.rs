//! Client of a node's HTTP API, for the command line and for joining a cluster.
//!
//! Only `retry` repeats a call. Every wait and every buffer is bounded.

#![allow(missing_docs, reason = "most items are public only for the crates above this one")]

mod access;
mod connection;
mod error;
pub mod responses;
pub mod retry;
pub mod shards;

use std::fmt;
use std::io::{self, ErrorKind};
use std::str::FromStr;
use std::time::Duration;

use anyhow::anyhow;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::HeaderValue;
use hyper::{Method, Request, Response, StatusCode, Uri, header};
use hyper_util::rt::TokioIo;
use raftkv_frontends::access::TOKEN_HEADER;
use raftkv_storage::keyspace::slots::Shard;
use raftkv_support::resolver;
use raftkv_support::task::BoxFuture;
use raftkv_support::tls::{Stream, explain_io};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::timeout;

pub use access::{Access, Trust};
pub use connection::Connection;
pub use error::{Error, ErrorCode, printable};

use raftkv_config::addresses::{parse_endpoint, with_https};
use raftkv_tls::client;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// For routes that do not wait for a leader.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than a node takes to answer that an outcome is unknown.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const JSON_BYTES_MAX: usize = 1 << 20;

/// The HTTP address of a node, parsed from a URL or `HOST:PORT`, and the means to call it.
#[derive(Clone, Debug)]
pub struct Endpoint {
    uri: Uri,
    has_scheme: bool,
    access: Access,
    node_token: Option<HeaderValue>,
    /// The shard that the requests are for. A node of another shard refuses them.
    shard: Option<Shard>,
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let uri = parse_endpoint(text)?.parse::<Uri>().map_err(|error| error.to_string())?;
        Ok(Self {
            uri,
            has_scheme: text.contains("://"),
            access: Access::default(),
            node_token: None,
            shard: None,
        })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.uri.to_string().trim_end_matches('/'))
    }
}

impl Endpoint {
    /// Sets the credentials and TLS settings. With the latter, a missing scheme means `https`.
    pub fn with_access(mut self, access: Access) -> Self {
        let url = with_https(&self.uri.to_string(), !self.has_scheme && access.trust.is_some());
        self.uri = url.parse().expect("another scheme keeps a URL valid");
        Self { access, ..self }
    }

    /// Sends a node token with each request. A redirect drops it.
    pub fn with_node_token(self, token: &str) -> Self {
        let mut node_token = HeaderValue::from_str(token).ok();
        node_token.iter_mut().for_each(|value| value.set_sensitive(true));
        Self { node_token, ..self }
    }

    /// Returns the target of a redirect. It never leads from TLS to plaintext: a node that is being
    /// moved to TLS advertises `http` and accepts both.
    pub fn redirect(&self, url: &str) -> Option<Self> {
        let url = with_https(&parse_endpoint(url).ok()?, self.uses_tls());
        let target = url.parse::<Self>().ok()?.with_access(self.access.clone());
        Some(Self { shard: self.shard, ..target })
    }

    fn uses_tls(&self) -> bool {
        self.uri.scheme_str() == Some("https")
    }

    /// Reads a status route.
    pub fn get<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Value, Error>> {
        Box::pin(async move {
            let response = self.send(Method::GET, path, Bytes::new(), STATUS_TIMEOUT).await?;
            self.read_json(response).await
        })
    }

    /// Sends an administrative request. `Value::Null` sends no body.
    pub fn post<'a>(
        &'a self,
        path: &'a str,
        body: &'a Value,
    ) -> BoxFuture<'a, Result<Value, Error>> {
        Box::pin(async move {
            let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
            let response = self.send(Method::POST, path, body, REQUEST_TIMEOUT).await?;
            self.read_json(response).await
        })
    }

    /// Starts a GET whose response is streamed.
    pub async fn download(&self, path: &str) -> Result<Download, Error> {
        let response = self.send(Method::GET, path, Bytes::new(), REQUEST_TIMEOUT).await?;
        Ok(Download(response.into_body()))
    }

    /// Gives a `call` to this node a time limit that begins after the lookup of its host name. The
    /// resolver keeps the result of a slow lookup for the call.
    pub async fn limit<T>(
        &self,
        limit: Duration,
        call: impl Future<Output = T>,
    ) -> Result<T, tokio::time::error::Elapsed> {
        // The call reports a failed lookup.
        drop(resolver::resolve(self.uri.host().unwrap_or_default(), 0).await);
        timeout(limit, call).await
    }

    /// Opens a TCP connection to the node.
    pub fn connect(&self) -> BoxFuture<'_, Result<TcpStream, Error>> {
        Box::pin(async move {
            let host = self.uri.host().unwrap_or_default();
            let port = self.uri.port_u16().unwrap_or(if self.uses_tls() { 443 } else { 80 });
            resolver::connect(host, port, CONNECT_TIMEOUT).await.map_err(|cause| {
                let cause = anyhow::Error::from(cause);
                let cause = match self.uri.port_u16() {
                    Some(_) => cause,
                    None => cause.context(format!("tried port {port}; a node's default is 8001")),
                };
                Error::Connect { node: self.to_string(), cause }
            })
        })
    }

    /// Opens a connection, with TLS for an `https` URL.
    async fn open(&self) -> Result<Stream, Error> {
        if !self.uses_tls() {
            return self.connect().await.map(Stream::plain);
        }
        let node = self.to_string();
        let Some(config) = self.access.tls() else {
            let cause = "give the CA's certificate with --cacert (--tls-ca-cert-file)".to_owned();
            return Err(Error::Tls { node, cause });
        };
        let socket = self.connect().await?;
        let handshake = client::connect(config, self.uri.host().unwrap_or_default(), socket);
        within(CONNECT_TIMEOUT, async { Ok(handshake.await?) }).await.map_err(|cause| {
            match cause.downcast_ref().and_then(explain_io) {
                Some(cause) => Error::Tls { node, cause },
                None => Error::Connect { node, cause: cause.context("no TLS handshake") },
            }
        })
    }

    /// In TLS 1.3, a client learns that its certificate was refused only when it reads the answer.
    fn failed_exchange(&self, cause: anyhow::Error) -> Error {
        match cause.chain().find_map(|error| error.downcast_ref::<io::Error>()) {
            Some(error) if error.kind() == ErrorKind::PermissionDenied => {
                Error::Tls { node: self.to_string(), cause: error.to_string() }
            }
            _ => self.no_answer(cause),
        }
    }

    /// Sends another client's request, without this endpoint's credentials. Any status is a result.
    pub async fn relay(&self, request: Request<Bytes>) -> Result<Response<Incoming>, Error> {
        self.exchange(request, REQUEST_TIMEOUT).await
    }

    async fn exchange(
        &self,
        mut request: Request<Bytes>,
        time_limit: Duration,
    ) -> Result<Response<Incoming>, Error> {
        let stream = TokioIo::new(self.open().await?);
        let exchange = async {
            self.set_host(&mut request)?;
            let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
            tokio::spawn(connection);
            Ok(sender.send_request(request.map(Full::new)).await?)
        };
        within(time_limit, exchange).await.map_err(|it| self.failed_exchange(it))
    }

    fn set_host(&self, request: &mut Request<Bytes>) -> anyhow::Result<()> {
        let host = self.uri.authority().map_or("", |host| host.as_str());
        request.headers_mut().insert(header::HOST, host.parse()?);
        Ok(())
    }

    /// Returns the response if its status is 200.
    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        time_limit: Duration,
    ) -> Result<Response<Incoming>, Error> {
        let request = self.request(method, path, "application/json", body)?;
        match self.check_status(self.exchange(request, time_limit).await?).await {
            Err(Error::TooOld { node }) if self.lacks_api().await => Err(self.not_the_api(&node)),
            result => result,
        }
    }

    /// Returns whether a route that every release has is missing too.
    async fn lacks_api(&self) -> bool {
        let request = self.request(Method::GET, "/status", "application/json", Bytes::new());
        let Ok(request) = request else { return false };
        let response = self.exchange(request, STATUS_TIMEOUT).await;
        response.is_ok_and(|response| response.status() == StatusCode::NOT_FOUND)
    }

    fn not_the_api(&self, node: &str) -> Error {
        let advice = match self.uri.path() {
            "/" => "for 'raftkv dev', use a node's HTTP port instead of the console's".to_owned(),
            path => format!("remove the path {path}"),
        };
        Error::Response {
            status: StatusCode::NOT_FOUND,
            code: "unknown_route".to_owned(),
            message: format!("{node} is not the address of a node's HTTP API; {advice}"),
            leader: None,
            token_file: None,
        }
    }

    fn request(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        body: Bytes,
    ) -> Result<Request<Bytes>, Error> {
        let shard = self.shard_parameter(path);
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}{shard}", self.uri.path().trim_end_matches('/')))
            .header(header::CONTENT_TYPE, content_type)
            .body(body)
            .map_err(|cause| Error::Connect { node: self.to_string(), cause: cause.into() })?;
        let authorization = self.access.authorization();
        request.headers_mut().extend(authorization.map(|it| (header::AUTHORIZATION, it)));
        if let Some(token) = &self.node_token {
            request.headers_mut().insert(TOKEN_HEADER, token.clone());
        }
        Ok(request)
    }

    async fn check_status(
        &self,
        response: Response<Incoming>,
    ) -> Result<Response<Incoming>, Error> {
        match response.status() {
            StatusCode::OK => Ok(response),
            status => {
                let body = self.read_json(response).await?;
                let mut error = Error::from_response(self.to_string(), status, &body);
                if let Error::Response { code, message, .. } = &mut error
                    && let Some(advice) = self.access.advice(code)
                {
                    *message += &format!("; {advice}");
                }
                Err(error)
            }
        }
    }

    async fn read_json(&self, response: Response<Incoming>) -> Result<Value, Error> {
        let (head, body) = response.into_parts();
        let read = async {
            let body = Limited::new(body, JSON_BYTES_MAX).collect().await;
            let body = body.map_err(anyhow::Error::from_boxed)?.to_bytes();
            let object = serde_json::from_slice(&body).ok().filter(Value::is_object);
            object.ok_or_else(|| anyhow!("status {} without a JSON object", head.status))
        };
        within(STATUS_TIMEOUT, read).await.map_err(|cause| self.no_answer(cause))
    }

    /// Returns the error for a missing or malformed answer.
    pub fn no_answer(&self, cause: anyhow::Error) -> Error {
        Error::NoAnswer { node: self.to_string(), cause }
    }
}

/// A response body that is still arriving.
#[derive(Debug)]
pub struct Download(Incoming);

impl Download {
    /// Returns the next bytes, or `None` at the end. Fails if the stream breaks or stalls.
    pub async fn chunk(&mut self) -> anyhow::Result<Option<Bytes>> {
        let frame =
            within(REQUEST_TIMEOUT, async { Ok(self.0.frame().await.transpose()?) }).await?;
        Ok(frame.and_then(|frame| frame.into_data().ok()))
    }
}

async fn within<T>(
    limit: Duration,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    timeout(limit, work).await.unwrap_or_else(|_| Err(anyhow!("timed out after {limit:?}")))
}

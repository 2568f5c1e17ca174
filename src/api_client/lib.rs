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
use std::str::FromStr;
use std::time::Duration;

use anyhow::anyhow;
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::header::HeaderValue;
use hyper::{Method, Request, Response, StatusCode, Uri, header};
use raftkv_frontends::access::TOKEN_HEADER;
use raftkv_storage::keyspace::slots::Shard;
use raftkv_support::resolver;
use raftkv_support::task::BoxFuture;
use reqwest::Body;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::timeout;

pub use access::{Access, Trust};
pub use connection::Connection;
pub use error::{Error, ErrorCode, printable};

use raftkv_config::addresses::{parse_endpoint, with_https};

/// Includes the TLS handshake, but not the lookup of the host name.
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

    fn host(&self) -> &str {
        self.uri.host().unwrap_or_default()
    }

    fn port(&self) -> u16 {
        self.uri.port_u16().unwrap_or(if self.uses_tls() { 443 } else { 80 })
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
        drop(resolver::resolve(self.host(), 0).await);
        timeout(limit, call).await
    }

    /// Opens a TCP connection to the node.
    pub fn connect(&self) -> BoxFuture<'_, Result<TcpStream, Error>> {
        Box::pin(async move {
            let socket = resolver::connect(self.host(), self.port(), CONNECT_TIMEOUT).await;
            socket.map_err(|cause| self.cannot_connect(cause.into()))
        })
    }

    fn cannot_connect(&self, cause: anyhow::Error) -> Error {
        let cause = match self.uri.port_u16() {
            Some(_) => cause,
            None => cause.context(format!("tried port {}; a node's default is 8001", self.port())),
        };
        Error::Connect { node: self.to_string(), cause }
    }

    /// Sends another client's request, without this endpoint's credentials. Any status is a result.
    pub async fn relay(&self, request: Request<Bytes>) -> Result<Response<Body>, Error> {
        self.exchange(request, REQUEST_TIMEOUT).await
    }

    /// Sends a request on a connection of its own.
    async fn exchange(
        &self,
        request: Request<Bytes>,
        time_limit: Duration,
    ) -> Result<Response<Body>, Error> {
        Box::pin(Connection::new(self.clone()).exchange(request, time_limit)).await
    }

    /// Returns the response if its status is 200.
    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        time_limit: Duration,
    ) -> Result<Response<Body>, Error> {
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

    async fn check_status(&self, response: Response<Body>) -> Result<Response<Body>, Error> {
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

    async fn read_json(&self, response: Response<Body>) -> Result<Value, Error> {
        let (head, body) = response.into_parts();
        let body = read_body(body, JSON_BYTES_MAX, STATUS_TIMEOUT).await;
        let body = body.map_err(|cause| self.no_answer(cause))?;
        let object = serde_json::from_slice(&body).ok().filter(Value::is_object);
        object
            .ok_or_else(|| self.no_answer(anyhow!("status {} without a JSON object", head.status)))
    }

    /// Returns the error for a missing or malformed answer.
    pub fn no_answer(&self, cause: anyhow::Error) -> Error {
        Error::NoAnswer { node: self.to_string(), cause }
    }
}

/// A response body that is still arriving.
#[derive(Debug)]
pub struct Download(Body);

impl Download {
    /// Returns the next bytes, or `None` at the end. Fails if the stream breaks or stalls.
    pub async fn chunk(&mut self) -> anyhow::Result<Option<Bytes>> {
        let frame = timeout(REQUEST_TIMEOUT, self.0.frame()).await;
        let frame =
            frame.map_err(|_| timed_out(REQUEST_TIMEOUT))?.transpose().map_err(root_cause)?;
        Ok(frame.and_then(|frame| frame.into_data().ok()))
    }
}

async fn read_body(body: Body, bytes_max: usize, limit: Duration) -> anyhow::Result<Bytes> {
    let body = timeout(limit, Limited::new(body, bytes_max).collect()).await;
    let body = body.map_err(|_| timed_out(limit))?;
    Ok(body.map_err(|error| root_cause(anyhow::Error::from_boxed(error)))?.to_bytes())
}

fn timed_out(limit: Duration) -> anyhow::Error {
    anyhow!("timed out after {limit:?}")
}

/// Drops the outer layers of reqwest's error, which only repeat the URL and name its components.
fn root_cause(error: impl Into<anyhow::Error>) -> anyhow::Error {
    anyhow!("{}", error.into().root_cause())
}

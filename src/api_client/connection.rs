//! Sends requests to one node with reqwest, and tells one that was not sent from one whose outcome
//! is unknown.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use hyper::header::{HOST, HeaderValue};
use hyper::{Method, Request, Response};
use raftkv_support::resolver::resolve;
use raftkv_support::tls::{explain_io, explain_refusal};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{Body, Client, redirect, retry};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::sync::OnceCell;
use tokio::time::timeout;

use crate::{CONNECT_TIMEOUT, Endpoint, Error, REQUEST_TIMEOUT, read_body, root_cause, timed_out};

/// The largest response: the dump of all function libraries.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// A connection that is kept open between calls. It connects on the first call, and again after it
/// has broken.
#[derive(Debug)]
pub struct Connection {
    pub endpoint: Endpoint,
    /// The client, and the scheme and authority of its URLs.
    client: OnceCell<(Client, String)>,
}

impl Connection {
    pub fn new(endpoint: Endpoint) -> Self {
        Self { endpoint, client: OnceCell::new() }
    }

    /// Sends a request, and returns the response body.
    pub async fn call(
        &self,
        method: Method,
        path: &str,
        media_type: &'static str,
        body: Bytes,
    ) -> Result<Bytes, Error> {
        let node = &self.endpoint;
        let time_limit = REQUEST_TIMEOUT + Duration::from_secs(body.len() as u64 >> 20);
        let request = node.request(method, path, media_type, body)?;
        let response = node.check_status(self.exchange(request, time_limit).await?).await?;
        let body = read_body(response.into_body(), RESPONSE_BYTES_MAX, REQUEST_TIMEOUT).await;
        body.map_err(|cause| node.no_answer(cause))
    }

    /// Sends a request once, and waits for the head of the response. `time_limit` must exceed
    /// [`CONNECT_TIMEOUT`], or a failure to connect would count as an unknown outcome.
    pub(crate) async fn exchange(
        &self,
        request: Request<Bytes>,
        time_limit: Duration,
    ) -> Result<Response<Body>, Error> {
        let node = &self.endpoint;
        let (client, origin) = self.client.get_or_try_init(|| Box::pin(self.open())).await?;
        let (mut head, body) = request.into_parts();
        let host = node.uri.authority().and_then(|it| HeaderValue::from_str(it.as_str()).ok());
        head.headers.extend(host.map(|host| (HOST, host)));
        let url = format!("{origin}{}", head.uri.path_and_query().map_or("/", |it| it.as_str()));
        let request = client.request(head.method, url).headers(head.headers).body(body);
        match timeout(time_limit, Box::pin(request.send())).await {
            Ok(response) => response.map(Response::from).map_err(|error| self.classify(error)),
            Err(_) => Err(node.no_answer(timed_out(time_limit))),
        }
    }

    /// Builds a client with the current TLS settings.
    async fn open(&self) -> Result<(Client, String), Error> {
        let node = &self.endpoint;
        let tls = match node.access.tls() {
            Some(config) => config,
            None if node.uses_tls() => {
                let cause = "give the CA's certificate with --cacert (--tls-ca-cert-file)".into();
                return Err(Error::Tls { node: node.to_string(), cause });
            }
            // reqwest needs TLS settings even for plaintext. These trust no server.
            None => raftkv_tls::client::for_http(RootCertStore::empty(), None)
                .map_err(|cause| node.cannot_connect(cause))?,
        };
        // reqwest counts a lookup towards its connect timeout. The resolver keeps the result of a
        // slow one, so that reqwest's own returns at once.
        let (host, port) = (node.host(), node.port());
        let found = resolve(host, port).await.map_err(|it| node.cannot_connect(it.into()))?;
        let authority = match (ServerName::try_from(host), found.first()) {
            // No certificate can have this name, but it may have the address.
            (Err(_), Some(address)) => address.to_string(),
            _ => format!("{host}:{port}"),
        };
        let client = Client::builder()
            .tls_backend_preconfigured(ClientConfig::clone(&tls))
            .dns_resolver(SharedResolver)
            .connect_timeout(CONNECT_TIMEOUT)
            .http1_only()
            .no_proxy()
            .redirect(redirect::Policy::none())
            // The pool still replaces a closed connection, but only before it has sent anything.
            .retry(retry::never())
            .pool_max_idle_per_host(1)
            .build()
            .map_err(|cause| node.cannot_connect(cause.into()))?;
        Ok((client, format!("{}://{authority}", node.uri.scheme_str().unwrap_or("http"))))
    }

    /// Decides what a failure implies. In doubt, the request may have arrived.
    fn classify(&self, error: reqwest::Error) -> Error {
        let node = &self.endpoint;
        let (is_unsent, is_timeout) =
            (error.is_connect() || error.is_builder(), error.is_timeout());
        let error = anyhow::Error::from(error);
        // An I/O error does not list the error that it wraps as its source.
        let outer = error.chain().find_map(|it| it.downcast_ref::<io::Error>());
        let inner = std::iter::successors(outer, |it| it.get_ref()?.downcast_ref()).last();
        let tls = match is_unsent {
            true => inner.and_then(explain_io),
            // In TLS 1.3, a client learns that its certificate was refused only when it reads the
            // answer.
            false => inner.and_then(explain_refusal).map(str::to_owned),
        };
        match tls {
            Some(cause) => Error::Tls { node: node.to_string(), cause },
            None if !is_unsent => node.no_answer(root_cause(error)),
            None if is_timeout => node.cannot_connect(timed_out(CONNECT_TIMEOUT)),
            None => node.cannot_connect(root_cause(error)),
        }
    }
}

/// Gives reqwest the process's resolver.
struct SharedResolver;

impl Resolve for SharedResolver {
    fn resolve(&self, name: Name) -> Resolving {
        // The library fills in the port.
        Box::pin(async move { Ok(Box::new(resolve(name.as_str(), 0).await?.into_iter()) as Addrs) })
    }
}

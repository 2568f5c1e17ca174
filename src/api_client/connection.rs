//! A connection to a node that is kept open between calls, for a caller that makes many.

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::Method;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;

use crate::{Endpoint, Error, REQUEST_TIMEOUT, within};

/// The largest response: the dump of all function libraries.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// Connects on the first call, and again after an error.
#[derive(Debug)]
pub struct Connection {
    pub endpoint: Endpoint,
    sender: Option<SendRequest<Full<Bytes>>>,
}

impl Connection {
    pub fn new(endpoint: Endpoint) -> Self {
        Self { endpoint, sender: None }
    }

    /// Sends a request, and returns the response body.
    pub async fn call(
        &mut self,
        method: Method,
        path: &str,
        media_type: &'static str,
        body: Bytes,
    ) -> Result<Bytes, Error> {
        let node = &self.endpoint;
        let time_limit = REQUEST_TIMEOUT + std::time::Duration::from_secs(body.len() as u64 >> 20);
        let mut request = node.request(method, path, media_type, body)?;
        let mut sender = match self.sender.take().filter(|sender| !sender.is_closed()) {
            Some(sender) => sender,
            None => {
                let opened = handshake(TokioIo::new(node.open().await?)).await;
                let (sender, connection) = opened.map_err(|it| node.no_answer(it.into()))?;
                tokio::spawn(connection);
                sender
            }
        };
        let exchange = async {
            node.set_host(&mut request)?;
            sender.ready().await?;
            Ok(sender.send_request(request.map(Full::new)).await?)
        };
        let response = within(time_limit, exchange).await.map_err(|it| node.failed_exchange(it))?;
        let body = Limited::new(node.check_status(response).await?.into_body(), RESPONSE_BYTES_MAX);
        let read = async { body.collect().await.map_err(anyhow::Error::from_boxed) };
        let body = within(REQUEST_TIMEOUT, read).await.map_err(|cause| node.no_answer(cause))?;
        self.sender = Some(sender);
        Ok(body.to_bytes())
    }
}

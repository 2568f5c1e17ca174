//! The console as `raftkv dev` serves it, outside of any node. A [`Playground`] answers its API.

use std::pin::Pin;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http_body_util::combinators::BoxBody;

use super::Mode;
use crate::http::access::host;
use crate::http::access::origin::Initiator;
use crate::http::console;
use crate::http::message::body::{self, Budget};
use crate::http::message::error::Failure;
use crate::http::message::response;
use crate::http::options::Options;

/// A response of a [`Playground`].
pub type PlaygroundResponse = Response<BoxBody<Bytes, axum::BoxError>>;

/// The controls for a local cluster, and a proxy to its nodes.
pub trait Playground: Send + Sync + 'static {
    /// Returns the ids of the nodes. There is at least one.
    fn nodes(&self) -> Vec<String>;

    /// Answers a request under `/ui/api/`. Its host and origin are checked; its user is not.
    fn answer(
        &self,
        request: Request<Bytes>,
    ) -> Pin<Box<dyn Future<Output = PlaygroundResponse> + Send + '_>>;
}

/// Serves the page, and applies a node's checks and limits to the API.
pub(crate) struct Service {
    playground: Arc<dyn Playground>,
    mode: Mode,
    options: Options,
    budget: Budget,
}

impl Service {
    pub(crate) fn new(playground: Arc<dyn Playground>, options: &Options) -> Self {
        let mode = Mode { playground_nodes: playground.nodes(), playground_url: None };
        let budget = Budget::new(options.max_buffered_bytes.max(options.max_body_bytes()));
        Self { playground, mode, options: options.clone(), budget }
    }

    pub(crate) async fn answer(&self, request: Request) -> Response {
        let mut response = self.route(request).await.unwrap_or_else(|failure| {
            // The request's body may be unread.
            ([(header::CONNECTION, HeaderValue::from_static("close"))], failure).into_response()
        });
        response::add_common_headers(response.headers_mut());
        console::add_headers(response.headers_mut());
        response
    }

    async fn route(&self, request: Request) -> Result<Response, Failure> {
        let (mut head, content) = request.into_parts();
        host::check(&head, |_| false)?;
        if head.uri.path() == "/" {
            head.headers.insert(header::ACCEPT, HeaderValue::from_static("text/html"));
        }
        if console::is_page(&head) {
            return console::respond(&head, &self.mode);
        }
        if !head.uri.path().starts_with(console::API) {
            return Err(Failure::UnknownRoute);
        }
        if Initiator::of(&head.headers) != Initiator::Trusted {
            return Err(Failure::ForeignPage);
        }
        let (limit, time) = (self.options.max_body_bytes(), self.options.body_timeout);
        let received = body::receive(content, limit, &self.budget, time).await?;
        let request = Request::from_parts(head, received.bytes.clone());
        Ok(self.playground.answer(request).await.map(Body::new))
    }
}

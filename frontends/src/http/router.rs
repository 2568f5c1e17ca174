//! HTTP router, and the checks common to all routes: the Host header, the origin, authentication,
//! the concurrency limit and unread bodies.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use raftkv_support::contain::catching;
use tokio::sync::{SemaphorePermit, watch};
use tower::ServiceExt;

use super::access::auth::{self, Needs, Requester};
use super::access::host;
use super::access::origin::Initiator;
use super::app::App;
use super::console::{self, Mode};
use super::handlers::{self, activity, admin, backup, kv, members, metrics, status};
use super::message::error::Failure;
use super::message::params::Form;
use super::message::{response, unsupported};
use super::options::Options;
use super::{openapi, upstash};
use crate::backend::Backend;
use crate::backend::topology::is_out_of_service;
use crate::services::metrics::Occupant;

const PANICKED: &str = "the request has failed because of a bug in raftkv, and a write may have \
                        taken effect; see the server's log";

const ACTIVITY: &str = "/cluster/activity";

/// A path, the permission that it needs, and its handler.
type Route = (&'static str, Needs, fn() -> MethodRouter<Arc<App>>);

/// All routes except those under `/kv/` and `/upstash`, and the console's static files.
const ROUTES: &[Route] = &[
    ("/kv", Needs::Listing, || get(kv::list)),
    ("/watch", Needs::Data, || get(super::watch::watch)),
    ("/txn", Needs::Key, || post(handlers::txn::transaction)),
    ("/", Needs::Login, || get(openapi::index)),
    ("/openapi.json", Needs::Login, || get(openapi::document)),
    ("/command", Needs::Data, || post(handlers::command::command)),
    ("/status", Needs::Command("info", &[]), || get(status::status)),
    ("/metrics", Needs::Command("info", &[]), || get(metrics::metrics)),
    ("/livez", Needs::Nothing, || get(status::livez)),
    ("/readyz", Needs::Nothing, || get(status::readyz)),
    ("/shards", Needs::Login, || get(handlers::shard_map::list)),
    ("/backup", Needs::AllData, || get(backup::backup)),
    ("/backup/flushes", Needs::AllData, || get(backup::flushes)),
    ("/export", Needs::AllData, || get(backup::export)),
    ("/import", Needs::Admin, || get(handlers::import::limits).post(handlers::import::execute)),
    ("/cluster/upgrade", Needs::Admin, || post(admin::upgrade)),
    ("/cluster/reset-clock", Needs::Admin, || post(admin::reset_clock)),
    ("/cluster/skip-entry", Needs::Admin, || post(admin::skip_entry)),
    ("/cluster/status", Needs::Command("cluster", &[b"nodes"]), || get(members::status)),
    (ACTIVITY, activity::NEEDS, || get(activity::activity)),
    ("/cluster/join", Needs::Admin, || post(members::join)),
    ("/cluster/remove", Needs::Admin, || post(members::remove)),
    ("/cluster/promote", Needs::Admin, || post(members::promote)),
    ("/cluster/transfer-leader", Needs::Admin, || post(members::transfer_leader)),
    ("/cluster/switch-site", Needs::Admin, || post(members::switch_site)),
    ("/cluster/reshard", Needs::Admin, || post(handlers::reshard::execute)),
    ("/cluster/site", Needs::Command("cluster", &[b"nodes"]), || get(members::site)),
    ("/cluster/promote-site", Needs::LocalAdmin, || post(members::promote_site)),
    ("/ui/api/session", Needs::Login, || get(handlers::console::session)),
    ("/ui/api/node", Needs::Command("info", &[]), || get(handlers::console::node)),
    ("/ui/api/activity", activity::NEEDS, || get(activity::activity)),
    ("/ui/api/verdict", Needs::Command("info", &[]), || post(handlers::console::verdict)),
    ("/ui/api/commands", Needs::Data, || post(handlers::console::commands)),
    ("/ui/api/keys", Needs::RoutedData, || post(handlers::console_keys::list)),
    ("/ui/api/edit", Needs::RoutedData, || post(handlers::console_keys::edit)),
];

/// Returns the paths of all routes. A key follows `/kv/`. Braces enclose a parameter.
pub fn paths() -> impl Iterator<Item = &'static str> {
    ROUTES.iter().map(|(path, ..)| *path).chain(["/kv/"]).chain(upstash::PATHS)
}

/// The routes and their common checks. The checks are plain calls rather than tower layers, because
/// each layer would box the request's future again.
pub(super) struct Service {
    app: Arc<App>,
    routes: Router,
}

impl Service {
    /// Builds the routes. `stopped` signals shutdown, which ends the wait for incomplete bodies.
    pub(super) fn new(backend: Backend, options: &Options, stopped: watch::Receiver<()>) -> Self {
        let app = Arc::new(App::new(backend, options, stopped));
        let routes = ROUTES
            .iter()
            .fold(Router::new(), |routes, (path, _, handler)| routes.route(path, handler()))
            .fallback(async || Failure::UnknownRoute)
            .method_not_allowed_fallback(async || Failure::Method)
            .with_state(Arc::clone(&app));
        Self { app, routes }
    }

    /// Returns whether the cluster has users, so that idle connections must authenticate.
    pub(super) fn has_users(&self) -> bool {
        self.app.access.has_users()
    }

    /// Returns the runtime for a new connection.
    pub(super) fn connection_runtime(&self) -> Option<tokio::runtime::Handle> {
        self.app.backend.store.connection_runtime()
    }

    pub(super) fn services(&self) -> &crate::backend::Services {
        &self.app.backend.services
    }

    /// Counts a connection in the metrics until the result is dropped.
    pub(super) fn count_connection(&self) -> Occupant<'_> {
        self.app.metrics.http_clients.enter()
    }

    /// Checks the host, the origin and the user, and takes a concurrency permit for a key request.
    async fn admit(
        &self,
        head: &Parts,
    ) -> Result<(Requester, Option<SemaphorePermit<'_>>), Failure> {
        let (App { backend, access, .. }, path) = (&*self.app, head.uri.path());
        host::check(head, |name| host::names_a_member(name, &backend.cluster()))?;
        let needs = match path.starts_with("/kv/") {
            true => Needs::Key,
            false if upstash::serves(path) => Needs::RoutedData,
            false if path == "/metrics" && access.is_locked() => Needs::Nothing,
            false if console::is_page(head) => Needs::Nothing,
            false => ROUTES.iter().find(|route| route.0 == path).map_or(Needs::Login, |it| it.1),
        };
        check_initiator(head, needs)?;
        let requester = auth::admit(access, backend, head, needs).await?;
        unsupported::check_head(head)?;
        // The probes are outside the limit: an operator must see a node that is busy.
        if !matches!(needs, Needs::Key | Needs::Listing) {
            return Ok((requester, None));
        }
        Ok((requester, Some(self.app.begin_request()?)))
    }

    /// Calls the handler. Key requests bypass axum's router, which would decode and copy the key
    /// again and box the future three times: a tenth of the frontend's cost of a PUT.
    async fn dispatch(&self, requester: Requester, request: Request) -> Response {
        if !request.uri().path().starts_with("/kv/") {
            let (head, body) = request.into_parts();
            if upstash::serves(head.uri.path()) {
                return Box::pin(upstash::answer(&self.app, requester, head, body)).await;
            }
            if console::is_page(&head) {
                let mode = Mode {
                    playground_url: self.app.backend.admin.playground_url(),
                    ..Mode::default()
                };
                return console::respond(&head, &mode).into_response();
            }
            let mut request = Request::from_parts(head, body);
            request.extensions_mut().insert(requester);
            let Ok(response) = self.routes.clone().oneshot(request).await;
            return response;
        }
        let answered = match *request.method() {
            Method::GET | Method::HEAD => kv::get(&self.app, &requester, request).await,
            Method::PUT => kv::put(&self.app, &requester, request).await,
            Method::DELETE => kv::delete(&self.app, &requester, request).await,
            _ => {
                let allowed = [(header::ALLOW, HeaderValue::from_static("GET,HEAD,PUT,DELETE"))];
                return (allowed, Failure::Method).into_response();
            }
        };
        answered.into_response()
    }

    /// Handles a request. If that panics, the response is a 500, and the connection closes.
    pub(super) async fn answer(&self, request: Request) -> Response {
        let route = route_of(request.uri().path());
        let answered = catching(pin!(self.handle(request))).await;
        answered.unwrap_or_else(|panic| {
            panic.report(route);
            let mut response = match upstash::serves(route) {
                true => upstash::refuse(&self.app, Failure::Internal(PANICKED)),
                false => Failure::Internal(PANICKED).into_response(),
            };
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            response::add_common_headers(response.headers_mut());
            response
        })
    }

    /// Handles a request and adds the common headers. The connection closes after a malformed
    /// request, an unread body, or a probe on a node that has users.
    async fn handle(&self, request: Request) -> Response {
        self.app.metrics.http_requests.add(1);
        let is_read = (!request.body().is_end_stream()).then(Arc::<AtomicBool>::default);
        let request = match is_read.clone() {
            Some(is_read) => request.map(|body| Body::new(Watched { body, is_read })),
            None => request,
        };
        let (mut head, body) = request.into_parts();
        remove_trailing_slash(&mut head);
        let is_console = head.uri.path() == "/ui" || head.uri.path().starts_with("/ui/");
        let admitted = self.admit(&head).await;
        let closes = match &admitted {
            Ok((requester, _)) => requester.caller().is_err() && self.has_users(),
            Err(Failure::Misdirected | Failure::ForeignPage | Failure::MediaType) => {
                self.has_users()
            }
            Err(failure) => matches!(failure, Failure::Rejected(..)),
        };
        let mut response = match admitted {
            Ok((requester, _held)) => {
                self.dispatch(requester, Request::from_parts(head, body)).await
            }
            Err(failure) if upstash::serves(head.uri.path()) => upstash::refuse(&self.app, failure),
            Err(failure) => failure.into_response(),
        };
        // Also close if this node is out of service, so that a load balancer picks another.
        let closes =
            closes || response.status().is_server_error() && is_out_of_service(&self.app.backend);
        let headers = response.headers_mut();
        // The length comes last, wherever a response is made.
        let length = headers.remove(header::CONTENT_LENGTH);
        let is_unread = is_read.is_some_and(|is_read| !is_read.load(Ordering::Relaxed));
        if is_unread || closes {
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response::add_common_headers(headers);
        if is_console {
            console::add_headers(headers);
        }
        headers.extend(length.map(|length| (header::CONTENT_LENGTH, length)));
        response
    }
}

/// Returns the name of a path's route, which has none of the client's text.
fn route_of(path: &str) -> &'static str {
    if path.starts_with("/kv/") {
        return "/kv/{key}";
    } else if upstash::serves(path) {
        return "/upstash";
    }
    let is_route = |route: &&str| *route == path || Some(*route) == path.strip_suffix('/');
    ROUTES.iter().map(|route| route.0).find(is_route).unwrap_or("HTTP request")
}

/// Makes `/readyz/` mean `/readyz`, before any check. `/kv/` is the route of the empty key.
fn remove_trailing_slash(head: &mut Parts) {
    let Some(path) = head.uri.path().strip_suffix('/') else { return };
    if matches!(path, "/" | "/kv") || ROUTES.iter().all(|route| route.0 != path) {
        return;
    }
    let query = head.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut parts = head.uri.clone().into_parts();
    parts.path_and_query = format!("{path}{query}").parse().ok();
    if let Ok(uri) = Uri::from_parts(parts) {
        head.uri = uri;
    }
}

/// Refuses a request that a foreign page may have caused. Such a page may still link to the
/// console, and to the routes that only describe the node.
fn check_initiator(head: &Parts, needs: Needs) -> Result<(), Failure> {
    let initiator = Initiator::of(&head.headers);
    if initiator == Initiator::Trusted || console::is_page(head) {
        return Ok(());
    }
    let path = head.uri.path();
    match needs {
        // The activity shows keys, and makes every node work for seconds.
        _ if path.starts_with(console::API) || path == ACTIVITY => Err(Failure::ForeignPage),
        Needs::Nothing | Needs::Login | Needs::Command(..) if initiator.may_follow_link(head) => {
            Ok(())
        }
        // The documented status for the content types of a form.
        Needs::Key | Needs::Data | Needs::RoutedData
            if matches!(head.method, Method::POST | Method::PUT)
                && Form::sent(&head.headers).is_err() =>
        {
            Err(Failure::MediaType)
        }
        _ => Err(Failure::ForeignPage),
    }
}

/// A request body that records whether it was read to its end.
struct Watched {
    body: Body,
    is_read: Arc<AtomicBool>,
}

impl HttpBody for Watched {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(context);
        if matches!(frame, Poll::Ready(None)) || self.body.is_end_stream() {
            self.is_read.store(true, Ordering::Relaxed);
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

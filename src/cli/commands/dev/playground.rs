//! The API of the console that `raftkv dev` serves: a proxy to the nodes, the controls, and the
//! recording.
//!
//! The proxy passes on the browser's credentials, so the nodes enforce the ACL. The rest needs a
//! user whom a node calls an administrator.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::header::{AUTHORIZATION, CONNECTION, CONTENT_TYPE, HeaderMap, HeaderValue};
use hyper::{Method, Request, Response, StatusCode, Uri};
use raftkv_api_client::{Endpoint, Error};
use raftkv_frontends::http::{self, PlaygroundResponse};
use raftkv_storage::keyspace::acl::Hash;
use raftkv_storage::types::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use super::process::{Action, DevEvent, Launcher, ProcessState};
use super::recording::Recording;

/// How long a node may take to confirm a control.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request for the recording waits for a node to confirm a known administrator.
const RECHECK_TIMEOUT: Duration = Duration::from_millis(250);
const ADMINS_MAX: usize = 16;

/// The cluster as the main loop sees it.
#[derive(Clone, Debug, Default)]
pub(super) struct View {
    pub(super) states: BTreeMap<NodeId, ProcessState>,
    pub(super) leader: Option<NodeId>,
    pub(super) removed: Vec<NodeId>,
}

pub(super) struct Playground {
    endpoints: BTreeMap<NodeId, Endpoint>,
    view: watch::Receiver<View>,
    events: mpsc::Sender<DevEvent>,
    recording: Recording,
    /// The percent-encoded hash tag that puts a key into the nodes' shard. Empty without shards.
    hash_tag: String,
    /// Recent administrators, by the hash of their credentials. They count only while no node
    /// answers, so that the user who has killed all nodes can restart them.
    admins: Mutex<VecDeque<(Hash, Session)>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeControl {
    node: String,
    action: Action,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LinkControl {
    nodes: [String; 2],
    cut: bool,
}

impl http::Playground for Playground {
    fn nodes(&self) -> Vec<String> {
        self.endpoints.keys().map(NodeId::to_string).collect()
    }

    fn answer(
        &self,
        request: Request<Bytes>,
    ) -> Pin<Box<dyn Future<Output = PlaygroundResponse> + Send + '_>> {
        Box::pin(async move {
            let body = match request.uri().path() {
                "/ui/api/control" => self.control(&request).await,
                "/ui/api/link" => self.set_link(&request).await,
                "/ui/api/recording" => self.read_recording(&request).await,
                "/ui/api/session" => return self.session(request).await,
                _ => return self.proxy(request).await,
            };
            body.map_or_else(|refusal| refusal, |body| respond(StatusCode::OK, body))
        })
    }
}

impl Playground {
    pub(super) fn new(
        endpoints: BTreeMap<NodeId, Endpoint>,
        view: watch::Receiver<View>,
        launcher: &Launcher,
        hash_tag: &str,
    ) -> Self {
        let (events, recording) = (launcher.events.clone(), launcher.recording.clone());
        let hash_tag = hash_tag.replace('{', "%7B").replace('}', "%7D");
        Self { endpoints, view, events, recording, hash_tag, admins: Mutex::default() }
    }

    /// A query that starts with `id=` chooses the node. If more follows, the node gets only that.
    async fn proxy(&self, mut request: Request<Bytes>) -> PlaygroundResponse {
        let uri = request.uri().clone();
        let query = uri.query().and_then(|it| it.strip_prefix("id=")).unwrap_or_default();
        let (name, rest) = query.split_once('&').unwrap_or((query, ""));
        let Some(id) = self.find_node(name) else { return self.send_to_any(request).await };
        if !rest.is_empty() {
            *request.uri_mut() = format!("{}?{rest}", uri.path()).parse().unwrap_or(uri);
        }
        self.send_to_node(id, request).await
    }

    /// `GET /ui/api/session`. While no node can confirm a login, only a recent administrator gets
    /// in, so that it can restart the nodes after a reload of the page.
    async fn session(&self, request: Request<Bytes>) -> PlaygroundResponse {
        let hash = credentials(request.headers());
        let response = self.send_to_any(request).await;
        let admins = self.admins();
        if !response.status().is_server_error() || admins.is_empty() {
            return response;
        }
        let Some((_, session)) = admins.iter().find(|(known, _)| *known == hash) else {
            let message = "no node can confirm this login; use that of an administrator who has \
                           opened the playground before";
            return error(StatusCode::UNAUTHORIZED, "unconfirmed", message);
        };
        respond(StatusCode::OK, json!(session).to_string())
    }

    fn find_node(&self, name: &str) -> Option<NodeId> {
        name.parse().ok().filter(|id| self.endpoints.contains_key(id))
    }

    async fn send_to_node(&self, id: NodeId, request: Request<Bytes>) -> PlaygroundResponse {
        let state = self.view.borrow().states.get(&id).copied().unwrap_or_default();
        if state.is_paused {
            return unavailable("paused", &format!("node {id} is paused"));
        }
        let code = if state.pid.is_some() { "starting" } else { "stopped" };
        let response = relay(&self.endpoints[&id], request).await;
        response.unwrap_or_else(|| unavailable(code, &format!("node {id} is {code}")))
    }

    /// Prefers the leader, then the other connected nodes.
    async fn send_to_any(&self, request: Request<Bytes>) -> PlaygroundResponse {
        let View { states, leader, .. } = self.view.borrow().clone();
        let mut nodes = Vec::from_iter(states.into_iter().filter(|(_, state)| !state.is_paused));
        nodes.sort_by_key(|(id, state)| (state.is_isolated, Some(*id) != leader));
        for (id, _) in nodes {
            if let Some(response) = relay(&self.endpoints[&id], request.clone()).await {
                return response;
            }
        }
        unavailable("stopped", "no node is running; restart one in the playground")
    }

    /// `GET /ui/api/recording?from=`. Without `from`, the reply has no records.
    async fn read_recording(&self, request: &Request<Bytes>) -> Result<String, PlaygroundResponse> {
        let is_known = self.is_known_admin(&credentials(request.headers()));
        let check = self.check_admin(request.headers());
        if is_known {
            timeout(RECHECK_TIMEOUT, check).await.unwrap_or(Ok(()))?;
        } else {
            check.await?;
        }
        let parse = |query: &str| query.strip_prefix("from=")?.parse::<usize>().ok();
        match request.uri().query().map_or(Some(usize::MAX), parse) {
            Some(from) if request.method() == Method::GET => Ok(self.recording.read(from)),
            _ => {
                Err(error(StatusCode::BAD_REQUEST, "invalid_query", "send a GET with ?from=NUMBER"))
            }
        }
    }

    /// Returns the body of an administrator's POST.
    async fn accept<T: DeserializeOwned>(
        &self,
        request: &Request<Bytes>,
    ) -> Result<T, PlaygroundResponse> {
        // Unlike the types that a form can send, JSON needs a preflight from another origin.
        let is_json =
            request.headers().get(CONTENT_TYPE).is_some_and(|it| it == "application/json");
        if request.method() != Method::POST || !is_json {
            return Err(invalid("send a POST with Content-Type: application/json"));
        }
        self.check_admin(request.headers()).await?;
        serde_json::from_slice(request.body()).map_err(|it| invalid(&it.to_string()))
    }

    /// Sends an event to the main loop, and waits for its reply.
    async fn begin(
        &self,
        event: impl FnOnce(oneshot::Sender<Result<(), String>>) -> DevEvent,
    ) -> Result<(), PlaygroundResponse> {
        let (reply, begun) = oneshot::channel();
        let _ = self.events.send(event(reply)).await;
        let begun = begun.await.map_err(|_| unavailable("stopping", "raftkv dev is stopping"))?;
        begun.map_err(|reason| error(StatusCode::CONFLICT, "refused", &reason))
    }

    /// `POST /ui/api/link`
    async fn set_link(&self, request: &Request<Bytes>) -> Result<String, PlaygroundResponse> {
        let LinkControl { nodes, cut } = self.accept(request).await?;
        let ends = match nodes.map(|name| self.find_node(&name)) {
            [Some(one), Some(other)] if one != other => [one, other],
            _ => return Err(invalid("nodes: name two different nodes of raftkv dev")),
        };
        self.begin(|reply| DevEvent::Link(ends, cut, reply)).await?;
        Ok(json!({ "cut": cut }).to_string())
    }

    /// `POST /ui/api/control`
    async fn control(&self, request: &Request<Bytes>) -> Result<String, PlaygroundResponse> {
        let NodeControl { node, action } = self.accept(request).await?;
        let id =
            self.find_node(&node).ok_or_else(|| invalid("node: raftkv dev has no such node"))?;

        let mut view = self.view.clone();
        let was_leader = view.borrow().leader == Some(id);
        self.begin(|reply| DevEvent::Control(id, action, reply)).await?;
        let is_done = |view: &View| match action {
            Action::Kill => view.states[&id].pid.is_none(),
            Action::Isolate => view.states[&id].is_isolated,
            Action::Reconnect => !view.states[&id].is_isolated,
            Action::Restart | Action::Pause | Action::Resume => true,
        };
        if !timeout(CONTROL_TIMEOUT, view.wait_for(is_done)).await.is_ok_and(|it| it.is_ok()) {
            let message = format!("node {id} has not confirmed the action yet");
            return Err(error(StatusCode::GATEWAY_TIMEOUT, "unknown_outcome", &message));
        }
        let is_stale_leader = action == Action::Isolate && was_leader && self.endpoints.len() > 1;
        if is_stale_leader {
            self.send_stale_write(id, request.headers());
        }
        Ok(json!({ "stale_write": is_stale_leader }).to_string())
    }

    /// Gives an isolated leader an entry that it cannot commit. It steps down within an election
    /// timeout, before a person could send one. The key expires, in case the write is retried.
    fn send_stale_write(&self, id: NodeId, headers: &HeaderMap) {
        let mut request = Request::new(Bytes::from_static(br#"{"value":"stale","ttl_ms":10000}"#));
        *request.method_mut() = Method::PUT;
        let path = format!("/kv/playground:stale{}", self.hash_tag);
        *request.uri_mut() = path.parse().expect("the path is valid");
        *request.headers_mut() = headers.clone();
        let endpoint = self.endpoints[&id].clone();
        tokio::spawn(async move { drop(relay(&endpoint, request).await) });
    }

    async fn check_admin(&self, headers: &HeaderMap) -> Result<(), PlaygroundResponse> {
        let hash = credentials(headers);
        let mut request = Request::new(Bytes::new());
        *request.uri_mut() = Uri::from_static("/ui/api/session");
        *request.headers_mut() = headers.clone();
        let response = self.send_to_any(request).await;
        if response.status().is_server_error() {
            return if self.is_known_admin(&hash) { Ok(()) } else { Err(response) };
        }
        if response.status() != StatusCode::OK {
            self.admins().retain(|(known, _)| *known != hash);
            return Err(response);
        }
        let body = response.into_body().collect().await.map(|body| body.to_bytes());
        let body = body.map_err(|_| unavailable("stopped", "the node has stopped; try again"))?;
        let session = serde_json::from_slice::<Session>(&body);
        let mut admins = self.admins();
        admins.retain(|(known, _)| *known != hash);
        let Some(session) = session.ok().filter(|session| session.admin) else {
            let message = "the playground needs an admin user who may read all keys";
            return Err(error(StatusCode::FORBIDDEN, "forbidden", message));
        };
        admins.truncate(ADMINS_MAX - 1);
        admins.push_front((hash, session));
        Ok(())
    }

    fn is_known_admin(&self, hash: &Hash) -> bool {
        self.admins().iter().any(|(known, _)| known == hash)
    }

    fn admins(&self) -> MutexGuard<'_, VecDeque<(Hash, Session)>> {
        self.admins.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The answer to `GET /ui/api/session`.
#[derive(Deserialize, Serialize)]
struct Session {
    node: String,
    user: Option<String>,
    admin: bool,
}

fn credentials(headers: &HeaderMap) -> Hash {
    Hash::of(headers.get(AUTHORIZATION).map_or(&[], HeaderValue::as_bytes))
}

/// Passes a request to a node. Returns `None` if nothing was sent.
async fn relay(endpoint: &Endpoint, mut request: Request<Bytes>) -> Option<PlaygroundResponse> {
    let sent = std::mem::take(request.headers_mut());
    for name in [AUTHORIZATION, CONTENT_TYPE] {
        request.headers_mut().extend(sent.get(&name).map(|value| (name.clone(), value.clone())));
    }
    match endpoint.relay(request).await {
        Ok(mut response) => {
            response.headers_mut().remove(CONNECTION);
            Some(response.map(|body| BodyExt::boxed(body.map_err(Into::into))))
        }
        Err(Error::Connect { .. } | Error::Tls { .. }) => None,
        Err(_) => {
            let message = format!("no answer from {endpoint}; a write may have been applied");
            Some(error(StatusCode::GATEWAY_TIMEOUT, "unknown_outcome", &message))
        }
    }
}

fn invalid(message: &str) -> PlaygroundResponse {
    error(StatusCode::BAD_REQUEST, "invalid_body", message)
}

fn unavailable(code: &str, message: &str) -> PlaygroundResponse {
    error(StatusCode::SERVICE_UNAVAILABLE, code, message)
}

fn error(status: StatusCode, code: &str, message: &str) -> PlaygroundResponse {
    respond(status, json!({ "error": code, "message": message }).to_string())
}

fn respond(status: StatusCode, body: String) -> PlaygroundResponse {
    let body = Full::from(body).map_err(|never| match never {});
    let mut response = Response::new(body.boxed());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

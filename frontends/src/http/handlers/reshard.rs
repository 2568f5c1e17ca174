//! `POST /cluster/reshard`: the route that `raftkv cluster reshard` calls.

use std::sync::Arc;

use axum::extract::{Extension, Request, State};
use axum::http::StatusCode;
use axum::response::Response;
use raftkv_storage::keyspace::{Reply, reply_codec};
use raftkv_storage::reshard;

use super::admin::refuse_browsers;
use super::import;
use crate::http::access::auth::Requester;
use crate::http::app::App;
use crate::http::message::error::Failure;
use crate::http::message::response;

pub(crate) async fn execute(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    request: Request,
) -> Result<Response, Failure> {
    let (head, content) = request.into_parts();
    import::check_shard(&app, &head.uri)?;
    refuse_browsers(&head.headers)?;
    if !requester.caller()?.user().is_unrestricted() {
        let message = "resharding copies all keys and users, and needs a user with +@all ~* &*";
        return Err(Failure::Forbidden(message.to_owned()));
    }
    let received = app.receive(content, import::body_bytes_max(&app)).await?;
    let mut parts = received.bytes.splitn(2, |byte| *byte == b'\n');
    let request = serde_json::from_slice(parts.next().unwrap_or_default())
        .map_err(|error| Failure::Invalid("invalid_body", error.to_string()))?;
    if matches!(request, reshard::Request::Step(_) | reshard::Request::Pull { number: 0, .. }) {
        requester.login.audit("reshard");
    }
    let replies = app.backend.admin.reshard(request, parts.next().unwrap_or_default()).await;
    match &replies.map_err(|error| app.failure(error, &head.uri))?[..] {
        [Reply::Error(text)] => Err(Failure::Refused(String::from_utf8_lossy(text).into_owned())),
        replies => {
            let body = reply_codec::encode(replies).into();
            Ok(response::with_type(StatusCode::OK, body, "application/octet-stream"))
        }
    }
}

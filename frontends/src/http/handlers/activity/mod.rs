//! Handler for `/cluster/activity`: the busy clients, commands and keys, the memory and the slow
//! log of all nodes, as far as the user may see them.

mod gather;
mod merge;

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use raftkv_storage::keyspace::acl::User;
use raftkv_storage::outcome::{Error, Unavailable};
use tokio::time::timeout;

use crate::backend::activity::{LIMIT_MAX, TOO_MANY_VIEWERS, WINDOW_MS_MAX};
use crate::cluster::activity::{Activity, KeyActivity};
use crate::http::access::auth::{Needs, Requester, authorize_command};
use crate::http::app::App;
use crate::http::message::error::Failure;
use crate::http::message::{body, params, response};
use crate::login::freshness::{self, SHORT_TIMEOUT};
use gather::Watch;

/// The permission for the route, which covers the nodes and the commands.
pub(crate) const NEEDS: Needs = Needs::Command("info", &[]);
/// How long a quorum may take to confirm the users. It covers an election.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Show the busy clients, hot keys, memory and slow log
#[utoipa::path(
    get, path = "/cluster/activity", tag = "cluster", operation_id = "get_activity",
    params(
        ("window_ms" = Option<u64>, Query, minimum = 100, maximum = 10_000,
         description = "How long to watch the requests; 1000 by default"),
        ("limit" = Option<u64>, Query, minimum = 1, maximum = 100,
         description = "The rows of each list; 10 by default"),
    ),
    responses((status = 200, description = "The activity of all nodes and shards", body = Activity))
)]
pub(crate) async fn activity(
    State(app): State<Arc<App>>,
    Extension(requester): Extension<Requester>,
    uri: Uri,
) -> Result<Response, Failure> {
    let watch = parse(&uri)?;
    let (App { backend, access, metrics, .. }, caller) = (&*app, requester.caller()?);
    // This also limits the requests that this node has in progress.
    if !metrics.activity.start(watch.ticket, Duration::from_millis(watch.window_ms)) {
        return Err(Failure::Busy(TOO_MANY_VIEWERS));
    }
    let memory = async {
        match may_list_keys(caller.user()) {
            true => merge::memory(gather::memory(backend, caller).await),
            false => None,
        }
    };
    let confirm = timeout(CONFIRM_TIMEOUT, freshness::confirm(access, backend, SHORT_TIMEOUT));
    let gather = Box::pin(async { tokio::join!(gather::reports(backend, watch), memory, confirm) });
    let (reports, memory, confirmed) = tokio::select! {
        gathered = gather => gathered,
        () = app.stopping() => {
            return Err(Failure::Store(Error::Unavailable(Unavailable::Stopping)));
        }
    };
    let latest = requester.refreshed(access);
    latest.authorize(access, |user| NEEDS.check(user))?;
    let user = latest.caller()?.user();
    let memory = memory.filter(|_| user.readable_patterns().eq(caller.user().readable_patterns()));
    let mut all = Activity { window_ms: watch.window_ms, memory, ..merge::reports(reports) };
    hide(&mut all, matches!(confirmed, Ok(Ok(()))).then_some(user));
    merge::truncate(&mut all, watch.limit as usize);
    Ok(response::json(StatusCode::OK, body::text(&all)?))
}

fn parse(uri: &Uri) -> Result<Watch, Failure> {
    let [window_ms, limit] = params::query(uri, ["window_ms", "limit"])?;
    let number = |name: &str, value: Option<&[u8]>, [least, default, most]: [u64; 3]| {
        value.map_or(Some(default), |value| params::number(value, least, most)).ok_or_else(|| {
            let message = format!("{name} must be a whole number from {least} to {most}");
            Failure::Invalid("invalid_query", message)
        })
    };
    Ok(Watch {
        ticket: RandomState::new().hash_one(()),
        window_ms: number("window_ms", window_ms.as_deref(), [100, 1_000, WINDOW_MS_MAX])?,
        limit: number("limit", limit.as_deref(), [1, 10, LIMIT_MAX])?,
    })
}

fn may_list_keys(user: &User) -> bool {
    authorize_command(user, "scan", &[b"0"]).or(authorize_command(user, "keys", &[b"*"])).is_ok()
}

/// Removes what the user may not see. There is no user if no quorum has confirmed the permissions.
fn hide(all: &mut Activity, user: Option<&User>) {
    let may_run = |name: &str, argument: &[u8]| {
        user.is_some_and(|user| authorize_command(user, name, &[argument]).is_ok())
    };
    let mut hidden = Vec::new();
    if !may_run("client", b"list") {
        (all.clients, all.hosts) = (Vec::new(), Vec::new());
        hidden.extend(["clients", "hosts"]);
    }
    let lister = user.filter(|user| may_list_keys(user));
    let may_select = |db: u8| db == 0 || may_run("select", db.to_string().as_bytes());
    let is_visible =
        |key: &KeyActivity| may_select(key.db) && lister.is_some_and(|user| may_see(user, key));
    all.read_keys.retain(is_visible);
    all.written_keys.retain(is_visible);
    all.memory.take_if(|_| lister.is_none());
    if let Some(memory) = &mut all.memory {
        memory.prefixes.retain(|prefix| may_select(prefix.db));
        memory.largest_keys.retain(|key| may_select(key.db));
    }
    if !lister.is_some_and(User::sees_all_keys) || !may_select(1) {
        hidden.extend(["read_keys", "written_keys", "memory"]);
    }
    if !may_run("slowlog", b"get") {
        all.slow_log.clear();
        hidden.push("slow_log");
    }
    all.hidden = hidden.into_iter().map(str::to_owned).collect();
}

/// The start of a long key does not tell whether a pattern matches the key.
fn may_see(user: &User, key: &KeyActivity) -> bool {
    let name = match &key.key_base64 {
        Some(encoded) => STANDARD.decode(encoded).ok(),
        None => Some(key.key.clone().into_bytes()),
    };
    user.sees_all_keys() || !key.is_truncated && name.is_some_and(|name| user.may_see(&name))
}

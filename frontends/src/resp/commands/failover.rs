//! FAILOVER and CLUSTER FAILOVER, as Raft leadership transfers.
//!
//! Both reply once the new leader is elected. No option can force a node to lead with an incomplete
//! log, so FORCE and TAKEOVER are accepted and change nothing.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::members::MemberRequest;
use raftkv_storage::types::NodeId;

use crate::cluster::{Cluster, Role};
use crate::resp::codec::scanner;
use crate::resp::errors::{self, Failure};
use crate::resp::shared::ServerState;

#[derive(Default)]
struct FailoverOptions<'a> {
    target: Option<(&'a [u8], i64)>,
    has_timeout: bool,
    is_forced: bool,
}

fn parse<'a>(mut args: &[&'a [u8]]) -> Result<FailoverOptions<'a>, Reply> {
    let integer = |text| scanner::integer(text).ok_or_else(errors::not_an_integer);
    let mut options = FailoverOptions::default();
    while let Some((name, rest)) = args.split_first() {
        let is = |option: &str| name.eq_ignore_ascii_case(option.as_bytes());
        args = match rest {
            [host, port, rest @ ..] if is("to") && options.target.is_none() => {
                options.target = Some((host, integer(port)?));
                rest
            }
            [timeout, rest @ ..] if is("timeout") && !options.has_timeout => {
                if integer(timeout)? <= 0 {
                    return Err(Reply::error("ERR FAILOVER timeout must be greater than 0"));
                }
                options.has_timeout = true;
                rest
            }
            _ if is("force") && !options.is_forced => {
                options.is_forced = true;
                rest
            }
            _ => return Err(errors::syntax()),
        };
    }
    Ok(options)
}

/// Returns the node that FAILOVER names, or `None` to let the leader choose.
fn target(
    shared: &ServerState,
    cluster: &Cluster,
    args: &[&[u8]],
) -> Result<Option<NodeId>, Reply> {
    if matches!(args, [only] if only.eq_ignore_ascii_case(b"abort")) {
        return Err(Reply::error("ERR No failover in progress."));
    }
    let options = parse(args)?;
    if !shared.is_standalone() && cluster.role != Role::Leader {
        return Err(Reply::error("ERR FAILOVER is not valid when server is a replica."));
    }
    if options.is_forced && !(options.has_timeout && options.target.is_some()) {
        return Err(Reply::error(
            "ERR FAILOVER with force option requires both a timeout and target HOST and IP.",
        ));
    }
    let Some((host, port)) = options.target else { return Ok(None) };
    let found = cluster.members.iter().find(|member| {
        i64::from(member.resp_port) == port
            && host.eq_ignore_ascii_case(member.resp_host.as_bytes())
    });
    let unknown = || Reply::error("ERR FAILOVER target HOST and PORT is not a replica.");
    found.map(|member| Some(member.id)).ok_or_else(unknown)
}

/// `FAILOVER [TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]`, sent to a primary.
pub(super) async fn to_replica(
    shared: &ServerState,
    cluster: &Cluster,
    args: &[&[u8]],
) -> Result<Reply, Failure> {
    transfer(shared, target(shared, cluster, args)?).await
}

/// `CLUSTER FAILOVER [FORCE | TAKEOVER]`, sent to the follower that is to lead.
pub(super) async fn to_this_node(
    shared: &ServerState,
    cluster: &Cluster,
    args: &[&[u8]],
) -> Result<Reply, Failure> {
    match args {
        [] => {}
        [mode] if mode.eq_ignore_ascii_case(b"force") || mode.eq_ignore_ascii_case(b"takeover") => {
        }
        _ => return Err(errors::syntax().into()),
    }
    if cluster.role == Role::Leader {
        return Err(Reply::error("ERR You should send CLUSTER FAILOVER to a replica").into());
    }
    transfer(shared, Some(cluster.node)).await
}

async fn transfer(shared: &ServerState, to: Option<NodeId>) -> Result<Reply, Failure> {
    let outcome = shared.backend.admin.change_members(MemberRequest::TransferLeader(to)).await;
    match outcome.map_err(Failure::Local)? {
        refusal @ Reply::Error(_) => Ok(refusal),
        _ => Ok(Reply::Ok),
    }
}

//! CLIENT PAUSE, UNPAUSE, KILL and UNBLOCK across the cluster.
//!
//! A client that takes the cluster for one Redis means the clients of all nodes. So the command
//! runs on every member, and fails unless all of them confirm it. Any other client means one node.

use bytes::Bytes;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{Batch, lookup};
use raftkv_storage::outcome::Error;

use super::outcome::Outcome;
use super::{classify, client};
use crate::backend::PeerOutcome;
use crate::resp::errors::{self, Failure};
use crate::resp::session::Session;
use crate::resp::shared::registry::Client;
use crate::resp::shared::{ServerState, old_logins};

pub(super) const SUBCOMMANDS: [&str; 4] = ["pause", "unpause", "kill", "unblock"];

/// `args` begin with the name of the subcommand as the client wrote it.
pub(super) async fn run(
    session: &mut Session,
    shared: &ServerState,
    me: &Client,
    subcommand: &str,
    args: &[&[u8]],
) -> Outcome {
    if subcommand == "kill" {
        Box::pin(old_logins::revoke_everywhere(shared)).await;
    }
    if !shared.is_standalone() && !session.is_standalone {
        return run_here(session, shared, me, subcommand, args).await;
    }
    if subcommand == "pause" {
        return pause_all(shared, args).await.into();
    }
    let outcome = run_here(session, shared, me, subcommand, args).await;
    let closes = matches!(outcome, Outcome::Close(_));
    let outcome =
        Outcome::from(extend(shared, subcommand, args, outcome.into_element(shared)).await);
    if closes { Outcome::Close(outcome.into_element(shared)) } else { outcome }
}

/// Runs the command that another member has received. See `SessionCalls::control_clients`.
pub(in crate::resp) async fn run_for_peer(shared: &ServerState, args: &[&[u8]]) -> Reply {
    if old_logins::run_for_peer(shared, args) {
        return Reply::Integer(0);
    }
    let command = classify::Command::new(lookup(b"client").expect("the table has CLIENT"), args);
    let subcommand = command.resolved.short_name();
    if command.check_arity(args).is_err() || !SUBCOMMANDS.contains(&subcommand) {
        return errors::syntax();
    }
    if subcommand == "pause" {
        return pause_here(shared, args).await.err().unwrap_or(Reply::Integer(0));
    }
    let (mut session, nobody) = (Session::default(), Client::new(0, String::new(), String::new()));
    match run_here(&mut session, shared, &nobody, subcommand, args).await.into_element(shared) {
        count @ Reply::Integer(_) => count,
        // The sender has checked the syntax, so an error means that no client or user matches.
        reply => Reply::Integer((subcommand == "kill" && reply == Reply::Ok).into()),
    }
}

async fn run_here(
    session: &mut Session,
    shared: &ServerState,
    me: &Client,
    subcommand: &str,
    args: &[&[u8]],
) -> Outcome {
    if subcommand == "kill" {
        shared.access.kept_logins.revoke();
    }
    let outcome = client::run(session, shared, me, subcommand, args);
    if subcommand == "kill" {
        // A killed client's thread must cancel its blocking command before the reply.
        shared.runtimes.poll_others().await;
    }
    outcome
}

/// Repeats UNPAUSE, KILL or UNBLOCK on the other members, and adds their clients to its reply.
async fn extend(
    shared: &ServerState,
    subcommand: &str,
    args: &[&[u8]],
    own: Reply,
) -> Result<Reply, Failure> {
    let is_by_address = subcommand == "kill" && args.len() == 2;
    let names_one = is_by_address
        || subcommand == "unblock"
        || args[1..].iter().step_by(2).any(|option| option.eq_ignore_ascii_case(b"id"));
    let is_complete = match own {
        Reply::Error(_) => !is_by_address,
        Reply::Ok | Reply::Integer(1) => names_one,
        _ => false,
    };
    if is_complete {
        return Ok(own);
    }
    let others = run_on_peers(shared, args, false).await?;
    check_confirmed(&others)?;
    Ok(match own {
        Reply::Integer(count) => Reply::Integer(count + others.clients),
        Reply::Error(_) if others.clients > 0 => Reply::Ok,
        own => own,
    })
}

async fn pause_all(shared: &ServerState, args: &[&[u8]]) -> Result<Reply, Failure> {
    client::parse_pause(args[0], &args[1..])?;
    let others = run_on_peers(shared, args, true).await?;
    if !others.is_cancelled {
        pause_here(shared, args).await?;
    }
    check_confirmed(&others)?;
    Ok(Reply::Ok)
}

/// Begins this node's part of a pause of all members, and waits for the writes that have begun.
async fn pause_here(shared: &ServerState, args: &[&[u8]]) -> Result<(), Reply> {
    let (milliseconds, only_writes) = client::parse_pause(args[0], &args[1..])?;
    shared.pause.begin(milliseconds, only_writes);
    shared.pause.set_cluster_wide();
    let store = &shared.backend.store;
    if shared.access.is_replicated() {
        shared.runtimes.poll_others().await;
        let earlier = "ERR the clients are paused, but their earlier writes may still take effect";
        let failed = |error| Reply::error(format!("{earlier} ({error}); repeat the command"));
        store.execute(Batch::write_barrier()).await.map_err(failed)?;
    }
    Ok(())
}

async fn run_on_peers(
    shared: &ServerState,
    args: &[&[u8]],
    needs_all: bool,
) -> Result<PeerOutcome, Error> {
    let words = args.iter().map(|word| Bytes::copy_from_slice(word)).collect();
    shared.backend.admin.control_peer_clients(words, needs_all).await
}

fn check_confirmed(others: &PeerOutcome) -> Result<(), Reply> {
    if others.missing.is_empty() {
        return Ok(());
    }
    let nodes = Vec::from_iter(others.missing.iter().map(|id| id.as_str())).join(", ");
    let effect = match others.is_cancelled {
        true => "nothing was done",
        false => "the command has taken effect on all other nodes",
    };
    Err(Reply::error(format!(
        "ERR no confirmation from node {nodes}; {effect}. Repeat it when every member is up, \
         or remove the members that are lost"
    )))
}

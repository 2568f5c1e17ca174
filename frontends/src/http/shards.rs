//! The checks of a sharded node, and of one with strict slots: the `shard` parameter, and the slots
//! of a request's keys. A request that fails them has had no effect.

use axum::http::{StatusCode, Uri};
use raftkv_storage::keyspace::slots::{KeySlots, slot_of};

use super::message::error::Failure;
use super::message::params;
use crate::backend::{Services, topology};
use crate::cluster::Member;
use crate::cluster::shards::{Refusal, Shards};

/// Checks the `shard` parameter of a route that covers only this node's shard. An unsharded cluster
/// is shard 0, and needs no parameter. This does not check that the shard is being served.
pub(super) fn check_shard(
    services: &Services,
    shard: Option<&[u8]>,
    uri: &Uri,
) -> Result<(), Failure> {
    let invalid = |message| Failure::Invalid("invalid_query", message);
    let Some(shards) = &services.shards else {
        return match shard.map(|shard| params::number(shard, 0, 0)) {
            Some(None) => Err(invalid("shard must be 0: this cluster is not sharded".to_owned())),
            _ => Ok(()),
        };
    };
    let last = shards.own.count() - 1;
    let Some(shard) = shard else {
        let message = format!(
            "this request covers one shard: add the parameter shard, from 0 to {last}; this node \
             has shard={}",
            shards.own.index()
        );
        return Err(Failure::Invalid("shard_required", message));
    };
    let index = params::number(shard, 0, last.into())
        .ok_or_else(|| invalid(format!("shard must be a whole number from 0 to {last}")))?;
    check_owner(shards, index as u16, uri)
}

/// Fails if another shard has the key.
#[inline]
pub(super) fn check_key(services: &Services, key: &[u8], uri: &Uri) -> Result<(), Failure> {
    match services.has_strict_slots || services.shards.is_some() {
        true => check_slots(services, KeySlots::One(slot_of(key)), uri),
        false => Ok(()),
    }
}

/// Fails unless the keys of a request are in one slot of this shard. Only for strict slots.
pub(super) fn check_slots(services: &Services, slots: KeySlots, uri: &Uri) -> Result<(), Failure> {
    match (slots, &services.shards) {
        (KeySlots::Several, _) => {
            let message = "the keys of this request must be in one hash slot: give them the same \
                           hash tag, as in {user:1}:name and {user:1}:email";
            Err(Failure::Invalid("cross_slot", message.to_owned()))
        }
        (KeySlots::One(slot), _) if let Some(moved) = moved(services, slot, uri) => Err(moved),
        (KeySlots::One(slot), Some(shards)) if !shards.owns(slot) => {
            // After a conflict between groups, this node's shard map may be wrong.
            if matches!(shards.refusal(), Some(Refusal::Conflict(_))) {
                check_serving(services)?;
            }
            check_owner(shards, shards.own.owner(slot).index(), uri)
        }
        _ => Ok(()),
    }
}

/// Fails while this node does not serve its shard. `App::execute` calls it for every batch.
#[inline]
pub(super) fn check_serving(services: &Services) -> Result<(), Failure> {
    let shards = services.shards.as_ref().filter(|shards| !shards.is_serving());
    let (code, reason) = match shards.and_then(|shards| shards.refusal()) {
        None => return Ok(()),
        Some(Refusal::Waiting(reason)) => ("loading", reason),
        Some(Refusal::Conflict(reason)) => ("shard_conflict", reason),
    };
    Err(Failure::Command(StatusCode::SERVICE_UNAVAILABLE, code, reason))
}

/// Returns the redirect to another deployment, if a resharding has moved the keys there.
pub(super) fn moved(services: &Services, slot: u16, uri: &Uri) -> Option<Failure> {
    let Member { id: leader, http_url: http, .. } = services.successor.contact(slot)?;
    // The same shard number would select other keys there.
    if uri.query().is_some_and(|it| it.split('&').any(|it| it.starts_with("shard="))) {
        return Some(Failure::Refused(format!("the shards have changed; see {http}/shards")));
    }
    let location = format!("{http}{}", uri.path_and_query().map_or("/", |path| path.as_str()));
    Some(Failure::NotLeader { leader, http, location })
}

/// Redirects a request for another shard.
pub(super) fn check_owner(shards: &Shards, shard: u16, uri: &Uri) -> Result<(), Failure> {
    if shard == shards.own.index() {
        return Ok(());
    }
    let Some(member) = topology::contact(shards, shard) else {
        let message = format!("this node does not know the nodes of shard {shard} yet");
        return Err(Failure::Command(StatusCode::SERVICE_UNAVAILABLE, "loading", message));
    };
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let location = format!("{}{path}", member.http_url);
    Err(Failure::WrongShard { shard, leader: member.id, http: member.http_url, location })
}

/// Turns a redirect to the key's shard into an error if the request has a `shard` parameter. That
/// parameter names this shard, so the other shard would redirect the client back.
pub(super) fn avoid_redirect_loop(failure: Failure, has_shard_parameter: bool) -> Failure {
    match failure {
        Failure::WrongShard { shard, .. } if has_shard_parameter => {
            let message = format!("the parameter shard must be {shard}, which has the key");
            Failure::Invalid("invalid_query", message)
        }
        failure => failure,
    }
}

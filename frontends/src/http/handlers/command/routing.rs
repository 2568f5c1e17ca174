//! Routes `POST /command` with strict slots. A response has one status, so the request runs on one
//! shard as a whole, or not at all.

use axum::http::request::Parts;
use raftkv_storage::keyspace::command::{Flags, lookup};
use raftkv_storage::keyspace::slots::KeySlots;

use crate::backend::Services;
use crate::backend::command_request::Commands;
use crate::http::message::error::Failure;
use crate::http::{idempotency, shards};

/// Fails unless this shard has all keys. With an idempotency key, they must share a slot.
pub(super) async fn check(
    services: &Services,
    head: &Parts,
    commands: &Commands,
    has_shard_parameter: bool,
) -> Result<(), Failure> {
    let needs_one_slot = idempotency::is_requested(&head.headers);
    let owner = |slot| services.shards.as_ref().map(|shards| shards.own.owner(slot));
    let mut first = KeySlots::None;
    for position in 0..commands.len() {
        tokio::task::coop::consume_budget().await;
        let (.., words) = commands.get(position);
        let (name, args) = words.split_first().expect("a command has a name");
        let Some(spec) = lookup(name).filter(|spec| spec.accepts(args.len())) else { continue };
        // KEYS, SCAN, FLUSHALL and the like.
        let covers_shard = spec.flags.contains(Flags::CAT_KEYSPACE) && !spec.takes_keys();
        if covers_shard && !has_shard_parameter {
            shards::check_shard(services, None, &head.uri)?;
        }
        match (first, spec.slots(args)) {
            (KeySlots::One(a), KeySlots::One(b)) if !needs_one_slot && owner(a) == owner(b) => {}
            (KeySlots::One(_), KeySlots::One(_)) if !needs_one_slot => {
                let message = format!(
                    "[{position}]: its keys are in another shard than those of the earlier \
                     commands; send one pipeline to each shard"
                );
                return Err(Failure::Invalid("cross_shard", message));
            }
            (_, slots) => first = first.union(slots),
        }
    }
    shards::check_slots(services, first, &head.uri)
        .map_err(|failure| shards::avoid_redirect_loop(failure, has_shard_parameter))
}

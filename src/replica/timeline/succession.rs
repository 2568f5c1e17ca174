//! A *succession* is a shard's first owner, and the groups that have replaced it one after another.
//!
//! A copy of a deployment keeps the deployment's ID, because one shard may be restored from any of
//! its backups. But the copy's claims replace nobody, and so begin new successions. Epochs count
//! only within a succession, so no replacement in a copy displaces an owner in the source (rule 4).

use std::cmp::Ordering;

use raftkv_storage::keyspace::slots::ShardRecord;

/// Set in `founded_ms` if the succession began at that time or earlier.
const OR_EARLIER: u64 = 1 << 63;

/// Returns the time of the succession's first claim, which identifies the succession. Only an upper
/// bound is known after a replacement below feature level 8, and if the claim comes from a `SHARDS`
/// file of version 0.1.1.
fn founded_ms(claim: &ShardRecord) -> u64 {
    match claim.founded_ms {
        0 if claim.epoch == 0 => claim.claimed_ms,
        0 => claim.claimed_ms | OR_EARLIER,
        stored => stored,
    }
}

fn founded_by_ms(claim: &ShardRecord) -> u64 {
    founded_ms(claim) & !OR_EARLIER
}

/// Returns the value of `founded_ms` for a claim with `epoch`, which takes the shard from `rival`.
/// `data` is the record in the group's restored data.
pub(super) fn of_new_claim(
    epoch: u64,
    data: Option<ShardRecord>,
    rival: Option<ShardRecord>,
    is_copy: bool,
    wall_ms: u64,
) -> u64 {
    match rival.or(data.filter(|it| !is_copy && it.owner.is_some())) {
        Some(previous) => founded_ms(&previous),
        None => data.filter(|_| epoch > 0).map_or(0, |source| {
            wall_ms.max(source.claimed_ms.max(founded_by_ms(&source)).saturating_add(1))
        }),
    }
}

/// Returns whether the succession of `claim` is known to have begun after that of `other`.
pub(super) fn is_copy_of(claim: &ShardRecord, other: &ShardRecord) -> bool {
    other.owner.is_some()
        && claim.owner != other.owner
        && founded_ms(claim) & OR_EARLIER == 0
        && founded_ms(claim) > founded_by_ms(other)
}

/// Returns whether `owner` is in a copy that existed when the operator requested `claim`. The epoch
/// of a request is its time.
pub(super) fn is_copy_before_request(owner: &ShardRecord, claim: &ShardRecord) -> bool {
    owner.deployment == claim.deployment
        && is_copy_of(owner, claim)
        && founded_ms(owner) < claim.epoch
}

pub(super) fn is_same_succession(one: &ShardRecord, other: &ShardRecord) -> bool {
    !is_copy_of(one, other) && !is_copy_of(other, one)
}

/// Returns whether `claim` comes after `former` in one succession.
pub(super) fn succeeds(claim: &ShardRecord, former: &ShardRecord) -> bool {
    claim.epoch > former.epoch && is_same_succession(claim, former)
}

/// Orders two claims to one shard. A source outranks its copy, whatever their epochs.
pub(super) fn compare(one: &ShardRecord, other: &ShardRecord) -> Ordering {
    (is_copy_of(other, one), one.rank()).cmp(&(is_copy_of(one, other), other.rank()))
}

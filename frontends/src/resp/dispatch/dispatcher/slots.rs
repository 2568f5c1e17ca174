//! Strict slots and shards: the checks that a Redis Cluster node makes before it runs a command.
//!
//! Slots never move, so a redirect to another shard does not stop the pipeline: every later command
//! for that slot gets it too, and none can overtake the first.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{Flags, Spec};
use raftkv_storage::keyspace::slots::{CROSS_SLOT, KeySlots, slot_of};

use super::Dispatcher;
use super::admission::NotAdmitted;
use crate::backend::{Services, topology};
use crate::cluster::shards::{Refusal, Shards};
use crate::resp::commands::classify::Command;
use crate::resp::commands::command::differences;
use crate::resp::dispatch::request::Call;
use crate::resp::dispatch::transaction;
use crate::resp::errors::{self, Failure};
use crate::resp::session::call_kind::CallKind;

/// Returns whether a call has one key, which this node serves. It needs no further slot check.
#[inline(always)]
pub(super) fn serves_only_key(services: &Services, spec: &Spec, args: &[&[u8]]) -> bool {
    let serves = |key| services.shards.as_deref().is_none_or(|shards| shards.serves(slot_of(key)));
    spec.routing_key(args).is_some_and(serves)
}

/// Rejects a call. With strict slots, it explains a missing subcommand such as CLUSTER SETSLOT.
#[cold]
pub(super) fn reject(services: &Services, call: &Call<'_>, error: Failure) -> NotAdmitted {
    let subcommand = call.args.get(1).filter(|_| services.has_strict_slots);
    let reason = subcommand.and_then(|it| differences::why_absent(call.command.spec.name, it));
    let Some(reason) = reason else { return NotAdmitted::Rejected(error) };
    let name = call.args[..2].join(&b' ').to_ascii_uppercase();
    NotAdmitted::Rejected(
        Reply::error(format!("ERR {} is not supported: {reason}", name.escape_ascii())).into(),
    )
}

impl Dispatcher<'_> {
    /// Checks a call's slots, and adds them to those of its transaction.
    #[inline(never)]
    pub(super) fn check_slots(&mut self, call: &Call<'_>) -> Result<(), Failure> {
        let (Command { spec, kind, .. }, args) = (call.command, &call.args[1..]);
        let slots = match kind {
            CallKind::Exec => self.session.transaction.slots(),
            CallKind::Subscription(_, false) => KeySlots::None,
            _ => spec.slots(args),
        };
        if slots == KeySlots::Several {
            return Err(CROSS_SLOT.into());
        }
        let successor = &self.context.shared.backend.services.successor;
        if successor.contact(0).is_some() {
            // Some clients choose the node for PUBLISH and SUBSCRIBE by the slot of the channel.
            let has_channel = matches!(kind, CallKind::Subscription(_, true) | CallKind::Data)
                && spec.flags.contains(Flags::PUBSUB);
            let channel = args.first().filter(|_| has_channel).map(|it| slot_of(it));
            let slot = if let KeySlots::One(slot) = slots { Some(slot) } else { channel };
            if let Some((slot, node)) = slot.and_then(|it| Some((it, successor.contact(it)?))) {
                return Err(Failure::Moved(slot, Box::new(node)));
            } else if kind == CallKind::Data && !spec.takes_keys() {
                // After a redirect, a command such as FLUSHALL would cover other slots.
                let reason = "the slots have moved to another deployment; see CLUSTER SLOTS";
                return Err(Failure::Shard(Refusal::Conflict(reason.to_owned())));
            }
        }
        if let Some(shards) = &self.context.shared.backend.services.shards
            && !matches!(slots, KeySlots::One(slot) if shards.serves(slot))
        {
            if let KeySlots::One(slot) = slots
                && !shards.owns(slot)
            {
                return Err(redirect(shards, slot));
            }
            if !shards.is_serving()
                && (slots != KeySlots::None || self.needs_data(call.command))
                && let Some(refusal) = shards.refusal()
            {
                return Err(Failure::Shard(refusal));
            }
        }
        spec.check_in_cluster(args)?;
        self.session.transaction.add_slots(kind, slots);
        Ok(())
    }

    fn needs_data(&self, Command { resolved, kind, .. }: Command) -> bool {
        match self.session.transaction.commands().filter(|_| kind == CallKind::Exec) {
            Some(queue) => transaction::data_commands(queue).next().is_some(),
            None => kind == CallKind::Data && !resolved.flags.contains(Flags::ALLOW_BUSY),
        }
    }
}

fn redirect(shards: &Shards, slot: u16) -> Failure {
    let owner = shards.own.owner(slot).index();
    match (shards.refusal(), topology::contact(shards, owner)) {
        // After a conflict between groups, this node's shard map may be wrong.
        (Some(conflict @ Refusal::Conflict(_)), _) => Failure::Shard(conflict),
        (_, Some(member)) => Failure::Moved(slot, Box::new(member)),
        (_, None) => errors::unknown_shard(owner).into(),
    }
}

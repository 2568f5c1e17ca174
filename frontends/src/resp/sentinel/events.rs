//! Sentinel events, derived from the difference between two topologies.
//!
//! Nothing is queued for a subscriber. A slow one skips intermediate states.

use super::topology::{Instance, Topology};
use crate::resp::commands::cluster::node_id;

/// A message for subscribers.
pub(super) struct SentinelEvent {
    pub(super) channel: &'static str,
    pub(super) text: String,
}

/// Returns the events that lead from `old` to `new` for the master called `name`.
pub(super) fn between(name: &str, old: &Topology, new: &Topology) -> Vec<SentinelEvent> {
    let mut events = Vec::new();
    let mut emit =
        |channel, text: &str| events.push(SentinelEvent { channel, text: text.to_owned() });
    let Some(master) = &new.master else { return events };
    let at = endpoint(master);
    let previous = old.master.as_ref().unwrap_or(master);
    // A subscriber that got no master from this node may still use one from before its restart.
    let is_switch = old.master.is_none() || endpoint(previous) != at;
    if is_switch {
        emit("+switch-master", &format!("{name} {} {at}", endpoint(previous)));
    }
    if let Some(channel) = liveness_event((!is_switch).then_some(previous), master) {
        emit(channel, &format!("master {name} {at}"));
    }
    let mut compare = |added, known: &[Instance], instance: &Instance, title: String| {
        let text = format!("{title} {} @ {name} {at}", endpoint(instance));
        let known = known.iter().find(|known| known.address() == instance.address());
        if known.is_none() {
            emit(added, &text);
        }
        if let Some(channel) = liveness_event(known, instance) {
            emit(channel, &text);
        }
    };
    // Sentinel announces every replica again after a switch, and some clients rely on that.
    let known_replicas = if is_switch { &[] } else { &old.replicas[..] };
    for replica in &new.replicas {
        compare("+slave", known_replicas, replica, format!("slave {}", replica.address()));
    }
    for peer in &new.sentinels {
        compare("+sentinel", &old.sentinels, peer, format!("sentinel {}", node_id(peer.node)));
    }
    // Sentinel has no event for a replica that was removed, or became another site's standby.
    for replica in old.replicas.iter().filter(|replica| !replica.is_down) {
        let address = replica.address();
        if new.replicas.iter().chain([master]).all(|listed| listed.address() != address) {
            emit("+sdown", &format!("slave {address} {} @ {name} {at}", endpoint(replica)));
        }
    }
    events
}

fn liveness_event(old: Option<&Instance>, new: &Instance) -> Option<&'static str> {
    let was_down = old.is_some_and(|old| old.is_down);
    (was_down != new.is_down).then_some(if new.is_down { "+sdown" } else { "-sdown" })
}

fn endpoint(instance: &Instance) -> String {
    format!("{} {}", instance.host, instance.port)
}

//! Adds up the reports of nodes and shards, and keeps the top rows.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use crate::cluster::activity::{Activity, KeyActivity};
use crate::cluster::memory_profile::MemoryProfile;

/// Returns all rows of the nodes' reports, with the highest rates first.
pub(super) fn reports(reports: Vec<Activity>) -> Activity {
    let mut all = Activity::default();
    for report in reports {
        all.nodes.extend(report.nodes);
        all.clients.extend(report.clients);
        all.hosts.extend(report.hosts);
        all.commands.extend(report.commands);
        all.read_keys.extend(report.read_keys);
        all.written_keys.extend(report.written_keys);
        all.slow_log.extend(report.slow_log);
    }
    all.nodes.sort_by_key(|node| (node.shard, node.id.clone()));
    sort_by_rate(&mut all.clients, |client| client.commands_per_second);
    add_up(
        &mut all.hosts,
        |host| (host.address.clone(), host.name.clone()),
        |sum, host| {
            sum.connections += host.connections;
            sum.commands_per_second += host.commands_per_second;
        },
    );
    sort_by_rate(&mut all.hosts, |host| host.commands_per_second);
    add_up(
        &mut all.commands,
        |command| command.name.clone(),
        |sum, command| {
            sum.calls_per_second += command.calls_per_second;
            sum.seconds_per_second += command.seconds_per_second;
        },
    );
    sort_by_rate(&mut all.commands, |command| command.calls_per_second);
    for keys in [&mut all.read_keys, &mut all.written_keys] {
        let id = |it: &KeyActivity| (it.db, it.key.clone(), it.key_base64.clone(), it.is_truncated);
        add_up(keys, id, |sum, key| sum.per_second += key.per_second);
        sort_by_rate(keys, |key| key.per_second);
    }
    all
}

/// Returns the sum of the shards' profiles, which is an estimate if one is missing.
pub(super) fn memory(shards: Vec<Option<MemoryProfile>>) -> Option<MemoryProfile> {
    let is_partial = shards.contains(&None);
    let mut all = shards.into_iter().flatten().reduce(|mut all, shard| {
        all.is_estimate |= shard.is_estimate;
        all.sampled_keys += shard.sampled_keys;
        all.databases.extend(shard.databases);
        all.prefixes.extend(shard.prefixes);
        all.largest_keys.extend(shard.largest_keys);
        all
    })?;
    all.is_estimate |= is_partial;
    add_up(
        &mut all.databases,
        |it| it.db,
        |sum, it| (sum.keys, sum.bytes) = (sum.keys + it.keys, sum.bytes + it.bytes),
    );
    add_up(
        &mut all.prefixes,
        |it| (it.db, it.prefix.clone(), it.prefix_base64.clone()),
        |sum, it| (sum.keys, sum.bytes) = (sum.keys + it.keys, sum.bytes + it.bytes),
    );
    all.prefixes.sort_by_key(|prefix| Reverse(prefix.bytes));
    all.largest_keys.sort_by_key(|key| Reverse(key.bytes));
    Some(all)
}

/// Keeps the first rows of each list, and also the commands that took the most time.
pub(super) fn truncate(all: &mut Activity, limit: usize) {
    all.clients.truncate(limit);
    all.hosts.truncate(limit);
    all.read_keys.truncate(limit);
    all.written_keys.truncate(limit);
    all.shorten_slow_log(limit);
    if let Some(memory) = &mut all.memory {
        memory.prefixes.truncate(limit);
        memory.largest_keys.truncate(limit);
    }
    let mut slowest = all.commands.clone();
    sort_by_rate(&mut slowest, |command| command.seconds_per_second);
    slowest.truncate(limit);
    let rarer = all.commands.split_off(limit.min(all.commands.len()));
    all.commands.extend(rarer.into_iter().filter(|command| slowest.contains(command)));
}

/// Replaces the rows that have the same `id` by their sum, and orders the rows by `id`.
fn add_up<T, K: Ord>(rows: &mut Vec<T>, id: impl Fn(&T) -> K, add: impl Fn(&mut T, T)) {
    let mut sums = BTreeMap::new();
    for row in rows.drain(..) {
        match sums.entry(id(&row)) {
            Entry::Vacant(entry) => _ = entry.insert(row),
            Entry::Occupied(mut entry) => add(entry.get_mut(), row),
        }
    }
    rows.extend(sums.into_values());
}

fn sort_by_rate<T>(rows: &mut [T], rate: impl Fn(&T) -> f64) {
    rows.sort_by(|left, right| rate(right).total_cmp(&rate(left)));
}

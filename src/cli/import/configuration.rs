//! The users and settings of a running source. An import copies neither, so its report names those
//! that the cluster lacks. It never shows a password or a password hash.

use std::collections::{BTreeMap, BTreeSet};

use raftkv_api_client::printable;
use serde_json::Value;

use super::cluster::Cluster;

/// The settings that change what an application sees, each with its default in Redis. Persistence,
/// replication, encodings and logging are missing, because raftkv does those in its own way.
pub(super) const SETTINGS: [(&str, &str); 10] = [
    (EVENTS, ""),
    ("maxmemory", "0"),
    ("maxmemory-policy", "noeviction"),
    ("timeout", "0"),
    ("maxclients", "10000"),
    ("databases", "16"),
    ("proto-max-bulk-len", "536870912"),
    ("client-query-buffer-limit", "1073741824"),
    // Redis 7 calls it busy-reply-threshold, and keeps this name too.
    ("lua-time-limit", "5000"),
    (OUTPUT_LIMIT, "normal 0 0 0 pubsub 33554432 8388608 60"),
];
pub(super) const EVENTS: &str = "notify-keyspace-events";
const OUTPUT_LIMIT: &str = "client-output-buffer-limit";
const DEFAULT_USER: &str = "default";
/// A report names this many users, and counts the others.
const USERS_SHOWN: usize = 100;

#[derive(Clone, Debug, Default)]
pub(super) struct Configuration {
    /// The users that can log in, other than the default one.
    users: BTreeSet<String>,
    /// Whether a client must log in.
    pub(super) needs_password: bool,
    /// The values that differ from Redis' defaults.
    settings: BTreeMap<&'static str, String>,
}

/// Returns a value in a form that is the same on all servers.
fn canonical(name: &str, value: &str) -> String {
    match name {
        EVENTS => BTreeSet::from_iter(value.chars()).into_iter().collect(),
        OUTPUT_LIMIT => {
            let words = Vec::from_iter(value.split(' '));
            let classes = words.chunks(4).filter(|class| !matches!(class[0], "slave" | "replica"));
            classes.flatten().copied().collect::<Vec<_>>().join(" ")
        }
        _ => value.to_owned(),
    }
}

impl Configuration {
    /// Adds a line of the reply to ACL LIST.
    pub(super) fn add_rules(&mut self, line: &str) {
        let mut words = line.split(' ').skip(1);
        let (name, rules) = (words.next().unwrap_or_default(), Vec::from_iter(words));
        let is_off = rules.contains(&"off");
        self.needs_password |= name == DEFAULT_USER && (is_off || !rules.contains(&"nopass"));
        if !is_off {
            self.add_user(name);
        }
    }

    pub(super) fn add_user(&mut self, name: &str) {
        if name != DEFAULT_USER {
            self.users.insert(name.to_owned());
        }
    }

    /// Adds the value of one of the [`SETTINGS`].
    pub(super) fn add_setting(&mut self, (name, default): (&'static str, &str), value: &str) {
        if canonical(name, value) != default {
            self.settings.insert(name, value.to_owned());
        }
    }

    /// Describes the users and settings that the cluster lacks, and then the users that both sides
    /// have. Whatever the cluster does not tell counts as missing.
    pub(super) fn compare(&self, cluster: &mut Cluster) -> (Vec<String>, Vec<String>) {
        let mut ours = Self::default();
        if self.needs_password || !self.users.is_empty() {
            let lines = ask(cluster, "ACL", &[b"LIST"]);
            let lines = lines.as_array().into_iter().flatten().filter_map(Value::as_str);
            lines.for_each(|line| ours.add_rules(line));
        }
        let describe = |name: &String| format!("user \"{:.200}\"", printable(name));
        let mut missing = self.users.difference(&ours.users).map(describe);
        let shown = missing.by_ref().take(USERS_SHOWN);
        let mut left_out =
            Vec::from_iter(shown.map(|user| user + "; create it in the cluster with ACL SETUSER"));
        if let more @ 1.. = missing.count() {
            left_out.push(format!("{more} more users, which ACL LIST names on the source"));
        }
        if self.needs_password && !ours.needs_password {
            left_out.push("the source's password; the cluster serves clients without one".into());
        }
        for (name, theirs) in &self.settings {
            let reply = ask(cluster, "CONFIG", &[b"GET", name.as_bytes()]);
            let value = reply.get(name).or(reply.get(1)).and_then(Value::as_str);
            if value.map(|it| canonical(name, it)) != Some(canonical(name, theirs)) {
                let value = value.map(|it| format!("; the cluster has \"{}\"", printable(it)));
                let (theirs, value) = (printable(theirs), value.unwrap_or_default());
                left_out.push(format!("the setting {name} \"{theirs:.200}\"{value}"));
            }
        }
        (left_out, self.users.intersection(&ours.users).take(USERS_SHOWN).map(describe).collect())
    }
}

/// Returns the cluster's reply, or null if the command fails.
fn ask(cluster: &mut Cluster, name: &str, args: &[&[u8]]) -> Value {
    cluster.command(0, name, args).ok().and_then(Result::ok).unwrap_or_default()
}

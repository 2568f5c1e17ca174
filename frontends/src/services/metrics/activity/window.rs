//! One viewer's tallies of this node's clients, commands and keys, for a window of time.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use raftkv_storage::keyspace::DbIndex;

use super::top::Top;
use crate::cluster::activity::{
    Activity, ClientActivity, CommandActivity, HostActivity, KeyActivity, NodeActivity, SlowCommand,
};
use crate::services::metrics::slowlog::Entry;

/// The longest start of a key that is kept.
pub(crate) const KEY_BYTES_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 128;
/// The rows of each list in a node's report. They exceed a response's, because the rows of several
/// nodes are added up, and some are hidden.
const ROWS_MAX: usize = 256;

/// The sender of a command.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Source<'a> {
    /// The ID in CLIENT LIST, or 0 for HTTP.
    pub(crate) id: u64,
    pub(crate) address: &'a str,
    pub(crate) name: &'a str,
    pub(crate) user: &'a [u8],
    /// The library's name and version.
    pub(crate) library: [&'a str; 2],
}

/// A key that a command names.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyUse<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) is_write: bool,
}

#[derive(Debug, Default)]
struct ClientTally {
    /// It has no rates yet.
    row: ClientActivity,
    time: Duration,
}

#[derive(Debug)]
pub(super) struct Window {
    start: Instant,
    pub(super) end: Instant,
    commands: HashMap<&'static str, (u64, Duration)>,
    clients: Top<ClientTally>,
    hosts: Top<HostActivity>,
    read_keys: Top<KeyActivity>,
    written_keys: Top<KeyActivity>,
}

impl Window {
    pub(super) fn new(start: Instant, length: Duration) -> Self {
        Self {
            start,
            end: start + length,
            commands: HashMap::new(),
            clients: Top::default(),
            hosts: Top::default(),
            read_keys: Top::default(),
            written_keys: Top::default(),
        }
    }

    pub(super) fn add_command(&mut self, source: Source<'_>, name: &'static str, time: Duration) {
        let (calls, total) = self.commands.entry(name).or_default();
        (*calls, *total) = (*calls + 1, *total + time);

        let Source { id, address, .. } = source;
        let client = self.clients.add((id, address), 1, ClientTally::default);
        client.time += time;
        let row = &mut client.row;
        let is_first = row.last_command.is_empty();
        let client_name = source.name;
        let is_renamed = set_text(&mut row.name, client_name);
        set_text(&mut row.address, address);
        set_text(&mut row.user, &String::from_utf8_lossy(source.user));
        set_text(&mut row.library, source.library.join(" ").trim());
        set_text(&mut row.last_command, name);
        row.id = id;

        let ip = address.rsplit_once(':').map_or(address, |(ip, _)| ip).trim_matches(['[', ']']);
        let new =
            || HostActivity { address: ip.into(), name: row.name.clone(), ..Default::default() };
        self.hosts.add((ip, &row.name), 1, new).connections += u64::from(is_first || is_renamed);
    }

    pub(super) fn add_key(&mut self, db: DbIndex, KeyUse { name, is_write }: KeyUse<'_>) {
        let keys = if is_write { &mut self.written_keys } else { &mut self.read_keys };
        keys.add((db.get(), name), 1, || {
            let start = &name[..name.len().min(KEY_BYTES_MAX)];
            KeyActivity {
                db: db.get(),
                key: String::from_utf8_lossy(start).into_owned(),
                key_base64: str::from_utf8(start).is_err().then(|| STANDARD.encode(start)),
                is_truncated: start.len() < name.len(),
                per_second: 0.0,
            }
        });
    }

    /// Returns the rates up to `now`. The only node in the result is `node`, with its rate added.
    pub(super) fn report(
        &self,
        now: Instant,
        node: NodeActivity,
        slow_log: Vec<Arc<Entry>>,
    ) -> Activity {
        let length = now.min(self.end).duration_since(self.start).max(Duration::from_millis(1));
        let rate = |count: u64| count as f64 / length.as_secs_f64();
        let keys = |keys: &Top<KeyActivity>| {
            // All of them, because the viewer may not be allowed to see the hottest ones.
            let rows = keys.heaviest(usize::MAX);
            rows.map(|(key, count)| KeyActivity { per_second: rate(count), ..key.clone() })
                .collect()
        };
        let clients = self.clients.heaviest(ROWS_MAX).map(|(client, count)| ClientActivity {
            node: node.id.clone(),
            commands_per_second: rate(count),
            seconds_per_second: client.time.div_duration_f64(length),
            ..client.row.clone()
        });
        let hosts = self
            .hosts
            .heaviest(ROWS_MAX)
            .map(|(host, count)| HostActivity { commands_per_second: rate(count), ..host.clone() });
        let commands = self.commands.iter().map(|(name, (calls, time))| CommandActivity {
            name: (*name).to_owned(),
            calls_per_second: rate(*calls),
            seconds_per_second: time.div_duration_f64(length),
        });
        let commands_per_second = rate(self.commands.values().map(|(calls, _)| calls).sum());
        Activity {
            slow_log: slow_log.iter().map(|entry| describe(entry, &node.id)).collect(),
            clients: clients.collect(),
            hosts: hosts.collect(),
            commands: commands.collect(),
            read_keys: keys(&self.read_keys),
            written_keys: keys(&self.written_keys),
            nodes: vec![NodeActivity { commands_per_second, ..node }],
            ..Activity::default()
        }
    }
}

fn describe(entry: &Entry, node: &str) -> SlowCommand {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    SlowCommand {
        node: node.to_owned(),
        time_ms: entry.unix_ms(),
        duration_us: entry.duration.as_micros() as u64,
        command: entry.words.iter().map(|word| text(word)).collect(),
        address: text(&entry.peer),
        name: text(&entry.client_name),
    }
}

/// Stores a text, or the start of a long one followed by `...`. Returns whether it has changed.
fn set_text(stored: &mut String, text: &str) -> bool {
    let start = &text[..text.floor_char_boundary(NAME_BYTES_MAX)];
    let mark = if start.len() < text.len() { "..." } else { "" };
    let is_changed = stored.strip_prefix(start) != Some(mark);
    if is_changed {
        *stored = [start, mark].concat();
    }
    is_changed
}

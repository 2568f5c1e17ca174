//! Turns a report of activity into tables of text. All text from a server becomes printable here.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use raftkv_api_client::printable;
use raftkv_frontends::activity::{Activity, KeyActivity};
use raftkv_frontends::memory_profile::MemoryProfile;

/// One table. Its first column names the entries, and its most important columns come next.
pub(super) struct Section {
    pub(super) header: Vec<&'static str>,
    pub(super) rows: Vec<Vec<String>>,
    /// The text to show in place of rows if there are none.
    pub(super) placeholder: &'static str,
}

/// One report, as text.
pub(super) struct View {
    pub(super) title: String,
    /// Why a newer report is missing.
    pub(super) failure: Option<String>,
    /// Notes on the data that the tables omit or estimate.
    pub(super) notes: Vec<String>,
    /// Each band has one section, or two that a terminal shows side by side.
    pub(super) bands: Vec<Vec<Section>>,
}

impl View {
    pub(super) fn new(title: String, activity: &Activity, now_ms: u64) -> Self {
        let mark = |field: &str, mut section: Section| {
            if activity.hidden.iter().any(|it| it == field) {
                section.placeholder = "(hidden for lack of permission)";
            } else if field == "memory" && activity.memory.is_none() {
                section.placeholder = "(unknown)";
            }
            section
        };
        let memory = activity.memory.clone().unwrap_or_default();
        let bands = vec![
            vec![nodes(activity), mark("memory", databases(&memory))],
            vec![mark("clients", clients(activity))],
            vec![mark("hosts", hosts(activity)), mark("commands", commands(activity))],
            vec![
                mark("read_keys", keys("MOST READ KEY", &activity.read_keys)),
                mark("written_keys", keys("MOST WRITTEN KEY", &activity.written_keys)),
            ],
            vec![mark("memory", prefixes(&memory)), mark("memory", largest_keys(&memory))],
            vec![mark("slow_log", slow_log(activity, now_ms))],
        ];
        Self { title, failure: None, notes: notes(activity), bands }
    }
}

fn notes(activity: &Activity) -> Vec<String> {
    let silent = activity.nodes.iter().filter_map(|node| {
        Some(format!("node {} does not answer, and is left out: {}", node.id, node.error.as_ref()?))
    });
    let mut notes = Vec::from_iter(silent);
    if !activity.hidden.is_empty() {
        let sections = activity.hidden.join(", ").replace('_', " ");
        notes.push(format!("this user lacks the permission to see all of: {sections}"));
        if !activity.nodes.iter().any(|node| node.is_leader) {
            notes.push("without a leader, the nodes may be unable to confirm permissions".into());
        }
    }
    if let Some(memory) = activity.memory.as_ref().filter(|memory| memory.is_estimate) {
        let keys = memory.sampled_keys;
        notes.push(format!("~ marks an estimate from {keys} keys; a large key may be missing"));
    }
    notes.iter().map(|note| printable(note)).collect()
}

fn section<const N: usize>(
    header: [&'static str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> Section {
    let cell = |text: &String| if text.is_empty() { "-".to_owned() } else { printable(text) };
    let rows = rows.map(|row| row.iter().map(cell).collect()).collect();
    Section { header: header.to_vec(), rows, placeholder: "(none)" }
}

fn nodes(activity: &Activity) -> Section {
    let rows = activity.nodes.iter().map(|node| {
        let shard = node.shard.as_ref().map(|shard| format!(" (shard {shard})"));
        let name = format!("{}{}", node.id, shard.unwrap_or_default());
        let role = if node.is_leader { "leader" } else { "" }.to_owned();
        match node.error {
            Some(_) => [name, String::new(), String::new(), "no answer".to_owned()],
            None => [name, rate(node.commands_per_second), node.clients.to_string(), role],
        }
    });
    section(["NODE", "CMD/S", "CLIENTS", "ROLE"], rows)
}

fn clients(activity: &Activity) -> Section {
    let rows = activity.clients.iter().cloned().map(|it| {
        let (rate, time) = (rate(it.commands_per_second), duration(it.seconds_per_second));
        let id = it.id.to_string();
        [it.name, it.address, rate, time, it.user, it.library, it.last_command, it.node, id]
    });
    let header = ["CLIENT", "ADDRESS", "CMD/S", "TIME/S", "USER", "LIBRARY", "LAST", "NODE", "ID"];
    section(header, rows)
}

fn hosts(activity: &Activity) -> Section {
    let rows = activity.hosts.iter().map(|it| {
        let host = format!("{} {}", it.address, it.name).trim_end().to_owned();
        [host, rate(it.commands_per_second), it.connections.to_string()]
    });
    section(["HOST AND NAME", "CMD/S", "CONNS"], rows)
}

/// Alternates between the order by rate and that by time, so that the first rows have the top of
/// both.
fn commands(activity: &Activity) -> Section {
    let all = &activity.commands;
    let mut ranked = Vec::from_iter(all);
    ranked.sort_by_cached_key(|it| {
        let by_rate = all.iter().filter(|other| other.calls_per_second > it.calls_per_second);
        let by_time = all.iter().filter(|other| other.seconds_per_second > it.seconds_per_second);
        (2 * by_rate.count()).min(2 * by_time.count() + 1)
    });
    let rows = ranked
        .into_iter()
        .map(|it| [it.name.clone(), rate(it.calls_per_second), duration(it.seconds_per_second)]);
    section(["COMMAND", "CALLS/S", "TIME/S"], rows)
}

fn keys(title: &'static str, keys: &[KeyActivity]) -> Section {
    let rows = keys.iter().map(|it| {
        let key = name(&it.key, it.key_base64.as_deref(), it.is_truncated);
        [key, rate(it.per_second), it.db.to_string()]
    });
    section([title, "CMD/S", "DB"], rows)
}

fn databases(memory: &MemoryProfile) -> Section {
    let rows = memory.databases.iter().map(|it| {
        [it.db.to_string(), format!("{}{}", tilde(memory), size(it.bytes)), it.keys.to_string()]
    });
    section(["DATABASE", "MEMORY", "KEYS"], rows)
}

fn prefixes(memory: &MemoryProfile) -> Section {
    let mark = tilde(memory);
    let rows = memory.prefixes.iter().map(|it| {
        let prefix = match it.prefix.as_str() {
            "" => "(other)".to_owned(),
            prefix => name(prefix, it.prefix_base64.as_deref(), false),
        };
        let (bytes, keys) = (size(it.bytes), it.keys);
        [prefix, format!("{mark}{bytes}"), format!("{mark}{keys}"), it.db.to_string()]
    });
    section(["PREFIX", "MEMORY", "KEYS", "DB"], rows)
}

fn largest_keys(memory: &MemoryProfile) -> Section {
    let rows = memory.largest_keys.iter().map(|it| {
        let key = name(&it.key, it.key_base64.as_deref(), it.is_truncated);
        [key, size(it.bytes), it.db.to_string(), it.kind.clone(), it.elements.to_string()]
    });
    section(["LARGEST KEY", "MEMORY", "DB", "TYPE", "LENGTH"], rows)
}

fn slow_log(activity: &Activity, now_ms: u64) -> Section {
    let rows = activity.slow_log.iter().cloned().map(|it| {
        let age = match now_ms.saturating_sub(it.time_ms) / 1_000 {
            seconds @ ..120 => format!("{seconds} s"),
            seconds @ ..7_200 => format!("{} min", seconds / 60),
            seconds => format!("{} h", seconds / 3_600),
        };
        let time = duration(it.duration_us as f64 / 1e6);
        [it.command.join(" "), time, age, it.name, it.address, it.node]
    });
    section(["SLOW COMMAND", "TIME", "AGE", "CLIENT", "ADDRESS", "NODE"], rows)
}

/// Returns the name of a key, with `\xHH` for each byte that is not UTF-8.
fn name(text: &str, base64: Option<&str>, is_cut: bool) -> String {
    let bytes = base64.and_then(|it| STANDARD.decode(it).ok()).unwrap_or_else(|| text.into());
    let chunks = bytes.utf8_chunks();
    let name: String =
        chunks.map(|it| format!("{}{}", it.valid(), it.invalid().escape_ascii())).collect();
    match (name.is_empty(), is_cut) {
        (true, _) => r#""""#.to_owned(),
        (false, true) => name + "…",
        (false, false) => name,
    }
}

fn tilde(memory: &MemoryProfile) -> &'static str {
    if memory.is_estimate { "~" } else { "" }
}

fn rate(per_second: f64) -> String {
    format!("{per_second:.*}", usize::from(per_second < 10.0))
}

fn duration(seconds: f64) -> String {
    if seconds < 1.0 {
        format!("{} ms", rate(seconds * 1e3))
    } else {
        format!("{} s", rate(seconds))
    }
}

fn size(bytes: u64) -> String {
    match (bytes.max(1).ilog2() / 10).min(4) {
        0 => format!("{bytes} B"),
        power => {
            let unit = ["KiB", "MiB", "GiB", "TiB"][power as usize - 1];
            format!("{} {unit}", rate(bytes as f64 / (1_u64 << (10 * power)) as f64))
        }
    }
}

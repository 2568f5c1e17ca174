//! LATENCY subcommands: the spikes of the latency monitor, and histograms by command.

use std::fmt::Write;
use std::time::{SystemTime, UNIX_EPOCH};

use raftkv_storage::keyspace::Reply;

use super::help::help;
use super::outcome::integer;
use crate::services::metrics::latency::{LatencyEvent, LatencyMonitor, Series};
use crate::services::metrics::{Buckets, Metrics};

/// The size of the plot of LATENCY GRAPH, in characters.
const GRAPH_COLUMNS: usize = 80;
const GRAPH_ROWS: u64 = 8;

/// `args` follow the subcommand.
pub(super) fn run(metrics: &Metrics, subcommand: &str, args: &[&[u8]]) -> Reply {
    let monitor = &metrics.latency;
    let is_named = |event: LatencyEvent| args.contains(&event.name().as_bytes());
    let named = || monitor.events().into_iter().find(|(event, _)| is_named(*event));
    match subcommand {
        "latest" => Reply::Array(monitor.events().iter().filter_map(latest).collect()),
        "history" => {
            let samples = named().into_iter().flat_map(|(_, series)| series.samples);
            let pairs = samples.map(|it| Reply::Array(vec![integer(it.unix_s), integer(it.ms)]));
            Reply::Array(pairs.collect())
        }
        "graph" => match named() {
            Some((event, series)) => Reply::Verbatim(graph(event, &series).into()),
            None => Reply::error_quoting("ERR No samples available for event '", args[0], "'"),
        },
        "reset" => integer(monitor.reset(|event| args.is_empty() || is_named(event))),
        "doctor" => Reply::Verbatim(doctor(monitor).into()),
        "histogram" => histograms(metrics, args),
        _ => help(HELP),
    }
}

fn latest((event, series): (&LatencyEvent, &Series)) -> Option<Reply> {
    let last = series.samples.back()?;
    let numbers = [last.unix_s, last.ms, series.max_ms].map(integer);
    Some(Reply::Array([Reply::bulk(event.name())].into_iter().chain(numbers).collect()))
}

/// Draws one column for each of the newest samples.
fn graph(event: LatencyEvent, series: &Series) -> String {
    let samples = series.samples.range(series.samples.len().saturating_sub(GRAPH_COLUMNS)..);
    let values = samples.clone().map(|sample| sample.ms);
    let (high, low) = (values.clone().max().unwrap_or(0), values.clone().min().unwrap_or(0));
    let mut text = format!(
        "{} - high {high} ms, low {low} ms (all time high {} ms)\n{}\n",
        event.name(),
        series.max_ms,
        "-".repeat(GRAPH_COLUMNS),
    );
    for row in (0..GRAPH_ROWS).rev() {
        let reaches = |ms: u64| ms.saturating_mul(GRAPH_ROWS) > high.saturating_mul(row);
        let line: String = values.clone().map(|ms| if reaches(ms) { '#' } else { ' ' }).collect();
        let _ = writeln!(text, "{}", line.trim_end());
    }
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let ages = samples.map(|sample| now_s.saturating_sub(sample.unix_s));
    let (oldest, newest) = (ages.clone().max().unwrap_or(0), ages.min().unwrap_or(0));
    let _ = writeln!(text, "\nOne column per spike, from {oldest} s ago to {newest} s ago.");
    text
}

fn doctor(monitor: &LatencyMonitor) -> String {
    let (events, threshold_ms) = (monitor.events(), monitor.threshold_ms());
    let mut text = match (threshold_ms, events.len()) {
        (0, _) => "The latency monitor is disabled on this node. Enable it with CONFIG SET \
                   latency-monitor-threshold <milliseconds>.\n"
            .to_owned(),
        (_, 0) => format!("This node has seen no latency spike of {threshold_ms} ms or more.\n"),
        _ => format!("This node has seen latency spikes of {threshold_ms} ms or more.\n"),
    };
    for (event, Series { samples, max_ms }) in events {
        let count = samples.len() as u64;
        let mean_ms = samples.iter().map(|sample| sample.ms).sum::<u64>() / count.max(1);
        let _ = writeln!(
            text,
            "\n{}: {count} latency spikes (average {mean_ms} ms, worst {max_ms} ms).\n{}",
            event.name(),
            advice(event),
        );
    }
    text
}

fn advice(event: LatencyEvent) -> &'static str {
    match event {
        LatencyEvent::Command => {
            "Run 'raftkv cluster top' to see the slow commands and the busiest clients. A write \
             waits for its commit, so also look at the commit and fsync events of the leader."
        }
        LatencyEvent::Commit => {
            "A majority was slow to store log entries. Check the fsync event on each node, and the \
             network between them. 'raftkv cluster top' shows who writes the most."
        }
        LatencyEvent::Fsync => {
            "The disk was slow to sync the log. Check for other writers on it, and for a throttled \
             volume. 'raftkv cluster top' shows who writes the most."
        }
    }
}

/// LATENCY HISTOGRAM. A container's name selects its subcommands, and no name selects all.
fn histograms(metrics: &Metrics, names: &[&[u8]]) -> Reply {
    let called = metrics.commands.called();
    let histogram =
        |at: usize| Some((Reply::bulk(called[at].0), cumulative(&called[at].1.latency()?)));
    if names.is_empty() {
        return Reply::Map((0..called.len()).filter_map(histogram).collect());
    }
    let mut selected = Vec::new();
    let mut is_selected = vec![false; called.len()];
    for name in names {
        let name = String::from_utf8_lossy(&name[..name.len().min(64)]).to_ascii_lowercase();
        let first = called.partition_point(|(it, _)| *it < &*name);
        let rests = called[first..].iter().map_while(|(it, _)| it.strip_prefix(&name));
        for (at, rest) in (first..).zip(rests) {
            let is_named = rest.is_empty() || rest.starts_with('|');
            if is_named && !std::mem::replace(&mut is_selected[at], true) {
                selected.push(at);
            }
        }
    }
    Reply::Map(selected.into_iter().filter_map(histogram).collect())
}

/// Lists the calls up to each power of two of microseconds at which their number has grown.
fn cumulative(buckets: &Buckets) -> Reply {
    let (mut counts, mut previous) = (Vec::new(), 0);
    for (bound_ns, total) in buckets.cumulative() {
        if total > previous && bound_ns % 1_000 == 0 && (bound_ns / 1_000).is_power_of_two() {
            counts.push((integer(bound_ns / 1_000), integer(total)));
            previous = total;
        }
    }
    Reply::Map(vec![
        (Reply::bulk("calls"), integer(buckets.count())),
        (Reply::bulk("histogram_usec"), Reply::Map(counts)),
    ])
}

const HELP: &[&str] = &[
    "LATENCY <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "DOCTOR",
    "    Summarise this node's latency spikes, with advice.",
    "GRAPH <event>",
    "    Plot the spikes of an event: command, commit or fsync.",
    "HISTORY <event>",
    "    List the time and the milliseconds of an event's spikes.",
    "LATEST",
    "    List the last and the highest spike of each event.",
    "RESET [<event> ...]",
    "    Delete the spikes of some events, or of all.",
    "HISTOGRAM [<command> ...]",
    "    List the cumulative distribution of the durations of some commands, or of all.",
    "HELP",
    "    Prints this help.",
];

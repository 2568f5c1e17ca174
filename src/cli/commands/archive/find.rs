//! `raftkv archive find`: searches the log for commands, without applying it.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use raftkv_archive::{Catalog, timestamp};
use raftkv_storage::keyspace::command::{internal, lookup};
use raftkv_storage::types::{ClusterId, Entry, Index, Payload};
use serde_json::{Value, json};

use super::Findings;
use super::calls::{self, LoggedCall};
use crate::commands::target::{parse_time, show_progress};
use crate::output::{Report, print_note};

/// The commands that change keys without naming them.
const WHOLESALE: [&str; 3] = ["flushall", "flushdb", "swapdb"];

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("filter").required(true).multiple(true))]
pub(super) struct Filter {
    /// Only these comma-separated commands. Writes over HTTP count as SET and DEL
    #[arg(long, group = "filter", value_name = "NAME,…", value_delimiter = ',')]
    #[arg(value_parser = logged_command)]
    command: Vec<&'static str>,
    /// Only commands that name this key, in any database. May be repeated
    #[arg(long, group = "filter", value_name = "KEY", allow_hyphen_values = true)]
    key: Vec<OsString>,
    /// Only commands at or after this time, which needs a zone: 2027-01-31T09:30:00Z
    #[arg(long, group = "filter", value_name = "TIME", value_parser = parse_time)]
    since: Option<u64>,
    /// Only commands at or before this time
    #[arg(long, group = "filter", value_name = "TIME", value_parser = parse_time)]
    until: Option<u64>,
    /// Print at most the last N matches
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    #[arg(value_parser = clap::builder::RangedU64ValueParser::<usize>::from(1..))]
    limit: usize,
}

fn logged_command(text: &str) -> Result<&'static str, &'static str> {
    let spec = lookup(text.as_bytes()).or_else(|| internal(&text.to_ascii_lowercase()));
    match spec.ok_or("unknown command; give its name alone, such as FLUSHALL")? {
        spec if spec.is_scripting() => Err("the log holds only the commands that a script ran"),
        spec if spec.is_write() || spec.name == "acl" => Ok(spec.name),
        _ => Err("the log holds only commands that change data"),
    }
}

#[derive(Debug)]
struct Match {
    cluster: ClusterId,
    index: Index,
    time_ms: u64,
    db: u8,
    command: String,
}

impl Match {
    fn new(cluster: ClusterId, index: Index, time_ms: u64, call: LoggedCall<'_>) -> Self {
        Self { cluster, index, time_ms, db: call.db, command: call.to_string() }
    }

    fn line(&self, shows_cluster: bool) -> String {
        let Self { cluster, index, db, command, .. } = self;
        let db = if *db == 0 { String::new() } else { format!("  (database {db})") };
        let cluster = if shows_cluster { format!("  (cluster {cluster})") } else { String::new() };
        format!("{index}  {}  {command}{db}{cluster}", timestamp(self.time_ms))
    }

    fn json(&self) -> Value {
        json!({
            "cluster": self.cluster.to_string(),
            "index": self.index,
            "time": timestamp(self.time_ms),
            "db": self.db,
            "command": self.command,
            "restore_to_index": self.index - 1,
        })
    }
}

struct Search<'a> {
    filter: &'a Filter,
    /// The last matches, and the number of those before them.
    matches: VecDeque<Match>,
    omitted: u64,
    /// The last command that may have changed the wanted keys without naming them.
    wholesale: Option<Match>,
    undecodable: Option<Index>,
}

impl Search<'_> {
    fn visit(&mut self, cluster: ClusterId, entry: &Entry, time_ms: u64) {
        let Filter { command, key, since, until, limit } = self.filter;
        let Payload::Command(payload) = &entry.payload else { return };
        if !(since.unwrap_or(0)..=until.unwrap_or(u64::MAX)).contains(&time_ms) {
            return;
        }
        let is_decoded = calls::for_each(payload, &mut |call| {
            let found = || Match::new(cluster, entry.id.index, time_ms, call);
            if !command.is_empty() && !command.contains(&call.spec.name) {
                return;
            }
            if key.is_empty() || key.iter().any(|key| call.has_key(key.as_bytes())) {
                if self.matches.len() == *limit {
                    self.matches.pop_front();
                    self.omitted += 1;
                }
                self.matches.push_back(found());
            } else if WHOLESALE.contains(&call.spec.name) {
                self.wholesale = Some(found());
            }
        });
        if !is_decoded {
            self.undecodable.get_or_insert(entry.id.index);
        }
    }
}

/// Returns whether the JSON report of an archive, or that of one of its shards, has a match.
pub(super) fn has_match(report: &Value) -> bool {
    let shards = report["shards"].as_array().into_iter().flatten();
    shards.chain([report]).any(|it| it["matches"].get(0).is_some())
}

pub(super) fn run(catalogs: &[Catalog], filter: &Filter) -> anyhow::Result<Findings> {
    let mut search =
        Search { filter, matches: VecDeque::new(), omitted: 0, wholesale: None, undecodable: None };
    let (mut problems, mut show) = (Vec::new(), show_progress("searched"));
    for catalog in catalogs {
        problems.extend(catalog.scan(filter.since.unwrap_or(0), &mut |entry, time_ms| {
            show(entry.id.index);
            search.visit(catalog.folder().id(), entry, time_ms);
        })?);
        catalog.gaps().iter().for_each(|it| print_note(format_args!("warning: gap: {it}")));
    }
    let Search { matches, omitted, wholesale, undecodable, .. } = search;
    problems.extend(undecodable.map(|it| format!("entry {it} needs a newer version of raftkv")));
    let has_several = catalogs.len() > 1;
    if omitted > 0 {
        print_note(format_args!("note: {omitted} earlier matches are not shown; see --limit"));
    }
    if let Some(found) = wholesale {
        let line = found.line(has_several);
        print_note(format_args!("note: this command names no key, but may affect it: {line}"));
    }
    if let Some(Match { cluster, index, .. }) = matches.back() {
        let cluster = if has_several { format!("--cluster {cluster} ") } else { String::new() };
        let before = index - 1;
        print_note(format_args!(
            "note: for the state before the last match, use {cluster}--to-index {before}"
        ));
    }
    for period in catalogs.iter().flat_map(Catalog::periods).filter(|_| matches.is_empty()) {
        print_note(format_args!(
            "note: the log is archived from {} to {}",
            period.first, period.last
        ));
    }
    let text = match matches.is_empty() {
        true => "no match".to_owned(),
        false => Vec::from_iter(matches.iter().map(|it| it.line(has_several))).join("\n"),
    };
    let matches = Vec::from_iter(matches.iter().map(Match::json));
    let report = Report { text, json: json!({ "matches": matches, "omitted": omitted }) };
    Ok(Findings { report, problems })
}

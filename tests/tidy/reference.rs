//! Generates the manual's tables of metrics, alarms and HTTP error codes.
//!
//! The generators read the source, because no single node exports every metric or returns every
//! error. The monitoring suite compares the table of metrics with real nodes.
//!
//! ```text
//! UPDATE_DOCS=1 cargo test --workspace --test tidy up_to_date
//! ```

use std::collections::BTreeSet;
use std::fs;

use hyper::StatusCode;
use raftkv_storage::health::Alarm;
use raftkv_test_support::manual::check_table;

use crate::sources::{assert_none, production, root};

/// The statuses of the error codes that the source does not write next to their status.
const INDIRECT_STATUSES: [(u16, &str); 9] = [
    (200, "not_run"),
    (400, "malformed_request"),
    (400, "tls_required"),
    (409, "not_leader"),
    (409, "wrong_shard"),
    (414, "uri_too_long"),
    (431, "head_too_large"),
    (501, "unsupported_transfer_encoding"),
    (503, "shard_conflict"),
];

/// Returns each string literal in snake case, paired with the source that precedes it. That source
/// begins inside the previous literal, and has its whitespace removed.
fn snake_case_literals(source: &str) -> Vec<(String, &str)> {
    let is_snake_case = |text: &str| {
        text.starts_with(|c: char| c.is_ascii_lowercase())
            && text.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '_'))
    };
    let pieces: Vec<&str> = source.split('"').collect();
    let mut literals = Vec::new();
    for (at, piece) in pieces.iter().enumerate().filter(|(_, piece)| is_snake_case(piece)) {
        let before = pieces[at.saturating_sub(2)..at].join("\"");
        literals.push((before.replace(char::is_whitespace, ""), *piece));
    }
    literals
}

/// Returns the value of the last `let NAME = VALUE;` in a piece of source.
fn last_binding<'a>(source: &'a str, name: &str) -> &'a str {
    let start = format!("let {name} =");
    source.rsplit_once(start.as_str()).unwrap().1.split_once(";\n").unwrap().0
}

/// Describes the metric that `call` writes, if any. `call` follows an `out.` and reaches to the
/// next one, and `before` is all source that precedes it.
fn metric_row(before: &str, call: &str) -> Option<Vec<String>> {
    let (method, arguments) = call.split_once('(')?;
    let (name, rest) = arguments.trim_start().strip_prefix('"')?.split_once('"')?;
    let has_literal_help = rest.trim_start_matches([',', ' ', '\n']).starts_with('"');
    let help = if has_literal_help { rest } else { last_binding(before, "help") };
    let kind = match method {
        "gauge" | "gauges" | "flag" | "optional" => "gauge",
        "counter" | "counters" => "counter",
        "histogram" => "histogram",
        "describe" => rest.split_once("MetricType::").unwrap().1.split([',', ')']).next().unwrap(),
        _ => panic!("add the metric type of out.{method} to this match"),
    };
    let labels = if matches!(method, "gauges" | "counters") {
        format!("{{{}}}", rest.split('"').nth(3).unwrap())
    } else if let Some((head, _)) = call.split_once("encode_family(&labels)") {
        let source = format!("{before}{head}");
        let literals = snake_case_literals(last_binding(&source, "labels"));
        let names: Vec<&str> = literals.into_iter().map(|(_, name)| name).collect();
        format!("{{{}}}", names.join(","))
    } else {
        String::new()
    };
    let help = help.split('"').nth(1).unwrap().trim_end_matches('.');
    Some(vec![format!("`raftkv_{name}{labels}`"), kind.to_lowercase(), help.to_owned()])
}

#[test]
fn metric_table_is_up_to_date() {
    let path = root().join("frontends/src/services/metrics/exposition.rs");
    let source = fs::read_to_string(path).unwrap();
    let calls = source.match_indices(" out.").zip(source.split(" out.").skip(1));
    let rows = calls.filter_map(|((at, _), call)| metric_row(&source[..at], call));
    check_table("metrics.md", "metrics", &["Metric", "Type", "Meaning"], rows.collect());
}

#[test]
fn alarm_table_is_up_to_date() {
    let rows = Alarm::CODES.iter().map(|code| vec![format!("`{code}`")]);
    check_table("alarms.md", "alarms", &["Alarm", "Unready", "Cause", "Next step"], rows.collect());
}

#[test]
fn raised_alarms_are_in_the_list_of_codes() {
    let mut findings = Vec::new();
    for (file, source) in production(&["src"]).iter().filter(|it| it.1.contains("Alarm::new")) {
        for (before, code) in snake_case_literals(source) {
            let forms = ["Alarm::new(", "raise(", "ALARM:&str="];
            if forms.iter().any(|form| before.ends_with(*form)) && !Alarm::CODES.contains(&code) {
                findings.push(format!("{file} raises {code}; add it to Alarm::CODES"));
            }
        }
    }
    assert_none(findings);
}

/// Returns the HTTP status of an error code, if the source before the code ends with one.
fn preceding_status(before: &str) -> Option<u16> {
    if before.ends_with("Failure::Invalid(") {
        return Some(400);
    }
    let (_, constant) = before.strip_suffix(',')?.rsplit_once("::")?;
    let wanted = constant.replace('_', " ");
    (400..600_u16).find(|number| {
        let reason = StatusCode::from_u16(*number).unwrap().canonical_reason();
        reason.is_some_and(|reason| reason.eq_ignore_ascii_case(&wanted))
    })
}

#[test]
fn error_table_is_up_to_date() {
    let mut files = production(&["frontends/src/http"]);
    // The console's routes are internal, and Upstash's errors have no codes.
    files.retain(|(file, _)| !file.contains("/console") && !file.contains("/upstash/"));
    let mut errors: BTreeSet<(u16, &str)> = BTreeSet::new();
    let mut indirect: BTreeSet<&str> = BTreeSet::new();
    for (file, source) in &files {
        let maps_errors = file.ends_with("/error.rs") || file.ends_with("http/shards.rs");
        for (before, code) in snake_case_literals(source) {
            let is_match_arm = before.trim_end_matches(['{', '(']).ends_with("=>");
            if let Some(status) = preceding_status(&before) {
                errors.insert((status, code));
            } else if (maps_errors && is_match_arm) || before == "error\":" {
                indirect.insert(code);
            }
        }
    }
    errors.extend(INDIRECT_STATUSES.into_iter().filter(|(_, code)| indirect.contains(code)));
    indirect.retain(|code| errors.iter().all(|(_, known)| known != code));
    assert_none(indirect.iter().map(|code| format!("add {code} to INDIRECT_STATUSES")));
    let rows = errors.iter().map(|(status, code)| vec![format!("`{code}`"), status.to_string()]);
    check_table("http-api.md", "errors", &["`error`", "Status", "Cause"], rows.collect());
}

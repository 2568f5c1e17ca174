//! The shipped monitoring files, and the names and queries in them.

use std::collections::BTreeSet;

use serde_json::Value as Json;

pub(super) const PAGES: &str = concat!(
    include_str!("../../../docs/operate/monitoring.md"),
    include_str!("../../../docs/reference/metrics.md"),
    include_str!("../../../docs/reference/alarms.md"),
);
pub(super) const ALERTS: &str = include_str!("../../../docs/monitoring/alerts.yml");
pub(super) const CONFIG: &str = include_str!("../../../docs/monitoring/prometheus.yml");
pub(super) const DASHBOARD: &str = include_str!("../../../docs/monitoring/dashboard.json");
pub(super) const ALERT_CASES: &str = include_str!("alert_cases.yml");

/// Returns the metric names in a text. A histogram's series count as the histogram.
pub(super) fn metric_names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let names =
        words.filter(|word| word.strip_prefix("raftkv_").is_some_and(|rest| !rest.is_empty()));
    names.map(histogram_of).collect()
}

fn histogram_of(name: &str) -> &str {
    let suffixes = ["_bucket", "_sum", "_count"];
    suffixes.into_iter().find_map(|suffix| name.strip_suffix(suffix)).unwrap_or(name)
}

/// Returns the rest of each line of a YAML file that begins with `key`.
pub(super) fn values_of(key: &str, yaml: &'static str) -> BTreeSet<&'static str> {
    yaml.lines().filter_map(|line| line.trim_start().strip_prefix(key)).collect()
}

/// Returns the names with this prefix in the first column of the pages' tables.
pub(super) fn table_keys(prefix: &str) -> BTreeSet<&'static str> {
    let cells = PAGES.lines().filter_map(|line| line.strip_prefix('|')?.split('|').next());
    cells.flat_map(|cell| cell.split(['`', '{'])).filter(|name| name.starts_with(prefix)).collect()
}

#[track_caller]
pub(super) fn assert_documented(metrics: &BTreeSet<&str>) {
    let documented = table_keys("raftkv_");
    let missing: Vec<_> = metrics.iter().filter(|name| !documented.contains(**name)).collect();
    assert!(missing.is_empty(), "docs/reference/metrics.md lacks {missing:?}");
}

/// Returns the pages' first code block in this language.
pub(super) fn code_block(language: &str) -> &'static str {
    let (_, rest) = PAGES.split_once(&format!("```{language}\n")).unwrap();
    rest.split_once("```").unwrap().0
}

/// Returns the queries of the dashboard's panels and variables, with every node selected.
pub(super) fn dashboard_queries() -> Vec<String> {
    let dashboard: Json = serde_json::from_str(DASHBOARD).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels.filter_map(|panel| panel["targets"].as_array()).flatten();
    let mut queries: Vec<_> = targets.map(|one| one["expr"].as_str().unwrap().to_owned()).collect();
    assert_eq!(queries.len(), DASHBOARD.matches("\"expr\"").count());
    for variable in dashboard["templating"]["list"].as_array().unwrap() {
        if let Some(call) = variable["query"].as_str().unwrap().strip_prefix("label_values(") {
            let (series, label) = call.trim_end_matches(')').rsplit_once(", ").unwrap();
            queries.push(format!("count_values(\"value\", {series}) by ({label})"));
        }
    }
    let expand = |query: String| {
        let query = query.replace("$__rate_interval", "1m");
        ["$job", "$cluster", "$instance"]
            .iter()
            .fold(query, |query, name| query.replace(name, ".*"))
    };
    queries.into_iter().map(expand).collect()
}

//! Checks `differences.txt`, and generates the tables of `docs/reference/commands.md`.
//!
//! Each core command of Redis through 8.8 must be supported or listed as unsupported. After
//! changing the command table or `differences.txt`, regenerate the page:
//!
//! ```text
//! UPDATE_DOCS=1 cargo test --workspace differences
//! ```

use std::collections::{BTreeMap, BTreeSet};

use raftkv_frontends::resp::differences::{Differences, Remark, all as differences};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{Spec, all};
use raftkv_test_support::manual::check_section;
use raftkv_test_support::needs;
use raftkv_test_support::process::redis::{CURRENT, Redis};

use crate::keyspace_support::{show, split};

/// The reference version.
const REDIS: &str = "Redis 8.8";
/// The first version whose commands are not required.
const NEXT: &str = "8.9.0";

/// All command specs, including those of subcommands.
pub(crate) fn specs() -> impl Iterator<Item = &'static Spec> {
    all().iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands))
}

/// Returns whether a command comes from another server than Redis.
pub(crate) fn is_added(spec: &Spec) -> bool {
    names(&differences().added).any(|name| name == spec.name)
}

/// Returns whether Redis has a command in a module, which the server of these tests lacks.
pub(crate) fn is_module(spec: &Spec) -> bool {
    matches!(spec.group, "json" | "search")
}

fn names<'a>(remarks: &'a [Remark]) -> impl Iterator<Item = &'static str> + use<'a> {
    remarks.iter().flat_map(|remark| remark.names.iter().copied())
}

/// Returns whether a command or its container is listed as unsupported.
fn is_absent(differences: &Differences, name: &str) -> bool {
    let container = name.split('|').next().unwrap();
    names(&differences.absent).any(|absent| absent == name || absent == container)
}

#[test]
fn remarks_agree_with_the_command_table() {
    let differences = differences();
    let specs: BTreeMap<&str, &Spec> = specs().map(|spec| (spec.name, spec)).collect();
    for name in names(&differences.different) {
        let spec = specs.get(name).unwrap_or_else(|| panic!("{name} is not in the command table"));
        assert!(!is_added(spec), "{name} is listed as different, but {REDIS} lacks it");
    }
    for name in specs.keys() {
        assert!(!is_absent(&differences, name), "{name} is implemented, but listed as unsupported");
    }
    let mut absent = BTreeSet::new();
    assert!(names(&differences.absent).all(|name| absent.insert(name)), "duplicate entry");
    for name in names(&differences.added) {
        assert!(specs.contains_key(name), "{name} is listed as added, but not implemented");
    }
}

/// Fails if a command of Redis is neither supported nor listed as unsupported, or if Redis lacks a
/// command that is attributed to it.
#[needs("redis-8.8")]
#[test]
fn every_command_of_redis_is_accounted_for() {
    let mut redis = Redis::start(CURRENT);
    let words = ["COMMAND", "LIST"].map(|word| word.as_bytes().to_vec());
    let Reply::Array(theirs) = redis.reply_to(&words) else { panic!("expected an array") };
    let name = |reply| match reply {
        Reply::Bulk(name) => String::from_utf8(name.to_vec()).unwrap(),
        other => panic!("expected a bulk string, got {other:?}"),
    };
    let is_required = |name: &String| {
        let docs = show(&redis.reply_to(&split(&format!("COMMAND DOCS {name}"))));
        let field = |field| docs.split(field).nth(1).unwrap_or_default();
        field("\"since\" \"") < NEXT && !field("\"group\" \"").starts_with("module")
    };
    let theirs: BTreeSet<String> = theirs.into_iter().map(name).filter(is_required).collect();
    let differences = differences();
    let is_here = |name: &str| specs().any(|spec| spec.name == name);
    let forgotten = |name: &&String| !is_here(name) && !is_absent(&differences, name);
    assert_eq!(theirs.iter().filter(forgotten).collect::<Vec<_>>(), [] as [&String; 0]);
    let unknown =
        specs().filter(|spec| !is_added(spec) && !is_module(spec) && !theirs.contains(spec.name));
    assert_eq!(unknown.map(|spec| spec.name).collect::<Vec<_>>(), [] as [&str; 0]);
    let in_core = names(&differences.absent).filter(|name| !name.starts_with("ft."));
    let unknown = in_core.filter(|name| !theirs.contains(*name));
    assert_eq!(unknown.collect::<Vec<_>>(), [] as [&str; 0]);
}

/// Redis' command groups and their titles, in the order of the page.
const GROUPS: [(&str, &str); 18] = [
    ("string", "Strings"),
    ("bitmap", "Bitmaps"),
    ("hyperloglog", "HyperLogLog"),
    ("hash", "Hashes"),
    ("list", "Lists"),
    ("set", "Sets"),
    ("sorted-set", "Sorted sets"),
    ("geo", "Geospatial"),
    ("stream", "Streams"),
    ("json", "[JSON](json.md)"),
    ("search", "[Search](search.md)"),
    ("generic", "Keys"),
    ("transactions", "Transactions"),
    ("connection", "Connection"),
    ("server", "Server"),
    ("scripting", "Scripts and functions"),
    ("pubsub", "Pub/sub"),
    ("cluster", "Cluster"),
];

/// Turns `client|list` into `CLIENT LIST`.
fn display_name(name: &str) -> String {
    name.to_uppercase().replace('|', " ")
}

/// Formats a command for the table of supported commands, with its subcommands in parentheses.
fn supported(spec: &Spec, different: &BTreeSet<&str>) -> String {
    let mark = if different.contains(spec.name) { "†" } else { "" };
    let name = display_name(spec.short_name()) + mark;
    let subcommands: Vec<_> =
        spec.subcommands.iter().map(|spec| supported(spec, different)).collect();
    if subcommands.is_empty() { name } else { format!("{name} ({})", subcommands.join(", ")) }
}

fn remark_table(heading: &str, remarks: &[Remark]) -> String {
    let mut table = format!("| Commands | {heading} |\n|---|---|\n");
    for Remark { names, text } in remarks {
        let names: Vec<_> = names.iter().map(|name| display_name(name)).collect();
        table += &format!("| {} | {text} |\n", names.join(", "));
    }
    table
}

/// Returns the generated part of the page.
fn generate() -> String {
    let differences = differences();
    let different: BTreeSet<_> = names(&differences.different).collect();
    for spec in all() {
        let is_known = GROUPS.iter().any(|(group, _)| *group == spec.group);
        assert!(is_known, "add the group {:?} of {} to GROUPS", spec.group, spec.name);
    }
    let mut groups = "| Group | Commands |\n|---|---|\n".to_owned();
    for (group, title) in GROUPS {
        let members = all().iter().filter(|spec| spec.group == group);
        let members: Vec<_> = members.map(|spec| supported(spec, &different)).collect();
        groups += &format!("| {title} | {} |\n", members.join(", "));
    }
    let total = specs().filter(|spec| !is_added(spec)).count();
    format!(
        "\n## Supported commands\n\n\
         raftkv knows {total} commands and subcommands of {REDIS}. {} behave the same; the {} \
         marked † [differ](#differences-from-redis).\n\n{groups}\n\
         ## Differences from Redis\n\n{}\n\
         ## Unsupported commands\n\n{}\n\
         ## Commands from Valkey\n\n{}\n",
        total - different.len(),
        different.len(),
        remark_table("Difference", &differences.different),
        remark_table("Reason", &differences.absent),
        remark_table("Origin", &differences.added),
    )
}

#[test]
fn compatibility_page_is_up_to_date() {
    check_section("commands.md", "commands", |_| generate());
}

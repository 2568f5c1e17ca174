//! Layering rules: imports point down, and the deterministic layers do no I/O.
//!
//! Cargo enforces the order of the crates. These tests cover the modules within each.

use std::collections::BTreeSet;

use crate::imports::{Graph, PARENT, graph, paths};
use crate::sources::{assert_none, production};

/// The layers of a folder, from top to bottom. A module imports only modules that are listed
/// after it. The folder's `mod.rs` is above all of them.
const LAYERS: &[(&str, &str)] = &[
    (
        "src/cli",
        "commands invocation tool_config help usage log import output restart runtime arguments",
    ),
    (
        "src/config",
        "builder checks protection warnings serve_args validated flags sources addresses system \
         error",
    ),
    ("src/replica", "requests event_loop persist router state_machine timeline limits"),
    ("frontends/src", "local http resp login backend services cluster large"),
    ("storage/src/keyspace", "engine commands spec rdb db search users values primitives"),
    (
        "storage/src/keyspace/rdb",
        "join restore file export functions payload legacy decode part value stream ziplist intset \
         listpack encoding lzf crc64",
    ),
    (
        "storage/src/keyspace/rdb/decode",
        "collection stream node document cbor chunks types foreign source",
    ),
    ("storage/src/keyspace/rdb/part", "merge validate fingerprint fragment element"),
    (
        "frontends/src/resp",
        "script_syntax sentinel server connection dispatch commands session shared errors options \
         codec link",
    ),
];

/// Folders whose modules have no fixed order, but must not import each other in a cycle.
const ACYCLIC: &[&str] = &[
    "benches/common",
    "src/cli/commands",
    "src/cli/import",
    "src/config/flags",
    "src/config/sources",
    "src/lua",
    "src/node",
    "src/node/disk",
    "src/node/driver",
    "src/node/lifecycle",
    "src/node/process",
    "src/node/requests",
    "src/node/shared",
    "src/replica/requests",
    "src/replica/requests/group_commit",
    "src/replica/router",
    "src/replica/state_machine",
    "src/support",
    "src/transport",
    "src/transport/connection",
    "storage/src",
    "storage/src/cluster",
    "storage/src/disk",
    "storage/src/keyspace/commands",
    "storage/src/keyspace/db",
    "storage/src/keyspace/engine",
    "storage/src/keyspace/search",
    "frontends/src/cluster",
    "frontends/src/services",
    "frontends/src/http",
    "frontends/src/http/access",
    "frontends/src/http/message",
    "frontends/src/resp/commands",
    "frontends/src/resp/connection",
    "frontends/src/resp/dispatch",
];

/// The code that the simulator relies on to be a pure function of its inputs.
const DETERMINISTIC: &[&str] = &[
    "src/proxy",
    "src/raft",
    "src/replica/event_loop",
    "src/replica/requests",
    "src/replica/router",
    "src/replica/timeline",
    "src/replica/state_machine",
    "storage/src/keyspace",
    "storage/types",
];

#[test]
fn imports_point_down() {
    let mut findings = BTreeSet::new();
    for (dir, layers) in LAYERS {
        let depth = |name: &str| {
            [PARENT].into_iter().chain(layers.split(' ')).position(|layer| layer == name)
        };
        for ((from, to), import) in graph(dir, &production(&[dir])) {
            findings.insert(match (depth(&from), depth(&to)) {
                (Some(upper), Some(lower)) if upper < lower => continue,
                (Some(_), Some(_)) => format!("{import}, but {to} is above {from}"),
                (None, _) => format!("{dir}/{from} is missing from LAYERS"),
                (_, None) => format!("{dir}/{to} is missing from LAYERS"),
            });
        }
    }
    assert_none(findings);
}

#[test]
fn imports_have_no_cycles() {
    assert_none(ACYCLIC.iter().flat_map(|dir| cycles(graph(dir, &production(&[dir])))));
}

/// Returns the imports that remain after repeatedly removing the top and bottom modules.
fn cycles(mut graph: Graph) -> Vec<String> {
    loop {
        let (importers, imported): (BTreeSet<_>, BTreeSet<_>) = graph.keys().cloned().unzip();
        if importers == imported {
            return graph.into_values().map(|import| format!("cycle: {import}")).collect();
        }
        graph.retain(|(from, to), _| imported.contains(from) && importers.contains(to));
    }
}

/// Returns each use of a path that contains one of the space-separated `banned` paths.
fn uses(files: &[(String, String)], banned: &str) -> BTreeSet<String> {
    let banned: Vec<Vec<&str>> = banned.split(' ').map(|path| path.split("::").collect()).collect();
    let mut findings = BTreeSet::new();
    for (file, source) in files {
        for path in paths(source) {
            if banned.iter().any(|banned| path.windows(banned.len()).any(|part| part == banned)) {
                findings.insert(format!("{file} uses {}", path.join("::")));
            }
        }
    }
    findings
}

#[test]
fn deterministic_layers_use_no_io_clock_or_randomness() {
    assert_none(uses(
        &production(DETERMINISTIC),
        "std::fs std::net std::thread std::time std::env tokio tonic tracing rustix \
         Instant SystemTime rand HashMap HashSet RandomState rustc_hash \
         raftkv_storage::fs raftkv_storage::wal raftkv_storage::snapshot raftkv_storage::data_dir",
    ));
}

#[test]
fn transport_does_not_use_the_keyspace() {
    assert_none(uses(&production(&["src/transport"]), "Keyspace View"));
}

#[test]
fn keyspace_and_disk_code_do_not_use_each_other() {
    let imports = graph("storage/src", &production(&["storage/src"]));
    let forbidden = imports.into_iter().filter(|((from, to), _)| match &**from {
        "keyspace" => !["types", "cluster"].contains(&&**to),
        _ => to == "keyspace",
    });
    assert_none(forbidden.map(|(_, import)| import));
}

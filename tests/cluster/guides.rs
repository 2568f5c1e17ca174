//! Runs the shell blocks of the pages in `docs/guides`, and compares their output with the page.
//!
//! One test follows the guides in reading order on the data of one `raftkv dev`. The others kill
//! the leader directly before each block. The commands run as written, except for their ports.

use std::path::Path;

use raftkv_test_support::needs;
use raftkv_test_support::process::{Cluster, FORWARD, Permit, assert_says};

use crate::dev::{Dev, port_range};
use crate::shell::{Bash, blocks};

/// Makes redis-cli print to the output file what it would print to a terminal.
const AS_IN_A_TERMINAL: &str = r#"
    redis-cli() {
        [[ -p /dev/stdout ]] || set -- --no-raw "$@"
        command redis-cli "$@"
    }"#;

/// Replaces each quoted stream ID that contains a time.
fn mask_stream_ids(output: &str) -> String {
    let is_id = |text: &str| {
        text.strip_suffix("-0").is_some_and(|ms| ms.parse::<u64>().is_ok_and(|ms| ms > 0))
    };
    let parts = output.split('"').map(|part| if is_id(part) { "ID" } else { part });
    parts.collect::<Vec<_>>().join("\"")
}

fn run_through_failovers(page: &str) {
    assert!(blocks(page).count() > 1, "the page has no examples");
    let mut cluster = Cluster::ready(3, &[FORWARD]);
    let mut bash = Bash::start(&[]);
    bash.run(AS_IN_A_TERMINAL);
    for (commands, expected) in blocks(page) {
        let leader = cluster.settle();
        let survivor = &cluster.nodes[(leader + 1) % 3];
        let commands = commands.replace("-p 7000", &format!("-p {}", survivor.resp));
        let commands = commands.replace("http://127.0.0.1:8002", &survivor.endpoint());
        cluster.nodes[leader].kill();
        let output = mask_stream_ids(&bash.run(&commands));
        assert_eq!(output, mask_stream_ids(expected), "the output of\n{commands}");
        cluster.nodes[leader].start();
    }
}

/// Returns the flags of each `raftkv dev` that the page tells its reader to start.
fn dev_flags(page: &str) -> Vec<&str> {
    let is_start = |before: &str| before.ends_with("a cluster with `") || before.ends_with('\n');
    let starts = page.match_indices("raftkv dev").filter(|(at, _)| is_start(&page[..*at]));
    starts.map(|(at, name)| page[at + name.len()..].split(['`', '\n']).next().unwrap()).collect()
}

/// Starts each cluster of the page in `dir`, and runs the page's examples on the last one.
fn follow_guide(page: &str, dir: &Path) {
    let starts = dev_flags(page);
    assert!(!starts.is_empty(), "the page starts no cluster");
    for (position, flags) in starts.iter().enumerate() {
        let flags = flags.replace("26379", &port_range().to_string());
        let (app, http) = (port_range(), port_range());
        let dev = Dev::start(dir, &format!("--resp-port={} --http-port={http}{flags}", app + 1));
        assert_says(&dev.ready(), &format!("redis://127.0.0.1:{app}"));
        let mut bash = Bash::start(&[]);
        bash.run(AS_IN_A_TERMINAL);
        let login = if flags.contains("--requirepass secret") { "-a secret" } else { "" };
        assert_eq!(bash.run(&format!("redis-cli -p {app} {login} set greeting hello")), "OK\n");
        if position + 1 < starts.len() {
            continue;
        }
        let mut page = page.replace("-p 7000", &format!("-p {app}"));
        for node in 0..3 {
            page = page.replace(&format!(":{}", 8001 + node), &format!(":{}", http + node));
        }
        for (commands, expected) in blocks(&page).filter(|it| !it.0.starts_with("raftkv dev")) {
            let output = mask_stream_ids(&bash.run(commands));
            assert_eq!(output, mask_stream_ids(expected), "the output of\n{commands}");
        }
    }
}

/// No guide may leave a password, a setting or a key that makes a later one fail.
#[test]
#[ignore = "long"]
fn guides_work_in_reading_order_in_one_directory() {
    let (_permit, dir) = (Permit::shared(), tempfile::tempdir().unwrap());
    let guides = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/guides");
    let links = include_str!("../../docs/README.md").split("](guides/").skip(1);
    let names = Vec::from_iter(links.map(|rest| rest.split_once(')').unwrap().0));
    assert_eq!(names.len(), guides.read_dir().unwrap().count());
    // The examples of the migration guide need the reader's own servers and files.
    for name in names.into_iter().filter(|name| *name != "migrate.md") {
        println!("following {name}");
        follow_guide(&std::fs::read_to_string(guides.join(name)).unwrap(), dir.path());
    }
}

#[needs("redis-cli", "slow-tests")]
#[test]
fn locks_guide_works_through_failovers() {
    run_through_failovers(include_str!("../../docs/guides/locks.md"));
}

/// The client test `rq` runs the page's Python example.
#[needs("redis-cli", "slow-tests")]
#[test]
fn queues_guide_works_through_failovers() {
    run_through_failovers(include_str!("../../docs/guides/queues.md"));
}

#[needs("redis-cli", "slow-tests")]
#[test]
fn sessions_guide_works_through_failovers() {
    run_through_failovers(include_str!("../../docs/guides/sessions.md"));
}

#[needs("curl", "jq", "slow-tests")]
#[test]
fn http_guide_works_through_failovers() {
    run_through_failovers(include_str!("../../docs/guides/http.md"));
}

#[needs("redis-cli", "slow-tests")]
#[test]
fn scripts_guide_works_through_failovers() {
    run_through_failovers(include_str!("../../docs/guides/scripts.md"));
}

#[needs("redis-cli", "slow-tests")]
#[test]
fn json_guide_works_through_failovers() {
    run_through_failovers(include_str!("../../docs/guides/json.md"));
}

#[needs("redis-cli", "slow-tests")]
#[test]
fn search_guide_works_through_failovers() {
    run_through_failovers(include_str!("../../docs/guides/search.md"));
}

//! Runs the shell blocks of the pages in `docs/guides`, and compares their output with the page.
//!
//! The leader is killed directly before each block. The commands run as written, except that the
//! ports of a surviving node replace the default ones.

use raftkv_test_support::needs;
use raftkv_test_support::process::{Cluster, FORWARD};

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
        let commands = commands.replace("-p 7002", &format!("-p {}", survivor.resp));
        let commands = commands.replace("http://127.0.0.1:8002", &survivor.endpoint());
        cluster.nodes[leader].kill();
        let output = mask_stream_ids(&bash.run(&commands));
        assert_eq!(output, mask_stream_ids(expected), "the output of\n{commands}");
        cluster.nodes[leader].start();
    }
}

#[needs("redis-cli")]
#[test]
fn locks_guide_works_through_failovers() {
    run_through_failovers(include_str!("../../docs/guides/locks.md"));
}

/// The client test `rq` runs the page's Python example.
#[needs("redis-cli")]
#[test]
fn queues_guide_works_through_failovers() {
    run_through_failovers(include_str!("../../docs/guides/queues.md"));
}

#[needs("redis-cli")]
#[test]
fn sessions_guide_works_through_failovers() {
    run_through_failovers(include_str!("../../docs/guides/sessions.md"));
}

#[needs("curl", "jq")]
#[test]
fn http_guide_works_through_failovers() {
    run_through_failovers(include_str!("../../docs/guides/http.md"));
}

#[needs("redis-cli")]
#[test]
fn scripts_guide_works_through_failovers() {
    run_through_failovers(include_str!("../../docs/guides/scripts.md"));
}

#[needs("redis-cli")]
#[test]
fn json_guide_works_through_failovers() {
    run_through_failovers(include_str!("../../docs/guides/json.md"));
}

#[needs("redis-cli")]
#[test]
fn search_guide_works_through_failovers() {
    run_through_failovers(include_str!("../../docs/guides/search.md"));
}

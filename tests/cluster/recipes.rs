//! Runs the shell blocks of `docs/guides/coordination.md` in order, and checks their output.
//!
//! The commands run as written, except that the cluster's ports replace the default ones.

use raftkv_test_support::needs;
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, Node, wait_for};
use serde_json::{Value as Json, json};

use crate::shell::{Bash, blocks};

const PAGE: &str = include_str!("../../docs/guides/coordination.md");

/// Sends each request of `call` twice, as if its first response had been lost.
const LOSE_RESPONSES: &str = r#"
    curl() { [[ $1 != -s ]] || command curl "$@" >/dev/null; command curl "$@"; }"#;

fn wait_for_configuration(bash: &Bash, expected: &Json) {
    wait_for(&format!("the configuration {expected}"), || {
        let last: Json = serde_json::from_str(bash.read("config.jsonl").lines().last()?).ok()?;
        (last == *expected).then_some(())
    });
}

#[needs("curl", "jq", "slow-tests")]
#[test]
fn recipes_work_as_written_through_failovers() {
    let mut cluster = Cluster::ready(3, &[DEFAULT_TIMEOUT]);
    let endpoints: Vec<_> = cluster.nodes.iter().map(Node::endpoint).collect();
    let defaults = "http://127.0.0.1:8001 http://127.0.0.1:8002 http://127.0.0.1:8003";
    assert!(PAGE.contains(defaults));
    let mut bash = Bash::start(&[]);
    for (commands, output) in blocks(&PAGE.replace(defaults, &endpoints.join(" "))) {
        if !output.is_empty() {
            let leader = cluster.leader();
            cluster.nodes[leader].restart();
        }
        assert_eq!(bash.run(commands), output, "the output of\n{commands}");
    }

    // The last block has started `follow`, which must resume without a new listing or a duplicate.
    wait_for_configuration(&bash, &json!({"config/colour": "blue"}));
    bash.run(r#"call PUT /kv/config/size '{"value":"a \\ b"}'"#);
    cluster.nodes.iter_mut().for_each(Node::restart);
    bash.run("call DELETE /kv/config/colour");
    wait_for_configuration(&bash, &json!({"config/size": "a \\ b"}));
    assert_eq!(bash.read("config.jsonl").lines().count(), 3);

    // SWAPDB has no events, so watchers get 410.
    cluster.run("SWAPDB 0 1");
    wait_for_configuration(&bash, &json!({}));

    bash.run(LOSE_RESPONSES);
    bash.run("acquire lock/retried 600000; release lock/retried");
}

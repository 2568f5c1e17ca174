//! Walks the command table and the HTTP routes, so that no new entry is left open by accident.

use raftkv_frontends::http;
use raftkv_storage::keyspace::command::{self, Spec};
use raftkv_test_support::needs;
use raftkv_test_support::process::client::Resp;
use raftkv_test_support::process::{Cluster, Node};

use super::{PASSWORD, REQUIREPASS, basic, converse, leader, log_in, request};

const OPEN_COMMANDS: [&str; 4] = ["auth", "hello", "quit", "reset"];

/// Returns a call with enough arguments for every command and subcommand.
pub(super) fn calls() -> impl Iterator<Item = (&'static Spec, String)> {
    let specs = command::all().iter().filter(|spec| !OPEN_COMMANDS.contains(&spec.name));
    let specs = specs.flat_map(|spec| {
        let is_callable = spec.subcommands.is_empty() || spec.accepts(0);
        is_callable.then_some(spec).into_iter().chain(spec.subcommands)
    });
    specs.map(|spec| {
        let mut words: Vec<_> = spec.name.split('|').collect();
        words.resize(spec.arity.unsigned_abs().into(), "1");
        (spec, words.join(" "))
    })
}

#[needs("slow-tests")]
#[test]
fn every_command_and_route_refuses_a_caller_without_the_right() {
    let mut cluster = Cluster::stopped(1, &[REQUIREPASS]);
    let sentinel = cluster.nodes[0].add_sentinel();
    cluster.start_all();
    let node = &cluster.nodes[leader(&cluster, PASSWORD)];
    converse(
        &mut log_in(node, PASSWORD),
        "ACL SETUSER nobody on >n ~* &* => OK
         ACL SETUSER keyless on >k +@all => OK
         ACL SETUSER scripter on >s ~* &* +eval +multi +discard => OK
         ACL SETUSER app on >a ~* &* +@all -@admin => OK",
    );
    let [mut nobody, mut keyless, mut scripter] =
        ["nobody n", "keyless k", "scripter s"].map(|credentials| log_in(node, credentials));
    for (spec, call) in calls() {
        let reply = node.say(&call);
        assert!(reply.contains("NOAUTH"), "{call}: {reply}");
        let denial = format!("has no permissions to run the '{}'", spec.name);
        assert!(nobody.say(&call).contains(&denial), "{call}");
        if spec.first_key > 0 && spec.name != "sunsubscribe" {
            assert!(keyless.say(&call).starts_with("NOPERM"), "{call}");
        }
        let json = serde_json::json!(call.split(' ').collect::<Vec<_>>());
        let (status, body) = request(node, &basic("nobody:n"), &format!("POST /command {json}"));
        let is_refused = spec.needs_connection() || spec.begins_transaction();
        assert!(if is_refused { status == 400 } else { body.contains(&denial) }, "{call}: {body}");
        let reply = scripter.say(&format!("EVAL return(redis.call(unpack(ARGV))) 0 {call}"));
        assert!(reply.contains("to run") || reply.contains("not allowed"), "{call}: {reply}");
        if !["eval", "multi", "discard"].contains(&spec.name) {
            scripter.say("MULTI");
            assert!(scripter.say(&call).contains(&denial), "{call} in a transaction");
            scripter.say("DISCARD");
        }
    }

    assert_routes_are_closed(node);

    converse(
        &mut Resp::connect(sentinel).unwrap(),
        "SENTINEL MASTERS => NOAUTH
         SUBSCRIBE +switch-master => NOAUTH
         INFO => NOAUTH
         PING => NOAUTH
         HELLO 3 => NOAUTH
         AUTH app wrong => WRONGPASS
         HELLO 2 AUTH app a => [server
         SENTINEL GET-MASTER-ADDR-BY-NAME mymaster => [127.0.0.1
         CLIENT TRACKING ON => OK
         CLIENT LIST => NOPERM
         CLIENT KILL USER default => NOPERM
         SENTINEL FAILOVER mymaster => NOPERM",
    );
}

fn assert_routes_are_closed(node: &Node) {
    // A watch that is accepted never ends, so this one asks for a future revision.
    let complete =
        |path: &str| path.replace("/kv/", "/kv/k").replace("/watch", "/watch?after=99999");
    let (upstash, others): (Vec<_>, _) = http::paths().partition(|it| it.starts_with("/upstash"));
    assert_upstash_is_closed(node, &upstash);
    for path in others.into_iter().map(complete) {
        for method in ["GET", "PUT", "POST", "DELETE"] {
            let transaction = r#"{"compare":[{"key":"k","exists":true}]}"#;
            let body = if path == "/txn" { transaction } else { r#"{"value":"v"}"# };
            let takes_body = method == "PUT" || method == "POST" && !path.starts_with("/cluster/");
            let line = format!("{method} {path} {}", if takes_body { body } else { "" });
            let [anonymous, nobody, app] = ["", &basic("nobody:n"), &basic("app:a")]
                .map(|authorization| request(node, authorization, &line).0);
            let is_probe = ["/livez", "/readyz"].contains(&&*path);
            assert_eq!(anonymous == 401, !is_probe, "{line}");
            // The RESP server checks the commands of /command (above) and of the console.
            let needs_only_login =
                "/ /openapi.json /shards /command /ui/api/session /ui/api/commands"
                    .split(' ')
                    .any(|open| open == path);
            assert!(
                is_probe || needs_only_login || [403, 405].contains(&nobody),
                "{line}: {nobody}"
            );
            let is_admin = ["/backup", "/backup/flushes", "/export", "/import"].contains(&&*path)
                || path.starts_with("/cluster/")
                    && !["/cluster/status", "/cluster/site", "/cluster/activity"].contains(&&*path);
            assert_eq!(app == 403, is_admin, "{line}");
        }
    }
    assert_eq!(request(node, "", "GET /unknown").0, 401);
    assert_eq!(request(node, &basic("keyless:k"), "GET /backup").0, 403);
    assert_eq!(request(node, &basic("keyless:k"), "GET /export").0, 403);
}

fn assert_upstash_is_closed(node: &Node, paths: &[&str]) {
    for path in paths {
        let target = path.replace("{command}", "get").replace(['{', '}'], "");
        let body = if *path == "/upstash" { r#"["GET","k"]"# } else { r#"[["GET","k"]]"# };
        let line = format!("POST {target} {body}");
        assert_eq!(request(node, "", &line).0, 401, "{line}");
        let (_, response) = request(node, &basic("nobody:n"), &line);
        assert!(response.contains("NOPERM"), "{line}: {response}");
    }
}

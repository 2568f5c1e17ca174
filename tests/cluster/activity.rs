//! `GET /cluster/activity` and HOTKEYS.

use std::thread;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Http, Resp};
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{
    Cluster, FORWARD, Node, Port, TIMEOUT, assert_says, wait_for, wait_until,
};
use serde_json::{Value, json};

fn request(node: &Node, headers: &[&str], method: &str, path: &str, body: &str) -> (u16, Value) {
    let mut http = Http::connect_within(node.address(Port::Http), TIMEOUT).unwrap();
    let headers = [headers, &["Content-Type: application/json"][..usize::from(!body.is_empty())]];
    let (status, body) = http.call(method, path, &headers.concat(), body.as_bytes()).unwrap();
    (status, serde_json::from_slice(&body).unwrap())
}

/// Returns the activity of a window in which `work` is repeated.
fn watch(node: &Node, headers: &[&str], mut work: impl FnMut()) -> Value {
    let mut http = Http::connect_within(node.address(Port::Http), TIMEOUT).unwrap();
    let (status, body) = thread::scope(|scope| {
        let viewer = scope.spawn(|| http.call("GET", "/cluster/activity?limit=50", headers, b""));
        while !viewer.is_finished() {
            work();
        }
        viewer.join().unwrap().unwrap()
    });
    assert_eq!(status, 200, "{}", String::from_utf8_lossy(&body));
    serde_json::from_slice(&body).unwrap()
}

/// As [`watch`], until a window has the value at `pointer`. A loaded machine can miss a window.
fn watch_for(node: &Node, headers: &[&str], pointer: &str, mut work: impl FnMut()) -> Value {
    wait_for(pointer, || {
        Some(watch(node, headers, &mut work)).filter(|it| it.pointer(pointer).is_some())
    })
}

/// Returns one field of all rows, sorted and without repeats.
fn column(rows: &Value, field: &str) -> Vec<String> {
    let texts = rows.as_array().unwrap().iter().filter_map(|row| row[field].as_str());
    let mut texts = Vec::from_iter(texts.map(str::to_owned));
    texts.sort();
    texts.dedup();
    texts
}

fn row<'a>(rows: &'a Value, field: &str, value: &str) -> &'a Value {
    let found = rows.as_array().unwrap().iter().find(|row| row[field] == value);
    found.unwrap_or_else(|| panic!("no {field} {value} in {rows}"))
}

fn run_all(client: &mut Resp, lines: &str) {
    for line in lines.split(", ") {
        let reply = client.say(line);
        assert!(!reply.starts_with("ERR") && !reply.starts_with("NOPERM"), "{line}: {reply}");
    }
}

#[test]
fn keys_of_every_kind_of_request_are_reads_or_writes() {
    let cluster = Cluster::ready(1, &[]);
    let (node, long) = (&cluster.nodes[0], "L".repeat(300));
    let mut client = node.resp();
    let mut work = || {
        run_all(&mut client, "GET r-get, SET w-set 1, SUNIONSTORE w-store r-source");
        run_all(&mut client, "MULTI, GET r-multi, INCR w-multi, EXEC, BLPOP w-block 0.001");
        run_all(&mut client, "EVAL return 1 w-script, EVAL_RO return 1 r-script, PUBLISH c 1");
        run_all(&mut client, &format!("SELECT 3, GET r-db, SELECT 0, GET {long}"));
        client.call(&[&b"GET"[..], b"r-\xff"]).unwrap();
        request(node, &[], "GET", "/kv/r-kv", "");
        request(node, &[], "PUT", "/kv/w-kv", r#"{"value":"1"}"#);
        request(node, &[], "POST", "/command", r#"["GET","r-command"]"#);
        let txn = r#"{"compare":[{"key":"r-txn","exists":false}],
                      "success":[{"op":"delete","key":"w-txn"}]}"#;
        let (status, body) = request(node, &[], "POST", "/txn", txn);
        assert_eq!(status, 200, "{body}");
    };
    let is_complete =
        |it: &Value| it["read_keys"][9].is_object() && it["written_keys"][6].is_object();
    let activity = wait_for("all keys", || Some(watch(node, &[], &mut work)).filter(is_complete));
    let (read, written) = (&activity["read_keys"], &activity["written_keys"]);
    assert_eq!(
        column(read, "key")[1..].join(" "),
        "r-command r-db r-get r-kv r-multi r-script r-source r-txn r-\u{fffd}"
    );
    assert_eq!(
        column(written, "key").join(" "),
        "w-block w-kv w-multi w-script w-set w-store w-txn"
    );
    assert_eq!(row(read, "key", "r-db")["db"], 3);
    assert_eq!(row(read, "key", "r-\u{fffd}")["key_base64"], "ci3/");
    assert_eq!(row(read, "key", &long[..256])["is_truncated"], true);
}

#[needs("slow-tests")]
#[test]
fn busy_clients_are_counted_once_on_their_own_node_after_a_change_of_leader() {
    let cluster = Cluster::ready(3, &[FORWARD]);
    let (old, new) = (&cluster.nodes[cluster.leader()], &cluster.nodes[cluster.follower()]);
    let proxy = cluster.proxy(&[]);
    let (mut direct, mut proxied) = (old.resp(), proxy.resp());
    run_all(&mut direct, "CLIENT SETNAME direct, CLIENT SETINFO LIB-NAME lib");
    run_all(&mut direct, "CONFIG SET slowlog-log-slower-than 0, EVAL return 0");
    old.admin("transfer-leader", &new.id);
    run_all(&mut proxied, "CLIENT SETNAME proxied");
    let mut work = || {
        run_all(&mut direct, "INCR hot, INCR hot, INCR hot");
        run_all(&mut proxied, "GET cold");
    };
    // The window may end between the recording of a command's keys and that of the command.
    let is_complete = |it: &Value| {
        let hot = &it["written_keys"][0]["per_second"];
        it["read_keys"][0].is_object()
            && hot.is_number()
            && it["clients"]
                .as_array()
                .unwrap()
                .iter()
                .any(|row| row["commands_per_second"] == *hot && row["name"] == "direct")
    };
    let activity = wait_for("equal rates", || Some(watch(new, &[], &mut work)).filter(is_complete));
    let client = row(&activity["clients"], "name", "direct");
    assert_eq!(
        [&client["node"], &client["user"], &client["library"]],
        [&*old.id, "default", "lib"]
    );
    let rate = &client["commands_per_second"];
    assert_eq!(column(&activity["written_keys"], "key"), ["hot"]);
    assert_eq!(&row(&activity["commands"], "name", "incr")["calls_per_second"], rate);
    assert_eq!(row(&activity["hosts"], "name", "direct")["connections"], 1);
    let address = row(&activity["clients"], "name", "proxied")["address"].as_str().unwrap();
    assert_says(&proxied.say("CLIENT INFO"), &format!(" addr={address} "));
    assert_eq!(row(&activity["nodes"], "id", &new.id)["is_leader"], true);
    assert_eq!(row(&activity["slow_log"], "name", "direct")["node"], *old.id);
}

#[needs("slow-tests")]
#[test]
fn silent_nodes_are_named_and_data_is_hidden_without_a_quorum() {
    let mut cluster = Cluster::ready(3, &[]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let mut client = cluster.nodes[leader].resp();
    cluster.nodes[follower].pause();
    let activity =
        watch_for(&cluster.nodes[leader], &[], "/read_keys/0", || run_all(&mut client, "GET k"));
    let error = &row(&activity["nodes"], "id", &cluster.nodes[follower].id)["error"];
    assert_says(error.as_str().unwrap(), "no answer");
    assert_eq!(column(&activity["read_keys"], "key"), ["k"]);

    cluster.nodes[3 - leader - follower].kill();
    let node = &cluster.nodes[leader];
    let mut work = || run_all(&mut client, "PING");
    let is_hidden = |it: &Value| it["hidden"][0].is_string() && it["commands"][0].is_object();
    let activity = wait_for("no quorum", || Some(watch(node, &[], &mut work)).filter(is_hidden));
    assert_eq!(column(&activity["commands"], "name"), ["ping"]);
    assert_eq!((&activity["clients"], &activity["memory"]), (&json!([]), &Value::Null));
    assert_eq!(activity["hidden"].as_array().unwrap().len(), 6);
}

#[test]
fn slow_script_is_listed_although_later_entries_have_displaced_it() {
    let cluster = Cluster::ready(1, &[]);
    let mut client = cluster.nodes[0].resp();
    run_all(&mut client, "CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 1");
    run_all(&mut client, "EVAL return 0");
    let work = || run_all(&mut client, "GET a, GET b");
    let activity = watch_for(&cluster.nodes[0], &[], "/slow_log/1", work);
    assert_says(&activity["slow_log"].to_string(), r#"["EVAL","return","0"]"#);
}

#[test]
fn shards_are_added_up() {
    let sharded = Sharded::ready(2, 1, &[]);
    let mut clients = [0, 1].map(|shard| (sharded.resp(shard), sharded.key(shard)));
    let mut work = || {
        for (client, key) in &mut clients {
            run_all(client, &format!("SET {key} 1"));
        }
    };
    work();
    let is_complete =
        |it: &Value| it["written_keys"][1].is_object() && it["memory"]["sampled_keys"] == 2;
    let node = &sharded.all.nodes[0];
    let activity =
        wait_for("both shards", || Some(watch(node, &[], &mut work)).filter(is_complete));
    assert_eq!([0, 1].map(|at| &activity["nodes"][at]["shard"]), [0, 1]);
    assert_eq!(column(&activity["written_keys"], "key").len(), 2, "{activity}");
    assert_eq!(activity["memory"]["databases"][0]["keys"], 2, "{activity}");
}

#[needs("slow-tests")]
#[test]
fn user_sees_only_what_its_permissions_reveal() {
    let cluster = Cluster::ready(1, &[]);
    let node = &cluster.nodes[0];
    let mut admin = node.resp();
    run_all(&mut admin, "ACL SETUSER app on >p ~app:* +@all -@admin, SET app:1 1, SET secret 1");
    run_all(&mut admin, "ACL SETUSER agent on >p ~* +info, CONFIG SET slowlog-log-slower-than 0");
    let mut watch_as = |user: &str, pointer: &str| {
        let header = format!("Authorization: Basic {}", STANDARD.encode(format!("{user}:p")));
        let activity =
            watch_for(node, &[&header], pointer, || run_all(&mut admin, "MGET app:1 secret"));
        row(&activity["commands"], "name", "mget");
        assert_eq!([&activity["clients"], &activity["hosts"]], [&json!([]); 2]);
        assert!(!activity.to_string().contains("secret"), "{activity}");
        activity
    };
    let activity = watch_as("app", "/read_keys/0");
    assert_eq!(column(&activity["read_keys"], "key"), ["app:1"]);
    let activity = watch_as("app", "/memory/largest_keys/0");
    assert_eq!(column(&activity["memory"]["largest_keys"], "key"), ["app:1"]);
    assert!(!watch_as("agent", "/commands/0").to_string().contains("app:"));
}

#[needs("slow-tests")]
#[test]
fn bad_parameters_and_a_ninth_viewer_are_refused() {
    let cluster = Cluster::ready(1, &[]);
    let node = &cluster.nodes[0];
    for query in ["window_ms=99", "window_ms=10001", "limit=0", "limit=x", "other=1"] {
        assert_eq!(request(node, &[], "GET", &format!("/cluster/activity?{query}"), "").0, 400);
    }
    let viewers = [(); 9].map(|()| {
        let mut http = Http::connect_within(node.address(Port::Http), TIMEOUT).unwrap();
        thread::spawn(move || http.call("GET", "/cluster/activity?window_ms=4000", &[], b""))
    });
    let mut statuses = viewers.map(|viewer| viewer.join().unwrap().unwrap().0);
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 200, 200, 200, 200, 200, 200, 200, 503]);
    assert_eq!(request(node, &[], "GET", "/cluster/activity?window_ms=100", "").0, 200);
}

#[needs("slow-tests")]
#[test]
fn hotkeys_covers_all_nodes_and_refuses_what_it_cannot_measure() {
    let cluster = Cluster::ready(3, &[FORWARD]);
    let [mut first, mut second] = [0, 1].map(|at| cluster.nodes[at].resp());
    let nothing = first.say("GET missing");
    assert_eq!([first.say("HOTKEYS GET"), first.say("HOTKEYS STOP")], [&*nothing; 2]);
    for (options, error) in [
        ("COUNT 1", "METRICS parameter is required"),
        ("METRICS 2 CPU NET", "only METRICS 1 CPU"),
        ("METRICS 1 CPU SAMPLE 2", "only SAMPLE 1"),
        ("METRICS 1 CPU SLOTS 1 5", "SLOTS is not supported"),
        ("METRICS 1 CPU COUNT 65", "COUNT must be between 1 and 64"),
        ("METRICS 1 CPU COUNT", "syntax error"),
    ] {
        assert_says(&first.say(&format!("HOTKEYS START {options}")), error);
    }
    assert_eq!(first.say("HOTKEYS START METRICS 1 CPU COUNT 2"), "OK");
    assert_says(&second.say("HOTKEYS START METRICS 1 CPU"), "already in progress");
    assert_says(&second.say("HOTKEYS RESET"), "stop tracking first");
    run_all(&mut first, "SET one 1");
    run_all(&mut second, "SET two 1, HOTKEYS STOP, SET late 1");
    let report = cluster.nodes[2].say("HOTKEYS GET");
    assert!(report.contains("tracking-active 0") && !report.contains("late"), "{report}");
    assert!(report.contains("one ") && report.contains("two "), "{report}");
    assert_eq!(first.say("HOTKEYS RESET"), "OK");
    assert_eq!(second.say("HOTKEYS GET"), nothing);

    assert_eq!(first.say("HOTKEYS START METRICS 1 CPU DURATION 1"), "OK");
    wait_until("the end", || second.say("HOTKEYS GET").contains("tracking-active 0"));
}

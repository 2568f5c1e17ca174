//! A newcomer's mistakes get the usage, their true cause and a failing exit status.

use std::fs;
use std::path::Path;
use std::process::Command;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::http_get;
use raftkv_test_support::process::{
    Cluster, assert_says, cli, free_port, program, run_to_end, wait_for,
};

/// Flags with which `raftkv serve` fails at its data directory at the latest.
const SERVE: &str = "serve --node-id=A --data-dir=/dev/null";

/// Runs a command that must fail, in an empty directory. Returns its standard error.
fn error_of(args: &str, variables: &[(&str, &str)]) -> String {
    let (dir, mut command) = (tempfile::tempdir().unwrap(), Command::new(program()));
    command.current_dir(&dir).args(args.split_whitespace()).envs(variables.to_vec());
    let output = run_to_end(command);
    assert!(!output.status.success(), "{args}");
    String::from_utf8(output.stderr).unwrap()
}

/// Runs a command in a directory. Returns its exit status, and all that it has printed.
fn run_in(dir: &Path, args: &[&str], variables: &[(&str, &str)]) -> (Option<i32>, String) {
    let mut command = Command::new(program());
    let output = run_to_end(command.current_dir(dir).args(args).envs(variables.to_vec()));
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// Runs node A with a file of these lines. Unless they name a data directory, it cannot start.
fn serve_with(dir: &Path, lines: &str, flags: &[&str]) -> (Option<i32>, String) {
    let data_dir = if lines.contains("data-dir") { "" } else { "data-dir = '/dev/null'" };
    fs::write(dir.join("r.toml"), format!("node-id = 'A'\n{data_dir}\n{lines}\n")).unwrap();
    run_in(dir, &[&["serve", "--config=r.toml"], flags].concat(), &[])
}

#[test]
fn errors_in_the_file_never_show_a_secret() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("users.acl"), "user a on >x ~* hunter2").unwrap();
    for (lines, expected) in [
        ("aclfile = 'users.acl'\ndata-dir = 'd'", "Syntax error in word 6"),
        ("[grpc-peers]\nrequirepass = 'hunter2'", "line 4: requirepass is read as a node id"),
        ("[grpc-peers]\nauto-join = true", "line 4: auto-join is read as a node id"),
        ("[http-peers]\nrequirepas = 'hunter2'", "move it above [http-peers]"),
        ("archive-secret-access-key = hunter2", "invalid TOML for archive-secret-access-key"),
        ("hunter2", "line 3: invalid TOML"),
        ("log = '''\nx\nrequirepass = hunter2'''", "control character"),
        ("join = 'http://u:hunter2,x@a:1'", "join: invalid value"),
        ("archive = 's3://id:hunter2@b'", "expected s3://BUCKET/PREFIX"),
        ("resp-peers = 'A=redis://:hunter2@a:1'", "...@a:1"),
        ("requirepass-file = 'hunter2'", "may be a secret"),
        ("aclfile = 'user default on >hunter2'\ndata-dir = 'd'", "may be a secret"),
    ] {
        let (_, text) = serve_with(dir.path(), lines, &own_ports().each_ref().map(String::as_str));
        assert!(text.contains(expected) && !text.contains("hunter2"), "{lines}: {text}");
    }
}

fn own_ports() -> [String; 3] {
    ["grpc", "http", "resp"].map(|name| format!("--{name}-port={}", free_port()))
}

#[test]
fn errors_in_arguments_and_variables_never_show_a_secret() {
    let dir = tempfile::tempdir().unwrap();
    let key = "-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----";
    let tls = "SERVE|--tls-cert-file=/dev/null|--tls-ca-cert-file=/dev/null";
    for (args, variable) in [
        ("SERVE|--requirepass hunter2", None),
        ("SERVE|requirepass=hunter2", None),
        ("SERVE|--user|admin|hunter2", None),
        ("SERVE|--host|u:hunter2@a", None),
        ("SERVE|--grpc-peers=B=a:1,C=u:x=hunter2\"@b:1", None),
        ("SERVE|--join|u:hunter2,x@a:1", None),
        ("SERVE|--http-peers|A=http://a:1?token=hunter2", None),
        ("SERVE", Some(("RAFTKV_RESP_PEERS", "A=redis://:hunter2@a:1"))),
        ("SERVE", Some(("RAFTKV_REQUIREPASS_FILE", "hunter2"))),
        (tls, Some(("RAFTKV_TLS_KEY_FILE", key))),
        ("serve|--help", Some(("RAFTKV_JOIN", "http://u:hunter2@a:1"))),
        ("cluster|status|--help", Some(("RAFTKV_TLS_KEY_FILE", key))),
        ("cluster|status|--endpoint=a:1,password=hunter2", None),
        ("inspect|wal|s3://id:hunter2@b", None),
    ] {
        let args = args.replace("SERVE", &SERVE.replace(' ', "|"));
        let (_, text) = run_in(dir.path(), &Vec::from_iter(args.split('|')), variable.as_slice());
        assert!(!text.is_empty() && !text.contains("hunter2"), "{args}: {text}");
    }
}

#[needs("slow-tests")]
#[test]
fn invalid_configuration_ends_a_start_and_a_check_with_status_2() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(run_in(dir.path(), &["certs", "--out=.", "A", "B"], &[]).0, Some(0));
    fs::write(dir.path().join("bad.acl"), "user a +gte").unwrap();
    let tls = |node| {
        format!("tls-cert-file = '{node}.pem'\ntls-key-file = 'B.key'\ntls-ca-cert-file = 'ca.pem'")
    };
    for (lines, expected) in [
        ("log = 'warning'", "neither a level"),
        ("host = '0.0.0.0'", "not a loopback address"),
        ("backup-interval = '1h'", "needs --backup-dir"),
        ("grpc-peers = 'B=a%b:1'", "not an address"),
        ("requirepass-file = './absent'", "cannot read ./absent"),
        (tls("absent").as_str(), "cannot read absent.pem"),
        (tls("A").as_str(), "does not match"),
        (tls("B").as_str(), "does not name node A"),
        ("data-dir = 'bad.acl'", "--data-dir: cannot write to bad.acl"),
        ("data-dir = 'd'\naclfile = 'bad.acl'", "line 1: Unknown command"),
    ] {
        for flags in [&own_ports().each_ref().map(String::as_str)[..], &["--check"]] {
            let (status, text) = serve_with(dir.path(), lines, flags);
            assert!(status == Some(2) && text.contains(expected), "{lines}: {status:?} {text}");
        }
    }
    let lines = "data-dir = 'd'\nbackup-dir = 'bad.acl/b'";
    let (status, text) = serve_with(dir.path(), lines, &["--check"]);
    assert!(status == Some(2) && text.contains("--backup-dir: cannot write"), "{status:?} {text}");
    let ports = own_ports().join(" ");
    for flags in
        ["--http-port=7001", "--shards=20", &format!("--nodes=1 --aclfile=bad.acl {ports}")]
    {
        let args = Vec::from_iter(["dev", "--console-port=0"].into_iter().chain(flags.split(' ')));
        let (status, text) = run_in(dir.path(), &args, &[]);
        assert_eq!(status, Some(2), "{flags}: {text}");
    }
    let (status, text) = run_in(dir.path(), &["serve", "--node-id=B", "--data-dir=d"], &[]);
    assert!(status == Some(2) && text.contains("belongs to node A"), "{status:?} {text}");
}

#[needs("slow-tests")]
#[test]
fn values_that_would_be_misread_end_a_start_and_a_check() {
    let dir = tempfile::tempdir().unwrap();
    let base = "archive = 'a'\nbackup-dir = 'b'\njoin = '127.0.0.1:1'\nlearner = true";
    for (line, expected) in [
        ("archive-retain = 7", "needs a unit: write 7s, 7min, 7h or 7d"),
        ("archive-retain = '6M'", "minutes or months"),
        ("archive-retain = '6m'", "minutes or months"),
        ("archive-base-interval = 1", "needs a unit"),
        ("backup-interval = 3600", "needs a unit"),
        ("replace-dead-after = 10", "needs a unit"),
        ("maxmemory = 512", "needs a unit: write 512mb"),
        ("maxmemory = '512tb'", "--maxmemory: is 536870912 MiB"),
        ("node-memory = '64mb'\nwatch-history = '1gb'", "the node has only 64 MiB"),
        ("node-memory = '512tb'", "--node-memory: is 536870912 MiB"),
        ("cache-prefixes = 'a,b'", r#""a,b" would be one literal prefix"#),
        ("requirepass = '${hunter2}'", "a variable that was not expanded"),
        ("requirepass = '/etc/hunter2'", "the path of a file"),
        ("requirepass = ' '", "is blank"),
        ("requirepass = '$K8S_hunter2'", "a variable that was not expanded"),
        ("requirepass = '/run/secrets/hunter2'", "the path of a file"),
        ("node-memory = '1gb'\nmaxmemory = '1gb'", "has only 768 MiB"),
        ("requirepass = '--hunter2'", "the name of a flag"),
        ("http-peers = 'A=http://u:hunter2@127.0.0.1:1'", "has credentials"),
        ("archive-endpoint = 'http://127.0.0.1:1'", "write s3://b for a bucket"),
        ("[grpc-peers]\nsite = '127.0.0.1:1'", "site is read as a node id"),
    ] {
        for flags in [&[][..], &["--check"]] {
            let (status, text) = serve_with(dir.path(), &format!("{base}\n{line}"), flags);
            assert!(status == Some(2) && text.contains(expected), "{line}: {status:?} {text}");
            assert!(!text.contains("hunter2"), "{text}");
        }
    }
    let usual = "data-dir = 'd'\narchive-retain = '7d'\nbackup-interval = '30m'\n\
                 maxmemory = '16mb'\ncache-prefixes = ['a:', 'b:']\nreplace-dead-after = '10m'\n\
                 requirepass = '$2b/x'\ngrpc-peers = { site = '127.0.0.1:1' }";
    let (status, text) = serve_with(dir.path(), &format!("{base}\n{usual}"), &["--check"]);
    assert!(status == Some(0) && !text.contains("WARN"), "{text}");
}

#[test]
fn config_set_of_a_likely_mistake_is_refused_and_changes_nothing() {
    let cluster = Cluster::ready(1, &[]);
    let node = &cluster.nodes[0];
    for (pairs, expected) in [
        ("cache-prefixes a,b", "would be one literal prefix"),
        ("cache-prefixes a: maxmemory 512", "needs a unit"),
        ("cache-prefixes a: maxmemory 100000gb", "must be at most"),
        ("cache-prefixes a: script-memory-limit 100000gb", "must be at most"),
    ] {
        assert_says(&node.say(&format!("CONFIG SET {pairs}")), expected);
        assert_eq!(node.say("CONFIG GET cache-prefixes"), "[cache-prefixes ]");
    }
    assert_eq!(node.say("CONFIG SET cache-prefixes a: maxmemory 512b"), "OK");
    assert_says(&node.say("CONFIG SET maxmemory 512"), "needs a unit");
}

#[test]
fn check_runs_beside_the_node_and_creates_nothing() {
    let cluster = Cluster::ready(1, &[]);
    let output = run_to_end(cluster.nodes[0].command().arg("--check"));
    assert!(output.status.success(), "{output:?}");

    let dir = tempfile::tempdir().unwrap();
    let lines = "data-dir = 'd'\nbackup-dir = 'b'\narchive = 'a'\nscript-time-limit-ms = 5";
    let (status, text) = serve_with(dir.path(), lines, &["--check"]);
    assert!(status == Some(0) && text.contains("is valid") && text.contains("5 millis"), "{text}");
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
    assert_says(&cli(&["serve", "-h"]).unwrap(), "--check");
}

#[test]
fn missing_subcommand_shows_the_usage() {
    for args in ["", "cluster", "inspect"] {
        assert_says(&error_of(args, &[]), "Usage: raftkv");
    }
}

#[test]
fn usage_errors_name_the_cause_and_the_next_step() {
    for (args, expected) in [
        ("serve", "'raftkv dev' starts a local cluster"),
        ("backup", "see 'raftkv backup --help'"),
        ("status", "did you mean 'raftkv cluster status'?"),
        ("redis.conf", "run 'raftkv serve --config redis.conf'"),
        ("--port 6379", "as in 'raftkv serve --resp-port'"),
        ("SERVE --bind 127.0.0.1", "the flag is --host"),
        ("SERVE --grpc-peers B=http://127.0.0.1:1", r#"remove the scheme "http://""#),
        ("SERVE --grpc-peers B=[::1]", "not of the form HOST:PORT"),
        ("SERVE --grpc-peers B=127.0.0.1:1;C=127.0.0.1:2", "with commas"),
        ("SERVE --backup-dir=~other/backups", "only ~ and $HOME are expanded"),
        ("cluster status --endpoint=u:hunter2,x@127.0.0.1:1", "cannot contain credentials"),
        ("import u:hunter2@127.0.0.1:1", "write redis://127.0.0.1:1"),
    ] {
        let error = error_of(&args.replace("SERVE", SERVE), &[]);
        assert_says(&error, expected);
        assert!(!error.contains("hunter2"), "{error}");
    }
    assert_says(&error_of(SERVE, &[("RAFTKV_PRIORITY", "high")]), "is from RAFTKV_PRIORITY");
}

#[needs("slow-tests")]
#[test]
fn variables_that_would_be_ignored_or_misread_end_a_start_and_a_check() {
    let dir = tempfile::tempdir().unwrap();
    let serve = format!("{SERVE} --backup-dir=b");
    let check = format!("{serve} --check");
    for (name, value, expected) in [
        ("RAFTKV_REQUIRE_PASS", "hunter2", "did you mean RAFTKV_REQUIREPASS?"),
        ("raftkv_requirepass", "hunter2", "did you mean RAFTKV_REQUIREPASS?"),
        ("RAFTKV_PASSWD", "hunter2", "a node's password is RAFTKV_REQUIREPASS"),
        ("RAFTKV_PASSWORD", "hunter2", "set RAFTKV_REQUIREPASS, or unset"),
        ("REQUIREPASS", "hunter2", "lacks the prefix"),
        ("RAFTKV_REQUIREPASS", "", "is empty"),
        ("RAFTKV_ACLFILE", "", "is empty"),
        ("RAFTKV_CONFIG_FILE", "hunter2", "unknown variable"),
        ("RAFTKV_INSECURE_LISTEN", "\"false\"", "must be true or false"),
        ("RAFTKV_REPAIR", "disabled", "must be true or false"),
    ] {
        for args in [&serve, &check, "dev --console-port=0 --data-dir=/dev/null"] {
            let args = Vec::from_iter(args.split(' '));
            let (status, text) = run_in(dir.path(), &args, &[(name, value)]);
            assert!(status == Some(2) && text.contains(expected), "{args:?} {name}: {text}");
            assert!(text.contains(name) && !text.contains("hunter2"), "{text}");
        }
    }
    assert_says(&error_of(&serve, &[("RAFTKV_ARCHIVE_KEY_FILE", "")]), "would not be encrypted");
    for name in ["RAFTKV_GRPC_PEERS", "RAFTKV_TLS_CERT_FILE", "RAFTKV_BACKUP_DIR"] {
        assert_says(&error_of(SERVE, &[(name, "")]), "is empty, so the node would");
    }
    assert_says(&error_of("cluster upgrade", &[("RAFTKV_ENDPIONT", "x")]), "mean RAFTKV_ENDPOINT?");
    let unencrypted = [("RAFTKV_ARCHIVE_ALLOW_UNENCRYPTED", "never")];
    assert_says(&error_of("archive status a", &unencrypted), "must be true or false");
    assert_eq!(run_in(dir.path(), &["serve", "--help"], &[("RAFTKV_NODEID", "A")]).0, Some(0));
}

#[test]
fn variables_of_tools_tests_and_container_runtimes_do_not_stop_a_node() {
    let names = "PASSWORD REQUIREPASS ENDPOINT USER SERVICE_HOST PEERS_SERVICE_PORT_GRPC BIN \
                 PORT_7001_TCP_ADDR SERVERS PROGRAM OTHER_PROGRAM RELEASED RECORD VERSION \
                 CONTROL_PORT DEPLOY_DIRECTORY DISKS_INSIDE PROXY_LISTEN SOURCE_PASSWORD";
    let names = Vec::from_iter(names.split(' ').map(|name| format!("RAFTKV_{name}")));
    let mut variables = Vec::from_iter(names.iter().map(|name| (name.as_str(), "1")));
    variables.extend(["RAFTKV_PORT", "RAFTKV_HTTP_PORT"].map(|name| (name, "tcp://10.0.0.1:1")));
    variables.push(("RAFTKV_REQUIREPASS_FILE", ""));
    let dir = tempfile::tempdir().unwrap();
    let check = ["serve", "--node-id=A", "--data-dir=d", "--check"];
    let (status, text) = run_in(dir.path(), &check, &variables);
    assert!(status == Some(0) && !text.contains("RAFTKV_"), "{text}");

    // A password in the data needs no flag.
    let cluster = Cluster::ready(1, &[]);
    let node = &cluster.nodes[0];
    let passes =
        || run_to_end(node.command().arg("--check").env("RAFTKV_PASSWORD", "p")).status.success();
    assert!(!passes());
    assert_eq!(node.say("CONFIG SET requirepass p"), "OK");
    wait_for("the check to see the users", || passes().then_some(()));
}

#[cfg(target_os = "linux")]
#[test]
fn password_is_erased_from_the_process_list_and_still_works() {
    let cluster = Cluster::start(1, &["--requirepass", "hunter2"]);
    let node = &cluster.nodes[0];
    wait_for("the login", || (node.try_resp()?.say("AUTH hunter2") == "OK").then_some(()));
    let shown = fs::read_to_string(format!("/proc/{}/cmdline", node.pid())).unwrap();
    let is_erased = shown.contains("--requirepass\0*******\0");
    assert!(is_erased || raftkv_storage::platform::is_portable(), "{shown}");
}

#[test]
fn proxy_refuses_plaintext_beyond_loopback_and_settings_in_a_url() {
    let dir = tempfile::tempdir().unwrap();
    // The proxy would fail at this port before it connects to any node.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let http = format!("--http-listen={}", taken.local_addr().unwrap());
    for (args, expected_status, expected) in [
        ("--listen=0.0.0.0:1 127.0.0.1:1", 2, "--listen: 0.0.0.0 is not a loopback address"),
        ("--listen=0 127.0.0.1:1 192.0.2.1:1", 2, "192.0.2.1:1 is not a loopback address"),
        ("--listen=0 redis://:hunter2@127.0.0.1:1", 2, "uses no login"),
        ("--listen=0 redis://127.0.0.1:1/2", 2, "uses no login, database"),
        ("--listen=0 --insecure-listen 192.0.2.1:1", 1, "(--http-listen)"),
        ("--listen=0 localhost:1", 1, "(--http-listen)"),
    ] {
        let args = Vec::from_iter(["proxy", &http].into_iter().chain(args.split(' ')));
        let (status, text) = run_in(dir.path(), &args, &[]);
        assert!(status == Some(expected_status) && text.contains(expected), "{args:?}: {text}");
        assert!(!text.contains("hunter2"), "{text}");
    }
}

#[test]
fn values_take_any_case_fractions_and_the_home_directory() {
    let mut cluster = Cluster::stopped(1, &["--read-mode=LEASE", "--maxmemory=1.5 MB"]);
    let (home, file) = (cluster.dir().to_owned(), cluster.dir().join("raftkv.toml"));
    fs::write(file, "routing = 'Forward'\nrequirepass-file = '~/password'").unwrap();
    fs::write(home.join("password"), "secret").unwrap();
    let node = &mut cluster.nodes[0];
    node.add_flag("--config=~/raftkv.toml");
    node.host.variables.push(("HOME".to_owned(), home.display().to_string()));
    node.host.variables.push(("RAFTKV_LOG_FORMAT".to_owned(), "JSON".to_owned()));
    node.start();
    wait_for("the login and the limit", || {
        assert!(node.ended().is_none());
        let mut client = node.try_resp()?;
        client.call(&["AUTH", "secret"]).ok().filter(|reply| reply.text() == Some("OK"))?;
        client.call(&["CONFIG", "GET", "maxmemory"]).ok().filter(|reply| reply.says("1572864"))
    });
    assert!(cli(&["completions", "Bash"]).is_ok());
}

#[test]
fn data_in_a_directory_named_tilde_is_still_found() {
    let (dir, mut command) = (tempfile::tempdir().unwrap(), Command::new(program()));
    fs::create_dir_all(dir.path().join("~/wal")).unwrap();
    let output = run_to_end(command.current_dir(&dir).args(["inspect", "wal", "~/wal"]));
    assert_says(&String::from_utf8_lossy(&output.stderr), "~/wal: no log segments");
}

#[test]
fn urls_may_have_a_trailing_slash_or_be_the_consoles() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[cluster.leader()];
    node.wait_for_readiness(true);
    for path in ["/readyz/", "/livez/", "/metrics/", "/cluster/status/", "/status/?digest=true"] {
        assert_eq!(http_get(node.http, path).unwrap().0, 200, "{path}");
    }
    let status =
        |path| cli(&["cluster", "status", &format!("--endpoint={}{path}", node.endpoint())]);
    assert_says(&status("/ui").unwrap(), "leader");
    assert_says(&status("/status").unwrap_err(), "remove the path /status");
}

#[test]
fn endpoint_takes_several_addresses_and_skips_dead_and_silent_nodes() {
    let cluster = Cluster::start(1, &[]);
    let live = cluster.nodes[cluster.leader()].endpoint();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (silent, dead) = (listener.local_addr().unwrap(), format!("127.0.0.1:{}", free_port()));
    let all = format!("--endpoint={dead},{silent}, {live}");
    let file = cluster.dir().join("dump.rdb").display().to_string();
    assert_says(&cli(&["cluster", "status", &all]).unwrap(), "leader");
    cli(&["cluster", "upgrade", "--endpoint", &dead, "--endpoint", &live]).unwrap();
    cli(&["export", &file, &all]).unwrap();
    cli(&["import", &file, "--replace", &all]).unwrap();
    let other = format!("127.0.0.1:{}", free_port());
    let error = cli(&["cluster", "status", &format!("--endpoint={dead},{other}")]).unwrap_err();
    assert!(error.contains(&dead) && error.contains(&other), "{error}");
}

#[test]
fn valkey_acl_file_is_loaded_and_one_that_protects_nothing_is_refused() {
    let mut cluster = Cluster::stopped(1, &[]);
    let file = cluster.dir().join("users.acl");
    let node = &mut cluster.nodes[0];
    node.add_flag(&format!("--aclfile={}", file.display()));
    for (text, expected) in [
        ("", "it defines no users"),
        ("user app on >p ~* +@all", "does not define the user default"),
        ("user Default off", "does not define the user default"),
    ] {
        fs::write(&file, text).unwrap();
        for flags in [&[][..], &["--check"]] {
            let output = run_to_end(node.command().args(flags));
            assert_eq!(output.status.code(), Some(2), "{text}: {output:?}");
            assert_says(&String::from_utf8_lossy(&output.stderr), expected);
        }
    }

    fs::write(&file, "user default off\nuser app on >p db=1 +@all\n").unwrap();
    let error = String::from_utf8(run_to_end(node.command()).stderr).unwrap();
    assert_says(&error, "line 2: Database permissions are not supported");
    assert_says(&error, "'db=1'");

    let user = "user app on >p ~a alldbs +@all -commandlog -@json (~b alldbs -@all +get)";
    let text = format!("\u{feff}# Saved as UTF-16\ruser default on ~* +@all\r{user}\r");
    fs::write(&file, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    node.start();
    wait_for("a change by that user", || {
        let mut client = node.try_resp()?;
        (client.say("AUTH app p") == "OK" && client.say("ACL SETUSER b alldbs") == "OK")
            .then_some(())
    });
    assert_says(&node.say("DBSIZE"), "NOAUTH");
}

//! `--config`: precedence, encodings, units, and errors that name the line.

use std::process::Command;

use raftkv_test_support::process::{Cluster, assert_says, program, run_to_end};

/// Runs `raftkv serve` with a file, and returns its error. The file is also the data directory, so
/// that a node can never start.
fn error_of(file: impl AsRef<[u8]>, variables: &[(&str, &str)], flags: &[&str]) -> String {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("r.toml"), file).unwrap();
    let mut command = Command::new(program());
    command.current_dir(&dir).args(["serve", "--node-id=A", "--data-dir=r.toml"]).args(flags);
    let output = run_to_end(command.env("RAFTKV_CONFIG", "r.toml").envs(variables.to_vec()));
    assert!(!output.status.success());
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn node_takes_required_flags_lists_and_units_from_the_file() {
    let mut cluster = Cluster::stopped(1, &[]);
    let path = cluster.dir().join("raftkv.toml");
    let node = &mut cluster.nodes[0];
    let file = format!(
        "\u{feff}node-id = 'A'\r\ndata_dir = {:?}\r\nmaxmemory = '12MiB'\r\njoin = []\r\n\
         election-timeout-ms = '1s'\r\nmax-value-bytes = 2_097_152\r\n\
         [resp-peers]\r\nA = 'proxy:6379'\r\n",
        node.data_dir
    );
    std::fs::write(&path, file).unwrap();
    node.set_flags(&["--config", path.to_str().unwrap()]);
    for word in ["--node-id", "A", "--data-dir", node.data_dir.clone().to_str().unwrap()] {
        node.remove_flag(word);
    }
    cluster.start_all();
    let mut client = cluster.nodes[cluster.leader()].resp();
    assert!(client.call(&["CONFIG", "GET", "maxmemory"]).unwrap().says("12582912"));
    assert!(client.call(&["CLUSTER", "SLOTS"]).unwrap().mentions(6379));
}

#[test]
fn flags_win_over_the_environment_and_that_over_the_file() {
    let (file, variable) = ("host = 'file'", [("RAFTKV_HOST", "variable")]);
    assert_says(&error_of(file, &[], &[]), "raftkv: r.toml, line 1: --host file ");
    assert_says(&error_of(file, &variable, &[]), "raftkv: --host variable ");
    assert_says(&error_of(file, &variable, &["--host=flag"]), "raftkv: --host flag ");

    let (file, off) = ("learner = true\nbackup-retain = 1", [("RAFTKV_LEARNER", "false")]);
    assert_says(&error_of(file, &[], &[]), "needs --join");
    assert_says(&error_of(file, &off, &[]), "needs --backup-dir");
    let empty = [("RAFTKV_LEARNER", ""), ("RAFTKV_PRIORITY", ""), ("RAFTKV_HTTP_PORT", "")];
    assert_says(&error_of(file, &empty, &[]), "needs --join");
    assert_says(&error_of("learner = false", &off, &["--learner"]), "needs --join");
}

#[test]
fn errors_name_the_file_the_line_and_the_cause() {
    for (line, expected) in [
        ("htp_port = 1", r#"unknown key "htp_port"; the closest known key is "http-port""#),
        ("election-timeout = 1", r#"key is "election-timeout-ms""#),
        ("max-memory = 1", r#"key is "maxmemory""#),
        ("[server]", "not grouped in sections"),
        ("config = 'r.toml'", "cannot set config"),
        ("log-format = 'text'", "duplicate key"),
        ("log_format = 'text'", "already set in r.toml, line 2"),
        ("repair = 'no'", "repair: expected true or false, found string"),
        ("host = ['a']", "found array"),
        ("http-port = 70000", r#"http-port: invalid value "70000""#),
        ("routing = 'proxy'", "expected redirect or forward"),
        ("election-timeout-ms = '2h'", "must be from 100ms to 1m"),
        ("maxmemory = 512MiB", "quote"),
        ("grpc-peers = ['B=b:1', 'B=c:1']", "names B twice"),
    ] {
        let error = error_of(format!("# é\r\nlog-format = 'text'\r\n{line}\r\n"), &[], &[]);
        assert_says(&error, "r.toml, line 3: ");
        assert_says(&error, expected);
    }
}

#[test]
fn utf16_is_read_and_other_encodings_and_endless_files_are_refused() {
    for encode in [u16::to_le_bytes, u16::to_be_bytes] {
        let file: Vec<u8> = "\u{feff}learner = true".encode_utf16().flat_map(encode).collect();
        assert_says(&error_of(file, &[], &[]), "needs --join");
    }
    assert_says(&error_of(b"\n# \xe9", &[], &[]), "line 2 is not UTF-8");
    assert_says(&error_of("", &[], &["--config=/dev/zero"]), "larger than 1048576 bytes");
    assert_says(&error_of("", &[], &["--config=missing"]), "cannot read missing");
}

/// Returns the translation of a redis.conf, which includes `more.conf`.
fn translate(args: &[&str], conf: &[u8], more: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("redis.conf"), conf).unwrap();
    std::fs::write(dir.path().join("more.conf"), more).unwrap();
    let mut command = Command::new(program());
    let output = run_to_end(command.current_dir(&dir).args(args).args(["--config", "redis.conf"]));
    assert_eq!(output.status.code(), Some(2));
    assert_says(&String::from_utf8_lossy(&output.stderr), "is a Redis configuration file");
    String::from_utf8(output.stdout).unwrap()
}

fn settings(toml: &str) -> String {
    toml.lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .collect::<Vec<_>>()
        .join("; ")
}

#[test]
fn redis_conf_is_translated_without_its_passwords() {
    let conf =
        b"# caf\xe9\r\nbind 127.0.0.1 -::1\r\nPORT 1\r\nport 6380\r\ndir \"/var/lib/my redis\"\r\n\
        maxmemory 2gb\r\nmaxmemory-policy allkeys-lru\r\nsave 900 1\r\nloglevel warning\r\n\
        masterauth hunter2\r\nio-threads 500\r\ninclude more.conf\r\ninclude missing.conf\r\n";
    let more =
        "requirepass hunter2\nuser app on >hunter2\nrequirepass \"hunter2\ninclude more.conf";
    let toml = translate(&["serve"], conf, more);
    assert_eq!(
        settings(&toml).replace('"', "'"),
        "not-translated = true; \
         node-id = 'A'; data-dir = '/var/lib/my redis/raftkv-data'; host = '127.0.0.1'; \
         resp-port = 6380; routing = 'forward'; requirepass-file = 'raftkv.password'; \
         aclfile = 'raftkv.acl'; log = 'warn'; maxmemory = '2gb'"
    );
    for note in
        ["NEVER EVICTS", "# save", "masterauth", "io-threads: invalid", "include missing.conf"]
    {
        assert_says(&toml, note);
    }
    assert_says(&toml, "cache-prefixes and cache-databases");
    assert_says(&toml, "more.conf, line 3: not of the form");
    assert!(!toml.contains("hunter2"), "{toml}");
    // The translation starts no node until it is complete, and none without the password.
    assert_says(&error_of(&toml, &[], &[]), "and then delete the line");
    let completed = toml.replace("not-translated = true", "");
    assert_says(&error_of(&completed, &[], &[]), "cannot read raftkv.password");
    assert_eq!(translate(&[], conf, more), toml);
    assert!(!settings(&translate(&["dev"], conf, more)).contains("host"));
}

#[test]
fn translation_says_how_each_directive_can_be_set() {
    for (line, advice) in [
        ("rename-command FLUSHALL \"\"", "such as -flushall\nnot-translated = true"),
        ("timeout 300", "it is replicated"),
        ("client-query-buffer-limit 64mb", "it is replicated"),
        ("lua-time-limit 100", "it is replicated"),
        ("notify-keyspace-events Ex", "it is replicated"),
        ("sanitize-dump-payload yes", "without effect"),
        ("slowlog-entry-max-argc 8", "no such setting"),
        ("tcp-backlog 511", "not configurable"),
        ("maxmemory-policy volatile-ttl", "maxmemory-policy = \"volatile-lru\""),
    ] {
        assert_says(&translate(&["serve"], format!("port 6379\n{line}").as_bytes(), ""), advice);
    }
}

#[test]
fn translation_keeps_tls_and_never_allows_an_open_listener() {
    let conf = b"bind 127.0.0.1 *\nport 0\ntls-port 6390\ntls-cert-file c\ntls-key-file k\n\
        tls-ca-cert-file ca\ncluster-enabled yes";
    assert_eq!(
        settings(&translate(&["serve"], conf, "")).replace('"', "'"),
        "node-id = 'A'; data-dir = 'raftkv-data'; host = '0.0.0.0'; resp-port = 6390; \
         tls-cert-file = 'c'; tls-key-file = 'k'; tls-ca-cert-file = 'ca'; \
         tls-auth-clients = 'yes'; routing = 'redirect'"
    );
}

#[test]
fn toml_with_mistakes_is_not_taken_for_a_redis_conf() {
    assert_says(&error_of("log = 'info'\nmaxmemory 1gb", &[], &[]), "line 2: invalid TOML");
    assert_says(&error_of("port = 6379", &[], &[]), r#"closest known key is "resp-port""#);
    assert_says(&error_of("log = “info”", &[], &[]), "typographic quote");
}

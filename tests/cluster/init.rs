//! `raftkv init`, `--config`, and restores with `--copy` and `--replace`, all with TLS.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, Value, http_get};
use raftkv_test_support::process::{
    Permit, Process, assert_says, program, run_to_end, wait_for, wait_until,
};

use crate::dev::port_range;

/// A directory in which commands run, and the nodes that run from its subdirectory `out`.
struct Site {
    nodes: BTreeMap<char, Process>,
    dir: tempfile::TempDir,
    http_port: u16,
    _permit: Permit,
}

impl Site {
    fn new() -> Self {
        let (_permit, dir) = (Permit::shared(), tempfile::tempdir().unwrap());
        Self { nodes: BTreeMap::new(), dir, http_port: port_range(), _permit }
    }

    /// Sets up and starts a rehearsal with these nodes.
    fn running(ids: &str) -> Self {
        let mut site = Self::new();
        let (resp, http, grpc) = (port_range(), site.http_port, port_range());
        let nodes = Vec::from_iter(ids.chars().map(|id| format!("{id}=127.0.0.1"))).join(" ");
        let ports = format!("--resp-port {resp} --http-port {http} --grpc-port {grpc}");
        site.run(&format!("init --out out --local {nodes} {ports}")).unwrap();
        site.start(ids);
        site.wait_until_healthy(ids);
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn edit(&self, name: &str, from: &str, to: &str) {
        fs::write(self.path(name), self.read(name).replace(from, to)).unwrap();
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(program());
        command.current_dir(&self.dir).args(line.split(' '));
        command
    }

    /// Returns all that a command prints, as an error if it fails.
    fn run(&self, line: &str) -> Result<String, String> {
        text_of(self.command(line))
    }

    /// Runs a command on a terminal, and types a line.
    fn run_on_terminal(&self, line: &str, typed: &str) -> String {
        let (mut script, line) = (Command::new("script"), format!("{} {line}", program()));
        script.current_dir(&self.dir).args(["-qc", &line, "terminal"]).stdout(Stdio::null());
        let mut script = Process::spawn(script.stdin(Stdio::piped()));
        writeln!(script.0.stdin.as_mut().unwrap(), "{typed}").unwrap();
        wait_until("the command", || script.0.try_wait().unwrap().is_some());
        fs::read_to_string(self.path("terminal")).unwrap()
    }

    fn start(&mut self, ids: &str) {
        for id in ids.chars() {
            let mut command = self.command("serve --config");
            command.arg(self.path(&format!("out/{id}/raftkv.toml"))).current_dir("/");
            let log = File::create(self.path(&format!("out/{id}/log"))).unwrap();
            self.nodes.insert(id, Process::spawn(command.stderr(log)));
        }
    }

    fn wait_until_healthy(&self, ids: &str) {
        let has_all = |status: String| status.matches(" healthy ").count() == ids.len();
        let status = || self.run("cluster status --check --config out/admin.toml");
        wait_until("a healthy cluster", || status().is_ok_and(has_all));
    }

    /// Calls the HTTP API of the first node for the key `k`.
    fn curl(&self, arguments: &[&str]) -> String {
        let password = fs::read_to_string(self.path("out/certs/password")).unwrap();
        let mut curl = Command::new("curl");
        curl.current_dir(&self.dir).args(["-sS", "--noproxy", "*", "--cacert", "out/certs/ca.pem"]);
        curl.args(["-u", &format!("default:{}", password.trim())]).args(arguments);
        curl.arg(format!("https://127.0.0.1:{}/kv/k", self.http_port));
        text_of(curl).unwrap_or_else(|error| error)
    }

    fn put(&self, value: &str) {
        let body = format!(r#"{{"value":"{value}"}}"#);
        wait_until("a write", || self.curl(&["-XPUT", "-d", &body]).contains(value));
    }

    fn wait_for_value(&self, value: &str) {
        wait_until("a read", || self.curl(&[]).contains(value));
    }
}

fn text_of(command: Command) -> Result<String, String> {
    let output = run_to_end(command);
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() { Ok(text) } else { Err(text) }
}

fn names_in(dir: &Path) -> Vec<String> {
    let names = fs::read_dir(dir).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap());
    let mut names = Vec::from_iter(names);
    names.sort();
    names
}

#[needs("slow-tests")]
#[test]
fn archive_is_written_by_a_new_cluster_and_inherited_by_an_added_node() {
    let mut site = Site::new();
    let ports = [port_range(), site.http_port, port_range()];
    let ports =
        format!("--resp-port {} --http-port {} --grpc-port {}", ports[0], ports[1], ports[2]);
    site.run(&format!("init --out out --local A {ports} --archive log")).unwrap();
    site.start("A");
    wait_until("a base", || site.run("archive status log --config out/admin.toml").is_ok());
    site.put("saved");
    let find = "archive find log --key k --config out/admin.toml";
    wait_until("the upload", || site.run(find).is_ok());
    assert!(site.run("archive find log --key k").is_err(), "it is encrypted");

    assert_says(&site.run("init --out out B --archive other").unwrap_err(), "has a cluster");
    site.run("init --out out --add B").unwrap();
    assert_says(&site.read("out/B/raftkv.toml"), "/log\"\n");
    assert_says(&site.run("init --out prod A=10.0.0.1 --archive log").unwrap_err(), "absolute");
    assert_says(&site.run("init --out prod A=10.0.0.1 --archive s3://b/p").unwrap(), "credentials");
    assert_says(&site.read("prod/A/raftkv.toml"), "archive = \"s3://b/p\"");
}

#[test]
#[ignore = "long"]
fn three_servers_are_restored_from_their_newest_backup_and_a_node_is_added() {
    let mut site = Site::running("ABC");
    site.put("saved");
    assert_says(&site.run("backup out/B/backups/ --config out/admin.toml").unwrap(), "encrypted");
    site.put("lost");
    for id in "AC".chars() {
        let inspect = format!("inspect backup --config out/{id}/raftkv.toml");
        wait_until("a scheduled backup", || site.run(&inspect).is_ok());
    }
    let restore =
        |site: &Site, id| site.run(&format!("restore --config out/{id}/raftkv.toml --replace"));
    assert_says(&restore(&site, 'A').unwrap_err(), "stop it first");
    site.nodes.remove(&'A');
    assert_says(&restore(&site, 'A').unwrap_err(), "serves at https://127.0.0.1");

    site.nodes.clear();
    assert_says(&restore(&site, 'A').unwrap(), " old)");
    site.run("restore out/B/backups --config out/B/raftkv.toml --replace").unwrap();
    site.run("restore --config out/C/raftkv.toml --replace --fence-old-cluster").unwrap();
    site.start("ABC");
    site.wait_until_healthy("ABC");
    assert_says(&site.curl(&[]), "saved");
    let kept =
        names_in(&site.path("out/B/data")).into_iter().find(|it| it.starts_with("superseded-"));
    let writes = site.run(&format!("inspect writes out/B/data/{} --after 0", kept.unwrap()));
    assert_says(&writes.unwrap(), "lost");

    site.run("init --out out D").unwrap();
    site.start("D");
    site.wait_until_healthy("ABCD");
}

#[needs("slow-tests")]
#[test]
fn replace_never_takes_over_from_a_cluster_that_serves() {
    let mut site = Site::running("A");
    site.put("old");
    site.run("backup saved --config out/admin.toml").unwrap();
    site.run("init --out out T").unwrap();
    // The spare machine names no peers, so only its look for the parent holds it back.
    let file = fs::read_to_string(site.path("out/T/raftkv.toml")).unwrap();
    let alone = file.lines().filter(|it| !it.starts_with("grpc-peers") && !it.starts_with("auto-"));
    fs::write(site.path("out/T/raftkv.toml"), Vec::from_iter(alone).join("\n")).unwrap();
    let restore = "restore saved --config out/T/raftkv.toml";
    let without_ca = "restore saved --node-id T --data-dir t --archive-key-file out/T/backup.key";
    for (line, expected) in [
        (format!("{restore} --replace --json"), "old_cluster_serves"),
        (format!("{restore} --replace --password wrong"), "node A serves"),
        (format!("{without_ca} --replace"), "--cacert"),
        (format!("{restore} --replace --copy"), "cannot be used with"),
    ] {
        assert_says(&site.run(&line).unwrap_err(), expected);
    }
    assert_says(&site.run(&format!("{restore} --replace --dry-run")).unwrap(), "refused: ");
    assert_says(&site.run_on_terminal(restore, "replace"), "never takes over");
    assert_says(&site.run_on_terminal(&format!("{restore} --fence-old-cluster"), ""), "[y/N]");
    assert!(!site.path("out/T/data").exists() && !site.path("t").exists());
    assert_says(&site.run_on_terminal(without_ca, "copy"), "this copy stops no other cluster");

    site.nodes.clear();
    site.run(&format!("{restore} --replace")).unwrap();
    let blind = "restore saved --config out/admin.toml --replace --node-id U --data-dir u";
    site.run(blind).unwrap();
    let ports =
        Vec::from_iter(["resp", "http", "grpc"].map(|it| format!("--{it}-port={}", port_range())));
    let serve = format!("serve --node-id U --data-dir u {}", ports.join(" "));
    assert_says(&site.run(&serve).unwrap_err(), "the old cluster uses TLS");
    site.start("A");
    site.put("new");
    site.start("T");
    let log = || fs::read_to_string(site.path("out/T/log")).unwrap();
    wait_until("the spare to yield", || log().contains("has not taken over"));
    assert_says(&site.curl(&[]), "new");
    assert_eq!(names_in(&site.path("out/T/backups")), [""; 0]);

    site.nodes.remove(&'T');
    site.run(&format!("{restore} --replace --fence-old-cluster")).unwrap();
    site.start("T");
    let log = || fs::read_to_string(site.path("out/A/log")).unwrap();
    wait_until("the fence", || log().contains("fenced this node at"));
}

#[needs("slow-tests")]
#[test]
fn damaged_or_foreign_backup_leaves_the_data_in_place() {
    let mut site = Site::running("A");
    site.put("kept");
    site.run("backup saved --config out/admin.toml").unwrap();
    site.nodes.clear();
    let (before, bytes) =
        (names_in(&site.path("out/A/data")), fs::read(site.path("saved")).unwrap());
    let restore = "restore --config out/A/raftkv.toml --replace";
    let save = |name: &str, bytes: &[u8]| {
        fs::write(site.path(&format!("out/A/backups/raftkv-{name}.backup")), bytes).unwrap();
    };
    save("2100-01-01T00-00-00.000Z", &bytes[..bytes.len() - 1]);
    site.run(restore).unwrap_err();
    save("2100-01-02T00-00-00.000Z", &bytes);
    save(&format!("2000-01-01T00-00-00.000Z-A-{:032x}", 7), &bytes);
    assert_says(&site.run(restore).unwrap_err(), &format!("--cluster {:032x} for", 7));
    assert_says(&site.run("recover --config out/A/raftkv.toml --copy --yes").unwrap_err(), "COPY");
    assert_eq!(names_in(&site.path("out/A/data")), before);

    // Only root can give the directory away, as the package does.
    let owner = chown(site.path("out/A/data"), Some(65534), None).ok().map(|()| 65534);
    site.run("recover --config out/A/raftkv.toml --replace --yes").unwrap();
    let identity = site.path("out/A/data/IDENTITY").metadata().unwrap();
    assert!(owner.is_none_or(|owner| identity.uid() == owner));
    site.start("A");
    site.wait_for_value("kept");
}

#[test]
fn variables_do_not_redirect_a_command() {
    let site = Site::running("A");
    let mut status = site.command("cluster status --config out/admin.toml");
    status.envs([
        ("RAFTKV_ENDPOINT", "127.0.0.1:1"),
        ("RAFTKV_USER", "x"),
        ("RAFTKV_PASSWORD", "x"),
    ]);
    assert_says(&text_of(status).unwrap(), "leader");
    let mut backup = site.command("backup saved");
    backup.env("RAFTKV_CONFIG", "out/admin.toml");
    assert_says(&text_of(backup).unwrap_err(), "--endpoint is required");
    assert_says(&site.run("cluster status --config out/A/raftkv.toml").unwrap(), "leader");
}

#[test]
fn admin_file_finds_its_secrets_after_a_move() {
    let site = Site::running("A");
    fs::create_dir(site.path("safe")).unwrap();
    fs::rename(site.path("out/certs"), site.path("safe/certs")).unwrap();
    let current = site.read("out/admin.toml");
    let released = current.replace("\"certs/", &format!("\"{}/", site.path("out/certs").display()));
    for text in [&current, &released] {
        fs::write(site.path("safe/admin.toml"), text).unwrap();
        assert_says(&site.run("cluster status --config safe/admin.toml").unwrap(), "leader");
    }
    site.run("init --out safe --new-password").unwrap();
    assert_eq!(site.read("safe/admin.toml"), current);
}

#[needs("slow-tests")]
#[test]
fn renewal_and_a_new_password_reach_every_copy() {
    let site = Site::new();
    site.run("init --out out A=a B=b").unwrap();
    site.edit("out/A/raftkv.toml", "auto-join", "tls-auth-clients = 'yes'\nauto-join");
    site.run("init --out out C=c").unwrap();
    for (line, source, copy, expected) in [
        ("certs --out out --renew", "A.pem", "A/node.pem", "raftkv-C/node.pem raftkv-C/node.key /"),
        ("certs --out out/certs --renew B", "B.key", "B/node.key", "ssh -t b "),
        ("certs --out out --renew", "proxy-client.key", "proxy/client.key", "ssh -t APP "),
        ("init --out out --new-password", "password", "C/password", "raftkv-C/password /"),
    ] {
        let [source, copy] = [format!("out/certs/{source}"), format!("out/{copy}")];
        let before = site.read(&copy);
        assert_says(&site.run(line).unwrap(), expected);
        assert_ne!(site.read(&copy), before, "{line}");
        assert_eq!(site.read(&copy), site.read(&source), "{line}");
    }
}

#[needs("slow-tests")]
#[test]
fn moved_or_replaced_node_keeps_its_settings_and_leaves_no_old_address() {
    let site = Site::new();
    site.run("init --out out A=10.0.0.1 B=10.0.0.2 C=10.0.0.3").unwrap();
    site.edit("out/C/raftkv.toml", "backup-retain = 24", "backup-retain = 7");
    fs::write(site.path("out/C/users.acl"), "").unwrap();
    // A new node joins before the old one leaves, unless it needs that node's id or address.
    for (change, is_added_first) in
        [("C D=10.0.0.4", true), ("D D=10.0.0.5", false), ("D E=10.0.0.5", false)]
    {
        let printed = site.run(&format!("init --out out --replace {change}")).unwrap();
        let [added, removed] = ["scp ", "cluster remove "].map(|it| printed.find(it).unwrap());
        assert_eq!(added < removed, is_added_first, "{printed}");
    }
    site.run("init --out out --move E=10.0.0.6").unwrap();
    site.run("init --out out --remove B").unwrap();
    assert_says(&site.read("out/E/raftkv.toml"), "backup-retain = 7");
    assert!(site.path("out/E/users.acl").exists());
    for file in ["admin.toml", "proxy/proxy.toml", "A/raftkv.toml", "E/raftkv.toml"] {
        let text = site.read(&format!("out/{file}"));
        let hosts = (1..=6).filter(|host| text.contains(&format!("10.0.0.{host}")));
        assert_eq!(Vec::from_iter(hosts), [1, 6], "{text}");
    }
    let certificates = ["A.key", "A.pem", "E.key", "E.pem", "backup.key", "ca.key", "ca.pem"];
    assert_eq!(names_in(&site.path("out/certs"))[..7], certificates);

    // The only node's successor must not found a cluster.
    site.run("init --out one A=a").unwrap();
    site.run("init --out one --replace A B=b").unwrap();
    assert_says(&site.read("one/B/raftkv.toml"), r#"{ A = "a:9001", B = "b:9001" }"#);
    for change in ["--remove B", "--replace B B=c", "--replace B C=b"] {
        assert_says(&site.run(&format!("init --out one {change}")).unwrap_err(), "only node");
    }
}

#[test]
fn check_warns_of_an_address_that_the_certificate_lacks() {
    let site = Site::new();
    site.run("init --out out --local A=127.0.0.2,*.example.com").unwrap();
    let warns = |host: &str| {
        let line = format!("serve --check --config out/A/raftkv.toml --advertise-host {host}");
        site.run(&line).unwrap().contains(&format!("the certificate does not name {host}"))
    };
    assert_eq!(["127.0.0.2", "127.0.0.3", "a.example.com"].map(warns), [false, true, false]);
    site.run("init --out out --move A=127.0.0.3").unwrap();
    assert_eq!(["127.0.0.2", "127.0.0.3", "a.example.com"].map(warns), [true, false, false]);
}

#[needs("slow-tests")]
#[test]
fn proxy_runs_from_its_file_and_gets_a_certificate_once_the_nodes_require_one() {
    let (mut site, port) = (Site::running("A"), port_range());
    site.edit("out/proxy/proxy.toml", "localhost:6379", &port.to_string());
    site.edit("out/proxy/proxy.toml", "localhost:6380", &(port + 1).to_string());
    let count = |site: &Site| {
        let mut command = site.command("proxy --timeout 60s --config out/proxy/proxy.toml");
        let _proxy = Process::spawn(command.stderr(Stdio::null()));
        let mut client = wait_for("the proxy", || Resp::connect(port).ok());
        let password = fs::read_to_string(site.path("out/certs/password")).unwrap();
        client.call(&["AUTH", password.trim()]).unwrap();
        assert_eq!(http_get(port + 1, "/readyz").unwrap().0, 200);
        client.run("INCR count")
    };
    assert_eq!(count(&site), Value::Integer(1));
    let mut beside_a_node = site.command("proxy");
    beside_a_node.env("RAFTKV_CONFIG", "out/A/raftkv.toml");
    assert_says(&text_of(beside_a_node).unwrap_err(), "name at least one node");

    site.nodes.clear();
    site.edit("out/A/raftkv.toml", "auto-join", "tls-auth-clients = 'yes'\nauto-join");
    site.start("A");
    site.run("init --out out B").unwrap();
    let names = names_in(&site.path("out/proxy"));
    assert_eq!(names, ["ca.pem", "client.key", "client.pem", "proxy.toml"]);
    assert_eq!(count(&site), Value::Integer(2));
}

#[needs("slow-tests")]
#[test]
fn files_for_servers_fit_the_package_and_are_valid_from_any_directory() {
    let site = Site::new();
    let printed = site.run("init --out out A=10.0.0.1 b.2=b.example.com,b C=[fd00::3]").unwrap();
    assert_says(&printed, "@[fd00::3]:7001");
    assert_eq!(printed.matches("://default:$(cat ").count(), 4);
    assert_eq!(names_in(&site.path("out")), ["A", "C", "admin.toml", "b.2", "certs", "proxy"]);
    assert_eq!(names_in(&site.path("out/proxy")), ["ca.pem", "proxy.toml"]);
    assert_says(&printed, "raftkv proxy --config /etc/raftkv/proxy/proxy.toml");
    assert_says(include_str!("../../docs/deploy/raftkv-proxy.service"), "/raftkv/proxy/proxy.toml");
    site.run("init --out out D=d --resp-port 7004").unwrap();
    let nodes = ["10.0.0.1:7001", "b.example.com:7001", "[fd00::3]:7001", "d:7004"];
    let expected = format!("nodes = {:?}", nodes.map(|node| format!("rediss://{node}")));
    let proxy_file = || fs::read_to_string(site.path("out/proxy/proxy.toml")).unwrap();
    assert_says(&proxy_file(), &expected);
    // The directory of an older release has no proxy.
    fs::remove_dir_all(site.path("out/proxy")).unwrap();
    site.run("init --out out E=e").unwrap();
    assert_says(&proxy_file(), r#""rediss://d:7004", "rediss://b.example.com:7001", "rediss://e:"#);
    site.run("init --out named proxy=p").unwrap();
    assert_eq!(names_in(&site.path("named/proxy+")), ["ca.pem", "proxy.toml"]);
    for id in ["A", "b.2", "C"] {
        let own = site.path("out").join(id);
        let file = fs::read_to_string(own.join("raftkv.toml")).unwrap();
        assert_says(&file, "data-dir = \"/var/lib/raftkv/data\"");
        assert_eq!(own.join("node.key").metadata().unwrap().permissions().mode() & 0o77, 0);
        let own = own.to_str().unwrap();
        let moved = file.replace("/etc/raftkv", own).replace("/var/lib/raftkv", own);
        fs::write(site.path("moved.toml"), moved).unwrap();
        let mut check = site.command("serve --check --config");
        check.arg(site.path("moved.toml")).current_dir("/");
        assert_says(&text_of(check).unwrap(), "is valid");
    }
}

#[needs("slow-tests")]
#[test]
fn init_overwrites_nothing_and_leaves_nothing_after_an_error() {
    let site = Site::new();
    for (nodes, expected) in [
        ("A=a B=b a=c", "given twice"),
        ("A=a B=a", "--local"),
        ("A B C", "A=HOST"),
        ("--add D=d", "admin.toml does not exist"),
        ("--new-password", "admin.toml does not exist"),
        ("--backup-key missing A=a", "--backup-key"),
        ("A=a:9001", "without a port"),
        ("A=0.0.0.0", "wildcard"),
        ("certs=a", "cannot be a node's id"),
        ("A B --local --http-port 7002", "further apart"),
        ("A B --local --grpc-port 65535", "further apart"),
    ] {
        assert_says(&site.run(&format!("init --out new/out {nodes}")).unwrap_err(), expected);
        assert_eq!(names_in(site.dir.path()), [""; 0], "{nodes}");
    }
    site.run("init --out out A=a B=b C=c").unwrap();
    let state = || {
        let admin = fs::read(site.path("out/admin.toml")).unwrap();
        (names_in(&site.path("out")), names_in(&site.path("out/certs")), admin)
    };
    fs::remove_file(site.path("out/certs/backup.key")).unwrap();
    let before = state();
    assert_says(&site.run("init --out out A=a B=b C=c").unwrap_err(), "already has node A");
    for (change, expected) in [
        ("D=d", "backup.key"),
        ("--replace C D=d", "backup.key"),
        ("--remove D", "has no node D"),
        ("--move A=b", "both on b"),
        ("--move A=d A=e", "given twice"),
        ("--replace C A=d", "already has node A"),
    ] {
        assert_says(&site.run(&format!("init --out out {change}")).unwrap_err(), expected);
    }
    assert_eq!(state(), before);
}

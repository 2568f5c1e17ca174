//! Runs the commands that `raftkv init` and `raftkv certs` print for servers.
//!
//! A server is a loopback address and a directory in `servers`. Shell functions take the place of
//! `scp`, `ssh`, `sudo` and `systemctl`.

use raftkv_test_support::needs;
use raftkv_test_support::process::{Permit, assert_says, free_port};
use raftkv_test_support::small_disk::SmallDisk;

use crate::shell::{Bash, blocks};

const SERVERS: &str = r#"
scp() { mkdir -p servers/${3%:*}/etc; cp -r $2 servers/${3%:*}/${3#*:}; }
ssh() (
  cd servers/$2
  script=${3//\/etc\/raftkv/$PWD/etc}
  eval "${script//\/var\/lib\/raftkv/$PWD/lib}"
)
sudo() { "$@"; }
install() {
  command install $(sed -E 's/-g [a-z-]+//' <<< "$*")
  if [ -e etc/raftkv.toml ]; then
    sed -i "s|/etc/raftkv|$PWD/etc|; s|/var/lib/raftkv|$PWD/lib|" etc/raftkv.toml
  fi
}
start_node() {
  if [ ! -e pid ]; then
    (flock 9; raftkv serve --config etc/raftkv.toml >> log 2>&1 & echo $! > pid) 9> lock
  fi
}
stop_node() { if [ -e pid ]; then kill $(cat pid); flock lock rm pid; fi; }
systemctl() {
  case "$*" in
    "start raftkv" | "enable --now raftkv") start_node ;;
    "stop raftkv" | "disable --now raftkv") stop_node ;;
    "restart raftkv") stop_node; start_node ;;
  esac
}"#;

const HEALTHY: &str =
    "until raftkv cluster status --check --config prod/admin.toml; do sleep 0.2; done";

/// Runs a command on the workstation, and returns the commands that it prints.
fn printed_by(bash: &mut Bash, command: &str) -> Vec<String> {
    let output = bash.run(command);
    let commands = output.lines().filter_map(|line| line.strip_prefix("  "));
    commands.filter(|line| !line.starts_with("redis")).map(str::to_owned).collect()
}

#[cfg(target_os = "linux")]
#[test]
fn second_set_up_never_overwrites_the_backup_key() {
    let mut bash = Bash::start(&[]);
    bash.run(&format!("{SERVERS}\nsystemctl() {{ :; }}"));
    let set_up = |bash: &mut Bash, flags: &str| {
        let commands = printed_by(bash, &format!("rm -rf prod; raftkv init --out prod {flags}"));
        bash.run(&format!("{}; {} || echo failed", commands[0], commands[1]))
    };
    let files = |bash: &Bash, dir: &str| {
        ["backup.key", "ca.pem"].map(|name| bash.read(&format!("{dir}/{name}")))
    };
    assert_eq!(set_up(&mut bash, "A=a"), "");
    let first = files(&bash, "prod/certs");
    assert_says(&set_up(&mut bash, "A=a"), "--backup-key of raftkv init\nfailed");
    assert_eq!(files(&bash, "servers/a/etc"), first);

    assert_eq!(set_up(&mut bash, "A=a --backup-key servers/a/etc/backup.key"), "");
    assert_eq!(files(&bash, "servers/a/etc"), files(&bash, "prod/certs"));
    assert_eq!(files(&bash, "prod/certs")[0], first[0]);
}

#[cfg(target_os = "linux")]
#[test]
fn leftover_copy_on_a_server_is_not_installed() {
    let mut bash = Bash::start(&[]);
    bash.run(&format!("{SERVERS}\nsystemctl() {{ :; }}"));
    let set_up = printed_by(&mut bash, "raftkv init --out prod A=a");
    bash.run(&format!("{}; {}; {}", set_up[0], set_up[1], set_up[0]));
    let renewal = printed_by(&mut bash, "raftkv certs --out prod --renew");
    let install = format!("{}; {} || echo failed", renewal[0], renewal[1]);
    assert_says(&bash.run(&install), "repeat scp\nfailed");
    assert_eq!(bash.run(&install), "");
    assert_eq!(bash.read("servers/a/etc/node.pem"), bash.read("prod/certs/A.pem"));

    bash.run(
        "raftkv certs --out prod --client app; test -e prod/certs/app.pem -a ! -e prod/ca.pem",
    );
}

/// A cluster whose operator runs only printed commands, and the restore of the manual.
struct Operator {
    bash: Bash,
    resp_port: u16,
}

impl Operator {
    /// Sets up the nodes A, B and C, on 127.0.0.1 to 127.0.0.3.
    fn set_up() -> Self {
        let [resp_port, http, grpc] = [(); 3].map(|()| free_port());
        let mut operator = Self { bash: Bash::start(&[]), resp_port };
        operator.bash.run(SERVERS);
        operator.follow(&format!(
            "raftkv init --out prod A=127.0.0.1 B=127.0.0.2 C=127.0.0.3 --resp-port {resp_port} \
             --http-port {http} --grpc-port {grpc}"
        ));
        operator
    }

    /// Finishes each of these commands on all of these servers before it begins the next.
    fn run_on(&mut self, hosts: &[u8], commands: &[&str]) {
        for command in commands {
            for host in hosts {
                self.bash.run(&format!("ssh -t 127.0.0.{host} '{command}'"));
            }
        }
    }

    fn follow(&mut self, command: &str) {
        // The status fails while the nodes elect a leader, so wait for it instead.
        for command in printed_by(&mut self.bash, command) {
            let is_status = command.starts_with("raftkv cluster status");
            self.bash.run(if is_status { HEALTHY } else { &command });
        }
    }

    /// Sends a command with the current password, and waits until it succeeds.
    fn redis(&mut self, host: &str, words: &str) -> String {
        let url = format!("rediss://default:$(cat prod/certs/password)@{host}:{}", self.resp_port);
        let client = format!("redis-cli -e --cacert prod/certs/ca.pem -u {url} {words}");
        self.bash.run(&format!("until reply=$({client}); do sleep 0.2; done; echo -n $reply"))
    }

    /// Fills the disk of a server, writes until its log needs more space, and frees the space.
    fn fill_disk(&mut self, host: &str, other_host: &str) {
        let ballast = format!("servers/{host}/lib/ballast");
        self.bash.run(&format!("cat /dev/zero > {ballast} || head -c 1M /dev/urandom > value"));
        let status = "! raftkv cluster status --check --config prod/admin.toml";
        let is_reported = (0..20).any(|_| {
            self.redis(other_host, "-r 20 -x SET large < value");
            self.bash.run(status).contains("disk_full")
        });
        assert!(is_reported);
        assert_eq!(self.redis(other_host, "DEL large"), "1");
        self.bash.run(&format!("rm {ballast}; {HEALTHY}"));
    }

    /// Takes a backup on the last of these servers, and restores the cluster on all of them.
    fn back_up_and_restore(&mut self, hosts: &[String], value: &str) {
        let last = hosts.last().unwrap();
        self.redis(last, &format!("SET key {value}"));
        for host in hosts {
            let backups = format!("servers/{host}/lib/backups/*.backup");
            self.bash.run(&format!("until ls {backups}; do sleep 0.2; done"));
        }
        let backups = format!("servers/{last}/lib/backups/");
        self.bash.run(&format!("raftkv backup {backups} --config prod/admin.toml"));
        self.redis(last, "SET key lost");
        let mut page = blocks(include_str!("../../docs/operate/disasters.md"));
        let (restore, _) = page.find(|(block, _)| block.contains("raftkv restore")).unwrap();
        for line in restore.lines() {
            for host in hosts {
                self.bash.run(&format!("ssh -t {host} '{line}'"));
            }
        }
        self.bash.run(HEALTHY);
        for host in hosts {
            assert_eq!(self.redis(host, "GET key"), value);
        }
    }
}

#[needs("redis-cli", "mount-namespaces")]
#[test]
#[ignore = "heavy"]
fn cluster_is_restored_after_each_change_of_a_year() {
    let _permit = Permit::shared();
    let mut operator = Operator::set_up();
    let fail = "ssh -t 127.0.0.2 'systemctl stop raftkv'";
    let relocate = "ssh -t 127.0.0.4 'systemctl stop raftkv'; mkdir servers/127.0.0.7; \
                    mv servers/127.0.0.4/lib servers/127.0.0.7";
    let disk = SmallDisk::new(400 << 20);
    let mount = format!("mkdir servers/127.0.0.8; ln -s {:?} servers/127.0.0.8/lib", disk.path());
    let steps = [
        (":", "init --replace A D=127.0.0.4", [2, 3, 4]),
        (":", "certs --renew", [2, 3, 4]),
        (fail, "init --replace B E=127.0.0.5", [3, 4, 5]),
        // The operator has not run the commands of an earlier change.
        ("raftkv init --out prod --new-password", "init --new-password", [3, 4, 5]),
        (":", "init --replace C C=127.0.0.6", [4, 5, 6]),
        (relocate, "init --move D=127.0.0.7", [5, 6, 7]),
        (":", "init --replace E F=127.0.0.5", [6, 7, 5]),
        (&mount, "init --replace F G=127.0.0.8", [6, 7, 8]),
    ];
    for (number, (event, change, hosts)) in steps.into_iter().enumerate() {
        let hosts = hosts.map(|host| format!("127.0.0.{host}"));
        operator.redis(&hosts[0], &format!("SET key before-{number}"));
        operator.bash.run(event);
        operator.follow(&format!("raftkv {change} --out prod"));
        assert_eq!(operator.redis(&hosts[2], "GET key"), format!("before-{number}"));
        operator.back_up_and_restore(&hosts, &format!("after-{number}"));
    }
    operator.fill_disk("127.0.0.8", "127.0.0.7");
    operator
        .back_up_and_restore(&[6, 7, 8].map(|host| format!("127.0.0.{host}")), "after-full-disk");
}

#[needs("redis-cli")]
#[test]
#[ignore = "heavy"]
fn restore_and_recovery_find_nodes_that_have_moved() {
    let _permit = Permit::shared();
    let (stop, start) = ("systemctl stop raftkv", "systemctl start raftkv");
    let mut operator = Operator::set_up();
    operator.redis("127.0.0.1", "SET key kept");
    operator.bash.run("raftkv backup old.backup --config prod/admin.toml");
    for (id, from, to) in [("B", 2, 4), ("C", 3, 5)] {
        operator
            .run_on(&[from], &[stop, &format!("mkdir ../127.0.0.{to}; mv lib ../127.0.0.{to}")]);
        operator.follow(&format!("raftkv init --out prod --move {id}=127.0.0.{to}"));
    }

    // Both the backup and the file of node A have the old addresses of B and C.
    let restore = "raftkv restore ../../old.backup --config etc/raftkv.toml --replace";
    operator.run_on(&[1, 4, 5], &[stop, "rm -r lib/*", restore, start]);
    operator.bash.run(HEALTHY);
    operator.run_on(&[1, 4, 5], &[stop, start]);
    operator.bash.run(HEALTHY);

    // Only A survives, and B and C start empty on other servers.
    operator.run_on(&[1, 4, 5], &[stop]);
    operator.run_on(&[1], &["raftkv recover --config etc/raftkv.toml --replace --yes", start]);
    operator.follow("raftkv init --out prod --move B=127.0.0.6 C=127.0.0.7");
    assert_eq!(operator.redis("127.0.0.7", "GET key"), "kept");
}

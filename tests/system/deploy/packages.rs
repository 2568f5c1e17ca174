//! Builds the release archives from the binary under test, installs them, and runs their service.

use std::path::Path;
use std::process::Command;

use raftkv_test_support::process::{program, wait_for};
use rustix::process::Signal;

use super::client::Client;
use super::documents::{checkout, manual_commands, output, read};
use super::host::Host;
use super::sandbox::Sandbox;
use super::service::{Service, Unit};

const CONFIGURATION: &str = "/etc/raftkv/raftkv.toml";
/// Container images tell dpkg to skip documentation. Other packages' triggers take long.
const DPKG: &str = "dpkg --no-triggers --path-include='/*'";
const NODES: [(&str, &str); 4] =
    [("A", "host-a"), ("B", "host-b"), ("C", "host-c"), ("D", "host-d")];

pub(super) fn run(sandbox: &Sandbox) {
    let archives = sandbox.new_directory();
    let mut command = Command::new(checkout(".ci/package"));
    output(command.args(["--binary", &program(), "--out"]).arg(&archives));
    let sums = output(Command::new("sha256sum").args(["-c", "SHA256SUMS"]).current_dir(&archives));
    assert_eq!(sums.lines().count(), 2, "{sums}");
    tarball(sandbox, &archives);
    deb(sandbox, &archives);
}

/// Checks the files that both archives install below `prefix`.
fn check_documentation(host: &Host, prefix: &str) {
    let page = |name| host.shell(&format!("zcat {prefix}/share/man/man1/{name}.1.gz"));
    assert!(page("raftkv").contains(CONFIGURATION));
    assert!(page("raftkv-serve").contains(r"\-\-config"));
    assert!(page("raftkv-cluster-status").contains("RAFTKV_ENDPOINT"));
    let completed = host.shell(&format!(
        ". {prefix}/share/bash-completion/completions/raftkv
         COMP_WORDS=(raftkv serve --conf) COMP_CWORD=2; _raftkv raftkv --conf serve; echo $COMPREPLY"
    ));
    assert_eq!(completed, "--config");
    let licences = host.shell(&format!("zcat {prefix}/share/doc/raftkv/third-party-licences.gz"));
    assert!(licences.contains("==== tokio ") && licences.contains("Tokio Contributors"));
    assert!(host.path(&format!("{prefix}/share/doc/raftkv/docs/operate/install.md")).exists());
    let chart = host.path(&format!("{prefix}/share/doc/raftkv/docs/deploy/helm"));
    output(Command::new("diff").arg("-r").arg(chart).arg(checkout("docs/deploy/helm")));
}

/// Follows the manual, and runs a single node with the unchanged configuration.
fn tarball(sandbox: &Sandbox, archives: &Path) {
    let host = Host::new(sandbox, "single", None);
    host.bind(archives, "/tmp/archives", true);
    host.shell(&format!("cd archives; systemctl() {{ :; }}\n{}", manual_commands("tarball")));
    check_documentation(&host, "/usr/local");
    let unit = Unit::load(&host, "/usr/local/lib/systemd/system/raftkv.service");

    let mut service = unit.start_with_abstract_socket();
    service.wait_for_notification("READY=1");
    // No retry: READY promises that the ports are served.
    assert_eq!(host.shell("redis-cli -p 7001 SET key value"), "OK");
    unit.reload(&service);
    wait_for("a log line about SIGHUP", || {
        service.process.assert_running();
        service.process.log().contains("SIGHUP").then_some(())
    });
    service.stop();

    let mut service = unit.start();
    service.wait_for_notification("READY=1");
    assert_eq!(host.shell("redis-cli -p 7001 GET key; redis-cli -p 7001 SHUTDOWN"), "value");
    service.wait_for_notification("STOPPING=1");
    assert!(!unit.restarts_after(service.process.wait().code().unwrap()));

    host.shell(&format!("echo 'max-memory = 1' >>{CONFIGURATION}"));
    let mut service = unit.start();
    assert!(!unit.restarts_after(service.process.wait().code().unwrap()));
    assert!(service.process.log().contains("unknown key \"max-memory\""));
}

/// Installs the package on four hosts, runs a cluster, and then upgrades and purges one host.
fn deb(sandbox: &Sandbox, archives: &Path) {
    let first = Host::new(sandbox, "first", None);
    first.bind(archives, "/tmp/archives", true);
    first.shell(&format!("{DPKG} --install archives/raftkv_*.deb"));
    check_documentation(&first, "/usr");
    assert_eq!(first.shell("stat -c '%U %a' /var/lib/raftkv; ls /var/lib/raftkv"), "raftkv 750");
    let layer = first.into_layer();

    let secrets = sandbox.new_directory();
    let subjects = NODES.map(|(id, name)| format!("{id}={name}"));
    output(Command::new(program()).args(["certs", "--out"]).arg(&secrets).args(subjects));
    std::fs::write(secrets.join("password"), "test-password\n").unwrap();
    let hosts = NODES.map(|(id, name)| {
        let host = Host::new(sandbox, name, Some(&layer));
        sandbox.dns.set(name, &[host.address]);
        host.bind(&secrets, "/tmp/certs", true);
        configure(&host, id);
        host
    });
    let client = Client::new(sandbox, &secrets.join("ca.pem"), &secrets.join("password"));
    run_cluster(&hosts, &client);

    let host = &hosts[0];
    host.bind(archives, "/tmp/archives", true);
    let edited = read(host.path(CONFIGURATION));
    host.shell(&format!("{DPKG} --install archives/raftkv_*.deb"));
    assert_eq!(read(host.path(CONFIGURATION)), edited);
    let printed = host.shell(&format!("{DPKG} --purge raftkv"));
    assert!(printed.contains("kept the data in /var/lib/raftkv"), "{printed}");
    assert!(!host.path("/usr/bin/raftkv").exists() && !host.path(CONFIGURATION).exists());
    assert_eq!(host.shell("stat -c %U /var/lib/raftkv/data/IDENTITY"), "raftkv");
}

/// Installs the secrets as the manual says, and enables the commented settings. D joins later.
fn configure(host: &Host, id: &str) {
    host.shell(&format!(
        "cd certs\n{}",
        manual_commands("secrets").replace("A.", &format!("{id}."))
    ));
    let unused = if id == "D" { r"\(grpc-peers\|auto-join\)" } else { "join" };
    let script = format!(r#"/^#{unused} /d; s/^#\([a-z]\)/\1/; /^node-id/s/"A"/"{id}"/"#);
    host.shell(&format!("sed -i '{script}' {CONFIGURATION}"));
}

fn run_cluster(hosts: &[Host; 4], client: &Client) {
    let units =
        hosts.each_ref().map(|host| Unit::load(host, "/usr/lib/systemd/system/raftkv.service"));
    // `systemctl start` must return although there is no cluster to join, and no leader.
    let (joiner, first) = (units[3].start(), units[0].start());
    assert_eq!(first.wait_for_notification("READY=1"), "READY=1\nSTATUS=waiting for a leader");
    assert!(joiner.wait_for_notification("READY=1").ends_with("waiting to join the cluster"));
    drop(joiner);

    let mut services = vec![first, units[1].start(), units[2].start()];
    services[0].wait_for_notification(" in term ");
    let addresses: Vec<_> = hosts[..3].iter().map(|host| format!("{}:7001", host.name)).collect();
    client.check_writes(&addresses, "first");
    client.check_protected(&hosts[0].name);
    units[0].reload(&services[0]);

    let leader = client.leader(&hosts[0].name);
    let leader = NODES.iter().position(|(id, _)| *id == leader).unwrap();
    services[leader].process.signal(Signal::KILL);
    services[leader].process.wait();
    let mut survivors = addresses.clone();
    survivors.remove(leader);
    client.check_writes(&survivors, "second");
    services[leader] = units[leader].start();
    services[leader].wait_for_notification("READY=1");
    client.check_key(&addresses, &format!("second:{}", survivors[0]), "second");

    let mut joiner = units[3].start();
    client.leader(&hosts[3].name);
    let access = "--endpoint host-a:8001 --cacert certs/ca.pem --password-file certs/password";
    // Its promotion may be in progress.
    hosts[0].shell(&format!("until raftkv cluster remove D {access}; do sleep 0.1; done"));
    assert!(!units[3].restarts_after(joiner.process.wait().code().unwrap()));
    services.into_iter().for_each(Service::stop);
}

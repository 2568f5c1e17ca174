//! SET and GET on raftkv against raftkv: another build, or a feature switched on and off.

use raftkv_test_support::process::FORWARD;
use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::wait_for;

use super::options::Options;
use super::workloads::{load_script, request_loads};
use crate::common::Fallible;
use crate::common::certificates::Certificates;
use crate::common::load::{Load, fill, measure};
use crate::common::peers::{Peer, Setup, System, THREE_NODES};
use crate::common::report::{Row, print_head};

pub(crate) fn builds(options: &Options) -> Fallible<()> {
    let systems = [System::Raftkv, System::OtherBuild, System::Redis];
    let loads = request_loads(options.load());
    let peers = Peer::start_all(&systems, THREE_NODES)?;
    peers.iter().try_for_each(load_script)?;
    let http = [loads[0], loads[2]].map(|(label, load)| (label, Load { uses_http: true, ..load }));
    table("This build against another, over HTTP", &peers[..2], &http, options)?;
    table("This build against another, and Redis", &peers, &loads, options)?;
    drop(peers);

    let mut peers = Peer::start_all(&systems[..2], Setup { flags: &[FORWARD], ..THREE_NODES })?;
    for peer in &mut peers {
        peer.entry = peer.cluster().follower();
    }
    compare("This build against another, through a forwarding follower", &peers, options)
}

/// The CPU time of the leader's main thread, which runs Raft, bounds the throughput on any number
/// of cores. A small machine can measure it.
pub(crate) fn io_threads(options: &Options) -> Fallible<()> {
    let flags = ["--io-threads=4", "--io-threads=2", "--io-threads=1"];
    let peers = flags.into_iter().map(start_with).collect::<Fallible<Vec<_>>>()?;
    compare("I/O threads", &peers, options)
}

pub(crate) fn forward(options: &Options) -> Fallible<()> {
    let mut peer = start_with(FORWARD)?;
    peer.entry = peer.cluster().follower();
    against_default("A forwarding follower against the leader", peer, options)
}

pub(crate) fn acl(options: &Options) -> Fallible<()> {
    let mut peer = Peer::start(System::Raftkv, THREE_NODES)?.named("with a user");
    let mut admin = Resp::connect(peer.address())?;
    let create = ["ACL", "SETUSER", "bench", "on", ">secret", "+@all", "-@dangerous", "~key:*"];
    // A new cluster accepts users once it has raised its feature level.
    wait_for("ACL SETUSER", || {
        (admin.call(&create) == Ok(Value::Simple("OK".into()))).then_some(())
    });
    peer.access.login = Some(("bench", "secret"));
    against_default(&format!("A user with `{}`", create[5..].join(" ")), peer, options)
}

pub(crate) fn tls(options: &Options) -> Fallible<()> {
    let files = Certificates::create()?;
    let peer = Peer::start(System::Raftkv, Setup { certificates: Some(&files), ..THREE_NODES })?;
    against_default("TLS against plaintext", peer.named("with TLS"), options)
}

pub(crate) fn archive(options: &Options) -> Fallible<()> {
    let dir = tempfile::tempdir()?;
    let peer = start_with(&format!("--archive={}", dir.path().display()))?;
    against_default("With an archive against without", peer.named("with an archive"), options)
}

fn start_with(flag: &str) -> Fallible<Peer> {
    Ok(Peer::start(System::Raftkv, Setup { flags: &[flag], ..THREE_NODES })?.named(flag))
}

fn against_default(title: &str, peer: Peer, options: &Options) -> Fallible<()> {
    compare(title, &[peer, Peer::start(System::Raftkv, THREE_NODES)?], options)
}

fn compare(title: &str, peers: &[Peer], options: &Options) -> Fallible<()> {
    table(title, peers, &request_loads(options.load())[..6], options)
}

fn table(title: &str, peers: &[Peer], loads: &[(&str, Load)], options: &Options) -> Fallible<()> {
    peers.iter().try_for_each(|peer| fill(peer, options.load()))?;
    print_head(title);
    for &(label, load) in loads {
        Row::measure(label, peers, options.rounds, |peer| measure(peer, load))?;
    }
    Ok(())
}

//! The SENTINEL subcommands and INFO.
//!
//! Instances have all of Redis Sentinel's usual fields, because some clients parse every one. The
//! fields that have no counterpart in Raft are constants.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::members::MemberRequest;
use raftkv_storage::outcome::Error;

use super::monitor::{Monitor, View};
use super::topology::{Instance, Topology};
use crate::resp::commands::cluster::node_id;
use crate::resp::commands::help::help;
use crate::resp::commands::version;
use crate::resp::errors;
use raftkv_storage::keyspace::FeatureLevel;

const COMMON_CONSTANTS: [(&str, &str); 5] = [
    ("link-pending-commands", "0"),
    ("link-refcount", "1"),
    ("last-ping-sent", "0"),
    ("last-ok-ping-reply", "0"),
    ("last-ping-reply", "0"),
];

/// Runs a SENTINEL subcommand. `typed` is its name as the client spelled it.
pub(super) async fn run(monitor: &Monitor, view: &View, typed: &[u8], args: &[&[u8]]) -> Reply {
    let subcommand = String::from_utf8_lossy(typed).to_ascii_lowercase();
    let (arity, query): (_, fn(&Monitor, &Topology) -> Reply) = match &*subcommand {
        "masters" => {
            (0, |monitor, topology| Reply::Array(Vec::from_iter(master(monitor, topology))))
        }
        "master" => (1, |monitor, topology| master(monitor, topology).unwrap_or_else(no_quorum)),
        "get-master-addr-by-name" if args.len() == 1 && !is_monitored(monitor, args[0]) => {
            return Reply::NullArray;
        }
        "get-master-addr-by-name" => (1, |_, topology| master_address(topology)),
        "replicas" | "slaves" => (1, replicas),
        "sentinels" => (1, sentinels),
        "ckquorum" => (1, |_, topology| check_quorum(topology)),
        "myid" => (0, |_, topology| Reply::bulk(node_id(topology.node))),
        "help" => (0, |_, _| help(HELP)),
        "failover" => return failover(monitor, args).await,
        "monitor" | "remove" | "reset" | "set" | "config" | "flushconfig" => {
            let reason = "' is not supported: Raft manages the members and elects the master";
            return Reply::error_quoting("ERR 'sentinel|", subcommand.as_bytes(), reason);
        }
        _ => return Reply::unknown_subcommand("sentinel", typed),
    };
    if args.len() != arity {
        return errors::wrong_arity(&format!("sentinel|{subcommand}"));
    }
    if !args.iter().all(|name| is_monitored(monitor, name)) {
        return no_such_master();
    }
    monitor.wait_for_election().await;
    query(monitor, &view.topology())
}

/// Transfers leadership to the most up-to-date voter, and replies once that one leads.
async fn failover(monitor: &Monitor, args: &[&[u8]]) -> Reply {
    let [name] = args else { return errors::wrong_arity("sentinel|failover") };
    if !is_monitored(monitor, name) {
        return no_such_master();
    }
    match monitor.shared.backend.admin.change_members(MemberRequest::TransferLeader(None)).await {
        Ok(Reply::Error(text)) => match text.strip_prefix(b"ERR") {
            Some(reason) => Reply::error_quoting("NOGOODSLAVE", reason, ""),
            None => Reply::error("INPROG an election or a membership change is in progress"),
        },
        Ok(_) => Reply::Ok,
        Err(error) => failover_error(monitor, &error),
    }
}

pub(super) fn failover_error(monitor: &Monitor, error: &Error) -> Reply {
    match error {
        Error::NoLeader | Error::NotLeader { .. } => no_quorum(),
        error => errors::reply(error, &monitor.shared.backend.cluster(), errors::NO_KEY_SLOT),
    }
}

fn no_such_master() -> Reply {
    Reply::error("ERR No such master with that name")
}

fn is_monitored(monitor: &Monitor, name: &[u8]) -> bool {
    monitor.options.master_name.as_bytes() == name
}

/// Without a leader the reply is null, which sends clients to the next sentinel. The last leader's
/// address could keep them on the minority side of a partition.
fn master_address(topology: &Topology) -> Reply {
    topology.live_master().map_or(Reply::NullArray, |master| {
        Reply::Array(vec![Reply::bulk(&master.host), Reply::bulk(master.port.to_string())])
    })
}

fn master(monitor: &Monitor, topology: &Topology) -> Option<Reply> {
    let fields = [
        ("info-refresh", "0"),
        ("role-reported", "master"),
        ("role-reported-time", "0"),
        ("config-epoch", &topology.epoch.to_string()),
        ("num-slaves", &topology.replicas.len().to_string()),
        ("num-other-sentinels", &topology.sentinels.len().to_string()),
        ("quorum", &topology.quorum.to_string()),
        ("failover-timeout", "180000"),
        ("parallel-syncs", "1"),
    ];
    Some(describe(
        monitor,
        topology.master.as_ref()?,
        "master",
        &monitor.options.master_name,
        &fields,
    ))
}

fn replicas(monitor: &Monitor, topology: &Topology) -> Reply {
    let Some(master) = &topology.master else { return Reply::Array(Vec::new()) };
    let replica = |replica: &Instance| {
        let fields = [
            ("info-refresh", "0"),
            ("role-reported", "slave"),
            ("role-reported-time", "0"),
            ("master-link-down-time", "0"),
            ("master-link-status", if master.is_down || replica.is_down { "err" } else { "ok" }),
            ("master-host", &master.host),
            ("master-port", &master.port.to_string()),
            // Priority zero marks a replica that is never promoted.
            ("slave-priority", if replica.is_voter { "100" } else { "0" }),
            ("slave-repl-offset", "0"),
            ("replica-announced", "1"),
        ];
        describe(monitor, replica, "slave", &replica.address(), &fields)
    };
    Reply::Array(topology.replicas.iter().map(replica).collect())
}

fn sentinels(monitor: &Monitor, topology: &Topology) -> Reply {
    let fields = [("last-hello-message", "0"), ("voted-leader", "?"), ("voted-leader-epoch", "0")];
    let sentinel =
        |peer: &Instance| describe(monitor, peer, "sentinel", &node_id(peer.node), &fields);
    Reply::Array(topology.sentinels.iter().map(sentinel).collect())
}

fn describe(
    monitor: &Monitor,
    instance: &Instance,
    role: &str,
    name: &str,
    role_fields: &[(&str, &str)],
) -> Reply {
    let flags = if instance.is_down { &format!("s_down,{role},disconnected") } else { role };
    let identity = [
        ("name", name),
        ("ip", &instance.host),
        ("port", &instance.port.to_string()),
        ("runid", &node_id(instance.node)),
        ("flags", flags),
    ];
    let down_ms = monitor.down_times.of(instance).map(|time| time.as_millis().to_string());
    let down_time = down_ms.as_deref().map(|ms| ("s-down-time", ms));
    let down = down_time.iter().chain(&[("down-after-milliseconds", "30000")]);
    let fields = identity.iter().chain(&COMMON_CONSTANTS).chain(down).chain(role_fields);
    Reply::Map(fields.map(|(field, value)| (Reply::bulk(field), Reply::bulk(value))).collect())
}

/// Counts all live voters, since they vote with or without a Sentinel port.
fn check_quorum(topology: &Topology) -> Reply {
    if topology.live_master().is_none() {
        return no_quorum();
    }
    let usable = 1 + topology.voting_followers;
    let text =
        format!("OK {usable} usable Sentinels. Quorum and failover authorization can be reached");
    Reply::status(text)
}

fn no_quorum() -> Reply {
    Reply::error("NOQUORUM This node knows no leader: it cannot reach a majority of the cluster")
}

/// `INFO [section ...]`. `port` is that of the Sentinel listener.
pub(super) fn info(monitor: &Monitor, topology: &Topology, port: u16, wanted: &[&[u8]]) -> Reply {
    let redis_version = version::text(FeatureLevel::LATEST);
    let server = format!(
        "redis_version:{redis_version}\r\nraftkv_version:{}\r\nredis_mode:sentinel\r\n\
         process_id:{}\r\nrun_id:{}\r\ntcp_port:{port}\r\nuptime_in_seconds:{}\r\n",
        env!("CARGO_PKG_VERSION"),
        std::process::id(),
        node_id(topology.node),
        monitor.shared.started.elapsed().as_secs(),
    );
    let clients = format!(
        "connected_clients:{}\r\nmaxclients:{}\r\n",
        monitor.shared.clients.all().len(),
        monitor.options.max_connections,
    );
    let masters = topology.master.iter().len();
    let mut sentinel = format!("sentinel_masters:{masters}\r\nsentinel_tilt:0\r\n");
    if let Some(master) = &topology.master {
        sentinel += &format!(
            "master0:name={},status={},address={},slaves={},sentinels={}\r\n",
            monitor.options.master_name,
            if master.is_down { "sdown" } else { "ok" },
            master.address(),
            topology.replicas.len(),
            topology.sentinels.len() + 1,
        );
    }
    let is_named = |name: &str| wanted.iter().any(|arg| arg.eq_ignore_ascii_case(name.as_bytes()));
    let wants_all = wanted.is_empty() || ["all", "default", "everything"].into_iter().any(is_named);
    let sections: Vec<_> = [("Server", server), ("Clients", clients), ("Sentinel", sentinel)]
        .iter()
        .filter(|(title, _)| wants_all || is_named(title))
        .map(|(title, lines)| format!("# {title}\r\n{lines}"))
        .collect();
    Reply::Verbatim(sections.join("\r\n").into())
}

const HELP: &[&str] = &[
    "SENTINEL <subcommand> [<arg> ...]. Subcommands are:",
    "CKQUORUM <master-name>",
    "    Check that this node is in contact with a leader.",
    "FAILOVER <master-name>",
    "    Transfer leadership to another voter.",
    "GET-MASTER-ADDR-BY-NAME <master-name>",
    "    Return the leader's host and port.",
    "MASTER <master-name>",
    "    Describe the leader.",
    "MASTERS",
    "    Describe the leader, as a list of one.",
    "MYID",
    "    Return the node id.",
    "REPLICAS <master-name>",
    "    Describe the followers that act as replicas.",
    "SENTINELS <master-name>",
    "    Describe the Sentinel listeners of the other nodes.",
    "HELP",
    "    Print this help.",
];

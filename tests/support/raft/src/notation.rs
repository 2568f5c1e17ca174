//! Trace notation for messages and servers: `n1@2 → n3 AppendEntries prev=4@1 [5@2] commit=4`.

use raftkv_raft::{Envelope, ProgressState, Role, Status, Write};
use raftkv_types::{Configuration, Entry, HardState, NodeId, Payload, Term};

use crate::Cluster;
use crate::node::Event;

pub fn envelope(envelope: &Envelope) -> String {
    let Envelope { from, to, term, message } = envelope;
    format!("{from}@{term} → {to} {message}")
}

fn ids(entries: &[Entry]) -> String {
    entries.iter().map(|entry| entry.id.to_string()).collect::<Vec<_>>().join(" ")
}

pub fn entry(entry: &Entry) -> String {
    let payload = match &entry.payload {
        Payload::Noop => "no-op".to_owned(),
        Payload::Command(command) => String::from_utf8_lossy(command).into_owned(),
        Payload::Configuration(configuration) => self::configuration(configuration),
    };
    format!("{} {payload}", entry.id)
}

/// Returns the text of an entry's command, if it has one.
pub fn command(entry: &Entry) -> Option<String> {
    let Payload::Command(command) = &entry.payload else { return None };
    Some(String::from_utf8_lossy(command).into_owned())
}

/// Returns the line of the trace for an event, if it has one. `state` is the node's state machine.
pub fn event(id: NodeId, event: &Event, state: &[String]) -> Option<String> {
    Some(match event {
        Event::Became(new, term) => role(id, *term, *new),
        Event::Sent(sent) => envelope(sent),
        Event::Synced(synced) => write(id, synced),
        Event::SyncedRecoveryMark => format!("{id} syncs recovering"),
        Event::Installed(meta) => format!("{id} installs snapshot {}", meta.last),
        Event::TookSnapshot(meta) => format!("{id} takes snapshot {}", meta.last),
        Event::Applied { entry: applied, .. } => format!("{id} applies {}", entry(applied)),
        Event::Served { read, applied, term, is_leased } => {
            let last = state.last().map_or("nothing", String::as_str);
            let how = if *is_leased { " on its lease" } else { "" };
            format!("{id}@{term} reads #{} = {last}{how} (applied {applied})", read.0)
        }
        Event::Refused { read, term } => format!("{id}@{term} leaves #{} to the leader", read.0),
        Event::Started { .. } | Event::Wrote | Event::Lost { .. } | Event::Violated(_) => {
            return None;
        }
    })
}

/// As [`entry`], but omits a command that only repeats the entry's ID, as those of `recover` do.
pub fn short_entry(entry: &Entry) -> String {
    self::entry(entry).replace(&format!(" {}", entry.id), "")
}

pub fn configuration(configuration: &Configuration) -> String {
    let names = |set: &std::collections::BTreeSet<NodeId>| {
        set.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
    };
    let mut text = format!("voters({})", names(&configuration.voters));
    if !configuration.outgoing.is_empty() {
        text += &format!(" outgoing({})", names(&configuration.outgoing));
    }
    if !configuration.learners.is_empty() {
        text += &format!(" learners({})", names(&configuration.learners));
    }
    text
}

pub fn role(id: NodeId, term: Term, role: Role) -> String {
    format!("{id}@{term} is {role}")
}

pub fn write(id: NodeId, write: &Write) -> String {
    let mut text = format!("{id} syncs");
    if let Some(meta) = &write.snapshot {
        text += &format!(" snapshot={}", meta.last);
    }
    if let Some(HardState { term, vote }) = write.hard_state {
        let vote = vote.map_or("none".to_owned(), |vote| vote.to_string());
        text += &format!(" term={term} vote={vote}");
    }
    if !write.entries.is_empty() {
        text += &format!(" [{}]", ids(&write.entries));
    }
    if write.recovered {
        text += " recovered";
    }
    text
}

/// Describes a server's Raft state, and a leader's view of its peers.
pub fn status(cluster: &Cluster, id: NodeId) -> String {
    let node = cluster.node(id);
    let Some(raft) = &node.raft else { return format!("{id} is down") };
    let Status {
        term, leader, commit, applied, last, persisted, snapshot, recovering, peers, ..
    } = raft.status();
    let leader = leader.map_or("none".to_owned(), |leader| leader.to_string());
    let mut text = role(id, term, raft.role());
    text += &format!(" leader={leader} last={last} persisted={persisted}");
    text += &format!(" commit={commit} applied={applied} snapshot={snapshot}");
    if recovering {
        text += " recovering";
    }
    if raft.has_lease() {
        text += " lease";
    }
    for (peer, progress) in peers {
        let state = match progress.state {
            ProgressState::Probe => "probe",
            ProgressState::Replicate => "replicate",
            ProgressState::Snapshot => "snapshot",
            ProgressState::Lost => "lost",
        };
        let silent = if progress.active { "" } else { " silent" };
        let (matched, next) = (progress.match_index, progress.next_index);
        text += &format!("\n  {peer}: {state} match={matched} next={next}{silent}");
    }
    text
}

/// Lists the entry IDs of a server's log.
pub fn log(cluster: &Cluster, id: NodeId) -> String {
    let image = &cluster.node(id).image.recovered;
    let log = format!("{id} log: {} | {}", image.base, ids(&image.entries));
    log.trim_end().to_owned()
}

/// Describes the configuration that a server uses.
pub fn members(cluster: &Cluster, id: NodeId) -> String {
    let Some(raft) = &cluster.node(id).raft else { return format!("{id} is down") };
    format!("{} {}", role(id, raft.term(), raft.role()), configuration(raft.configuration()))
}

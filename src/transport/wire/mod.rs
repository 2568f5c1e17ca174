//! Wire format: converts between Raft messages and the protobuf types of `proto/raft.proto`.
//!
//! Decoding validates a peer's input once: required fields, node ids and the length of cluster ids.

pub(crate) mod parts;

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::append_entries_request::Message as Request;
use proto::append_entries_response::Message as Response;
use raftkv_raft::{Envelope, Message};
use raftkv_storage::members::Incarnation;
use raftkv_storage::types::{
    ClusterId, Configuration, Entry, EntryId, NodeId, Payload, SnapshotMeta,
};

/// The code that `proto/build.rs` generates.
pub use raftkv_proto::raft::v1 as proto;

/// A message that violates the protocol.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed message: {0}")]
pub struct Malformed(pub &'static str);

/// A decoded message header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The sender's cluster, if it knows it.
    pub cluster: Option<ClusterId>,
    /// The sender.
    pub from: NodeId,
    /// The recipient.
    pub to: NodeId,
    /// The sender's term.
    pub term: u64,
}

impl Header {
    /// Returns the header of an envelope.
    #[must_use]
    pub fn of(envelope: &Envelope, cluster: Option<ClusterId>) -> Self {
        Self { cluster, from: envelope.from, to: envelope.to, term: envelope.term }
    }

    /// Checks and decodes a header.
    pub fn decode(header: Option<proto::Header>) -> Result<Self, Malformed> {
        let header = header.ok_or(Malformed("no header"))?;
        Ok(Self {
            cluster: decode_cluster(&header.cluster)?,
            from: decode_node(split_sender(&header.from)?.0)?,
            to: decode_node(&header.to)?,
            term: header.term,
        })
    }

    pub(crate) fn encode(self) -> Option<proto::Header> {
        Some(proto::Header {
            cluster: encode_cluster(self.cluster),
            from: self.from.as_str().to_owned(),
            to: self.to.as_str().to_owned(),
            term: self.term,
        })
    }

    /// Encodes the header with the sender's incarnation.
    pub(crate) fn stamped(self, incarnation: Incarnation) -> Option<proto::Header> {
        let mut header = self.encode();
        stamp(&mut header, incarnation);
        header
    }

    pub(crate) fn envelope(self, message: Message) -> Envelope {
        Envelope { from: self.from, to: self.to, term: self.term, message }
    }
}

/// Splits a header's `from`: a node id and, unless that is zero, `#` and its incarnation.
fn split_sender(from: &str) -> Result<(&str, Incarnation), Malformed> {
    let Some((id, number)) = from.split_once('#') else { return Ok((from, 0)) };
    Ok((id, number.parse().map_err(|_| Malformed("invalid incarnation"))?))
}

/// Returns the sender's incarnation. [`Header::decode`] rejects a malformed one.
pub(crate) fn incarnation(header: Option<&proto::Header>) -> Incarnation {
    header.and_then(|header| split_sender(&header.from).ok()).map_or(0, |(_, number)| number)
}

/// Adds the sender's incarnation to a header. It is zero unless the id was removed before.
pub(crate) fn stamp(header: &mut Option<proto::Header>, incarnation: Incarnation) {
    if let Some(header) = header.as_mut().filter(|_| incarnation > 0) {
        header.from = format!("{}#{incarnation}", header.from);
    }
}

/// An encoded envelope, by the gRPC call that carries it.
#[derive(Debug)]
pub enum Outgoing {
    /// Starts a RequestVote call.
    RequestVote(proto::RequestVoteRequest),
    /// Answers a RequestVote call.
    RequestVoteResponse(proto::RequestVoteResponse),
    /// Is sent on the AppendEntries stream to a follower.
    AppendEntries(proto::AppendEntriesRequest),
    /// Is sent back on the AppendEntries stream from a leader.
    AppendEntriesResponse(proto::AppendEntriesResponse),
    /// Starts an InstallSnapshot call.
    InstallSnapshot,
    /// Answers an InstallSnapshot call.
    InstallSnapshotResponse(proto::InstallSnapshotResponse),
}

/// Encodes an envelope for its gRPC call. A heartbeat also lists the unresponsive (`silent`)
/// members.
#[must_use]
pub fn encode(
    envelope: Envelope,
    cluster: Option<ClusterId>,
    silent: &BTreeSet<NodeId>,
) -> Outgoing {
    let header = Header::of(&envelope, cluster);
    let mut outgoing = encode_message(envelope.message, &|| header.encode(), silent);
    if let Outgoing::AppendEntries(request) = &mut outgoing {
        request.header = header.encode();
    }
    outgoing
}

/// As [`encode`], but leaves the header of [`Outgoing::AppendEntries`] to the stream's codec.
pub(crate) fn encode_message(
    message: Message,
    header: &dyn Fn() -> Option<proto::Header>,
    silent: &BTreeSet<NodeId>,
) -> Outgoing {
    let request = |body| {
        Outgoing::AppendEntries(proto::AppendEntriesRequest { header: None, message: Some(body) })
    };
    let response = |message| {
        Outgoing::AppendEntriesResponse(proto::AppendEntriesResponse {
            header: header(),
            message: Some(message),
        })
    };
    match message {
        Message::RequestVote { pre, last, transfer } => {
            let (header, last) = (header(), Some(encode_id(last)));
            Outgoing::RequestVote(proto::RequestVoteRequest { header, pre, last, transfer })
        }
        Message::RequestVoteResponse { pre, granted } => {
            let header = header();
            Outgoing::RequestVoteResponse(proto::RequestVoteResponse { header, pre, granted })
        }
        Message::AppendEntries { prev, entries, commit } => {
            request(Request::Append(proto::Append {
                prev: Some(encode_id(prev)),
                entries: entries.into_iter().map(encode_entry).collect(),
                commit,
            }))
        }
        Message::Heartbeat { commit, round } => {
            let (commit, silent) = (Some(encode_id(commit)), encode_nodes(silent));
            request(Request::Heartbeat(proto::Heartbeat { commit, round, silent }))
        }
        Message::TimeoutNow => request(Request::TimeoutNow(proto::TimeoutNow {})),
        Message::AppendEntriesResponse { matched } => {
            response(Response::Appended(proto::Appended { matched }))
        }
        Message::AppendEntriesRejected { rejected, hint } => {
            response(Response::Rejected(proto::Rejected { rejected, hint: Some(encode_id(hint)) }))
        }
        Message::HeartbeatResponse { round, last, pledge_us } => {
            response(Response::Heartbeat(proto::HeartbeatResponse { round, last, pledge_us }))
        }
        Message::RequestRecovery { nonce, last } => {
            response(Response::Recovery(proto::RequestRecovery { nonce, last }))
        }
        Message::RequestRecoveryResponse { nonce, last } => {
            request(Request::Recovery(proto::RequestRecoveryResponse { nonce, last }))
        }
        Message::RequestReadIndex { nonce } => {
            response(Response::ReadIndex(proto::RequestReadIndex { nonce }))
        }
        Message::RequestReadIndexResponse { nonce, index } => {
            request(Request::ReadIndex(proto::RequestReadIndexResponse { nonce, index }))
        }
        Message::InstallSnapshot { .. } => Outgoing::InstallSnapshot,
        Message::InstallSnapshotResponse { matched } => {
            let header = header();
            Outgoing::InstallSnapshotResponse(proto::InstallSnapshotResponse { header, matched })
        }
    }
}

/// Encodes one chunk of a snapshot; the first carries `meta`. The caller sets the transfer id.
#[must_use]
pub fn encode_chunk(
    header: Header,
    meta: Option<&SnapshotMeta>,
    offset: u64,
    data: Bytes,
    done: bool,
    hurry: bool,
) -> proto::InstallSnapshotRequest {
    let meta = meta.map(|meta| proto::SnapshotMeta {
        last: Some(encode_id(meta.last)),
        configuration: Some(encode_configuration(&meta.configuration)),
    });
    let header = header.encode();
    proto::InstallSnapshotRequest { header, meta, offset, data, done, hurry, transfer: 0 }
}

/// Checks and decodes a vote request.
pub fn decode_request_vote(
    request: proto::RequestVoteRequest,
) -> Result<(Header, Envelope), Malformed> {
    let header = Header::decode(request.header)?;
    let last = decode_id(request.last)?;
    let proto::RequestVoteRequest { pre, transfer, .. } = request;
    Ok((header, header.envelope(Message::RequestVote { pre, last, transfer })))
}

/// Checks and decodes the answer to a vote request.
pub fn decode_request_vote_response(
    response: proto::RequestVoteResponse,
) -> Result<(Header, Envelope), Malformed> {
    let header = Header::decode(response.header)?;
    let message = Message::RequestVoteResponse { pre: response.pre, granted: response.granted };
    Ok((header, header.envelope(message)))
}

/// Checks and decodes one message of a leader's stream. For a heartbeat, also returns the members
/// that the leader reports as unresponsive.
pub fn decode_append_entries(
    request: proto::AppendEntriesRequest,
) -> Result<(Header, Envelope, Option<BTreeSet<NodeId>>), Malformed> {
    let header = Header::decode(request.header)?;
    let mut silent = None;
    let message = match request.message.ok_or(Malformed("no message"))? {
        Request::Append(append) => Message::AppendEntries {
            prev: decode_id(append.prev)?,
            entries: append.entries.into_iter().map(decode_entry).collect::<Result<_, _>>()?,
            commit: append.commit,
        },
        Request::Heartbeat(heartbeat) => {
            silent = Some(decode_nodes(&heartbeat.silent)?);
            // An older leader omits this field.
            let commit = decode_id(Some(heartbeat.commit.unwrap_or_default()))?;
            Message::Heartbeat { commit, round: heartbeat.round }
        }
        Request::TimeoutNow(proto::TimeoutNow {}) => Message::TimeoutNow,
        Request::Part(_) => return Err(Malformed("entry part was not reassembled")),
        Request::Recovery(proto::RequestRecoveryResponse { nonce, last }) => {
            Message::RequestRecoveryResponse { nonce, last }
        }
        Request::ReadIndex(proto::RequestReadIndexResponse { nonce, index }) => {
            Message::RequestReadIndexResponse { nonce, index }
        }
    };
    Ok((header, header.envelope(message), silent))
}

/// Checks and decodes one answer of a follower.
pub fn decode_append_entries_response(
    response: proto::AppendEntriesResponse,
) -> Result<(Header, Envelope), Malformed> {
    let header = Header::decode(response.header)?;
    let message = decode_response(response.message.ok_or(Malformed("no message"))?)?;
    Ok((header, header.envelope(message)))
}

pub(crate) fn decode_response(response: Response) -> Result<Message, Malformed> {
    Ok(match response {
        Response::Appended(appended) => {
            Message::AppendEntriesResponse { matched: appended.matched }
        }
        Response::Rejected(rejected) => Message::AppendEntriesRejected {
            rejected: rejected.rejected,
            hint: decode_id(rejected.hint)?,
        },
        Response::Heartbeat(proto::HeartbeatResponse { round, last, pledge_us }) => {
            Message::HeartbeatResponse { round, last, pledge_us }
        }
        Response::Recovery(proto::RequestRecovery { nonce, last }) => {
            Message::RequestRecovery { nonce, last }
        }
        Response::ReadIndex(proto::RequestReadIndex { nonce }) => {
            Message::RequestReadIndex { nonce }
        }
    })
}

/// Checks and decodes the metadata of a snapshot.
pub fn decode_snapshot_meta(meta: Option<proto::SnapshotMeta>) -> Result<SnapshotMeta, Malformed> {
    let meta = meta.ok_or(Malformed("no snapshot meta"))?;
    let configuration = meta.configuration.ok_or(Malformed("no configuration"))?;
    Ok(SnapshotMeta {
        last: decode_id(meta.last)?,
        configuration: decode_configuration(configuration)?,
    })
}

/// Checks and decodes the answer to a snapshot.
pub fn decode_install_snapshot_response(
    response: proto::InstallSnapshotResponse,
) -> Result<(Header, Envelope), Malformed> {
    let header = Header::decode(response.header)?;
    let message = Message::InstallSnapshotResponse { matched: response.matched };
    Ok((header, header.envelope(message)))
}

pub(crate) fn encode_id(id: EntryId) -> proto::EntryId {
    proto::EntryId { term: id.term, index: id.index }
}

fn decode_id(id: Option<proto::EntryId>) -> Result<EntryId, Malformed> {
    let id = id.ok_or(Malformed("no entry id"))?;
    Ok(EntryId { term: id.term, index: id.index })
}

pub(crate) fn encode_entry(entry: Entry) -> proto::Entry {
    use proto::entry::Payload as Encoded;

    let payload = match entry.payload {
        Payload::Noop => Encoded::Noop(proto::Noop {}),
        Payload::Command(command) => Encoded::Command(command),
        Payload::Configuration(configuration) => {
            Encoded::Configuration(encode_configuration(&configuration))
        }
    };
    proto::Entry { id: Some(encode_id(entry.id)), payload: Some(payload) }
}

fn decode_entry(entry: proto::Entry) -> Result<Entry, Malformed> {
    use proto::entry::Payload as Encoded;

    let payload = match entry.payload.ok_or(Malformed("no payload"))? {
        Encoded::Noop(proto::Noop {}) => Payload::Noop,
        Encoded::Command(command) => Payload::Command(command),
        Encoded::Configuration(configuration) => {
            Payload::Configuration(decode_configuration(configuration)?)
        }
    };
    Ok(Entry { id: decode_id(entry.id)?, payload })
}

fn encode_configuration(configuration: &Configuration) -> proto::Configuration {
    proto::Configuration {
        cluster: encode_cluster(configuration.cluster),
        voters: encode_nodes(&configuration.voters),
        outgoing: encode_nodes(&configuration.outgoing),
        learners: encode_nodes(&configuration.learners),
    }
}

fn decode_configuration(configuration: proto::Configuration) -> Result<Configuration, Malformed> {
    let decoded = Configuration {
        cluster: decode_cluster(&configuration.cluster)?,
        voters: decode_nodes(&configuration.voters)?,
        outgoing: decode_nodes(&configuration.outgoing)?,
        learners: decode_nodes(&configuration.learners)?,
    };
    if decoded.voters.is_empty() {
        return Err(Malformed("a configuration without voters"));
    }
    Ok(decoded)
}

fn encode_nodes(ids: &BTreeSet<NodeId>) -> Vec<String> {
    ids.iter().map(ToString::to_string).collect()
}

fn decode_nodes(names: &[String]) -> Result<BTreeSet<NodeId>, Malformed> {
    names.iter().map(|name| decode_node(name)).collect()
}

fn decode_node(name: &str) -> Result<NodeId, Malformed> {
    name.parse().map_err(|_| Malformed("invalid node id"))
}

fn encode_cluster(cluster: Option<ClusterId>) -> Bytes {
    cluster.map(|id| Bytes::copy_from_slice(&id.0.to_be_bytes())).unwrap_or_default()
}

fn decode_cluster(bytes: &[u8]) -> Result<Option<ClusterId>, Malformed> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let bytes = bytes.try_into().map_err(|_| Malformed("a cluster id that is not 16 bytes"))?;
    Ok(Some(ClusterId(u128::from_be_bytes(bytes))))
}

//! Converts between the router's frames and the protobuf types of `proto/forward.proto`.
//!
//! Decoding a request runs its commands' validators. A panic there, or in the conversion of a
//! reply, must not end the stream: all clients of the follower share it, and the follower would
//! send the same request again. Only that request fails, with an unknown outcome.

use std::sync::Arc;

use bytes::Bytes;
use proto::frame::Message as Wire;
use proto::{Failure, response};
use raftkv_replica::router::{FollowerProgress, Frame, Progress, Tag, ToFollower, ToLeader};
use raftkv_replica::{Outcome, RequestId};
use raftkv_storage::keyspace::acl::{Caller, CallerDecoder, CallerEncoder};
use raftkv_storage::keyspace::command::{self, Batch};
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::keyspace::waits::{BlockedCall, Call};
use raftkv_storage::keyspace::{DbIndex, FeatureLevel, Reply, reply_codec};
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_support::contain;

use super::events::{Downstream, Offer};
pub(super) use raftkv_proto::forward::v1 as proto;

/// Larger messages take about a millisecond or more to encode. A part is an element or a KiB.
const CHEAP_REQUEST_BYTES: usize = 1 << 20;
const CHEAP_REPLY_PARTS: usize = 4 << 10;
const NO_TAG: Tag = Tag { request: RequestId(0), attempt: 0 };

/// The messages of one direction.
pub(super) trait Message: Sized + Send + 'static {
    /// Returns whether it must be encoded on a worker thread.
    fn is_costly(&self) -> bool;

    fn encode(self, callers: &mut CallerEncoder) -> (Tag, Wire);

    /// Returns `None` for a malformed message, or one of the other direction.
    fn decode(tag: Tag, wire: Wire, callers: &mut CallerDecoder) -> Option<Self>;
}

pub(super) fn encode(
    Frame { link, sequence, message }: Frame<impl Message>,
    callers: &mut CallerEncoder,
) -> proto::Frame {
    let (Tag { request, attempt }, message) = message.encode(callers);
    proto::Frame { link, sequence, request: request.0, attempt, message: Some(message) }
}

pub(super) fn decode<M: Message>(
    frame: proto::Frame,
    callers: &mut CallerDecoder,
) -> Option<Frame<M>> {
    let proto::Frame { link, sequence, request, attempt, message } = frame;
    let message = M::decode(Tag { request: RequestId(request), attempt }, message?, callers)?;
    Some(Frame { link, sequence, message })
}

/// Returns the approximate memory that a queued message holds.
pub(super) fn request_bytes(message: &ToLeader) -> usize {
    size_of::<Frame<ToLeader>>()
        + match message {
            ToLeader::Execute { batch, .. } => batch.size(),
            ToLeader::Block { call, .. } => call.size(),
            ToLeader::Ping { .. } | ToLeader::Cancel(_) => 0,
        }
}

impl Message for ToLeader {
    fn is_costly(&self) -> bool {
        request_bytes(self) > CHEAP_REQUEST_BYTES
    }

    fn encode(self, callers: &mut CallerEncoder) -> (Tag, Wire) {
        match self {
            Self::Ping { is_eager, wants_progress } => {
                (NO_TAG, Wire::Ping(proto::Ping { is_eager, wants_progress }))
            }
            Self::Execute { tag, dedup_id, batch } => {
                let execute = proto::Execute {
                    dedup_id: dedup_id.map(encode_id),
                    batch: batch.to_wire_with(callers).into(),
                    client: batch.client().map(|it| String::from(&**it)).unwrap_or_default(),
                    wants_read_report: batch.wants_read_report(),
                    is_isolated: batch.is_isolated(),
                };
                (tag, Wire::Execute(execute))
            }
            Self::Block { tag, call: BlockedCall { call, db, dedup_id, caller } } => {
                let caller = caller.map(|it| it.to_wire(false)).unwrap_or_default().into();
                let (dedup_id, call) = (dedup_id.map(encode_id), Some(encode_call(call)));
                (tag, Wire::Block(proto::Block { dedup_id, db: db.get().into(), call, caller }))
            }
            Self::Cancel(tag) => (tag, Wire::Cancel(proto::Empty {})),
        }
    }

    fn decode(tag: Tag, wire: Wire, callers: &mut CallerDecoder) -> Option<Self> {
        request_or_cancel(tag, || decode_request(tag, wire, callers))
    }
}

/// Replaces a request whose decoding panics by its cancellation, which has no effect and keeps the
/// frames in sequence. The request then times out on the follower.
pub(super) fn request_or_cancel(
    tag: Tag,
    decode: impl FnOnce() -> Option<ToLeader>,
) -> Option<ToLeader> {
    contain::call("forwarded request", decode).unwrap_or(Some(ToLeader::Cancel(tag)))
}

fn decode_request(tag: Tag, wire: Wire, callers: &mut CallerDecoder) -> Option<ToLeader> {
    Some(match wire {
        Wire::Ping(proto::Ping { is_eager, wants_progress }) => {
            ToLeader::Ping { is_eager, wants_progress }
        }
        Wire::Execute(execute) => {
            let proto::Execute { dedup_id, batch, client, wants_read_report, is_isolated } =
                execute;
            let mut batch = Batch::from_wire_with(&batch, callers)?;
            if !client.is_empty() {
                batch.set_client(client.into());
            }
            if wants_read_report {
                batch.ask_for_read_report();
            }
            if is_isolated {
                batch.isolate_reads();
            }
            let batch = Arc::new(batch);
            ToLeader::Execute { tag, dedup_id: optional(dedup_id, decode_id)?, batch }
        }
        Wire::Block(proto::Block { dedup_id, db, call, caller }) => {
            let caller = Some(caller).filter(|caller| !caller.is_empty());
            let caller = optional(caller, |it| Caller::from_wire(&it).map(Arc::new))?;
            let (call, db) = (decode_call(call?)?, DbIndex::new(db)?);
            let dedup_id = optional(dedup_id, decode_id)?.filter(|_| call.spec.is_write());
            ToLeader::Block { tag, call: BlockedCall { call, db, dedup_id, caller } }
        }
        Wire::Cancel(_) => ToLeader::Cancel(tag),
        _ => return None,
    })
}

impl Message for ToFollower {
    fn is_costly(&self) -> bool {
        let Self::Response { outcome: Ok(replies), .. } = self else { return false };
        Reply::exceed_parts(replies, CHEAP_REPLY_PARTS)
    }

    fn encode(self, _: &mut CallerEncoder) -> (Tag, Wire) {
        match self {
            Self::Status { level, progress } => {
                let progress = progress.map(encode_progress);
                (NO_TAG, Wire::Status(proto::Status { feature_level: level.0, progress }))
            }
            Self::Blocked { tag, pinned } => {
                (tag, Wire::Blocked(proto::Blocked { pinned: pinned.map(encode_call) }))
            }
            Self::Response { tag, applied, outcome } => {
                // The follower takes a missing outcome as unknown.
                let outcome = contain::call("forwarded reply", || encode_outcome(outcome));
                (tag, Wire::Response(proto::Response { applied, outcome }))
            }
            Self::Reset => (NO_TAG, Wire::Reset(proto::Empty {})),
        }
    }

    fn decode(tag: Tag, wire: Wire, _: &mut CallerDecoder) -> Option<Self> {
        Some(match wire {
            Wire::Status(proto::Status { feature_level, progress }) => Self::Status {
                level: FeatureLevel(feature_level),
                progress: progress.map(decode_progress),
            },
            Wire::Blocked(proto::Blocked { pinned }) => {
                Self::Blocked { tag, pinned: optional(pinned, decode_call)? }
            }
            Wire::Response(proto::Response { applied, outcome }) => {
                // An unreadable outcome concerns one request, and need not end the stream.
                let outcome = contain::call("forwarded reply", || decode_outcome(outcome?));
                Self::Response {
                    tag,
                    applied,
                    outcome: outcome.flatten().unwrap_or(Err(Error::Unknown)),
                }
            }
            Wire::Reset(_) => Self::Reset,
            _ => return None,
        })
    }
}

impl Message for Downstream {
    fn is_costly(&self) -> bool {
        matches!(self, Self::Message(message) if message.is_costly())
    }

    fn encode(self, callers: &mut CallerEncoder) -> (Tag, Wire) {
        match self {
            Self::Message(message) => message.encode(callers),
            Self::Offer(Offer { tag, applied, bytes }) => {
                (tag, Wire::Offer(proto::Offer { applied, bytes: bytes as u64 }))
            }
        }
    }

    fn decode(tag: Tag, wire: Wire, callers: &mut CallerDecoder) -> Option<Self> {
        let Wire::Offer(proto::Offer { applied, bytes }) = wire else {
            return ToFollower::decode(tag, wire, callers).map(Self::Message);
        };
        Some(Self::Offer(Offer { tag, applied, bytes: u32::try_from(bytes).ok()? as usize }))
    }
}

/// Decodes replies that own their strings. Slices of a packet would keep all of it alive, and would
/// not count as working memory.
pub(super) fn decode_replies(input: &Bytes) -> Option<Vec<Reply>> {
    fn detach(reply: &mut Reply) {
        match reply {
            Reply::Bulk(bytes)
            | Reply::Verbatim(bytes)
            | Reply::Status(bytes)
            | Reply::BigNumber(bytes)
            | Reply::Formatted(_, bytes)
            | Reply::ReadReport(bytes) => *bytes = Bytes::copy_from_slice(bytes),
            Reply::ByProtocol(shapes) => shapes.iter_mut().for_each(detach),
            Reply::Array(items) | Reply::Set(items) => items.iter_mut().for_each(detach),
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
                pairs.iter_mut().flat_map(|(key, value)| [key, value]).for_each(detach);
            }
            _ => {}
        }
    }
    let mut replies = reply_codec::decode(input)?;
    replies.iter_mut().for_each(detach);
    Some(replies)
}

/// Decodes an optional field. Returns `None` if it is present but malformed.
fn optional<W, T>(field: Option<W>, decode: fn(W) -> Option<T>) -> Option<Option<T>> {
    field.map_or(Some(None), |field| decode(field).map(Some))
}

fn encode_id(DedupId { session, slot, sequence, attempt }: DedupId) -> proto::DedupId {
    proto::DedupId { session, slot: slot.into(), sequence, attempt }
}

fn decode_id(id: proto::DedupId) -> Option<DedupId> {
    let proto::DedupId { session, slot, sequence, attempt } = id;
    Some(DedupId { session, slot: slot.try_into().ok()?, sequence, attempt })
}

fn encode_call(Call { spec, args }: Call) -> proto::Call {
    proto::Call { command: spec.id.into(), args: args.into_iter().map(Bytes::from).collect() }
}

/// Repeats the frontend's checks, on which the replica's wait queues rely.
fn decode_call(call: proto::Call) -> Option<Call> {
    let spec = command::by_id(call.command.try_into().ok()?)?;
    let args: Vec<&[u8]> = call.args.iter().map(Bytes::as_ref).collect();
    let is_valid = spec.accepts(args.len())
        && spec.validate(&args).is_ok()
        && spec.block_timeout_ms(&args).is_some();
    is_valid.then(|| Call::new(spec, &args))
}

fn encode_progress(Progress { commit, followers }: Progress) -> proto::Progress {
    let encode =
        |FollowerProgress { is_live, match_index }| proto::Follower { is_live, match_index };
    proto::Progress { commit, followers: followers.into_iter().map(encode).collect() }
}

fn decode_progress(proto::Progress { commit, followers }: proto::Progress) -> Progress {
    let decode =
        |proto::Follower { is_live, match_index }| FollowerProgress { is_live, match_index };
    Progress { commit, followers: followers.into_iter().map(decode).collect() }
}

fn encode_outcome(outcome: Outcome) -> response::Outcome {
    let failure = match outcome {
        Ok(replies) => return response::Outcome::Replies(reply_codec::encode(&replies).into()),
        Err(Error::NotLeader { leader }) => return response::Outcome::Leader(leader.to_string()),
        Err(Error::Unknown) => Failure::Unknown,
        Err(Error::NoLeader) => Failure::NoLeader,
        Err(Error::Unavailable(Unavailable::Loading)) => Failure::Loading,
        Err(Error::Unavailable(Unavailable::Stopping)) => Failure::Stopping,
        Err(Error::Unavailable(Unavailable::Busy)) => Failure::Busy,
        Err(Error::Unavailable(Unavailable::Overloaded)) => Failure::Overloaded,
        Err(Error::Unavailable(Unavailable::NoSpace)) => Failure::NoSpace,
        Err(Error::Unavailable(Unavailable::TooLarge)) => Failure::TooLarge,
    };
    response::Outcome::Failure(failure.into())
}

fn decode_outcome(outcome: response::Outcome) -> Option<Outcome> {
    Some(match outcome {
        response::Outcome::Replies(replies) => Ok(decode_replies(&replies)?),
        response::Outcome::Leader(id) => Err(Error::NotLeader { leader: id.parse().ok()? }),
        response::Outcome::Failure(failure) => Err(match Failure::try_from(failure).ok()? {
            Failure::Unknown => Error::Unknown,
            Failure::NoLeader => Error::NoLeader,
            Failure::Loading => Error::Unavailable(Unavailable::Loading),
            Failure::Stopping => Error::Unavailable(Unavailable::Stopping),
            Failure::Busy => Error::Unavailable(Unavailable::Busy),
            Failure::Overloaded => Error::Unavailable(Unavailable::Overloaded),
            Failure::NoSpace => Error::Unavailable(Unavailable::NoSpace),
            Failure::TooLarge => Error::Unavailable(Unavailable::TooLarge),
        }),
    })
}

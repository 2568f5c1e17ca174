//! Conversion of history operations to commands, and of their replies back to history results.

use std::fmt;

use raftkv_storage::keyspace;
use raftkv_storage::keyspace::command::{Batch, lookup};
use raftkv_storage::keyspace::waits::BlockedCall;
use raftkv_test_support::http;
use raftkv_test_support::linearizability::{Condition, Op, Reply, Seen};

use crate::applications::Encoder;
use crate::commands::Commands;
use crate::plan::MS;

/// One request of a client.
#[derive(Clone, Debug)]
pub(crate) enum Request {
    /// Operations that are recorded in the linearizability history.
    Operations(Operations),
    /// A worker's commands, which have their own check.
    Commands(Commands),
}

impl Request {
    pub(crate) fn only_reads(&self) -> bool {
        matches!(self, Self::Operations(operations) if operations.only_reads())
    }

    /// Returns the batch to submit for this request.
    pub(crate) fn batch(&self, encoder: &mut Encoder) -> Batch {
        match self {
            Self::Operations(operations) => operations.batch(encoder),
            Self::Commands(commands) => commands.batch(encoder),
        }
    }

    /// If this is a blocking command, returns it with its timeout in milliseconds.
    pub(crate) fn call(&self) -> Option<(BlockedCall, u64)> {
        match self {
            Self::Operations(_) => None,
            Self::Commands(Commands::ProxiedCall(call, id, timeout_ms)) => {
                Some((BlockedCall { dedup_id: Some(*id), ..call.clone().into() }, *timeout_ms))
            }
            Self::Commands(commands) => commands.call().map(|(call, ms)| (call.into(), ms)),
        }
    }
}

/// Operations of the history.
#[derive(Clone)]
pub(crate) struct Operations {
    /// Each operation with its key, in order.
    pub(crate) ops: Vec<(u32, Op)>,
    /// Whether the request uses the HTTP API, which has versions, one operation per request, and no
    /// increments.
    pub(crate) http: bool,
    /// Whether a follower may answer, if these are only reads.
    pub(crate) anywhere: bool,
}

impl fmt::Debug for Operations {
    /// Formats the operations on one line. Long values are cut to their unique prefix.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(if self.http { "HTTP" } else { "RESP" })?;
        formatter.write_str(if self.anywhere { " anywhere" } else { "" })?;
        for (key, op) in &self.ops {
            write!(formatter, " [key{key} ")?;
            match op {
                Op::Set { value, ttl, condition } => {
                    write!(formatter, "set {}", show(value))?;
                    ttl.iter().try_for_each(|ttl| write!(formatter, " for {} ms", ttl / MS))?;
                    if *condition != Condition::None {
                        write!(formatter, " if {condition:?}")?;
                    }
                }
                Op::Append(value) => write!(formatter, "append {}", show(value))?,
                op => write!(formatter, "{op:?}")?,
            }
            formatter.write_str("]")?;
        }
        Ok(())
    }
}

/// Shows the beginning of a value.
fn show(value: &[u8]) -> String {
    let text = String::from_utf8_lossy(value);
    let text = text.trim_end_matches('.');
    format!("{} ({} bytes)", &text[..text.len().min(24)], value.len())
}

impl Operations {
    pub(crate) fn only_reads(&self) -> bool {
        self.ops.iter().all(|(_, op)| matches!(op, Op::Get))
    }

    pub(crate) fn batch(&self, encoder: &mut Encoder) -> Batch {
        let mut batch = Batch::new();
        if self.http {
            let [(key, op)] = &self.ops[..] else { panic!("one operation by HTTP") };
            let (db, name) = encoder.locate(*key);
            batch = http_batch(&name, op).in_database(db);
        } else {
            for (key, op) in &self.ops {
                let (db, name) = encoder.locate(*key);
                batch.select(db);
                push(&mut batch, &name, op, encoder);
            }
        }
        if self.anywhere {
            batch.allow_follower_read();
        }
        batch
    }

    /// Reads the replies, one for each operation. `None` if they do not belong to this request.
    /// A write that the memory limit refused has no reply.
    pub(crate) fn parse(&self, replies: &[keyspace::Reply]) -> Option<Vec<Option<Reply>>> {
        if replies.len() != self.ops.len() {
            return None;
        }
        let grows = |op: &Op| matches!(op, Op::Set { .. } | Op::Append(_) | Op::Increment(_));
        let parse = |(reply, (_, op)): (&keyspace::Reply, &(u32, Op))| match reply {
            keyspace::Reply::Error(text) if grows(op) && text.starts_with(b"OOM") => Some(None),
            _ if self.http => parse_http(op, reply).map(Some),
            _ => parse_resp(op, reply).map(Some),
        };
        replies.iter().zip(&self.ops).map(parse).collect()
    }
}

fn push(batch: &mut Batch, key: &[u8], op: &Op, encoder: &mut Encoder) {
    let mut command = |name: &str, args: &[&[u8]]| {
        encoder.push(batch, lookup(name.as_bytes()).expect("a command"), args);
    };
    match op {
        Op::Get => command("get", &[key]),
        Op::Set { value, ttl, condition } => {
            let ttl = ttl.map(|ttl| (ttl / 1000).to_string());
            let mut args = vec![key, value];
            if let Some(ttl) = &ttl {
                args.extend([b"px", ttl.as_bytes()]);
            }
            match condition {
                Condition::None => {}
                Condition::Absent => args.push(b"nx"),
                Condition::Present => args.push(b"xx"),
                Condition::Version(_) | Condition::Value(_) => panic!("not a condition of SET"),
            }
            command("set", &args);
        }
        Op::Delete { .. } => command("del", &[key]),
        Op::GetDelete => command("getdel", &[key]),
        Op::Increment(by) => command("incrby", &[key, by.to_string().as_bytes()]),
        Op::Append(value) => command("append", &[key, value]),
    }
}

fn http_batch(key: &[u8], op: &Op) -> Batch {
    match op {
        Op::Set { value, ttl, condition } => {
            http::put(key, value, ttl.map(|ttl| ttl / 1000), http_condition(condition))
        }
        Op::Delete { condition } => http::delete(key, http_condition(condition)),
        Op::Get => http::get(key),
        Op::GetDelete | Op::Increment(_) | Op::Append(_) => panic!("not an operation of HTTP"),
    }
}

fn http_condition(condition: &Condition) -> http::Condition {
    match condition {
        Condition::None => http::Condition::None,
        Condition::Absent => http::Condition::Absent,
        Condition::Present => http::Condition::Present,
        Condition::Version(version) => http::Condition::Version(*version),
        Condition::Value(_) => panic!("not a condition of HTTP"),
    }
}

fn parse_resp(op: &Op, reply: &keyspace::Reply) -> Option<Reply> {
    use keyspace::Reply as R;

    let length = |number: &i64| u64::try_from(*number).ok();
    Some(match (op, reply) {
        (Op::Get | Op::GetDelete, R::Null) => Reply::found(None),
        (Op::Get | Op::GetDelete, R::Bulk(value)) => Reply::found(Some(value)),
        (Op::Set { .. }, R::Ok) => Reply::written(),
        (Op::Set { .. }, R::Null) => Reply::Refused(Seen::Untold),
        (Op::Delete { .. }, R::Integer(deleted)) => Reply::Deleted(*deleted == 1),
        (Op::Increment(_), R::Integer(number)) => Reply::Number(*number),
        (Op::Increment(_), R::Error(_)) => Reply::NotANumber,
        (Op::Append(_), R::Integer(number)) => Reply::Length(length(number)?),
        _ => return None,
    })
}

fn parse_http(op: &Op, reply: &keyspace::Reply) -> Option<Reply> {
    let refused =
        |version: Option<u64>| Reply::Refused(version.map_or(Seen::Absent, Seen::Version));
    Some(match op {
        Op::Get => match http::found(reply)? {
            None => Reply::found(None),
            Some(found) => Reply::Found {
                value: found.value.map(|value| value.to_vec()),
                version: Some(found.version),
            },
        },
        Op::Set { .. } => match http::written(reply)? {
            http::Outcome::Done(version) => Reply::Written { version },
            http::Outcome::Precondition(version) => refused(version),
            http::Outcome::WrongType | http::Outcome::InvalidTtl => return None,
        },
        Op::Delete { .. } => match http::deleted(reply)? {
            http::Outcome::Done(version) => Reply::Deleted(version.is_some()),
            http::Outcome::Precondition(version) => refused(version),
            http::Outcome::WrongType | http::Outcome::InvalidTtl => return None,
        },
        Op::GetDelete | Op::Increment(_) | Op::Append(_) => return None,
    })
}

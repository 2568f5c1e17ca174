//! Conversion between history operations and RESP requests and replies.

use raftkv_test_support::linearizability::{Condition, Op, Reply, Seen};
use raftkv_test_support::process::client::{Value, encode};

use super::Outcome;
use super::workload::name;

/// The prefixes of the errors that guarantee that the command had no effect.
const NOT_DONE: [&str; 5] = ["MOVED ", "CLUSTERDOWN ", "LOADING ", "TRYAGAIN ", "MISCONF "];

// Each script takes the arguments of the equivalent command, and its name as `ARGV[1]`. Most read
// and then write, so a script that saw stale state or was interleaved breaks linearizability.
const CALL: &str = "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))";
const GET_DELETE: &str = "
    local value = redis.call('GET', KEYS[1])
    if value then redis.call('DEL', KEYS[1]) end
    return value";
const INCREMENT: &str = "
    local sum = (redis.call('GET', KEYS[1]) or 0) + ARGV[2]
    redis.call('SET', KEYS[1], sum, 'KEEPTTL')
    return sum";
const APPEND: &str = "
    local value = redis.call('GET', KEYS[1]) or ''
    redis.call('SET', KEYS[1], 'never visible', 'KEEPTTL')
    redis.call('SET', KEYS[1], value .. ARGV[2], 'KEEPTTL')
    return redis.call('STRLEN', KEYS[1])";

/// Appends an operation to a request, as a plain command.
pub(super) fn write(key: u32, op: &Op, request: &mut Vec<u8>) {
    let mut args = command_without_key(op);
    args.insert(1, name(key).into());
    encode(&args, request);
}

/// Appends an operation to a request, as a script with the same effect and reply.
pub(super) fn write_script(key: u32, op: &Op, request: &mut Vec<u8>) {
    let script = match op {
        Op::Get | Op::Set { .. } | Op::Delete { .. } => CALL,
        Op::GetDelete => GET_DELETE,
        Op::Increment(_) => INCREMENT,
        Op::Append(_) => APPEND,
    };
    let mut args = vec!["EVAL".into(), script.into(), "1".into(), name(key).into()];
    args.extend(command_without_key(op));
    encode::<Vec<u8>>(&args, request);
}

fn command_without_key(op: &Op) -> Vec<Vec<u8>> {
    match op {
        Op::Get => vec!["GET".into()],
        Op::Set { value, ttl, condition } => {
            let mut args = vec!["SET".into(), value.clone()];
            if let Some(ttl) = ttl {
                args.extend(["PX".into(), (ttl / 1000).to_string().into()]);
            }
            match condition {
                Condition::Absent => args.push("NX".into()),
                Condition::Present => args.push("XX".into()),
                _ => {}
            }
            args
        }
        Op::Delete { .. } => vec!["DEL".into()],
        Op::GetDelete => vec!["GETDEL".into()],
        Op::Increment(by) => vec!["INCRBY".into(), by.to_string().into()],
        Op::Append(value) => vec!["APPEND".into(), value.clone()],
    }
}

/// Returns the outcome of an operation, or `None` if the reply is invalid for it.
pub(super) fn read(op: &Op, reply: &Value) -> Option<Outcome> {
    let done = match (op, reply) {
        (_, Value::Error(error)) if error.starts_with("TIMEOUT ") => return Some(Outcome::Unknown),
        (_, Value::Error(error)) if NOT_DONE.iter().any(|known| error.starts_with(known)) => {
            return Some(Outcome::NotDone);
        }
        (Op::Get | Op::GetDelete, Value::Null) => Reply::found(None),
        (Op::Get | Op::GetDelete, Value::Bulk(value)) => Reply::found(Some(value)),
        (Op::Set { .. }, Value::Simple(text)) if text == "OK" => Reply::written(),
        (Op::Set { condition, .. }, Value::Null) if *condition != Condition::None => {
            Reply::Refused(Seen::Untold)
        }
        (Op::Delete { .. }, Value::Integer(deleted @ 0..=1)) => Reply::Deleted(*deleted == 1),
        (Op::Increment(_), Value::Integer(number)) => Reply::Number(*number),
        (Op::Append(_), Value::Integer(length)) => Reply::Length(u64::try_from(*length).ok()?),
        _ => return None,
    };
    Some(Outcome::Done(done))
}

//! Conversion of command replies to Lua values. After an abort, collections are cut short.

use raftkv_frontends::resp::encode::Protocol;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::reply::shortest;
use raftkv_storage::keyspace::resp::ONLY_FOR_RESP;

use super::errors::push_error;
use crate::vm::stack::Stack;

/// Pushes a reply as a client of that protocol would receive it.
pub(super) fn push_reply(stack: &mut Stack<'_>, reply: &Reply, protocol: Protocol) {
    use Protocol::{Resp2, Resp3};
    let push = |stack: &mut Stack<'_>, item: &Reply| push_reply(stack, item, protocol);
    match (reply, protocol) {
        (Reply::ByProtocol(_), _) => push(stack, reply.in_protocol(protocol == Resp3)),
        (Reply::Ok, _) => push_status(stack, b"OK"),
        (Reply::Simple(text), _) => push_status(stack, text.as_bytes()),
        (Reply::Error(text), _) => push_error(stack, text),
        (Reply::Integer(value), _) => stack.push_number(*value as f64),
        (Reply::Bulk(text), _) | (Reply::Verbatim(text), Resp2) => stack.push_string(text),
        (Reply::Null | Reply::NullArray, Resp2) => stack.push_boolean(false),
        (Reply::Null | Reply::NullArray, Resp3) => stack.push_nil(),
        (Reply::Double(value) | Reply::Decimal(value), Resp2) => {
            stack.push_string(shortest(*value).as_bytes());
        }
        (Reply::Double(value) | Reply::Decimal(value), Resp3) => {
            stack.push_number(*value);
            wrap(stack, "double");
        }
        (Reply::Verbatim(text), Resp3) => {
            stack.push_string(text);
            wrap(stack, "string");
            stack.push_string("txt");
            stack.set_field(-2, "format");
            wrap(stack, "verbatim_string");
        }
        (Reply::Array(items), _) | (Reply::Set(items), Resp2) => push_array(stack, items, push),
        (Reply::Map(pairs) | Reply::Pairs(pairs), Resp2) => {
            push_array(stack, pairs.iter().flat_map(|(key, value)| [key, value]), push);
        }
        (Reply::ByKey(pairs), Resp2) | (Reply::Pairs(pairs), Resp3) => {
            push_array(stack, pairs, |stack, (key, value)| push_array(stack, [key, value], push));
        }
        (Reply::Map(pairs) | Reply::ByKey(pairs), Resp3) => {
            push_entries(stack, "map", pairs, |stack, (key, value)| {
                push(stack, key);
                push(stack, value);
            });
        }
        (Reply::Set(members), Resp3) => push_entries(stack, "set", members, |stack, member| {
            push(stack, member);
            stack.push_boolean(true);
        }),
        (Reply::Status(text), _) => push_status(stack, text),
        // No command that a script can call returns these.
        (Reply::Boolean(value), _) => stack.push_boolean(*value),
        (Reply::BigNumber(text) | Reply::Formatted(_, text) | Reply::ReadReport(text), _) => {
            stack.push_string(text)
        }
        (Reply::Encoded(_), _) => unreachable!("{ONLY_FOR_RESP}"),
    }
}

pub(super) fn push_status(stack: &mut Stack<'_>, text: &[u8]) {
    stack.push_string(text);
    wrap(stack, "ok");
}

/// Pushes an array with the value that `push` makes of each item.
pub(crate) fn push_array<T>(
    stack: &mut Stack<'_>,
    items: impl IntoIterator<Item = T>,
    push: impl Fn(&mut Stack<'_>, T),
) {
    let (items, meter) = (items.into_iter(), stack.meter());
    stack.push_table(items.size_hint().0);
    for (index, item) in (1..).zip(items).take_while(|_| !meter.spend(1)) {
        push(stack, item);
        stack.set_item(-2, index);
    }
}

/// Pushes `{[field] = entries}`, with the key and value that `push` makes of each item.
fn push_entries<T>(
    stack: &mut Stack<'_>,
    field: &str,
    items: &[T],
    push: impl Fn(&mut Stack<'_>, &T),
) {
    let meter = stack.meter();
    stack.push_table(0);
    for item in items.iter().take_while(|_| !meter.spend(1)) {
        push(stack, item);
        stack.set(-3);
    }
    wrap(stack, field);
}

/// Replaces the value on top with `{[field] = value}`.
fn wrap(stack: &mut Stack<'_>, field: &str) {
    stack.push_table(0);
    stack.insert(-2);
    stack.set_field(-2, field);
}

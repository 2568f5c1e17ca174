//! The part of RESP2 that the proxy's clients use, because the simulator has no frontend.

use bytes::{Buf, Bytes, BytesMut};
use raftkv_storage::keyspace::Reply;

pub(super) fn put(reply: &Reply, output: &mut BytesMut) {
    let line = match reply {
        Reply::Null => "$-1".to_owned(),
        Reply::NullArray => "*-1".to_owned(),
        Reply::Integer(number) => format!(":{number}"),
        Reply::Bulk(text) => format!("${}\r\n{}", text.len(), str::from_utf8(text).unwrap()),
        Reply::Array(items) => format!("*{}", items.len()),
        _ => panic!("proxy: no command should be answered with {reply:?}"),
    };
    output.extend_from_slice(format!("{line}\r\n").as_bytes());
    if let Reply::Array(items) = reply {
        items.iter().for_each(|item| put(item, output));
    }
}

/// Takes a line from the start of the input, if it is complete.
pub(super) fn take_line<'a>(input: &mut &'a [u8]) -> Option<&'a str> {
    let line = &input[..input.iter().position(|byte| *byte == b'\n')? + 1];
    input.advance(line.len());
    Some(str::from_utf8(line).unwrap().trim_end())
}

/// Takes a value from the start of the input. If it is incomplete, the input is left unusable.
pub(super) fn take(input: &mut &[u8]) -> Option<Reply> {
    let (kind, number) = take_line(input)?.split_at(1);
    Some(match (kind, number.parse::<i64>()) {
        ("$", Ok(-1)) => Reply::Null,
        ("*", Ok(-1)) => Reply::NullArray,
        (":", Ok(number)) => Reply::Integer(number),
        ("$", Ok(_)) => Reply::Bulk(Bytes::copy_from_slice(take_line(input)?.as_bytes())),
        ("*", Ok(count)) => Reply::Array((0..count).map(|_| take(input)).collect::<Option<_>>()?),
        _ => panic!("proxy: '{kind}{number}' begins no value"),
    })
}

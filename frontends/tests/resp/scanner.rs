//! Request parser tests: limits, Redis' error texts, and agreement with `redis_protocol`.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use raftkv_frontends::resp::scanner::{Limits, ProtocolError, Request, Scanner};
use raftkv_support::inline;
use raftkv_test_support::process::codec;
use redis_protocol::resp2::decode::decode_range;
use redis_protocol::resp2::types::RangeFrame;

const LIMITS: Limits =
    Limits { args: 1000, bulk_bytes: 1 << 20, request_bytes: 2 << 20, inline_bytes: 64 << 10 };

fn scanner() -> Scanner {
    Scanner::new(LIMITS)
}

/// Scans all input, and returns each request's arguments and the final result.
#[derive(Debug, PartialEq, Eq)]
struct Scanned {
    requests: Vec<Vec<Vec<u8>>>,
    left: usize,
    error: Option<ProtocolError>,
}

fn scan_all(scanner: &mut Scanner, bytes: &[u8]) -> Scanned {
    let mut requests = Vec::new();
    let mut start = 0;
    let error = loop {
        let frame = &bytes[start..];
        match scanner.scan(frame) {
            Ok(None) => break None,
            Err(error) => break Some(error),
            Ok(Some(Request::Inline(length))) => {
                match inline::split(&frame[..length]) {
                    Ok(words) => requests.push(words),
                    Err(error) => break Some(error.into()),
                }
                start += length;
            }
            Ok(Some(Request::Array(length))) => {
                let at = |range: &std::ops::Range<u32>| {
                    frame[range.start as usize..range.end as usize].to_vec()
                };
                requests.push(scanner.arguments().iter().map(at).collect());
                start += length;
            }
        }
    };
    Scanned { requests, left: bytes.len() - start, error }
}

fn error(bytes: &[u8]) -> String {
    scan_all(&mut scanner(), bytes).error.unwrap().to_string()
}

#[test]
fn errors_are_worded_as_in_redis() {
    let long = |start: &str| format!("{start}{}", "1".repeat(70_000)).into_bytes();
    let cases: &[(&[u8], &str)] = &[
        (b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$2000000000\r\n", "invalid bulk length"),
        (b"*1\r\nfoo\r\n", "expected '$', got 'f'"),
        (b"*1\r\n\xfffoo\r\n", "expected '$', got '\\xff'"),
        (b"*1\r\n*1\r\n", "expected '$', got '*'"),
        (b"*3000000000\r\n", "invalid multibulk length"),
        (b"*9223372036854775808\r\n", "invalid multibulk length"),
        (b"*1001\r\n", "invalid multibulk length"),
        (b"*abc\r\n", "invalid multibulk length"),
        (b"*\r\n", "invalid multibulk length"),
        (b"*1 \r\n", "invalid multibulk length"),
        (b"*+1\r\n", "invalid multibulk length"),
        (b"*01\r\n", "invalid multibulk length"),
        (b"*1\rx", "invalid multibulk length"),
        (b"*1\r\n$-1\r\n", "invalid bulk length"),
        (b"*1\r\n$\r\n", "invalid bulk length"),
        (b"*1\r\n$04\r\n", "invalid bulk length"),
        (b"*1\r\n$1048577\r\n", "invalid bulk length"),
        (b"*1\r\n$4\r\nPINGxx", "expected CRLF after bulk string"),
        (b"*3\r\n$1048000\r\n", ""),
        (b"set \"\"\"test-key\"\"\" test-value\r\n", "unbalanced quotes in request"),
        (b"echo 'a\r\n", "unbalanced quotes in request"),
        (b"\x16\x03\x01\x00\x05", "NUL in inline request"),
        (&long("*"), "too big mbulk count string"),
        (&long("*1\r\n$"), "too big bulk count string"),
        (&long(""), "too big inline request"),
    ];
    for (bytes, text) in cases {
        let shown = bytes[..bytes.len().min(40)].escape_ascii();
        if text.is_empty() {
            assert_eq!(scan_all(&mut scanner(), bytes).error, None, "{shown}");
        } else {
            assert_eq!(error(bytes), format!("Protocol error: {text}"), "{shown}");
        }
    }
}

#[test]
fn oversized_request_is_rejected_by_its_declared_length() {
    let mut bytes = b"*3\r\n".to_vec();
    for _ in 0..2 {
        bytes.extend_from_slice(b"$1000000\r\n");
        bytes.extend(std::iter::repeat_n(b'x', 1_000_000));
        bytes.extend_from_slice(b"\r\n");
    }
    assert_eq!(scan_all(&mut scanner(), &bytes).error, None);
    bytes.extend_from_slice(b"$1000000\r\n");
    assert_eq!(error(&bytes), "Protocol error: too big request");
}

#[test]
fn empty_and_negative_arrays_are_ignored() {
    for bytes in [&b"*0\r\n"[..], b"*-1\r\n", b"*-10\r\n", b"\r\n", b"  \r\n", b"\n"] {
        let scanned = scan_all(&mut scanner(), bytes);
        assert_eq!(scanned, Scanned { requests: vec![vec![]], left: 0, error: None });
    }
}

#[test]
fn declared_count_allocates_nothing() {
    let mut scanner = Scanner::new(Limits { args: 1 << 30, ..LIMITS });
    assert_eq!(scanner.scan(b"*1000000000\r\n$1\r\n").unwrap(), None);
    assert_eq!(scanner.take_arguments().capacity(), 0);
}

#[test]
fn inline_words_are_split_as_redis_splits_them() {
    let cases: &[(&[u8], &[&[u8]])] = &[
        (b"PING\r\n", &[b"PING"]),
        (b"PING\n", &[b"PING"]),
        (b"  echo\t a  \r\n", &[b"echo", b"a"]),
        (b"echo \"a\\x41\\n\\t\\r\\b\\a\\q\\\\\\\"\"\r\n", &[b"echo", b"aA\n\t\r\x08\x07q\\\""]),
        (b"echo \"\\xzz\"\r\n", &[b"echo", b"xzz"]),
        (b"echo 'a\\'b\\n'\r\n", &[b"echo", b"a'b\\n"]),
        (b"echo \"\" ''\r\n", &[b"echo", b"", b""]),
        (b"echo a\"b\"\r\n", &[b"echo", b"ab"]),
        (b"\xff \x80\r\n", &[b"\xff", b"\x80"]),
    ];
    for (line, words) in cases {
        let split = inline::split(line).unwrap();
        assert_eq!(split, *words, "{}", line.escape_ascii());
    }
    for line in [&b"a\"b\"c"[..], b"'a'b", b"\"", b"'", b"\"\\", b"\"\\x4", b"'\\'"] {
        assert!(inline::split(line).is_err(), "{}", line.escape_ascii());
    }
}

/// The scanner does not notice changes to bytes that it has parsed. So many small reads cost as
/// much as one large read.
#[test]
fn each_byte_is_scanned_once() {
    let cases: &[(&[u8], &[u8], &[u8])] = &[
        (b"echo aaaa", b"\n\0\n\n\n\n\n\n\n", b"\r\n"),
        (b"*11111111", b"*\r\n\r\n\r\n\r\n", b"1111111111"),
        (b"*2\r\n$111111", b"\n\n\n\n$\r\n\r\n\r\n", b"1111111111"),
        (b"*2\r\n$3\r\nSET\r\n$3\r\na", b"\n\n\n\n\n\n\n\n\n\n\n\n\n\n\n\n\nb", b"bc\r\n"),
    ];
    for (first, changed, rest) in cases {
        assert_eq!(first.len(), changed.len());
        let shown = first.escape_ascii();
        let mut scanner = scanner();
        for end in 0..=first.len() {
            assert_eq!(scanner.scan(&first[..end]), Ok(None), "{shown}");
        }
        let later = [*changed, rest].concat();
        for end in first.len()..later.len() {
            assert_eq!(scanner.scan(&later[..end]), Ok(None), "{shown}");
        }
        assert!(scanner.scan(&later).is_ok(), "{shown}");
    }
}

fn encode(requests: &[Vec<Vec<u8>>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    requests.iter().for_each(|args| codec::encode(args, &mut bytes));
    bytes
}

fn requests() -> impl Strategy<Value = Vec<Vec<Vec<u8>>>> {
    let arg = prop::collection::vec(any::<u8>(), 0..40);
    prop::collection::vec(prop::collection::vec(arg, 1..6), 1..5)
}

/// Reads one request with `redis_protocol`: its arguments if it is a flat array of bulk strings,
/// and its length.
fn foreign(bytes: &[u8]) -> Option<(Vec<Vec<u8>>, usize)> {
    let (frame, length) = decode_range(bytes).ok()??;
    let RangeFrame::Array(items) = frame else { return None };
    let mut args = Vec::new();
    for item in items {
        let RangeFrame::BulkString(range) = item else { return None };
        args.push(bytes[range.0..range.1].to_vec());
    }
    Some((args, length))
}

/// The same cases in every run.
fn config() -> ProptestConfig {
    let rng_seed = RngSeed::Fixed(7);
    ProptestConfig { failure_persistence: None, rng_seed, ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(config())]

    /// Both parsers find the same requests in valid input.
    #[test]
    fn valid_requests_read_as_redis_protocol_reads_them(requests in requests()) {
        let bytes = encode(&requests);
        let scanned = scan_all(&mut scanner(), &bytes);
        prop_assert_eq!(&scanned.requests, &requests);
        prop_assert_eq!((scanned.left, scanned.error), (0, None));
        let mut start = 0;
        for request in &requests {
            let (args, length) = foreign(&bytes[start..]).unwrap();
            prop_assert_eq!(&args, request);
            start += length;
        }
        prop_assert_eq!(start, bytes.len());
    }

    /// The requests do not depend on how the input is split.
    #[test]
    fn fragmented_input_parses_like_contiguous_input(
        requests in requests(),
        cuts in prop::collection::vec(1_usize..7, 1..8),
    ) {
        let bytes = encode(&requests);
        let mut scanner = scanner();
        let (mut start, mut end, mut found) = (0, 0, Vec::new());
        let mut cuts = cuts.iter().cycle();
        while end < bytes.len() {
            end = (end + cuts.next().unwrap()).min(bytes.len());
            let scanned = scan_all(&mut scanner, &bytes[start..end]);
            prop_assert_eq!(scanned.error, None);
            found.extend(scanned.requests);
            start = end - scanned.left;
        }
        prop_assert_eq!(found, requests);
    }

    /// If the scanner accepts corrupt input as an array, `redis_protocol` parses it identically.
    /// Neither panics.
    #[test]
    fn corrupt_requests_are_rejected_or_parsed_like_redis_protocol(
        requests in requests(),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        cut in any::<prop::sample::Index>(),
    ) {
        let mut bytes = encode(&requests);
        for (position, value) in damage {
            let position = position.index(bytes.len());
            bytes[position] = value;
        }
        bytes.truncate(cut.index(bytes.len() + 1));
        let mut scanner = scanner();
        if let Ok(Some(Request::Array(length))) = scanner.scan(&bytes) {
            let at = |range: &std::ops::Range<u32>| {
                bytes[range.start as usize..range.end as usize].to_vec()
            };
            let args: Vec<_> = scanner.arguments().iter().map(at).collect();
            if !args.is_empty() {
                prop_assert_eq!(foreign(&bytes), Some((args, length)));
            }
        }
        scan_all(&mut Scanner::new(LIMITS), &bytes);
    }

    /// Arbitrary input results in requests or an error.
    #[test]
    fn arbitrary_input_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let scanned = scan_all(&mut scanner(), &bytes);
        prop_assert!(scanned.left <= bytes.len());
    }
}

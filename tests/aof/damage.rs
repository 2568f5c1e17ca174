//! Truncated and corrupt logs: the error has the right offset, and no partial unit precedes it.

use std::io::{self, BufReader, Read};

use raftkv_cli::aof::{Error, Limits};

use crate::log::{LIMITS, log, read, show, shown};

const UNITS: [&str; 5] =
    ["SELECT 1", "SET key value", "MULTI; INCR n; RPUSH list a b; EXEC", "DEL key", "PING"];

/// Returns the log of [`UNITS`], and the offset at which each unit ends.
fn sample() -> (Vec<u8>, Vec<usize>) {
    let ends = (1..=UNITS.len()).map(|count| log(&UNITS[..count].join("; ")).len());
    (log(&UNITS.join("; ")), ends.collect())
}

fn error_of(input: &[u8]) -> String {
    read(input, LIMITS).1.unwrap().to_string()
}

#[test]
fn truncation_at_every_offset_names_the_start_of_the_unit() {
    let (input, ends) = sample();
    let all = shown(&input, LIMITS);
    for length in 0..input.len() {
        let complete = ends.partition_point(|end| *end <= length);
        let start = ends[..complete].last().copied().unwrap_or(0);
        let (units, error) = read(&input[..length], LIMITS);
        assert_eq!(units.iter().map(show).collect::<Vec<_>>(), all[..complete]);
        match error {
            Some(Error::Truncated(offset)) => assert_eq!(offset, start as u64, "length {length}"),
            None => assert_eq!(length, start),
            other => panic!("length {length}: {other:?}"),
        }
    }
}

#[test]
fn corrupt_framing_at_every_offset_names_its_line() {
    let (input, ends) = sample();
    let (all, mut start) = (shown(&input, LIMITS), 0);
    for line in input.split_inclusive(|byte| *byte == b'\n') {
        // The log has no checksum, so only the line end of an argument can be checked.
        let framing = start + if b"*$".contains(&line[0]) { 0 } else { line.len() - 2 };
        start += line.len();
        for (offset, byte) in (framing..start).flat_map(|at| [0, b'x', 0xff].map(|it| (at, it))) {
            let mut damaged = input.clone();
            damaged[offset] = byte;
            let (units, error) = read(&damaged[..], LIMITS);
            let complete = ends.partition_point(|end| *end <= offset);
            assert_eq!(units.iter().map(show).collect::<Vec<_>>(), all[..complete]);
            let is_right = matches!(error, Some(Error::Damaged(at, _)) if at == framing as u64);
            assert!(is_right, "byte {byte} at offset {offset}: {error:?}");
        }
    }
}

#[test]
fn misplaced_command_is_damage_at_its_own_offset() {
    for (before, command, problem) in [
        ("MULTI; #TS:1", "MULTI", "MULTI inside a transaction"),
        ("DEL k; #TS:1", "EXEC", "EXEC without MULTI"),
        ("DEL k", "SELECT", "SELECT without a database number"),
        ("DEL k", "SELECT -1", "SELECT without a database number"),
    ] {
        let (input, offset) = (log(&format!("{before}; {command}")), log(before).len());
        assert_eq!(error_of(&input), format!("damaged at offset {offset}: {problem}"));
    }
}

#[test]
fn invalid_length_or_count_is_damage() {
    for (input, offset) in [
        ("*0\r\n", 0),
        ("*-1\r\n", 0),
        ("*2147483648\r\n", 0),
        ("*1\n$4\nPING\n", 0),
        ("*1x", 0),
        ("PING\r\n", 0),
        ("\0\0\0\0", 0),
        ("*1\r\n$-1\r\n", 4),
        ("*1\r\n$4294967296\r\n", 4),
        ("*1\r\n$99999999999999999999999\r\n", 4),
        ("*1\r\n$3\r\nPING\r\n", 11),
        ("*2147483647\r\n$3\r\nDEL\r\n*1\r\n$4\r\nPING\r\n", 22),
    ] {
        let error = error_of(input.as_bytes());
        assert!(error.starts_with(&format!("damaged at offset {offset}: ")), "{input:?}: {error}");
    }
}

#[test]
fn false_length_within_the_limits_is_truncation() {
    let input = b"*1\r\n$4\r\nPING\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$4294967295\r\nv\r\n";
    for command_bytes_max in [1000, usize::MAX] {
        let (_, error) = read(&input[..], Limits { command_bytes_max, ..LIMITS });
        assert!(matches!(error, Some(Error::Truncated(14))), "{error:?}");
    }
}

#[test]
fn endless_line_is_refused() {
    for (start, offset) in [("#", 0), ("*", 0), ("*1\r\n$", 4), ("*1\r\n$1\r\na", 9)] {
        let (_, error) = read(BufReader::new(start.as_bytes().chain(io::repeat(b'1'))), LIMITS);
        assert!(matches!(error, Some(Error::Damaged(at, _)) if at == offset), "{start}: {error:?}");
    }
}

#[test]
fn read_error_at_every_offset_is_not_taken_for_the_end() {
    struct Broken;
    impl Read for Broken {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::Error::other("broken"))
        }
    }
    let (input, _) = sample();
    for length in 0..=input.len() {
        let (_, error) = read(BufReader::new(input[..length].chain(Broken)), LIMITS);
        assert!(matches!(error, Some(Error::Io(at, _)) if at <= length as u64), "{error:?}");
    }
}

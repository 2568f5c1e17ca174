//! The container: it returns exactly what was written, or an error.

use std::io::{Cursor, Read, Write};

use raftkv_archive::{Keys, MAGIC, Packer, unpack};
use raftkv_test_support::process::assert_says;

use crate::history::{keys, noise};

pub(crate) fn pack(content: &[u8], keys: &Keys) -> Vec<u8> {
    let mut packer = Packer::new(Vec::new(), "", keys).unwrap();
    packer.write_all(content).unwrap();
    packer.finish().unwrap()
}

fn read(object: &[u8], keys: &Keys) -> Result<Vec<u8>, String> {
    let mut input = unpack("x", Cursor::new(object.to_vec()), keys).map_err(|it| it.to_string())?;
    let mut content = Vec::new();
    input.read_to_end(&mut content).map_err(|error| error.to_string())?;
    Ok(content)
}

#[test]
fn content_survives_at_every_block_boundary() {
    for length in [0, 1, (1 << 20) - 1, 1 << 20, (2 << 20) + 1] {
        for keys in [Keys::default(), keys(1)] {
            let content = noise(length);
            assert!(read(&pack(&content, &keys), &keys).unwrap() == content, "{length}");
        }
    }
    assert!(pack(&vec![7; 3 << 20], &keys(1)).len() < 1_000);
}

#[test]
fn only_a_key_hides_the_content() {
    let content = noise(100);
    let shows = |object: &[u8]| object.windows(16).any(|part| part == &content[..16]);
    assert!(shows(&pack(&content, &Keys::default())));
    let (one, other) = (pack(&content, &keys(1)), pack(&content, &keys(1)));
    assert!(!shows(&one) && one[one.len() - 50..] != other[other.len() - 50..]);
    assert_says(&read(&one, &keys(2)).unwrap_err(), "wrong key");
}

#[test]
fn every_changed_or_missing_byte_is_damage() {
    for keys in [Keys::default(), keys(1)] {
        let whole = pack(&noise(100), &keys);
        for at in MAGIC.len()..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 0x10;
            assert_says(&read(&changed, &keys).unwrap_err(), "x is damaged");
            assert_says(&read(&whole[..at], &keys).unwrap_err(), "truncated");
        }
        assert_says(&read(&[&whole[..], &[0]].concat(), &keys).unwrap_err(), "trailing");
    }
}

/// Splits an encrypted backup into its header and blocks, without their checksums.
fn parts(object: &[u8]) -> Vec<Vec<u8>> {
    let (mut parts, mut rest, mut length) = (Vec::new(), object, 11 + 68);
    loop {
        parts.push(rest[..length].to_vec());
        rest = &rest[length + 4..];
        let Some(next) = rest.first_chunk() else { return parts };
        length = 5 + u32::from_le_bytes(*next) as usize;
    }
}

fn with_checksums(parts: &[&[u8]]) -> Vec<u8> {
    let mut crc = crc32fast::Hasher::new();
    let checked = parts.iter().map(|part| {
        crc.update(part);
        [part, &crc.clone().finalize().to_le_bytes()[..]].concat()
    });
    checked.collect::<Vec<_>>().concat()
}

#[test]
fn valid_checksums_do_not_hide_reordered_or_dropped_blocks() {
    let (content, keys) = ([vec![1; 1 << 20], vec![2; 1 << 20], vec![3]].concat(), keys(1));
    let (own, foreign) = (parts(&pack(&content, &keys)), parts(&pack(&content, &keys)));
    let [header, first, second, last] = [0, 1, 2, 3].map(|at| &own[at][..]);
    assert!(read(&with_checksums(&[header, first, second, last]), &keys).unwrap() == content);
    let early_end = [&first[..4], &[1], &first[5..]].concat();
    let renamed = [&header[..10], b"\x01x", &header[11..]].concat();
    for forged in [
        &[header, second, first, last][..],
        &[header, first, last],
        &[header, &early_end],
        &[header, first, &foreign[2], last],
        &[&renamed, first, second, last],
    ] {
        assert_says(&read(&with_checksums(forged), &keys).unwrap_err(), "authentication");
    }
}

#[test]
fn block_that_expands_beyond_the_limit_is_refused() {
    let body = zstd::bulk::compress(&vec![0; 2 << 20], 1).unwrap();
    let block = [&(body.len() as u32).to_le_bytes()[..], &[1], &body].concat();
    let object = with_checksums(&[&[&MAGIC[..], &[1, 0, 0]].concat(), &block]);
    assert_says(&read(&object, &Keys::default()).unwrap_err(), "invalid compressed data");
}

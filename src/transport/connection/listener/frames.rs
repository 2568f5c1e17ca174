//! HTTP/2 frame scanner: finds frame boundaries, bulk data, and control frames to rate-limit.
//!
//! SETTINGS and PING each require a reply, and RST_STREAM discards a stream that was just set up.
//! They are cheap to send but cost time on the event loop's thread (CVE-2019-9512, CVE-2019-9515,
//! CVE-2023-44487). A healthy peer sends a few per second. A connection over the limit is
//! throttled, and closed if it stays over it.

/// The type of a DATA frame (RFC 9113, section 6.1).
const DATA: u8 = 0;
/// The flag of a padded frame. Peers never pad.
const PADDED: u8 = 8;
/// The frame header: a three-byte length, then the type, flags and stream id.
const HEAD_BYTES: usize = 9;
/// The frame types of a header block, which no other frame may interrupt, and its end flag.
const HEADER_BLOCK: [u8; 2] = [1, 9];
const END_HEADERS: u8 = 4;
/// DATA frames of this size carry entries or a snapshot; a vote request is much smaller.
const BULK_BYTES_MIN: usize = 1024;

/// Finds the frame boundaries in a byte stream.
#[derive(Debug, Default)]
pub(super) struct Frames {
    head: [u8; HEAD_BYTES],
    /// The header bytes received so far.
    filled: usize,
    /// The payload bytes that remain in the current frame.
    payload: usize,
    is_bulk: bool,
    bulk_bytes: u64,
    /// Whether any frame may follow the current one. The first frame must be SETTINGS.
    allows_any_next: bool,
}

impl Frames {
    /// Returns the payload bytes seen in large DATA frames.
    pub(super) fn bulk_bytes(&self) -> u64 {
        self.bulk_bytes
    }

    /// Returns whether a frame can be inserted at this point of the stream.
    pub(super) fn is_at_boundary(&self) -> bool {
        self.allows_any_next && self.filled == 0 && self.payload == 0
    }

    /// Returns the number of frames that start in these bytes, except those that carry data.
    pub(super) fn count(&mut self, mut bytes: &[u8]) -> u32 {
        let mut count = 0;
        while !bytes.is_empty() {
            let of_payload = self.payload.min(bytes.len());
            self.payload -= of_payload;
            self.bulk_bytes += if self.is_bulk { of_payload as u64 } else { 0 };
            bytes = &bytes[of_payload..];
            let of_head = (HEAD_BYTES - self.filled).min(bytes.len());
            self.head[self.filled..self.filled + of_head].copy_from_slice(&bytes[..of_head]);
            self.filled += of_head;
            bytes = &bytes[of_head..];
            if self.filled == HEAD_BYTES {
                let [high, middle, low, kind, flags, ..] = self.head;
                self.filled = 0;
                self.payload = u32::from_be_bytes([0, high, middle, low]) as usize;
                let has_data = kind == DATA && self.payload > 0 && flags & PADDED == 0;
                count += u32::from(!has_data);
                self.is_bulk = has_data && self.payload >= BULK_BYTES_MIN;
                self.allows_any_next = !HEADER_BLOCK.contains(&kind) || flags & END_HEADERS != 0;
            }
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTINGS: u8 = 4;
    const PING: u8 = 6;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).expect("short").to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 0], payload].concat()
    }

    #[test]
    fn boundaries_lie_between_frames_and_outside_header_blocks() {
        let headers = [frame(1, 0, &[0; 5]), frame(9, END_HEADERS, &[0; 5])].concat();
        let data = |bytes| frame(DATA, 0, &vec![0; bytes]);
        let mut frames = Frames::default();
        assert!(!frames.is_at_boundary());
        for unit in [frame(SETTINGS, 0, &[]), headers, data(100), data(2000)] {
            for (at, byte) in unit.iter().enumerate() {
                frames.count(&[*byte]);
                assert_eq!(frames.is_at_boundary(), at + 1 == unit.len());
            }
        }
        assert_eq!(frames.bulk_bytes(), 2000);
    }

    #[test]
    fn frames_are_found_across_any_split_of_the_input() {
        let stream = [
            frame(SETTINGS, 0, &[0, 4, 0, 1, 0, 0]),
            frame(DATA, 0, &[PING; 300]),
            frame(DATA, 0, &[]),
            frame(DATA, PADDED, &[2, 0, 0]),
            frame(PING, 0, &[0; 8]),
            frame(SETTINGS, 0, &[]),
        ]
        .concat();
        for piece in 1..=stream.len() {
            let mut frames = Frames::default();
            let count: u32 = stream.chunks(piece).map(|bytes| frames.count(bytes)).sum();
            assert_eq!(count, 5, "in pieces of {piece}");
        }
    }
}

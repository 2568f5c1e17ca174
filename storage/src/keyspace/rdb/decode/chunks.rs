//! Collects the elements of a value into chunks of bounded size, and enforces the size limits.

use std::collections::VecDeque;
use std::io::BufRead;

use super::source::{Fault, Skipped, Source};
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::rdb::part::element::{Chunk, Element, Type};
use crate::keyspace::rdb::part::fragment;
use crate::keyspace::values::json::error::JsonError;
use crate::keyspace::values::json::value::Json;

/// Limits for decoding a value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    /// For a string value.
    pub(crate) string_bytes_max: usize,
    /// For each string in a collection.
    pub(crate) element_bytes_max: usize,
    /// For a listpack, ziplist or intset after decompression.
    pub(crate) packed_bytes_max: usize,
    /// A chunk exceeds this size only to hold a large element.
    pub(crate) chunk_bytes: usize,
    pub(crate) chunk_bytes_max: usize,
    /// The feature level that is to store the elements.
    pub(crate) level: FeatureLevel,
}

/// Why a well-formed value cannot be stored.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("{0} is not supported")]
    Type(String),
    #[error("{what} of {bytes} bytes exceeds the limit of {limit} bytes")]
    Size { what: &'static str, bytes: u64, limit: usize },
    #[error("database {0} does not exist; the highest is 15")]
    Database(u64),
    #[error("a JSON document needs feature level 6; run 'raftkv cluster upgrade'")]
    DocumentLevel,
    #[error(
        "ReJSON-RL in encoding version 0, of RedisJSON 1, is not supported; load and save it with \
         RedisJSON 2"
    )]
    FirstDocumentVersion,
    #[error("{}", .0.to_string().trim_start_matches("ERR "))]
    Document(JsonError),
}

/// The next result of decoding a value.
#[derive(Debug)]
pub(crate) enum Step {
    /// Some of its elements.
    Chunk(Type, Chunk),
    /// The value cannot be stored. It has been read to its end.
    Refused(Refusal),
    /// The value is a collection without elements.
    Empty,
}

/// The output of a decoder. After a refusal it discards everything.
#[derive(Debug)]
pub(super) struct Chunker {
    pub(super) bounds: Bounds,
    payload: Vec<u8>,
    start: u64,
    count: u64,
    full: VecDeque<Chunk>,
    /// The current consumer group and consumer, encoded. A chunk that continues them repeats them.
    group: Vec<u8>,
    consumer: Vec<u8>,
    refusal: Option<Refusal>,
}

impl Chunker {
    pub(super) fn new(bounds: Bounds) -> Self {
        let (payload, group, consumer) = Default::default();
        let full = VecDeque::new();
        Self { bounds, payload, start: 0, count: 0, full, group, consumer, refusal: None }
    }

    pub(super) fn refuse(&mut self, refusal: Refusal) {
        self.refusal.get_or_insert(refusal);
    }

    pub(super) fn is_refused(&self) -> bool {
        self.refusal.is_some()
    }

    /// Refuses the value if a size exceeds its limit.
    pub(super) fn limit(&mut self, what: &'static str, bytes: u64, limit: usize) {
        if bytes > limit as u64 {
            self.refuse(Refusal::Size { what, bytes, limit });
        }
    }

    /// Reads a whole string value.
    pub(super) fn string(&mut self, source: &mut Source<impl BufRead>) -> Result<Step, Fault> {
        let mut payload = Vec::new();
        let limit = self.bounds.string_bytes_max.min(self.bounds.chunk_bytes_max);
        self.read(source, &mut payload, "a string", limit)?;
        Ok(match self.refusal.take() {
            Some(refusal) => Step::Refused(refusal),
            None => Step::Chunk(Type::String, Chunk { payload, start: 0, is_last: true }),
        })
    }

    /// Reads one string of an element.
    pub(super) fn read_text(
        &mut self,
        source: &mut Source<impl BufRead>,
        output: &mut Vec<u8>,
    ) -> Result<(), Fault> {
        let limit = self.bounds.element_bytes_max.min(self.bounds.chunk_bytes_max);
        self.read(source, output, "an element", limit)
    }

    /// Reads a listpack, ziplist, zipmap or intset.
    pub(super) fn read_packed(
        &mut self,
        source: &mut Source<impl BufRead>,
        output: &mut Vec<u8>,
    ) -> Result<(), Fault> {
        self.read(source, output, "a block of elements", self.bounds.packed_bytes_max)
    }

    fn read(
        &mut self,
        source: &mut Source<impl BufRead>,
        output: &mut Vec<u8>,
        what: &'static str,
        limit: usize,
    ) -> Result<(), Fault> {
        if self.is_refused() {
            return source.skip_string();
        }
        if let Err(Skipped(bytes)) = source.string(output, limit)? {
            self.refuse(Refusal::Size { what, bytes, limit });
        }
        Ok(())
    }

    pub(super) fn push(&mut self, element: Element<'_>) {
        self.limit("an element", element.longest() as u64, self.bounds.element_bytes_max);
        if self.is_refused() {
            return;
        }
        match element {
            Element::Group(_) => (self.group, self.consumer) = Default::default(),
            Element::Consumer(_) => self.consumer.clear(),
            _ if element.is_of_producers() => (self.group, self.consumer) = Default::default(),
            _ => {}
        }
        let Bounds { chunk_bytes, chunk_bytes_max, .. } = self.bounds;
        let context = self.group.len() + self.consumer.len();
        // Repeated names take at most half of a chunk, so the output stays linear in the input.
        self.limit("a group and consumer name", context as u64, chunk_bytes_max / 2);
        let end = self.payload.len();
        element.put(&mut self.payload);
        let target = chunk_bytes.max(2 * context).min(chunk_bytes_max);
        if self.count > self.start && self.payload.len() > target {
            let next = [&self.group, &self.consumer, &self.payload[end..]].concat();
            self.payload.truncate(end);
            let payload = std::mem::replace(&mut self.payload, next);
            self.full.push_back(Chunk { payload, start: self.start, is_last: false });
            self.start = self.count;
        }
        self.count += 1;
        self.limit("an element", self.payload.len() as u64, chunk_bytes_max);
        match element {
            Element::Group(group) => Element::Group(group.repeated()).put(&mut self.group),
            Element::Consumer(it) => Element::Consumer(it.repeated()).put(&mut self.consumer),
            _ => {}
        }
    }

    /// Takes a whole JSON document. Each of its fragments is a chunk.
    pub(super) fn push_document(&mut self, root: &Json) {
        let Bounds { chunk_bytes, chunk_bytes_max, .. } = self.bounds;
        // The other half is for the fragment's place.
        let payloads = fragment::cut(root, chunk_bytes.min(chunk_bytes_max / 2));
        let longest = payloads.iter().map(Vec::len).max().unwrap_or(0);
        self.limit("an element", longest as u64, chunk_bytes_max);
        if self.is_refused() {
            return;
        }
        let chunk = |(start, payload)| Chunk { payload, start, is_last: false };
        self.full.extend((0..).zip(payloads).map(chunk));
        let last = self.full.pop_back().expect("a document has a fragment");
        (self.payload, self.start, self.count) = (last.payload, last.start, last.start + 1);
    }

    /// Returns whether the decoder should pause, because a chunk is ready.
    pub(super) fn is_full(&self) -> bool {
        !self.full.is_empty()
    }

    pub(super) fn take_full(&mut self) -> Option<Chunk> {
        self.full.pop_front()
    }

    /// Ends the value.
    pub(super) fn finish(&mut self, value_type: Type) -> Step {
        match self.refusal.take() {
            Some(refusal) => Step::Refused(refusal),
            None if self.count == 0 => Step::Empty,
            None => {
                let payload = std::mem::take(&mut self.payload);
                Step::Chunk(value_type, Chunk { payload, start: self.start, is_last: true })
            }
        }
    }
}

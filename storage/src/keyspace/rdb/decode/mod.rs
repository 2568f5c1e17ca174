//! Streaming decoder of RDB values in every encoding up to Redis 8.10 and Valkey 9.1.
//!
//! It turns a value into [elements](super::part::element), in chunks of bounded size. It holds at
//! most one listpack, ziplist, intset or JSON document in memory, and never allocates by a length
//! that it has not seen the bytes for. A value that raftkv cannot hold is read to its end and
//! reported.

mod cbor;
mod chunks;
mod collection;
pub(super) mod document;
pub(super) mod foreign;
pub(super) mod node;
pub(super) mod source;
mod stream;
pub(super) mod types;

use std::io::BufRead;

use super::part::element::Type;
use crate::keyspace::values::json::limits::DOCUMENT_BYTES_MAX;
use chunks::Chunker;
pub(super) use chunks::{Bounds, Refusal, Step};
use collection::CollectionDecoder;
use collection::template::TemplateDecoder;
pub(super) use collection::template::Templates;
use source::{Fault, Source};
use stream::StreamDecoder;
use types::Encoding;

/// The longest JSON text. Escapes can make it longer than its document's footprint.
const TEXT_BYTES_MAX: usize = 2 * DOCUMENT_BYTES_MAX;

#[derive(Debug)]
pub(super) struct Decoder {
    chunker: Chunker,
    state: DecoderState,
}

#[derive(Debug)]
enum DecoderState {
    Start(Encoding),
    Collection(Box<CollectionDecoder>),
    Template(Box<TemplateDecoder>),
    Stream(Box<StreamDecoder>),
    /// The chunker has all of it.
    Document,
}

impl Decoder {
    pub(super) fn new(encoding: Encoding, bounds: Bounds) -> Self {
        Self { chunker: Chunker::new(bounds), state: DecoderState::Start(encoding) }
    }

    /// Makes the decoder skip the value and report this refusal.
    pub(super) fn refuse(&mut self, refusal: Refusal) {
        self.chunker.refuse(refusal);
    }

    /// Returns whether the value had idempotent producers, which the feature level cannot hold.
    pub(super) fn has_dropped_producers(&self) -> bool {
        matches!(&self.state, DecoderState::Stream(stream) if stream.has_producers)
    }

    /// Decodes the next step. Only a chunk that is not the last is followed by another.
    pub(super) fn next(
        &mut self,
        source: &mut Source<impl BufRead>,
        templates: &mut Templates,
    ) -> Result<Step, Fault> {
        let chunker = &mut self.chunker;
        loop {
            let (value_type, has_more) = match &mut self.state {
                DecoderState::Start(Encoding::String) => return chunker.string(source),
                DecoderState::Start(Encoding::Array) => {
                    foreign::skip_array(source)?;
                    return Ok(Step::Refused(Refusal::Type("type array".to_owned())));
                }
                DecoderState::Start(Encoding::Module) => {
                    let level = chunker.bounds.level;
                    match document::read(source, level, TEXT_BYTES_MAX, DOCUMENT_BYTES_MAX)? {
                        Ok(root) => chunker.push_document(&root),
                        Err(refusal) => return Ok(Step::Refused(refusal)),
                    }
                    self.state = DecoderState::Document;
                    continue;
                }
                DecoderState::Document => (Type::Document, false),
                DecoderState::Start(Encoding::Collection(layout)) => {
                    let decoder = CollectionDecoder::new(*layout, source)?;
                    self.state = DecoderState::Collection(Box::new(decoder));
                    continue;
                }
                DecoderState::Start(Encoding::Template(form)) => {
                    let decoder = TemplateDecoder::new(*form, source, templates, chunker)?;
                    self.state = DecoderState::Template(Box::new(decoder));
                    continue;
                }
                DecoderState::Start(Encoding::Stream(form)) => {
                    self.state = DecoderState::Stream(Box::new(StreamDecoder::new(*form, source)?));
                    continue;
                }
                DecoderState::Collection(decoder) => {
                    (decoder.value_type(), decoder.advance(source, chunker)?)
                }
                DecoderState::Template(decoder) => (Type::Hash, decoder.advance(source, chunker)?),
                DecoderState::Stream(decoder) => (Type::Stream, decoder.advance(source, chunker)?),
            };
            if let Some(chunk) = chunker.take_full() {
                return Ok(Step::Chunk(value_type, chunk));
            }
            if !has_more {
                return Ok(chunker.finish(value_type));
            }
        }
    }
}

//! The leader's protobuf codec for the AppendEntries stream.
//!
//! The header is most of a small message, and rarely changes within a stream. A protobuf message is
//! the concatenation of its fields, so each direction caches its last header, decoded and encoded.

use bytes::{Buf, BufMut};
use prost::Message as _;
use raftkv_raft::Message;
use raftkv_storage::members::Incarnation;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use crate::wire::{self, Header, Malformed, proto};

/// A message with its header and its sender's incarnation.
pub(crate) type Stamped<T> = ((Header, Incarnation), T);
pub(crate) type Request = Stamped<proto::append_entries_request::Message>;

#[derive(Debug, Default)]
pub(crate) struct AppendCodec {
    header: Option<(Header, Incarnation)>,
    /// The encoding of the cached header. Requests and responses use the same field number for it.
    encoded: Vec<u8>,
}

impl AppendCodec {
    fn set_header(&mut self, (header, sender): (Header, Incarnation)) {
        let request = proto::AppendEntriesRequest { header: header.stamped(sender), message: None };
        *self = Self { header: Some((header, sender)), encoded: request.encode_to_vec() };
    }

    /// Returns `None` for a message type from a newer release.
    fn decode_response(&mut self, bytes: &[u8]) -> Result<Option<Stamped<Message>>, Malformed> {
        if let Some(header) = self.header
            && let Some(rest) = bytes.strip_prefix(self.encoded.as_slice())
            && let Ok(proto::AppendEntriesResponse { header: None, message: Some(message) }) =
                proto::AppendEntriesResponse::decode(rest)
        {
            return Ok(Some((header, wire::decode_response(message)?)));
        }
        let response = proto::AppendEntriesResponse::decode(bytes);
        let response = response.map_err(|_| Malformed("invalid protobuf"))?;
        let Some(message) = response.message else { return Ok(None) };
        let sender = wire::incarnation(response.header.as_ref());
        let header = (Header::decode(response.header)?, sender);
        self.set_header(header);
        Ok(Some((header, wire::decode_response(message)?)))
    }
}

impl Codec for AppendCodec {
    type Encode = Request;
    type Decode = Option<Stamped<Message>>;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self::default()
    }

    fn decoder(&mut self) -> Self {
        Self::default()
    }
}

impl Encoder for AppendCodec {
    type Item = Request;
    type Error = Status;

    fn encode(&mut self, (header, body): Request, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        if self.header != Some(header) {
            self.set_header(header);
        }
        // Growing the buffer would copy large entries again.
        out.reserve(self.encoded.len() + body.encoded_len());
        out.put_slice(&self.encoded);
        body.encode(out);
        Ok(())
    }
}

impl Decoder for AppendCodec {
    type Item = Option<Stamped<Message>>;
    type Error = Status;

    fn decode(&mut self, input: &mut DecodeBuf<'_>) -> Result<Option<Self::Item>, Status> {
        let decoded = self.decode_response(&input.copy_to_bytes(input.remaining()));
        decoded.map(Some).map_err(|malformed| Status::invalid_argument(malformed.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_header_is_used_only_while_it_is_unchanged() {
        let (mut codec, id) = (AppendCodec::default(), "A".parse().unwrap());
        for (matched, (term, sender)) in (0..).zip([(0, 0), (1, 0), (1, 0), (1, 2), (3, 2)]) {
            let header = Header { cluster: None, from: id, to: id, term };
            let body = proto::Appended { matched };
            let message = Some(proto::append_entries_response::Message::Appended(body));
            let response = proto::AppendEntriesResponse { header: header.stamped(sender), message };
            let expected = ((header, sender), Message::AppendEntriesResponse { matched });
            assert_eq!(codec.decode_response(&response.encode_to_vec()), Ok(Some(expected)));
        }
        let unknown_type = [codec.encoded.as_slice(), &[15 << 3 | 2, 0]].concat();
        assert_eq!(codec.decode_response(&unknown_type), Ok(None));
        assert!(codec.decode_response(&unknown_type[..5]).is_err());
    }
}

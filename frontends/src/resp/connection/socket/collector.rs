//! Reply collector: takes the place of the encoder for the commands of an HTTP request.

use raftkv_storage::keyspace::Reply;

/// Complete replies, and an array whose elements are still arriving.
#[derive(Debug, Default)]
pub(super) struct Collector {
    replies: Vec<Reply>,
    /// The length and the elements of EXEC's array.
    array: Option<(usize, Vec<Reply>)>,
}

impl Collector {
    pub(super) fn push(&mut self, reply: Reply) {
        let target = self.array.as_mut().map_or(&mut self.replies, |(_, elements)| elements);
        target.push(reply);
        self.close_full_array();
    }

    /// Starts an array whose elements are the next `length` replies.
    pub(super) fn begin_array(&mut self, length: usize) {
        self.array = Some((length, Vec::with_capacity(length)));
        self.close_full_array();
    }

    fn close_full_array(&mut self) {
        let full = self.array.take_if(|(length, elements)| elements.len() == *length);
        self.replies.extend(full.map(|(_, elements)| Reply::Array(elements)));
    }

    pub(super) fn take(&mut self) -> Vec<Reply> {
        std::mem::take(&mut self.replies)
    }
}

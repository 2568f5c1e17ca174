//! The commands between MULTI and EXEC, in flat buffers. Client libraries wrap whole pipelines in
//! one transaction, so a million commands must be cheap to hold and to free.

use raftkv_storage::keyspace::command::{Pieces, Spec};

use crate::large;

/// Queued commands in order.
#[derive(Debug, Default)]
pub(crate) struct CommandQueue {
    headers: Vec<Header>,
    /// The length of each argument in `data`.
    lengths: Vec<u32>,
    data: Vec<u8>,
}

#[derive(Debug)]
struct Header {
    spec: &'static Spec,
    args: u32,
    is_tracked: bool,
}

/// One queued command.
pub(crate) struct Queued<'a> {
    pub(crate) spec: &'static Spec,
    pub(crate) args: Vec<&'a [u8]>,
    /// Whether the client is told when its keys change.
    pub(crate) is_tracked: bool,
}

impl CommandQueue {
    pub(crate) fn len(&self) -> usize {
        self.headers.len()
    }

    /// Returns the memory in use.
    pub(crate) fn bytes(&self) -> usize {
        size_of_val(&self.headers[..]) + size_of_val(&self.lengths[..]) + self.data.len()
    }

    /// Returns how much a command with these arguments adds to [`CommandQueue::bytes`].
    pub(crate) fn cost(args: &[&[u8]]) -> usize {
        size_of::<Header>() + args.iter().map(|arg| size_of::<u32>() + arg.len()).sum::<usize>()
    }

    /// Appends a command, yielding while it copies a large one.
    pub(crate) async fn push(&mut self, spec: &'static Spec, args: &[&[u8]], is_tracked: bool) {
        let narrow = |count| u32::try_from(count).expect("a request is smaller than 4 GiB");
        self.headers.push(Header { spec, args: narrow(args.len()), is_tracked });
        self.lengths.extend(args.iter().map(|arg| narrow(arg.len())));
        let bytes: usize = args.iter().map(|arg| arg.len()).sum();
        if bytes > self.data.capacity() - self.data.len() {
            let additional = bytes.max(self.data.len());
            large::grow(&mut self.data, additional).await;
        }
        let mut yielded_at = self.data.len();
        for arg in args {
            for piece in arg.chunks(Pieces::BYTES) {
                self.data.extend_from_slice(piece);
                if self.data.len() - yielded_at >= Pieces::BYTES {
                    yielded_at = self.data.len();
                    tokio::task::yield_now().await;
                }
            }
        }
    }

    pub(crate) fn specs(&self) -> impl Iterator<Item = &'static Spec> {
        self.headers.iter().map(|header| header.spec)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Queued<'_>> + Send {
        let (mut lengths, mut rest) = (self.lengths.iter(), &self.data[..]);
        self.headers.iter().map(move |header| {
            let args = lengths.by_ref().take(header.args as usize).map(|length| {
                rest.split_off(..*length as usize).expect("the lengths add up to the data")
            });
            Queued { spec: header.spec, args: args.collect(), is_tracked: header.is_tracked }
        })
    }
}

//! The commands between MULTI and EXEC, in flat buffers. Client libraries wrap whole pipelines in
//! one transaction, so a million commands must be cheap to hold and to free.

use raftkv_storage::keyspace::command::{Pieces, Spec};

use crate::large;

/// The initial capacity for arguments, so that a short transaction allocates it only once.
const DATA_BYTES_MIN: usize = 128;

#[derive(Debug, Default)]
pub(crate) struct CommandQueue {
    headers: Vec<CommandHeader>,
    /// The length of each argument in `data`.
    lengths: Vec<u32>,
    data: Vec<u8>,
}

#[derive(Debug)]
struct CommandHeader {
    spec: &'static Spec,
    args: u32,
    spelling: Spelling,
    is_tracked: bool,
}

/// The letter case in which a client has sent a command's name, for SLOWLOG and MONITOR. Each bit
/// marks a capital; the last bit stands for all further letters.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spelling(u16);

impl Spelling {
    fn of(name: &[u8]) -> Self {
        let bits =
            name.iter().zip(0..u16::BITS).map(|(it, at)| u16::from(it.is_ascii_uppercase()) << at);
        Self(bits.sum())
    }

    /// Returns the name of a command as it was sent.
    pub(crate) fn apply(self, spec: &Spec) -> Vec<u8> {
        let is_capital = |at: u32| self.0 >> at.min(u16::BITS - 1) & 1 == 1;
        let letters = spec.name.bytes().zip(0..);
        letters.map(|(it, at)| if is_capital(at) { it.to_ascii_uppercase() } else { it }).collect()
    }
}

pub(crate) struct Queued<'a> {
    pub(crate) spec: &'static Spec,
    pub(crate) spelling: Spelling,
    pub(crate) args: Vec<&'a [u8]>,
    /// Whether its keys are tracked for client-side caching.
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
        size_of::<CommandHeader>()
            + args.iter().map(|arg| size_of::<u32>() + arg.len()).sum::<usize>()
    }

    /// Appends a command, yielding while it copies a large one. `words` begin with its name.
    pub(crate) async fn push(&mut self, spec: &'static Spec, words: &[&[u8]], is_tracked: bool) {
        let (spelling, args) = (Spelling::of(words[0]), &words[1..]);
        let narrow = |count| u32::try_from(count).expect("a request is smaller than 4 GiB");
        self.headers.push(CommandHeader { spec, args: narrow(args.len()), spelling, is_tracked });
        self.lengths.extend(args.iter().map(|arg| narrow(arg.len())));
        let bytes: usize = args.iter().map(|arg| arg.len()).sum();
        if bytes > self.data.capacity() - self.data.len() {
            let additional = bytes.max(self.data.len()).max(DATA_BYTES_MIN);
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
            let CommandHeader { spec, spelling, is_tracked, .. } = *header;
            Queued { spec, spelling, args: args.collect(), is_tracked }
        })
    }
}

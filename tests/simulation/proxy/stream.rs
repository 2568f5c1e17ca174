//! A node's end of a client's stream: a stand-in for the RESP frontend, which serves the data
//! commands of the proxy's protocol.

use bytes::{Buf, BytesMut};
use raftkv_proxy::link::{Link, StreamId};
use raftkv_proxy::protocol::{Greeting, Header, Notice};
use raftkv_replica::Outcome;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::dedup::{DedupId, NOT_RUN};
use raftkv_storage::outcome::Error;
use raftkv_test_support::random::Random;

use super::link::{read_some, write_all};
use super::resp;
use crate::applications::Encoder;
use crate::commands::{Command, Commands};
use crate::mechanisms::Case;
use crate::plan::SECOND;
use crate::requests::Request;
use crate::world::{Event, ServerEvent, World};

/// As in the frontend, a fence that ends as unknown within this time has lost its record.
const QUICK_ANSWER: u64 = 2 * SECOND;

#[derive(Default)]
pub(super) struct Stream {
    /// The client number under which the node knows the stream.
    pub(super) number: usize,
    server: usize,
    life: u32,
    /// The replies that wait for credit.
    to_proxy: BytesMut,
    is_closed: bool,
    /// Whether the proxy has given up the link.
    is_late: bool,
    /// The bytes that the node has read.
    input: BytesMut,
    is_greeted: bool,
    requests: u64,
    pending: Option<Pending>,
}

/// The request that the store has.
struct Pending {
    is_fence: bool,
    since: u64,
    outcome: Option<Outcome>,
}

impl Stream {
    pub(super) fn new(number: usize, server: usize, life: u32) -> Self {
        Self { number, server, life, ..Self::default() }
    }

    /// Stores the outcome of the request in flight; `None` is a crash.
    pub(super) fn complete(&mut self, outcome: Option<&Outcome>) {
        if let Some(pending) = &mut self.pending {
            pending.outcome = outcome.cloned();
        }
    }

    /// Runs the node's task for this stream. Returns false once that task has ended.
    pub(super) fn serve(
        &mut self,
        world: &mut World,
        link: &mut Link,
        id: StreamId,
        is_late: bool,
        random: &mut Random,
    ) -> bool {
        self.is_late = is_late;
        if let Some(pending) = self.pending.take_if(|it| it.outcome.is_some()) {
            self.answer(world, pending);
        }
        if !self.is_closed {
            match read_some(link, id, random) {
                Some(bytes) if bytes.is_empty() => {}
                Some(bytes) => {
                    self.input.extend_from_slice(&bytes);
                    self.read(world, random);
                }
                None => self.leave(world),
            }
        }
        write_all(link, id, &mut self.to_proxy);
        !self.is_closed || !self.to_proxy.is_empty()
    }

    fn leave(&mut self, world: &mut World) {
        self.is_closed = true;
        if self.pending.is_some() {
            let leave = ServerEvent::Leave { client: self.number, id: self.requests };
            world.after(0, Event::Server(self.server, self.life, leave));
        }
    }

    /// Starts the next request, if all of it has arrived.
    fn read(&mut self, world: &mut World, random: &mut Random) -> Option<()> {
        let mut rest = &self.input[..];
        let line = resp::take_line(&mut rest)?.as_bytes();
        if !self.is_greeted {
            assert!(Greeting::parse(line).is_some(), "proxy: a bad greeting");
            self.is_greeted = true;
            self.input.advance(self.input.len() - rest.len());
            Notice::Ready.encode(&mut self.to_proxy);
            return self.read(world, random);
        }
        let header = Header::parse(line);
        let Some(Header::Run { commands, .. } | Header::Settle { commands, .. }) = header else {
            panic!("proxy: the header {header:?} is unexpected");
        };
        let commands = (0..commands).map(|_| resp::take(&mut rest).map(command));
        let commands: Vec<Command> = commands.collect::<Option<_>>()?;
        self.input.advance(self.input.len() - rest.len());
        assert!(self.pending.is_none() && self.input.is_empty(), "proxy: two requests in flight");
        let (is_fence, commands) = match header? {
            Header::Run { id, waited_ms, .. } => {
                if self.is_late && id.is_some() {
                    world.count(Case::LateProxyRequest);
                }
                (false, run(commands, id.map(recorded_id), waited_ms, random))
            }
            Header::Settle { id, .. } => (true, forwardable(Batch::fence(recorded_id(id)))),
            _ => return None,
        };
        self.requests += 1;
        let (client, id, at) = (self.number, self.requests, self.server);
        world.trace.note(world.now, &[0xd1, client as u64, id], || {
            format!("{} reads {header:?} from stream {client}", world.names[at])
        });
        self.pending = Some(Pending { is_fence, since: world.now, outcome: None });
        let request = ServerEvent::Request { client, id, request: Request::Commands(commands) };
        world.after(0, Event::Server(at, self.life, request));
        Some(())
    }

    fn answer(&mut self, world: &mut World, Pending { is_fence, since, outcome }: Pending) {
        let (number, at) = (self.number, self.server);
        world.trace.note(world.now, &[0xd2, number as u64], || {
            format!("{} answers {outcome:?} on stream {number}", world.names[at])
        });
        match outcome.unwrap() {
            Ok(replies) if is_fence && replies == [NOT_RUN] => {
                world.count(Case::FencedProxyRequest);
                Notice::End(0).encode(&mut self.to_proxy);
            }
            Ok(replies) => {
                if is_fence {
                    world.count(Case::RecordedProxyReplies);
                }
                replies.iter().for_each(|reply| resp::put(reply, &mut self.to_proxy));
                Notice::End(replies.len()).encode(&mut self.to_proxy);
            }
            Err(error) => {
                if is_fence && error == Error::Unknown && world.now - since < QUICK_ANSWER {
                    Notice::Close.encode(&mut self.to_proxy);
                }
                self.is_closed = true;
            }
        }
    }
}

fn command(value: Reply) -> Command {
    let Reply::Array(words) = value else { panic!("proxy: {value:?} is no command") };
    let word = |word| match word {
        Reply::Bulk(word) => word.to_vec(),
        _ => panic!("proxy: {word:?} is no word of a command"),
    };
    words.into_iter().map(word).collect()
}

/// Returns the ID in the deduplication table. All clients are the same user.
fn recorded_id(id: DedupId) -> DedupId {
    id.for_proxy(Random::for_part(id.session, "user").next())
}

/// Returns the request to the store for a prefix of these commands.
fn run(
    mut commands: Vec<Command>,
    id: Option<DedupId>,
    waited_ms: u64,
    random: &mut Random,
) -> Commands {
    if random.one_in(4) {
        commands.truncate(1 + random.below(commands.len()));
    }
    // This stand-in joins no batches, so a blocking command runs alone.
    commands.truncate(commands.iter().take_while(|it| it[0] != b"BLPOP").count().max(1));
    let commands = Commands::Pipeline(commands);
    if let Some((call, timeout_ms)) = commands.call() {
        let timeout_ms = timeout_ms.saturating_sub(waited_ms).max(1);
        return Commands::ProxiedCall(call, id.expect("proxy: a pop has no ID"), timeout_ms);
    }
    let mut batch = commands.batch(&mut Encoder::plain());
    if batch.has_writes() {
        batch.set_dedup_id(id.expect("proxy: a write has no ID"));
    }
    forwardable(batch)
}

fn forwardable(mut batch: Batch) -> Commands {
    batch.allow_follower_read();
    batch.set_forwardable();
    Commands::Built(Box::new(batch))
}

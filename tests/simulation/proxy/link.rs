//! A link from a proxy to a node: the real [`Link`] at both ends, and the network between them.

use std::collections::BTreeMap;
use std::task::{Poll, Waker};

use bytes::{Buf, BufMut, BytesMut};
use raftkv_proxy::link::{Link, Side, StreamId, TICK_MS};
use raftkv_test_support::random::Random;

use super::stream::Stream;
use crate::check::violation;
use crate::plan::{MS, SECOND};
use crate::world::World;

/// The credit of a stream. It is small, so that the short requests of the clients wait for it.
const WINDOW_BYTES: usize = 192;

pub(super) struct Wire {
    pub(super) server: usize,
    life: u32,
    pub(super) proxy: Link,
    node: Link,
    /// The streams that the node serves.
    pub(super) streams: BTreeMap<StreamId, Stream>,
    next_tick_at: u64,
    /// The input that the node will still get after the proxy has given up the link.
    remains: Remains,
}

#[derive(Default)]
struct Remains {
    bytes: BytesMut,
    /// The time until which the node gets nothing.
    held_until: u64,
    /// Whether the node will see the end of the connection. The network may lose it.
    has_end: bool,
}

/// Takes the next bytes of a connection. They may end anywhere.
fn take_some(bytes: &mut BytesMut, random: &mut Random) -> BytesMut {
    let length = if random.one_in(3) { random.below(bytes.len() + 1) } else { bytes.len() };
    bytes.split_to(length)
}

/// Reads some or all of the input of a stream. Returns `None` at its end.
pub(super) fn read_some(link: &mut Link, id: StreamId, random: &mut Random) -> Option<Vec<u8>> {
    let bytes_max = if random.one_in(3) { 1 + random.below(WINDOW_BYTES) } else { usize::MAX };
    let mut buffer = Vec::new().limit(bytes_max);
    let is_ready = link.read(id, &mut buffer, Waker::noop()).is_ready();
    let bytes = buffer.into_inner();
    if bytes.len() > WINDOW_BYTES {
        violation!("proxy", "a stream has held {} bytes, which exceeds its window", bytes.len());
    }
    Some(bytes).filter(|bytes| !is_ready || !bytes.is_empty())
}

/// Writes as much as the stream has credit for. Discards the bytes if the stream is closed.
pub(super) fn write_all(link: &mut Link, id: StreamId, bytes: &mut BytesMut) {
    while !bytes.is_empty()
        && let Poll::Ready(written) = link.write(id, bytes, Waker::noop())
    {
        bytes.advance(written.unwrap_or(bytes.len()));
    }
}

fn receive(link: &mut Link, bytes: &[u8]) {
    if !bytes.is_empty() && link.receive(bytes).is_err() {
        violation!("proxy", "an end of a link has refused a frame");
    }
}

impl Wire {
    pub(super) fn new(server: usize, world: &World) -> Self {
        let [proxy, node] = [Side::Proxy, Side::Node].map(|it| Link::with_window(it, WINDOW_BYTES));
        let (life, next_tick_at) = (world.servers[server].life, world.now + TICK_MS * MS);
        let (streams, remains) = Default::default();
        Self { server, life, proxy, node, streams, next_tick_at, remains }
    }

    /// Returns whether nothing more can happen on the link.
    pub(super) fn is_finished(&self) -> bool {
        let has_ended = |link: &Link| link.has_failed() && !link.has_streams();
        has_ended(&self.proxy) && self.node.has_failed() && self.streams.is_empty()
    }

    pub(super) fn is_in_transit(&self) -> bool {
        !self.proxy.output.is_empty() || !self.node.output.is_empty()
    }

    /// Closes the proxy's end, and draws what the node will still get.
    pub(super) fn cut(&mut self, world: &mut World, random: &mut Random) {
        if !self.proxy.has_failed() {
            let bytes = take_some(&mut self.proxy.output, random);
            let delay_max = random.pick(&[1, 50 * MS, SECOND, 5 * SECOND]);
            let held_until = world.now + random.below_u64(delay_max);
            self.remains = Remains { bytes, held_until, has_end: random.coin() };
            self.proxy.fail();
            let text = || format!("a link to {} breaks", world.names[self.server]);
            world.trace.note(world.now, &[0xd5, self.server as u64], text);
        }
    }

    /// Lets the delayed bytes of a broken link reach the node.
    pub(super) fn release(&mut self) {
        self.remains.held_until = 0;
    }

    /// Moves bytes in both directions, and runs the node's tasks. `number` numbers a new stream.
    pub(super) fn poll(&mut self, world: &mut World, random: &mut Random, number: &mut usize) {
        let server = &world.servers[self.server];
        if server.life != self.life || server.process.is_none() {
            self.node.fail();
            self.streams.clear();
        }
        let is_held = world.chaos && world.now < self.remains.held_until;
        let runs = world.now >= server.paused_until && !is_held;
        let is_reachable = !world.network.client_cut.contains(&self.server);
        let is_tick_due = world.now >= self.next_tick_at;
        if is_tick_due {
            self.next_tick_at = world.now + TICK_MS * MS;
        }
        if is_tick_due && !self.proxy.tick() || is_reachable && self.node.has_failed() {
            self.cut(world, random);
        } else if is_reachable && !self.proxy.has_failed() {
            receive(&mut self.proxy, &take_some(&mut self.node.output, random));
        }
        if !runs {
            return;
        }
        if is_reachable && !self.node.has_failed() {
            self.pass_to_node(random);
        }
        if is_tick_due && !self.node.tick() {
            self.node.fail();
        }
        for (id, _) in self.node.opened.drain(..) {
            *number += 1;
            self.streams.insert(id, Stream::new(*number, self.server, self.life));
        }
        let (node, is_late) = (&mut self.node, self.proxy.has_failed());
        self.streams.retain(|id, stream| {
            let is_open = stream.serve(world, node, *id, is_late, random);
            (!is_open).then(|| node.close(*id));
            is_open
        });
    }

    fn pass_to_node(&mut self, random: &mut Random) {
        if !self.proxy.has_failed() {
            receive(&mut self.node, &take_some(&mut self.proxy.output, random));
        } else if !self.remains.bytes.is_empty() {
            receive(&mut self.node, &take_some(&mut self.remains.bytes, random));
        } else if self.remains.has_end {
            self.node.fail();
        }
    }
}

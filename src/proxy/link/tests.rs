//! Both ends of a link, with tasks that run only when they are woken.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::Wake;

use raftkv_storage::random::SplitMix64;

use super::*;

const CLIENT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 5);

struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

/// One end of a stream. It writes a series of bytes, and checks that of the other end.
struct Task {
    id: StreamId,
    is_woken: Arc<Flag>,
    write_bytes: usize,
    written: usize,
    total: usize,
    reads: bool,
    read: usize,
    has_seen_end: bool,
}

fn byte_at(id: StreamId, at: usize) -> u8 {
    (at % 251) as u8 ^ id as u8
}

impl Task {
    /// Makes one write and one read. As a real task does, it sleeps if neither can continue.
    fn poll(&mut self, link: &mut Link, read_bytes: usize) {
        if !self.is_woken.0.swap(false, Relaxed) {
            return;
        }
        let (id, waker) = (self.id, Waker::from(Arc::clone(&self.is_woken)));
        let next = self.written..self.total.min(self.written + self.write_bytes);
        let bytes = Vec::from_iter(next.map(|at| byte_at(id, at)));
        if !bytes.is_empty()
            && let Poll::Ready(written) = link.write(id, &bytes, &waker)
        {
            self.written += written.unwrap();
            (self.written == self.total).then(|| link.end(id));
            waker.wake_by_ref();
        }
        let mut buffer = Vec::new().limit(read_bytes);
        if self.reads && !self.has_seen_end && link.read(id, &mut buffer, &waker).is_ready() {
            let bytes = buffer.into_inner();
            assert!(bytes.iter().zip(self.read..).all(|(byte, at)| *byte == byte_at(id, at)));
            (self.read, self.has_seen_end) = (self.read + bytes.len(), bytes.is_empty());
            waker.wake_by_ref();
        }
    }
}

/// Passes up to so many bytes from one end to the other.
fn pass(from: &mut Link, to: &mut Link, bytes_max: usize) {
    let length = from.output.len().min(bytes_max);
    if length > 0 && to.wants_input() {
        to.receive(&from.output.split_to(length)).unwrap();
    }
    from.wake_writers();
}

fn connected(streams: usize) -> [Link; 2] {
    let [mut proxy, mut node] = [Side::Proxy, Side::Node].map(Link::new);
    (0..streams).for_each(|_| _ = proxy.open(CLIENT));
    pass(&mut proxy, &mut node, usize::MAX);
    pass(&mut node, &mut proxy, usize::MAX);
    [proxy, node]
}

#[test]
fn streams_arrive_whole_although_some_are_never_read() {
    const STREAMS: u32 = 24;
    for seed in 0..8 {
        let mut random = SplitMix64::new(seed);
        let mut below = |limit: usize| (random.next_u64() % limit as u64) as usize;
        let mut links = connected(STREAMS as usize);
        let mut task = |id| Task {
            id,
            is_woken: Arc::new(Flag(true.into())),
            write_bytes: [200, 3_000, 40_000][below(3)],
            written: 0,
            total: 1 + below(150_000),
            reads: id % 4 != 0,
            read: 0,
            has_seen_end: false,
        };
        let mut tasks = [(); 2].map(|()| Vec::from_iter((1..=STREAMS).map(&mut task)));
        while tasks.iter().flatten().any(|it| it.is_woken.0.load(Relaxed))
            || links.iter().any(|it| !it.output.is_empty())
        {
            for (link, tasks) in links.iter_mut().zip(&mut tasks) {
                tasks.iter_mut().for_each(|task| task.poll(link, 1 + below(20_000)));
                assert!(link.output.len() < OUTPUT_BYTES_MAX + 24 * WINDOW_BYTES_MIN);
            }
            let [proxy, node] = &mut links;
            pass(proxy, node, below(60_000));
            pass(node, proxy, below(60_000));
        }
        for (own, other) in [(0, 1), (1, 0)] {
            for (reader, writer) in tasks[own].iter().zip(&tasks[other]) {
                if reader.reads {
                    assert_eq!((reader.read, reader.has_seen_end), (writer.total, true), "{seed}");
                } else {
                    assert_eq!(writer.written, writer.total.min(WINDOW_BYTES_MIN), "{seed}");
                }
            }
        }
    }
}

#[test]
fn small_write_passes_while_large_ones_wait() {
    let ([mut proxy, _], task) = (connected(20), Waker::noop());
    let large = (1..20).map(|id| proxy.write(id, &[0; PAYLOAD_BYTES_MAX], task));
    assert_eq!(large.filter(Poll::is_pending).count(), 3);
    assert_eq!(proxy.write(20, b"PING", task), Poll::Ready(Ok(4)));
}

#[test]
fn reader_of_a_closed_stream_gets_its_last_bytes() {
    let ([mut proxy, mut node], task) = (connected(2), Waker::noop());
    assert_eq!(node.opened, [(1, CLIENT), (2, CLIENT)]);
    [1, 2].into_iter().for_each(|id| _ = node.write(id, b"bye", task));
    node.close(1);
    pass(&mut node, &mut proxy, usize::MAX);
    assert_eq!(proxy.write(2, b"x", task), Poll::Ready(Ok(1)));
    assert_eq!(proxy.write(1, b"x", task), Poll::Ready(Err(Closed)));
    proxy.fail();
    for id in [1, 2] {
        let mut read = Vec::new();
        assert!((0..2).all(|_| proxy.read(id, &mut read, task).is_ready()));
        assert_eq!(
            (&read[..], proxy.write(id, b"x", task)),
            (&b"bye"[..], Poll::Ready(Err(Closed)))
        );
    }
}

#[test]
fn link_is_proven_by_large_packets_and_ends_after_silence() {
    let [mut proxy, mut node] = [Side::Proxy, Side::Node].map(Link::new);
    pass(&mut proxy, &mut node, 1_400);
    assert!(node.tick());
    pass(&mut node, &mut proxy, usize::MAX);
    assert!(!proxy.is_proven());
    for _ in 0..3 * SILENT_TICKS_MAX {
        assert!(proxy.tick() && node.tick(), "an idle link stays open");
        pass(&mut proxy, &mut node, usize::MAX);
        pass(&mut node, &mut proxy, usize::MAX);
    }
    assert!(proxy.is_proven());
    assert_eq!((0..20).position(|_| !node.tick()), Some(SILENT_TICKS_MAX as usize));
}

#[test]
fn frames_beyond_the_protocol_are_refused() {
    let full = [0; PAYLOAD_BYTES_MAX];
    let beyond_credit: &[(u8, &[u8])] = &[(DATA, &full), (DATA, &full), (DATA, b"x")];
    let too_long = [0; PAYLOAD_BYTES_MAX + 1];
    for frames in [beyond_credit, &[(DATA, &too_long)], &[(OPEN, b"[::1]:5")], &[(9, b"")]] {
        let ([_, mut node], mut bytes) = (connected(1), BytesMut::new());
        frames.iter().for_each(|(kind, payload)| put_frame(&mut bytes, 1, *kind, payload));
        assert_eq!(node.receive(&bytes), Err(Malformed));
    }
    let ([_, mut node], mut bytes) = (connected(0), BytesMut::new());
    put_frame(&mut bytes, 1, OPEN, b"127.0.0.1:5 user=admin");
    assert_eq!(node.receive(&bytes), Err(Malformed));
}

#[test]
fn reader_gets_the_start_of_an_incomplete_frame() {
    let ([mut proxy, mut node], task) = (connected(1), Waker::noop());
    _ = proxy.write(1, b"PING\r\nECHO", task);
    pass(&mut proxy, &mut node, 8 + 6);
    let mut read = Vec::new();
    assert!(node.read(1, &mut read, task).is_ready());
    assert_eq!(read, b"PING\r\n");
}

#[test]
fn bulk_writer_does_not_take_the_turn_of_another() {
    let ([mut proxy, mut node], task) = (connected(20), Waker::noop());
    let fill = |link: &mut Link, first: StreamId| {
        for id in (first..first + 8).flat_map(|id| [id, id]) {
            assert!(link.write(id, &[0; PAYLOAD_BYTES_MAX], task).is_ready());
        }
    };
    fill(&mut proxy, 2);
    assert!(proxy.write(1, &[0; 2_000], task).is_pending());
    pass(&mut proxy, &mut node, usize::MAX);
    fill(&mut proxy, 10);
    assert!(proxy.write(1, &[0; 2_000], task).is_ready());
    assert!(proxy.write(1, &[0; 2_000], task).is_pending());
}

#[test]
fn node_keeps_reading_while_many_streams_write_small_messages() {
    let ([_, mut node], task) = (connected(200), Waker::noop());
    for id in 1..=200 {
        while node.write(id, &[0; 100], task).is_ready() {}
    }
    assert!(node.wants_input());
}

//! JSON.SET of one field: a document of 1 MB against one of 1 KB, in pipelines on one node.
//!
//! The pipelines share their syncs, so that the disk does not hide the cost of the edit.

use std::time::{Duration, Instant};

use raftkv_test_support::process::client::{Resp, Value, encode};
use raftkv_test_support::random::Random;

use super::options::Options;
use crate::common::Fallible;
use crate::common::peers::{Peer, Setup, System, THREE_NODES};
use crate::common::report::median;

const PIPELINE: usize = 100;
const ROUND: Duration = Duration::from_millis(300);
/// A field takes about 32 bytes, so these powers of two give about 1 KB and 1 MB.
const FIELD_BITS: [u32; 2] = [5, 15];
/// A nested object has 32 members.
const LEVEL_BITS: u32 = 5;

#[derive(Clone, Copy)]
enum Shape {
    /// Objects of 32 members, as deep as the size needs.
    Nested,
    /// One object with all fields.
    Flat,
    /// One array with all fields.
    Array,
}

pub(crate) fn compare(options: &Options) -> Fallible<()> {
    let peer = Peer::start(System::Raftkv, Setup { nodes: 1, ..THREE_NODES })?;
    let (mut resp, mut random) = (Resp::connect(peer.address())?, Random(1));
    println!(
        "\n### Microseconds per JSON.SET of a random field, in pipelines of {PIPELINE}\n\n\
         | document | 1 KB | 1 MB | × |\n|---|--:|--:|--:|"
    );
    for (name, shape) in [("nested", Shape::Nested), ("flat", Shape::Flat), ("array", Shape::Array)]
    {
        for bits in FIELD_BITS {
            check(resp.call(&["JSON.SET", &key(bits), "$", &shape.document(bits)])?)?;
        }
        let mut times = [Vec::new(), Vec::new()];
        for round in 0..usize::from(options.rounds) {
            for at in [round % 2, 1 - round % 2] {
                times[at].push(time_us(&mut resp, shape, FIELD_BITS[at], &mut random)?);
            }
        }
        let ratio = median(times[1].iter().zip(&times[0]).map(|(large, small)| large / small));
        let [small, large] = times.map(median);
        println!("| {name} | {small:.2} | {large:.2} | {ratio:.2} |");
    }
    peer.check_leader()
}

fn key(bits: u32) -> String {
    format!("document:{bits:02}")
}

fn check(reply: Value) -> Fallible<()> {
    if reply.text() == Some("OK") { Ok(()) } else { Err(format!("JSON.SET: {reply:?}").into()) }
}

/// Sends pipelines for one round, and returns the mean microseconds per command.
fn time_us(resp: &mut Resp, shape: Shape, bits: u32, random: &mut Random) -> Fallible<f64> {
    let (mut waited, mut count) = (Duration::ZERO, 0);
    while waited < ROUND {
        let mut request = Vec::new();
        for _ in 0..PIPELINE {
            let path = shape.path(bits, random.below(1 << bits));
            let value = shape.value(random.next() >> 16);
            encode(&["JSON.SET", &key(bits), &path, &value], &mut request);
        }
        let started = Instant::now();
        resp.send_raw(&request)?;
        (0..PIPELINE).try_for_each(|_| check(resp.receive()?))?;
        (waited, count) = (waited + started.elapsed(), count + PIPELINE);
    }
    Ok(waited.as_secs_f64() * 1e6 / count as f64)
}

impl Shape {
    /// Returns a string that brings its field to 32 bytes.
    fn value(self, number: u64) -> String {
        let digits = if let Self::Array = self { 29 } else { 20 };
        format!("\"{number:0digits$}\"")
    }

    /// Returns a document with 2^`bits` fields.
    fn document(self, bits: u32) -> String {
        let (count, value) = match self {
            Self::Nested if bits > LEVEL_BITS => {
                (1 << LEVEL_BITS, self.document(bits - LEVEL_BITS))
            }
            Self::Nested | Self::Flat => (1 << bits, self.value(0)),
            Self::Array => return format!("[{}]", vec![self.value(0); 1 << bits].join(",")),
        };
        let members: Vec<_> = (0..count).map(|at| format!("\"f{at:05}\":{value}")).collect();
        format!("{{{}}}", members.join(","))
    }

    fn path(self, bits: u32, field: usize) -> String {
        match self {
            Self::Nested => (0..bits / LEVEL_BITS).fold("$".to_owned(), |path, level| {
                format!("{path}.f{:05}", (field >> (level * LEVEL_BITS)) % (1 << LEVEL_BITS))
            }),
            Self::Flat => format!("$.f{field:05}"),
            Self::Array => format!("$[{field}]"),
        }
    }
}

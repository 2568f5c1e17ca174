//! A DNS server for IPv4 addresses, whose records a test changes while nodes run.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const HEADER_BYTES: usize = 12;
const TYPE_A: [u8; 2] = [0, 1];
const NXDOMAIN: u8 = 3;

pub(super) type Records = BTreeMap<String, Vec<Ipv4Addr>>;

#[derive(Default)]
struct State {
    records: Records,
    delay: Duration,
}

pub(super) struct Dns(Arc<Mutex<State>>);

impl Dns {
    /// Serves until the process exits.
    pub(super) fn start(address: Ipv4Addr) -> Self {
        let socket = Arc::new(UdpSocket::bind((address, 53)).unwrap());
        let state = Arc::<Mutex<State>>::default();
        let served = Arc::clone(&state);
        std::thread::spawn(move || {
            let mut query = [0; 512];
            while let Ok((bytes, client)) = socket.recv_from(&mut query) {
                let state = served.lock().unwrap();
                let Some(answer) = answer(&query[..bytes], &state.records) else { continue };
                let is_known = answer[3] & 0xf != NXDOMAIN;
                let delay = if is_known { state.delay } else { Duration::ZERO };
                let socket = Arc::clone(&socket);
                std::thread::spawn(move || {
                    std::thread::sleep(delay);
                    socket.send_to(&answer, client)
                });
            }
        });
        Self(state)
    }

    /// Delays the answers for names that exist.
    pub(super) fn set_delay(&self, delay: Duration) {
        self.0.lock().unwrap().delay = delay;
    }

    /// Replaces all records.
    pub(super) fn set_all(&self, records: Records) {
        self.0.lock().unwrap().records = records;
    }
}

fn answer(query: &[u8], records: &Records) -> Option<Vec<u8>> {
    let (mut labels, mut at) = (Vec::new(), HEADER_BYTES);
    while let length @ 1.. = usize::from(*query.get(at)?) {
        labels.push(String::from_utf8_lossy(query.get(at + 1..=at + length)?));
        at += 1 + length;
    }
    let question = query.get(HEADER_BYTES..at + 5)?;
    let (code, addresses) = match records.get(&labels.join(".").to_lowercase()) {
        None => (NXDOMAIN, &[][..]),
        Some(addresses) if query[at + 1..at + 3] == TYPE_A => (0, &addresses[..]),
        Some(_) => (0, &[][..]),
    };
    // The query's id, the flags of an authoritative answer, and the sizes of the four sections.
    let count = u8::try_from(addresses.len()).unwrap();
    let mut answer = vec![query[0], query[1], 0x85, 0x80 | code, 0, 1, 0, count, 0, 0, 0, 0];
    answer.extend(question);
    for address in addresses {
        // A pointer to the question's name, type A, class IN, a TTL of zero, and four bytes.
        answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
        answer.extend(address.octets());
    }
    Some(answer)
}

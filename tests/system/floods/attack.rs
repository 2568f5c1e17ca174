//! Flood building blocks: sender threads, held connections and their counters.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use rustix::process::{Pid, setpriority_process};

/// Socket timeout, after which a sender checks whether it should stop.
const TIMEOUT: Duration = Duration::from_millis(500);

/// A running flood. It stops on drop.
#[derive(Default)]
pub(crate) struct Attack {
    stop: Arc<AtomicBool>,
    sent: Arc<AtomicU64>,
    refused: Arc<AtomicU64>,
    threads: Vec<(Pid, std::thread::JoinHandle<()>)>,
    held: Vec<TcpStream>,
}

/// The stop flag and the counters that a sender thread shares with its [`Attack`].
#[derive(Clone)]
pub(crate) struct Orders {
    stop: Arc<AtomicBool>,
    sent: Arc<AtomicU64>,
    refused: Arc<AtomicU64>,
}

/// Connects to a port of loopback.
pub(crate) fn connect(port: u16) -> std::io::Result<TcpStream> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let stream = TcpStream::connect_timeout(&address, Duration::from_secs(5))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

impl Attack {
    /// Starts a sender thread, which runs until the flood stops. It gets idle CPU priority, because
    /// a real flood would use none of this machine's CPU.
    pub(crate) fn spawn(&mut self, act: impl FnOnce(Orders) + Send + 'static) {
        let [sent, refused] = [&self.sent, &self.refused].map(Arc::clone);
        let orders = Orders { stop: Arc::clone(&self.stop), sent, refused };
        let (tell, told) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            let id = rustix::thread::gettid();
            schedule(id, "--idle", 19);
            let _ = tell.send(id);
            act(orders);
        });
        if let Ok(id) = told.recv() {
            self.threads.push((id, thread));
        }
    }

    /// Restores the senders' normal CPU priority, once latency is no longer measured. At idle
    /// priority they would never finish on a busy machine.
    pub(crate) fn hurry(&self) {
        self.threads.iter().for_each(|(id, _)| schedule(*id, "--other", 0));
    }

    /// Keeps these connections open until the flood stops, without sending more on them.
    pub(crate) fn hold(&mut self, streams: impl IntoIterator<Item = TcpStream>) {
        self.held.extend(streams);
    }

    /// Returns the volume sent so far, in the flood's own unit.
    pub(crate) fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed) + self.held.len() as u64
    }

    /// Returns how many requests were rejected at the client buffer limit.
    pub(crate) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }
}

impl Drop for Attack {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|(_, thread)| drop(thread.join()));
    }
}

impl Orders {
    pub(crate) fn is_over(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    pub(crate) fn count(&self, sent: u64) {
        self.sent.fetch_add(sent, Ordering::Relaxed);
    }

    /// Counts the connections that have received `refusal`, and keeps only those that are open and
    /// have received nothing.
    pub(crate) fn count_refused(&self, streams: &mut Vec<TcpStream>, refusal: &[u8]) {
        let mut buffer = vec![0; refusal.len()];
        streams.retain_mut(|stream| {
            let read = stream.set_nonblocking(true).and_then(|()| stream.read(&mut buffer));
            let is_refused = read.as_ref().is_ok_and(|read| buffer[..*read] == *refusal);
            self.refused.fetch_add(u64::from(is_refused), Ordering::Relaxed);
            read.is_err_and(|error| is_timeout(&error))
        });
    }

    /// Sleeps for `time`, or until the flood stops.
    pub(crate) fn wait(&self, time: Duration) {
        let steps = time.as_millis().div_ceil(50);
        for _ in 0..steps {
            if self.is_over() {
                return;
            }
            std::thread::sleep(time.min(Duration::from_millis(50)));
        }
    }

    /// Sends all bytes, however slowly the node reads. Returns false if the connection breaks or
    /// the flood stops.
    pub(crate) fn send(&self, stream: &mut TcpStream, mut bytes: &[u8]) -> bool {
        while !bytes.is_empty() && !self.is_over() {
            match stream.write(bytes) {
                Ok(written) => bytes = &bytes[written..],
                Err(error) if is_timeout(&error) => {}
                Err(_) => return false,
            }
        }
        bytes.is_empty()
    }

    /// Reads `lines` lines. Returns false if the connection breaks or the flood stops.
    pub(crate) fn read_lines(&self, stream: &mut TcpStream, mut lines: usize) -> bool {
        let mut buffer = [0; 16 << 10];
        while lines > 0 && !self.is_over() {
            match stream.read(&mut buffer) {
                Ok(0) => return false,
                Ok(read) => {
                    let ends = buffer[..read].iter().filter(|byte| **byte == b'\n').count();
                    lines = lines.saturating_sub(ends);
                }
                Err(error) if is_timeout(&error) => {}
                Err(_) => return false,
            }
        }
        lines == 0
    }

    /// Sends `opening`, and then repeats `again` until the flood stops, reconnecting as needed.
    /// Each repetition counts as `count`. With `drain`, the replies are read and discarded.
    pub(crate) fn repeat(&self, port: u16, opening: &[u8], again: &[u8], count: u64, drain: bool) {
        while !self.is_over() {
            let Ok(mut stream) = connect(port) else {
                self.wait(Duration::from_millis(50));
                continue;
            };
            if drain && let Ok(reader) = stream.try_clone() {
                std::thread::spawn(move || discard(reader));
            }
            let mut is_open = self.send(&mut stream, opening);
            while is_open && !self.is_over() {
                is_open = self.send(&mut stream, again);
                self.count(if is_open { count } else { 0 });
            }
            let _ = stream.shutdown(std::net::Shutdown::Both);
        }
    }

    /// Repeatedly opens a connection, sends `bytes`, and waits until the node closes it.
    pub(crate) fn reconnect(&self, port: u16, bytes: &[u8]) {
        while !self.is_over() {
            let Ok(mut stream) = connect(port) else {
                self.wait(Duration::from_millis(50));
                continue;
            };
            if self.send(&mut stream, bytes) {
                self.count(u64::from(self.read_lines(&mut stream, 1)));
                // Wait for the node to close the connection.
                self.read_lines(&mut stream, usize::MAX);
            }
        }
    }
}

/// Sets a thread's scheduling policy and nice value. Without `chrt`, only the nice value changes.
/// Without the privilege to raise its priority, the thread keeps the lower one.
fn schedule(thread: Pid, policy: &str, nice: i32) {
    let _ = setpriority_process(Some(thread), nice);
    let id = thread.as_raw_nonzero().to_string();
    let _ = Command::new("chrt").args([policy, "--pid", "0", &id]).status();
}

fn discard(mut stream: TcpStream) {
    let mut buffer = [0; 16 << 10];
    loop {
        match stream.read(&mut buffer) {
            Ok(0) => return,
            Err(error) if !is_timeout(&error) => return,
            _ => {}
        }
    }
}

fn is_timeout(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted)
}

//! The standard input of a node that `raftkv dev` has started: control lines, then its end.

use std::io::{BufRead, Read};
use std::sync::Arc;

use anyhow::Context;
use raftkv_node::Host;
use raftkv_node::console::playground;
use tokio::sync::oneshot;

const LINE_BYTES_MAX: u64 = 256;

/// Starts reading. The receiver resolves when the input ends.
pub(crate) fn watch(host: Arc<Host>) -> anyhow::Result<oneshot::Receiver<()>> {
    let (sender, receiver) = oneshot::channel();
    let read = move || {
        let (mut stdin, mut line) = (std::io::stdin().lock(), Vec::new());
        while matches!((&mut stdin).take(LINE_BYTES_MAX).read_until(b'\n', &mut line), Ok(1..)) {
            playground::handle_line(&host, String::from_utf8_lossy(&line).trim_end());
            line.clear();
        }
        let _ = sender.send(());
    };
    let thread = std::thread::Builder::new().name("stdin".into()).spawn(read);
    thread.context("cannot start the thread that watches standard input")?;
    Ok(receiver)
}

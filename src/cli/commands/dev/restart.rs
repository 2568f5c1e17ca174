//! The two ways to have `raftkv dev` start its stopped nodes again: the Enter key, and SIGUSR1.

use std::io::{self, IsTerminal};
use std::time::Duration;

use anyhow::Context;
use rustix::event::{PollFd, PollFlags, poll};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use super::process::DevEvent;

/// How often a background job checks whether it is in the foreground again, while input is pending.
const BACKGROUND_INTERVAL: Duration = Duration::from_millis(200);

/// Sends [`DevEvent::Restart`] for each request.
pub(super) fn listen(events: &mpsc::Sender<DevEvent>) -> anyhow::Result<()> {
    let signals = signal(SignalKind::user_defined1());
    let (mut signals, sender) = (signals.context("cannot handle SIGUSR1")?, events.clone());
    tokio::spawn(async move {
        while signals.recv().await.is_some() && sender.send(DevEvent::Restart).await.is_ok() {}
    });
    // Any other input may belong to the script that has started this process.
    if io::stdin().is_terminal() {
        let sender = events.clone();
        let read = move || while has_line() && sender.blocking_send(DevEvent::Restart).is_ok() {};
        std::thread::Builder::new().name("stdin".into()).spawn(read)?;
    }
    Ok(())
}

/// Says how to request a restart.
pub(super) fn instruction() -> String {
    let key = if is_in_foreground() { "press Enter here, or " } else { "" };
    format!("{key}run: kill -USR1 {}", std::process::id())
}

fn is_in_foreground() -> bool {
    rustix::termios::tcgetpgrp(io::stdin()) == Ok(rustix::process::getpgrp())
}

/// Waits for a line from the terminal. A read in the background would stop this process.
fn has_line() -> bool {
    let stdin = io::stdin();
    loop {
        let mut polled = [PollFd::new(&stdin, PollFlags::IN)];
        let is_readable = poll(&mut polled, None).is_ok();
        if is_readable && polled[0].revents() != PollFlags::IN {
            return false;
        } else if is_readable && is_in_foreground() {
            return stdin.read_line(&mut String::new()).is_ok_and(|length| length > 0);
        }
        std::thread::park_timeout(BACKGROUND_INTERVAL);
    }
}

//! Loads a node's TLS files, and loads them again whenever they change or SIGHUP arrives.
//!
//! The contents are compared, not the timestamps, so a swapped symbolic link counts as a change. A
//! thread of its own reads them, because a network file system may hang.

use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant, SystemTime};

use anyhow::Context;
use raftkv_storage::types::NodeId;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;

use super::node::{Files, NodeTls};
use crate::config::tls::TlsConfig;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long before a certificate expires the warnings begin, and the time between them.
const EXPIRY_NOTICE: Duration = Duration::from_hours(14 * 24);
const EXPIRY_LOG_INTERVAL: Duration = Duration::from_hours(6);

/// Loads the files. They are watched until the returned task is dropped.
pub(crate) fn start(
    node: NodeId,
    config: &TlsConfig,
) -> anyhow::Result<(Arc<NodeTls>, JoinSet<()>)> {
    let files = Files::read(config)?;
    let tls = Arc::new(NodeTls::new(node, config.clone(), &files)?);
    tracing::info!(expires = tls.current().certificate.expiry(), "loaded the TLS certificate");
    if config.allows_plaintext {
        tracing::warn!(
            "--tls-mode mixed: all ports also accept plaintext; remove the flag once every node \
             and client uses TLS"
        );
    }
    let mut hangups = signal(SignalKind::hangup()).context("cannot install the SIGHUP handler")?;
    let (sender, requests) = mpsc::sync_channel(1);
    let watcher = Watcher { tls: Arc::clone(&tls), files, last_error: None, warned: None };
    std::thread::Builder::new()
        .name("tls-reload".into())
        .spawn(move || watcher.run(&requests))
        .context("cannot start the thread that reloads certificates")?;
    let mut task = JoinSet::new();
    task.spawn(async move {
        while hangups.recv().await.is_some() {
            let _ = sender.try_send(());
        }
    });
    Ok((tls, task))
}

struct Watcher {
    tls: Arc<NodeTls>,
    /// The files in use.
    files: Files,
    last_error: Option<String>,
    /// When the last expiry warning was logged, and whether the certificate had expired by then.
    warned: Option<(Instant, bool)>,
}

impl Watcher {
    fn run(mut self, requests: &mpsc::Receiver<()>) {
        loop {
            self.warn_of_expiry();
            match requests.recv_timeout(POLL_INTERVAL) {
                // An operator who asks is told again.
                Ok(()) => self.last_error = None,
                Err(mpsc::RecvTimeoutError::Timeout) => {}
                Err(mpsc::RecvTimeoutError::Disconnected) => return,
            }
            let error = self.reload().err().map(|error| format!("{error:#}"));
            if let Some(error) = error.as_ref().filter(|_| error != self.last_error) {
                tracing::error!(error, "cannot reload the TLS certificate; keeping the old one");
            }
            self.last_error = error;
        }
    }

    /// Refused files are tried again at each poll: a certificate may become valid.
    fn reload(&mut self) -> anyhow::Result<()> {
        let files = Files::read(&self.tls.config)?;
        if files != self.files {
            self.tls.replace(&files)?;
            (self.files, self.warned) = (files, None);
            let expires = self.tls.current().certificate.expiry();
            tracing::info!(expires, "reloaded the TLS certificate");
        }
        Ok(())
    }

    fn warn_of_expiry(&mut self) {
        let (loaded, now) = (self.tls.current(), SystemTime::now());
        let certificate = &loaded.certificate;
        let has_expired = certificate.not_after < now;
        let is_due = self.warned.is_none_or(|(at, had_expired)| {
            at.elapsed() >= EXPIRY_LOG_INTERVAL || has_expired != had_expired
        });
        if !is_due || certificate.not_after > now + EXPIRY_NOTICE {
            return;
        }
        self.warned = Some((Instant::now(), has_expired));
        let (expires, file) = (certificate.expiry(), self.tls.config.cert_file.display());
        if has_expired {
            tracing::error!(expires, %file, "the TLS certificate has expired; new connections fail");
        } else {
            tracing::warn!(expires, %file, "the TLS certificate expires soon; renew it");
        }
    }
}

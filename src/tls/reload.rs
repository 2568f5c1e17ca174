//! Loads a node's TLS files, and loads them again whenever they change or SIGHUP arrives.
//!
//! The contents are compared, not the timestamps, so a swapped symbolic link counts as a change. A
//! thread of its own reads them, because a network file system may hang.

use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant, SystemTime};

use anyhow::Context;
use raftkv_storage::types::NodeId;
use raftkv_support::vital::in_scope;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tracing::{error, info, warn};

use crate::TlsConfig;
use crate::expiry::{EXPIRY_NOTICE, Expiry};
use crate::node::{Files, NodeTls};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two expiry warnings.
const EXPIRY_LOG_INTERVAL: Duration = Duration::from_hours(6);

/// Loads the files once, and logs the warnings that [`start`] would.
pub fn check(node: NodeId, config: &TlsConfig) -> anyhow::Result<()> {
    Watcher::load(node, config).map(|mut watcher| watcher.warn_of_expiry())
}

/// Loads the files. They are watched until the returned task is dropped.
pub fn start(
    node: NodeId,
    config: &TlsConfig,
    handles_sighup: bool,
) -> anyhow::Result<(Arc<NodeTls>, JoinSet<()>)> {
    let watcher = Watcher::load(node, config)?;
    let tls = Arc::clone(&watcher.tls);
    let hangups = handles_sighup.then(|| signal(SignalKind::hangup())).transpose();
    let mut hangups = hangups.context("cannot install the SIGHUP handler")?;
    let (sender, requests) = mpsc::sync_channel(1);
    std::thread::Builder::new()
        .name("tls-reload".into())
        .spawn(in_scope(move || watcher.run(&requests)))
        .context("cannot start the thread that reloads certificates")?;
    let mut task = JoinSet::new();
    task.spawn(async move {
        while let Some(hangups) = &mut hangups
            && hangups.recv().await.is_some()
        {
            let _ = sender.try_send(());
        }
        // The thread ends when `sender` is dropped.
        std::future::pending().await
    });
    Ok((tls, task))
}

struct Watcher {
    tls: Arc<NodeTls>,
    /// The files in use.
    files: Files,
    last_error: Option<String>,
    /// For the certificate file and the CA file: when the last expiry warning was logged, and
    /// whether the certificate had expired by then.
    warned: [Option<(Instant, bool)>; 2],
}

impl Watcher {
    fn load(node: NodeId, config: &TlsConfig) -> anyhow::Result<Self> {
        let files = Files::read(config)?;
        let tls = Arc::new(NodeTls::new(node, config.clone(), &files)?);
        let expires = tls.current().certificate.expiry();
        info!(expires, "loaded the TLS certificate");
        if config.allows_plaintext {
            warn!(
                "--tls-mode mixed: all ports also accept plaintext; remove the flag once every \
                 node and client uses TLS"
            );
        }
        Ok(Self { tls, files, last_error: None, warned: [None; 2] })
    }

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
                error!(error, "cannot reload the TLS certificate; keeping the old one");
            }
            self.last_error = error;
        }
    }

    /// Refused files are tried again at each poll: a certificate may become valid.
    fn reload(&mut self) -> anyhow::Result<()> {
        let files = Files::read(&self.tls.config)?;
        if files != self.files {
            self.tls.replace(&files)?;
            (self.files, self.warned) = (files, [None; 2]);
            let expires = self.tls.current().certificate.expiry();
            info!(expires, "reloaded the TLS certificate");
        }
        Ok(())
    }

    fn warn_of_expiry(&mut self) {
        let (loaded, config) = (self.tls.current(), &self.tls.config);
        let files = loaded.expiries.iter().zip([&config.cert_file, &config.ca_file]);
        for ((expiry, file), warned) in files.zip(&mut self.warned) {
            if let Some(expiry) = expiry {
                warn_if_due(expiry, file, warned);
            }
        }
    }
}

fn warn_if_due(expiry: &Expiry, file: &Path, warned: &mut Option<(Instant, bool)>) {
    let now = SystemTime::now();
    let has_expired = expiry.not_after < now;
    let is_due = warned.is_none_or(|(at, had_expired)| {
        at.elapsed() >= EXPIRY_LOG_INTERVAL || has_expired != had_expired
    });
    if !is_due || expiry.not_after > now + EXPIRY_NOTICE {
        return;
    }
    *warned = Some((Instant::now(), has_expired));
    let expires = humantime::format_rfc3339_seconds(expiry.not_after).to_string();
    let (subject, file) = (expiry.subject.as_str(), file.display());
    if has_expired {
        error!(
            expires, subject, %file,
            "the TLS certificate has expired; new connections that need it fail; renew it, or \
             remove it if it is unused"
        );
    } else {
        warn!(expires, subject, %file, "the TLS certificate expires soon; renew it");
    }
}

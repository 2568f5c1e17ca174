//! A node's consent to the promotion of a site.
//!
//! `promote-site` names its candidate to every standby node that it reaches, and to the candidate
//! last. A node accepts one candidate at a time, so of two concurrent commands that reach a common
//! node at most one proceeds, even if they are for different sites.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use raftkv_frontends::backend::SiteState;
use raftkv_storage::types::NodeId;
use tokio::time::Instant;

/// How long a consent lasts, and so how long an interrupted `promote-site` blocks another one.
const CONSENT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Consent(Mutex<Option<(NodeId, Instant)>>);

impl Consent {
    pub(super) fn candidate(&self) -> Option<NodeId> {
        current(*self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Accepts a candidate for replacing `cluster`, or returns the reason against it.
    pub(super) fn give(
        &self,
        state: &SiteState,
        cluster: &str,
        candidate: NodeId,
    ) -> Result<(), String> {
        let node = &state.view.reported_by;
        if state.view.cluster.as_deref() != Some(cluster) {
            return Err(format!("node {node} belongs to another cluster"));
        }
        state.check_orphaned()?;
        if let Some(reason) = state.unfit.as_ref().filter(|_| node == candidate.as_str()) {
            return Err(format!("node {node} cannot be promoted: {reason}"));
        }
        let mut given = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(other) = current(*given).filter(|other| *other != candidate) {
            return Err(format!(
                "another promotion, from the log of node {other}, is in progress; if it has \
                 failed, retry in {CONSENT_TIMEOUT:?}"
            ));
        }
        *given = Some((candidate, Instant::now()));
        Ok(())
    }
}

fn current(given: Option<(NodeId, Instant)>) -> Option<NodeId> {
    given.filter(|(_, at)| at.elapsed() < CONSENT_TIMEOUT).map(|(id, _)| id)
}

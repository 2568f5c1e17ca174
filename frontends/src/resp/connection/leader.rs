//! Commands that come while nobody leads: they wait a moment for whoever is elected.
//!
//! An election is over in a fraction of a second, and so is the start of most nodes. Some client
//! libraries send a command again that was answered with CLUSTERDOWN or LOADING, others hand the
//! error to whoever called them; all of them know what to do with MOVED. So a command waits. Those
//! that come after it has waited in vain do not, until there may have been a leader.

use std::sync::Arc;

use raftkv_storage::keyspace::command::Spec;
use tokio::time::timeout;

use super::Connection;
use crate::resp::errors;
use crate::{Cluster, Error, Unavailable};

impl Connection<'_> {
    /// Returns whether [`Connection::refusal`] will wait. What was asked for before is to be
    /// answered then.
    pub(super) fn awaits_leader(&self) -> bool {
        // A node that takes long to start has no end of it in sight.
        let takes_long = self.cluster.loading
            && self.server.started.elapsed() > self.server.options.leader_patience;
        passes(errors::refusal(&self.cluster).as_ref())
            && self.waited_in_vain != Some(self.cluster.term)
            && !takes_long
    }

    /// Returns why this node takes no command for the keyspace, if that is so. While nobody leads,
    /// that takes as long as [`Options::leader_patience`](crate::resp::Options::leader_patience)
    /// allows.
    pub(super) async fn refusal(&mut self) -> Option<Error> {
        if self.awaits_leader() {
            self.wait_for_leader().await;
        }
        let refusal = errors::refusal(&self.cluster);
        let is_in_vain = passes(refusal.as_ref());
        self.waited_in_vain = is_in_vain.then_some(self.cluster.term);
        refusal
    }

    /// Returns why this node does not take a call. A follower answers some reads, but for those
    /// that wait. WATCH and EXEC are none: a client that is sent to the leader with its transaction
    /// has nobody watch its keys there.
    pub(super) async fn refusal_of(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
    ) -> Option<Error> {
        let refusal = self.refusal().await?;
        let is_for_any = matches!(refusal, Error::NotLeader { .. })
            && self.session.reads_anywhere(spec.keys(args).next().is_some())
            && !spec.in_effect(args).is_write()
            && spec.patience_ms(args).is_none();
        (!is_for_any).then_some(refusal)
    }

    /// Takes in what is known of the cluster now, by which a refusal is explained; and if a command
    /// was refused because nobody led, who leads next.
    pub(super) async fn explained<T>(&mut self, outcome: Result<T, Error>) -> Result<T, Error> {
        self.look_at_cluster();
        match outcome {
            Err(Error::NoLeader) => {
                // Elected again, this node would take the command now: all clients know how to
                // send it there.
                let leader = self.cluster.node;
                Err(self.refusal().await.unwrap_or(Error::NotLeader { leader }))
            }
            outcome => outcome,
        }
    }

    /// Waits until a leader is known, or for as long as is allowed. What a client wanted that has
    /// left is not to be done later: so it is listened to.
    async fn wait_for_leader(&mut self) {
        // Whoever takes nothing is found out by what is written next, too.
        let _ = self.flush().await;
        let mut watch = self.watch.clone();
        let is_known = |cluster: &Arc<Cluster>| !passes(errors::refusal(cluster).as_ref());
        let known = async { watch.wait_for(is_known).await.is_ok() };
        let elected = timeout(self.server.options.leader_patience, known);
        tokio::pin!(elected);
        while !self.is_at_end {
            let may_read = self.may_read();
            tokio::select! {
                biased;
                _ = &mut elected => break,
                () = self.client.asked_to_stop() => break,
                read = self.backlog.read_from(&mut self.reader), if may_read => {
                    if self.note_read_ahead(read.unwrap_or(0)).await.is_err() {
                        break;
                    }
                }
            }
        }
        self.cluster.clone_from(&self.watch.borrow_and_update());
    }
}

/// Returns whether a refusal is one that is over soon, as a rule.
fn passes(refusal: Option<&Error>) -> bool {
    matches!(refusal, Some(Error::NoLeader | Error::Unavailable(Unavailable::Loading)))
}

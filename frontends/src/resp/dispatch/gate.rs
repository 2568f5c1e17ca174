//! Authentication and permission checks before dispatch.
//!
//! The store checks a data command again if its user has changed. Session commands are checked only
//! here, so those that reveal data or change the node fail unless a quorum confirms that this node
//! has the latest users. The others work without a quorum, so that an outage can be diagnosed.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::acl::{Denial, NO_AUTH};
use raftkv_storage::keyspace::command::{Flags, Spec};
use raftkv_storage::outcome::Error;
use tokio::time::timeout;

use super::context::ClientContext;
use super::sink::{REQUEST_COST_BYTES, Sink};
use crate::login::freshness::{Freshness, LONG_TIMEOUT};
use crate::resp::commands::classify::{self, Command};
use crate::resp::commands::client;
use crate::resp::errors::Failure;
use crate::resp::session::Session;
use crate::resp::session::call_kind::CallKind;
use crate::services::access::Event;

/// One connection's checks.
pub(super) struct Gate<'a> {
    context: ClientContext<'a>,
    /// Whether the users have been brought up to date since the current requests arrived.
    is_synced: bool,
    /// The outcome of asking a quorum for that, which the current requests share.
    confirmation: Option<Result<(), Error>>,
}

impl<'a> Gate<'a> {
    pub(super) fn new(context: ClientContext<'a>, session: &mut Session) -> Self {
        let shared = context.shared;
        // Any other node may lack a password that has just been set. This check comes first, so
        // that the refresh sees all users that it vouches for.
        let cluster = shared.backend.cluster();
        let is_current = shared.access.is_current_leader(&cluster);
        session.refresh_login(shared, context.client);
        if is_current {
            session.login.leader_term = Some(cluster.term);
            session.publish_login(shared, context.client);
        }
        Self { context, is_synced: false, confirmation: None }
    }

    pub(super) fn begin_requests(&mut self) {
        (self.is_synced, self.confirmation) = (false, None);
    }

    /// Returns whether a call is permitted, and needs no further check.
    #[inline]
    pub(super) fn permits(&self, session: &Session, command: &Command, args: &[&[u8]]) -> bool {
        let Command { spec, resolved, kind, .. } = *command;
        session.login.caller().is_some_and(|caller| caller.user().authorize(spec, args).is_ok())
            && !(spec.is_session()
                && (resolved.flags.contains(Flags::ADMIN)
                    || resolved.needs_current_users()
                    || matches!(kind, CallKind::Subscription(_, true))))
            && matches!(self.check_index(session, spec, args), Some(Ok(())))
    }

    /// Predicts the store's check of a search index. Returns `None` if this node lacks the index.
    #[inline]
    fn check_index(
        &self,
        session: &Session,
        spec: &Spec,
        args: &[&[u8]],
    ) -> Option<Result<(), Denial>> {
        let indexes = || self.context.shared.access.indexes();
        session.login.caller()?.user().authorize_index(indexes, session.db, spec, args)
    }

    /// Checks a call against the latest users. A denial may be outdated, too.
    pub(super) async fn authorize(
        &mut self,
        session: &mut Session,
        &Command { spec, kind, .. }: &Command,
        args: &[&[u8]],
    ) -> Result<(), Failure> {
        let ClientContext { shared, client } = self.context;
        if spec.flags.contains(Flags::NO_AUTH) {
            return Ok(());
        }
        if session.login.caller().is_none() {
            session.wait_for_users(shared, client).await?;
        }
        if session.login.caller().is_some() {
            let is_exempt = spec.stops_node() && !shared.access.has_users();
            // A queued command is confirmed at EXEC.
            if needs_quorum(session, spec, args) && !is_exempt && !session.transaction.queues(kind)
            {
                self.confirm(session).await?;
            } else if !self.is_synced && !self.is_open() && !session.login.has_node_token {
                self.sync(session, Freshness::IfPossible).await?;
            }
        }
        let context = if session.transaction.queued().is_some() { "multi" } else { "toplevel" };
        let Some(denial) = self.check(session, spec, args, context)? else {
            // Log the denial, but let the store decide: an earlier command may change the index.
            if let Some(Err(denial)) = self.check_index(session, spec, args) {
                self.record(session, &denial, context);
            }
            return Ok(());
        };
        Err(denial.reply_to(session.login.caller().ok_or(NO_AUTH)?.name()).into())
    }

    /// Returns whether this node leads a cluster without users.
    fn is_open(&self) -> bool {
        let shared = self.context.shared;
        shared.access.is_current_leader(&shared.backend.cluster()) && !shared.access.has_users()
    }

    /// Fails unless a quorum confirms that the session's login reflects the latest users.
    async fn confirm(&mut self, session: &mut Session) -> Result<(), Error> {
        let shared = self.context.shared;
        if self.confirmation.is_none() && shared.access.is_replicated() {
            drop(
                timeout(LONG_TIMEOUT, shared.backend.store.cluster().wait_for(|it| !it.loading))
                    .await,
            );
            self.confirmation = Some(self.sync(session, Freshness::Required).await);
        }
        self.confirmation.clone().unwrap_or(Ok(()))
    }

    async fn sync(&mut self, session: &mut Session, freshness: Freshness) -> Result<(), Error> {
        let ClientContext { shared, client } = self.context;
        let synced = session.login.sync(&shared.access, &shared.backend, freshness).await;
        session.publish_login(shared, client);
        self.is_synced |= synced.is_ok();
        synced
    }

    /// Checks the queued commands again at EXEC, because the user may have changed.
    pub(super) async fn authorize_queue(
        &mut self,
        session: &mut Session,
        sink: &mut impl Sink,
    ) -> Result<(), Failure> {
        if queue_needs_quorum(session, sink).await {
            Box::pin(self.confirm(session)).await?;
        }
        let is_restricted = session.login.caller().is_none_or(|it| !it.user().is_unrestricted());
        let Some(queue) = session.transaction.commands().filter(|_| is_restricted) else {
            return Ok(());
        };
        for queued in queue.iter() {
            sink.maybe_yield(REQUEST_COST_BYTES).await;
            if let Some(denial) = self.check(session, queued.spec, &queued.args, "multi")? {
                return Err(Reply::error(format!(
                    "NOPERM ACLs rules changed between the moment the transaction was accumulated \
                     and the EXEC call. This command is no longer allowed for the following \
                     reason: no permission for the {}",
                    denial.reason()
                ))
                .into());
            }
        }
        Ok(())
    }

    /// Returns the denial of a call, and records it for ACL LOG. Fails without a login.
    fn check(
        &self,
        session: &Session,
        spec: &'static Spec,
        args: &[&[u8]],
        context: &'static str,
    ) -> Result<Option<Denial>, Reply> {
        let denial = session.login.caller().ok_or(NO_AUTH)?.user().authorize(spec, args).err();
        Ok(denial.inspect(|denial| self.record(session, denial, context)))
    }

    fn record(&self, session: &Session, denial: &Denial, context: &'static str) {
        let ClientContext { shared, client } = self.context;
        if let Some(caller) = session.login.caller() {
            session.publish(client);
            let event = Event::denied(caller, denial, context);
            shared.access.log.record(event, client::describe(shared, client));
        }
    }
}

/// Returns whether a call may run only with users that a quorum has confirmed. The node token
/// replaces that for a command that concerns only this node.
fn needs_quorum(session: &Session, spec: &'static Spec, args: &[&[u8]]) -> bool {
    classify::resolve(spec, args).is_some_and(|spec| {
        spec.is_cluster_action() || spec.needs_current_users() && !session.login.has_node_token
    })
}

async fn queue_needs_quorum(session: &Session, sink: &mut impl Sink) -> bool {
    let queue = session.transaction.commands();
    let Some(queue) = queue.filter(|queue| queue.specs().any(Spec::is_session)) else {
        return false;
    };
    for queued in queue.iter() {
        if needs_quorum(session, queued.spec, &queued.args) {
            return true;
        }
        sink.maybe_yield(REQUEST_COST_BYTES).await;
    }
    false
}

//! Authentication and permission checks before dispatch.
//!
//! The store checks a data command again if its user has changed. Session commands are checked only
//! here, so the sensitive ones first wait for this node to apply the latest users.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::acl::{Denial, NO_AUTH};
use raftkv_storage::keyspace::command::{Flags, Spec};

use super::context::Context;
use super::socket::{REQUEST_COST_BYTES, Socket};
use super::subscription::Verb;
use crate::access::Event;
use crate::freshness::Freshness;
use crate::resp::commands::{classify, client};
use crate::resp::errors;
use crate::resp::session::Session;

/// One connection's checks.
pub(super) struct Gate<'a> {
    context: Context<'a>,
    /// Whether the users have been brought up to date since the current requests arrived.
    is_synced: bool,
}

impl<'a> Gate<'a> {
    pub(super) fn new(context: Context<'a>, session: &mut Session) -> Self {
        let shared = context.shared;
        // Any other node may lack a password that has just been set. This check comes first, so
        // that the refresh sees all users that it vouches for.
        let is_current = shared.access.is_current_leader(&shared.kv.cluster().borrow());
        session.refresh_login(shared, context.client);
        if is_current {
            session.login.confirm();
        }
        Self { context, is_synced: false }
    }

    pub(super) fn begin_requests(&mut self) {
        self.is_synced = false;
    }

    /// Counts a request. Returns false if the connection must close instead.
    pub(super) fn admit(&mut self, session: &mut Session) -> bool {
        session.refresh_login(self.context.shared, self.context.client);
        session.login.admit()
    }

    /// Returns whether a call is permitted, and needs no further check.
    #[inline]
    pub(super) fn permits(&self, session: &Session, spec: &'static Spec, args: &[&[u8]]) -> bool {
        session.login.caller().is_some_and(|caller| caller.user().authorize(spec, args).is_ok())
            && !is_sensitive(spec, args)
    }

    /// Checks a call against the latest users. A denial may be outdated, too.
    pub(super) async fn authorize(
        &mut self,
        session: &mut Session,
        spec: &'static Spec,
        args: &[&[u8]],
    ) -> Result<(), Reply> {
        let Context { shared, client } = self.context;
        if spec.flags.contains(Flags::NO_AUTH) {
            return Ok(());
        }
        if session.login.caller().is_none() {
            session.wait_for_users(shared, client).await?;
        }
        if let Some(freshness) =
            self.freshness(spec, args).filter(|_| session.login.caller().is_some())
        {
            let synced = session.login.sync(&shared.access, &*shared.kv, freshness).await;
            session.publish_login(shared, client);
            let cluster = || shared.kv.cluster().borrow().clone();
            synced.map_err(|error| shared.error_reply(&error, &cluster(), errors::NO_KEY_SLOT))?;
            self.is_synced = true;
        }
        let context = if session.transaction.queued().is_some() { "multi" } else { "toplevel" };
        let Some(denial) = self.check(session, spec, args, context)? else { return Ok(()) };
        Err(denial.reply_to(session.login.caller().ok_or(NO_AUTH)?.name()))
    }

    /// Returns how current the users must be for a call, or `None` if they are current enough.
    fn freshness(&self, spec: &'static Spec, args: &[&[u8]]) -> Option<Freshness> {
        let shared = self.context.shared;
        if classify::resolve(spec, args).is_some_and(Spec::is_cluster_action) {
            return Some(Freshness::Required);
        }
        let is_open = shared.access.is_current_leader(&shared.kv.cluster().borrow())
            && !shared.access.has_users();
        (!self.is_synced && !is_open).then_some(Freshness::IfPossible)
    }

    /// Checks the queued commands again at EXEC, because the user may have changed.
    pub(super) async fn authorize_queue(
        &self,
        session: &Session,
        socket: &mut Socket<'_>,
    ) -> Result<(), Reply> {
        let is_restricted = session.login.caller().is_none_or(|it| !it.user().is_unrestricted());
        let Some(queue) = session.transaction.commands().filter(|_| is_restricted) else {
            return Ok(());
        };
        for queued in queue.iter() {
            socket.maybe_yield(REQUEST_COST_BYTES).await;
            if let Some(denial) = self.check(session, queued.spec, &queued.args, "multi")? {
                return Err(Reply::error(format!(
                    "NOPERM ACLs rules changed between the moment the transaction was accumulated \
                     and the EXEC call. This command is no longer allowed for the following \
                     reason: no permission for the {}",
                    denial.reason()
                )));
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
        let Context { shared, client } = self.context;
        let caller = session.login.caller().ok_or(NO_AUTH)?;
        Ok(caller.user().authorize(spec, args).err().inspect(|denial| {
            session.publish(client);
            let event = Event::denied(caller, denial, context);
            shared.access.log.record(event, client::describe(shared, client));
        }))
    }
}

fn is_sensitive(spec: &'static Spec, args: &[&[u8]]) -> bool {
    spec.is_session()
        && (classify::resolve(spec, args).unwrap_or(spec).flags.contains(Flags::ADMIN)
            || Verb::of(spec).is_some_and(|verb| verb.subscribes))
}

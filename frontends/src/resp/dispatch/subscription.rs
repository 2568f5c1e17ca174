//! SUBSCRIBE, UNSUBSCRIBE and their pattern and shard forms, which reply once per name.
//!
//! A subscription starts after a read barrier, so a node that lags or replays its log delivers no
//! older message. It is confirmed once the peers count it, so that PUBLISH and PUBSUB on any node
//! include it. The commands of one read share both waits.

use bytes::{Bytes, BytesMut};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::acl::Denial;
use raftkv_storage::keyspace::command::Spec;

use super::context::ClientContext;
use super::executor::Executor;
use super::sink::{REQUEST_COST_BYTES, Sink};
use crate::resp::codec::encode;
use crate::resp::commands::classify::Command;
use crate::resp::errors::{self, Failure};
use crate::resp::session::Session;
use crate::resp::session::call_kind::CallKind;
use crate::resp::session::command_queue::CommandQueue;
use crate::services::subscriptions::{SHARED_NAME_BYTES_MAX, Topic};

/// One of the six commands.
#[derive(Clone, Copy, Debug)]
pub(super) struct Verb {
    spec: &'static Spec,
    topic: Topic,
    pub(super) subscribes: bool,
}

impl Verb {
    pub(super) fn of(Command { spec, kind, .. }: Command) -> Option<Self> {
        let CallKind::Subscription(topic, subscribes) = kind else { return None };
        Some(Self { spec, topic, subscribes })
    }

    /// Checks a call, and passes the read barrier if it subscribes. No batch may be pending.
    pub(super) async fn prepare(
        self,
        executor: &mut Executor<'_>,
        args: &[&[u8]],
    ) -> Result<(), Failure> {
        if !self.subscribes {
            return Ok(());
        }
        check_names(args)?;
        let passed = executor.barrier().await;
        passed.map_err(|error| executor.fail(&error, errors::NO_KEY_SLOT))
    }

    /// Checks a call inside a transaction, where Redis does not allow SSUBSCRIBE.
    pub(super) fn check_queued(self, args: &[&[u8]]) -> Result<(), Reply> {
        if self.subscribes && self.topic == Topic::Shard {
            return Err(Reply::error("ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client"));
        }
        check_names(args)
    }

    /// Returns the names to confirm. Without arguments these are all of the client's, or one null.
    pub(super) fn names(
        self,
        ClientContext { shared, client }: ClientContext<'_>,
        args: &[&[u8]],
    ) -> impl Iterator<Item = Option<Bytes>> + Send {
        let all = match args {
            [] => shared.broker.with_table(|table| table.names_of(client.id, self.topic)),
            _ => Vec::new(),
        };
        let null = (args.is_empty() && all.is_empty()).then_some(None);
        args.iter().copied().map(Bytes::copy_from_slice).chain(all).map(Some).chain(null)
    }

    /// Starts or ends one subscription, and returns the encoded confirmation.
    pub(super) fn apply(
        self,
        ClientContext { shared, client }: ClientContext<'_>,
        session: &mut Session,
        name: Option<Bytes>,
    ) -> Result<BytesMut, Reply> {
        session.refresh_login(shared, client);
        let user = session.login.caller().map(|caller| caller.user());
        let permits = |name: &[u8]| {
            user.is_some_and(|it| it.permits_channel(name, self.topic == Topic::Pattern))
        };
        shared.broker.with_table(|table| {
            match &name {
                // The permission was revoked while the command waited.
                Some(name) if self.subscribes && !permits(name) => {
                    table.remove(client.id, self.topic, name);
                    return Err(Denial::Channel(0, Vec::new()).reply());
                }
                Some(name) if self.subscribes => {
                    table.add(client, self.topic, name)?;
                    table.confirm(client.id, self.topic, name);
                }
                Some(name) => table.remove(client.id, self.topic, name),
                None => {}
            }
            Ok::<_, Reply>(())
        })?;
        // The event loop may have enforced newer users just before the subscription was added.
        session.refresh_login(shared, client);
        let [channels, patterns, shards] = client.info().subscriptions;
        session.is_subscribed = channels + patterns + shards > 0;
        let count = if self.topic == Topic::Shard { shards } else { channels + patterns };
        let mut out = BytesMut::new();
        encode::length(session.protocol.push_marker(), 3, &mut out);
        encode::bulk(self.spec.name.as_bytes(), &mut out);
        encode::encode(name.map_or(Reply::Null, Reply::Bulk), session.protocol, &mut out);
        encode::length(b':', count, &mut out);
        Ok(out)
    }
}

fn check_names(names: &[&[u8]]) -> Result<(), Reply> {
    if names.iter().all(|name| name.len() <= SHARED_NAME_BYTES_MAX) {
        return Ok(());
    }
    Err(Reply::error(format!(
        "ERR channel or pattern is longer than {SHARED_NAME_BYTES_MAX} bytes"
    )))
}

/// The subscriptions of a transaction. They start before it commits, so that the client misses no
/// message between its reads and EXEC's reply.
#[derive(Debug, Default)]
pub(super) struct Tentative(Vec<(Topic, Bytes)>);

impl Tentative {
    pub(super) async fn start(
        &mut self,
        context: ClientContext<'_>,
        executor: &mut Executor<'_>,
        sink: &mut impl Sink,
        queue: &CommandQueue,
    ) -> Result<(), Failure> {
        let ClientContext { shared, client } = context;
        let subscribing = |spec| Verb::of(Command::new(spec, &[])).filter(|verb| verb.subscribes);
        if queue.specs().all(|spec| subscribing(spec).is_none()) {
            return Ok(());
        }
        let _change = shared.subscription_changes.begin();
        for queued in queue.iter() {
            sink.maybe_yield(REQUEST_COST_BYTES).await;
            let is_valid = |verb: &Verb| verb.check_queued(&queued.args).is_ok();
            let Some(verb) = subscribing(queued.spec).filter(is_valid) else { continue };
            verb.prepare(executor, &queued.args).await?;
            for name in &queued.args {
                if shared.broker.with_table(|table| table.add(client, verb.topic, name))? {
                    self.0.push((verb.topic, Bytes::copy_from_slice(name)));
                }
                sink.maybe_yield(name.len() + REQUEST_COST_BYTES).await;
            }
        }
        shared.directory.synced().await;
        Ok(())
    }

    /// Ends the subscriptions again, after the transaction has failed.
    pub(super) async fn cancel(self, ClientContext { shared, client }: ClientContext<'_>) {
        for (topic, name) in self.0 {
            shared.broker.with_table(|table| table.remove(client.id, topic, &name));
            tokio::task::coop::consume_budget().await;
        }
    }
}

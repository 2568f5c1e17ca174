//! One Sentinel connection's state and commands. Replies are encoded into a buffer.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::BytesMut;
use raftkv_storage::keyspace::acl::NO_AUTH;
use raftkv_storage::keyspace::command::{Spec, lookup};
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use tokio::time::{Instant, sleep_until};

use super::monitor::{Monitor, View};
use super::subscriber::{Push, Subscriber};
use super::topology::Topology;
use super::{discovery, events};
use crate::login::freshness::Freshness;
use crate::login::{self, Login};
use crate::resp::codec::encode::{self, Protocol};
use crate::resp::commands::hello::Handshake;
use crate::resp::commands::outcome::Outcome;
use crate::resp::commands::{classify, client, command, version};
use crate::resp::errors::{self, Failure};
use crate::resp::session;
use crate::resp::shared::ServerState;
use crate::resp::shared::registry::Client;
use crate::services::access::Event;
use crate::services::subscriptions::Topic;

/// The commands that this port has in common with the Redis port.
const COMMANDS: &str = "acl auth client command hello info ping psubscribe punsubscribe quit role subscribe \
     unsubscribe";

pub(super) struct Session<'a> {
    monitor: &'a Monitor,
    pub(super) client: Arc<Client>,
    /// The login, the protocol and the settings of CLIENT.
    state: session::Session,
    /// Whether CLIENT REPLY suppresses the reply to the current request.
    is_silent: bool,
    port: u16,
    view: View,
    subscriber: Subscriber,
    /// The topology up to which events have been sent.
    announced: Topology,
    /// Whether `announced` is that of a query. Jedis asks for the master and then subscribes, and
    /// must not miss a switch in between.
    has_queried: bool,
    /// Encoded replies that have not been sent yet.
    pub(super) output: BytesMut,
    /// Whether the connection closes after `output`.
    pub(super) is_closing: bool,
}

impl<'a> Session<'a> {
    pub(super) fn new(monitor: &'a Monitor, peer: SocketAddr, local: SocketAddr) -> Self {
        let view = monitor.view(local.ip().to_canonical().to_string());
        Self {
            monitor,
            client: monitor.shared.clients.register(peer.to_string(), local.to_string()),
            state: session::Session { login: Login::new(Some(peer)), ..Default::default() },
            is_silent: false,
            port: local.port(),
            announced: view.topology(),
            has_queried: false,
            view,
            subscriber: Subscriber::default(),
            output: BytesMut::new(),
            is_closing: false,
        }
    }

    pub(super) async fn execute(&mut self, request: &[&[u8]]) {
        let Some((typed, args)) = request.split_first() else { return };
        let name = String::from_utf8_lossy(typed).to_ascii_lowercase();
        self.refresh_login();
        self.is_closing |= !self.state.login.admit();
        if self.is_closing {
            return;
        }
        let spec = lookup(typed).filter(|spec| is_served(spec.name));
        let resolved = spec.and_then(|spec| classify::resolve(spec, args));
        self.is_silent = self.state.is_silent_next();
        self.state.last_command = resolved.unwrap_or(self.state.last_command);
        self.state.publish(&self.client);
        if let Err(error) = self.authorize(&name, resolved, args).await {
            return self.reply(error);
        }
        let is_restricted =
            self.state.protocol == Protocol::Resp2 && self.subscriber.is_subscribed();
        let reply = match (&*name, args) {
            ("subscribe" | "psubscribe" | "sentinel" | "client" | "auth", [])
            | ("role", [_, ..])
            | ("ping", [_, _, ..]) => errors::wrong_arity(&name),
            ("subscribe", _) => return self.subscribe(Topic::Channel, args),
            ("psubscribe", _) => return self.subscribe(Topic::Pattern, args),
            ("unsubscribe", _) => return self.unsubscribe(Topic::Channel, args),
            ("punsubscribe", _) => return self.unsubscribe(Topic::Pattern, args),
            ("quit", _) => return self.close_with(Reply::Ok),
            ("ping", _) if is_restricted => {
                Reply::Array(vec![Reply::bulk("pong"), Reply::bulk(args.concat())])
            }
            ("ping", _) => args.first().map_or(Reply::Simple("PONG"), Reply::bulk),
            _ if is_restricted => Reply::error_quoting(
                "ERR Can't execute '",
                name.as_bytes(),
                "': only (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT are allowed in this context",
            ),
            ("sentinel", [subcommand, args @ ..]) => self.query(subcommand, args).await,
            ("client" | "command" | "acl", _) => {
                let outcome = self.run_container(spec.expect("the command is served"), args);
                return self.finish(outcome.unwrap_or_else(Outcome::Reply));
            }
            ("info", _) => discovery::info(self.monitor, &self.view.topology(), self.port, args),
            ("role", _) => {
                let masters = vec![Reply::bulk(&self.monitor.options.master_name)];
                Reply::Array(vec![Reply::bulk("sentinel"), Reply::Array(masters)])
            }
            ("hello" | "auth", _) => {
                let result = self.handshake(&name, args).await;
                result.unwrap_or_else(|failure| self.monitor.shared.encode(failure))
            }
            _ => errors::unknown_command(typed, args),
        };
        self.reply(reply);
    }

    async fn query(&mut self, subcommand: &[u8], args: &[&[u8]]) -> Reply {
        let reply = discovery::run(self.monitor, &self.view, subcommand, args).await;
        if !self.subscriber.is_subscribed()
            && subcommand.eq_ignore_ascii_case(b"get-master-addr-by-name")
        {
            (self.announced, self.has_queried) = (self.view.topology(), true);
        }
        reply
    }

    /// Every user may discover the nodes. SENTINEL FAILOVER needs the permission for FAILOVER.
    /// CLIENT subcommands that show or change other clients need their usual permissions.
    async fn authorize(
        &mut self,
        name: &str,
        spec: Option<&'static Spec>,
        args: &[&[u8]],
    ) -> Result<(), Reply> {
        let access = &self.monitor.shared.access;
        let is_failover = name == "sentinel"
            && args.first().is_some_and(|it| it.eq_ignore_ascii_case(b"failover"));
        let guarded = if is_failover {
            lookup(b"failover").map(|spec| (spec, &[][..]))
        } else if name == "client" && spec.is_some_and(Spec::needs_current_users) {
            lookup(b"client").map(|spec| (spec, args))
        } else {
            None
        };
        if matches!(name, "auth" | "hello" | "quit") {
            return Ok(());
        }
        login::wait_until_unlocked(access).await;
        self.refresh_login();
        if guarded.is_some() && self.state.login.caller().is_some() {
            let synced = self
                .state
                .login
                .sync(access, &self.monitor.shared.backend, Freshness::Required)
                .await;
            synced.map_err(|error| discovery::failover_error(self.monitor, &error))?;
        }
        let loading = access.is_locked().then(|| self.monitor.shared.encode(Failure::Locked));
        let caller = self.state.login.caller().ok_or(loading.unwrap_or(NO_AUTH))?;
        if let Some((spec, args)) = guarded {
            caller.user().authorize(spec, args).map_err(|denial| {
                access
                    .log
                    .record(Event::denied(caller, &denial, "toplevel"), describe(&self.client));
                denial.reply_to(caller.name())
            })?;
        }
        if is_failover {
            self.state.login.audit("SENTINEL FAILOVER");
        }
        Ok(())
    }

    /// Closes the connection if its user was deleted, or if it is too late to authenticate.
    fn refresh_login(&mut self) {
        self.state.login.refresh(&self.monitor.shared.access);
        self.client.info().caller = self.state.login.caller().cloned();
        let is_late =
            self.state.login.deadline().is_some_and(|deadline| deadline <= Instant::now());
        let is_listening = self.state.login.caller().is_none() && self.subscriber.is_subscribed();
        self.is_closing |= self.state.login.is_deleted() || is_late || is_listening;
    }

    /// Waits for a change of the login or the topology, and encodes the subscribed events. Cancel
    /// safe.
    pub(super) async fn next_events(&mut self) {
        let access = &self.monitor.shared.access;
        let seen = access.generation();
        self.refresh_login();
        let deadline = self.state.login.deadline();
        let late = sleep_until(deadline.unwrap_or_else(Instant::now));
        tokio::select! {
            biased;
            () = std::future::ready(()), if self.is_closing => return,
            () = access.wait_for(|generation, _| generation != seen) => return,
            () = late, if deadline.is_some() => return,
            () = self.view.changed(), if self.subscriber.is_subscribed() => {}
        }
        let current = self.view.topology();
        // The switch is announced once the new leader's address is known.
        if current.master.is_some() {
            let name = &self.monitor.options.master_name;
            let events = events::between(name, &self.announced, &current);
            self.push(events.iter().flat_map(|event| self.subscriber.messages(event)).collect());
            self.announced = current;
        }
    }

    /// Encodes the connection's last reply.
    pub(super) fn close_with(&mut self, reply: Reply) {
        self.reply(reply);
        self.is_closing = true;
    }

    fn subscribe(&mut self, kind: Topic, names: &[&[u8]]) {
        if !self.subscriber.is_subscribed() && !std::mem::take(&mut self.has_queried) {
            self.announced = self.view.topology();
        }
        match self.subscriber.subscribe(kind, names) {
            Ok(confirmations) => self.push(confirmations),
            Err(error) => self.reply(error),
        }
    }

    fn unsubscribe(&mut self, kind: Topic, names: &[&[u8]]) {
        let confirmations = self.subscriber.unsubscribe(kind, names);
        self.push(confirmations);
    }

    /// AUTH or HELLO.
    async fn handshake(&mut self, name: &str, args: &[&[u8]]) -> Result<Reply, Failure> {
        let (ServerState { access, backend, .. }, client) = (&self.monitor.shared, &*self.client);
        let (login, describe) = (&mut self.state.login, &|| describe(client));
        let handshake = Handshake { access, backend, client, login, describe };
        if name == "auth" {
            return handshake.auth(args).await.map(|()| Reply::Ok);
        }
        self.state.protocol = handshake.hello(args).await?;
        self.state.publish(client);
        let fields = [
            ("server", Reply::bulk("redis")),
            ("version", Reply::bulk(version::text(FeatureLevel::LATEST))),
            ("proto", Reply::Integer(self.state.protocol.version())),
            ("id", Reply::Integer(self.client.id.cast_signed())),
            ("mode", Reply::bulk("sentinel")),
            ("modules", Reply::Array(Vec::new())),
        ];
        Ok(Reply::Map(fields.map(|(field, value)| (Reply::bulk(field), value)).into()))
    }

    /// Runs a subcommand of CLIENT, COMMAND or ACL.
    fn run_container(&mut self, spec: &'static Spec, args: &[&[u8]]) -> Result<Outcome, Reply> {
        classify::Command::new(spec, args).check_arity(args)?;
        let resolved = classify::resolve(spec, args).unwrap_or(spec);
        match (spec.name, resolved.short_name()) {
            ("client", name) => {
                if resolved.is_audited() {
                    self.state.login.audit(&format!("CLIENT {}", name.to_ascii_uppercase()));
                }
                Ok(client::run(&mut self.state, &self.monitor.shared, &self.client, name, args))
            }
            ("command", name) => {
                Ok(command::run(args.first().map(|_| name), args, is_served).into())
            }
            (_, "whoami") => {
                Ok(Reply::bulk(self.state.login.caller().ok_or(NO_AUTH)?.name()).into())
            }
            _ => Err(Reply::error("ERR the Sentinel port has only ACL WHOAMI; use the Redis port")),
        }
    }

    fn finish(&mut self, outcome: Outcome) {
        self.is_silent &= !matches!(outcome, Outcome::Always(_));
        self.is_closing |= matches!(outcome, Outcome::Close(_));
        if !matches!(outcome, Outcome::NoReply) {
            self.reply(outcome.into_element(&self.monitor.shared));
        }
    }

    fn reply(&mut self, reply: Reply) {
        if !self.is_silent {
            encode::encode(reply, self.state.protocol, &mut self.output);
        }
    }

    fn push(&mut self, messages: Vec<Push>) {
        self.client.info().subscriptions = Topic::ALL.map(|it| self.subscriber.count(it));
        for elements in messages {
            encode::length(self.state.protocol.push_marker(), elements.len(), &mut self.output);
            for element in elements {
                encode::encode(element, self.state.protocol, &mut self.output);
            }
        }
    }
}

fn is_served(name: &str) -> bool {
    COMMANDS.split(' ').any(|served| served == name)
}

/// Returns the `client-info` of ACL LOG.
fn describe(client: &Client) -> String {
    format!("addr={} laddr={}", client.peer, client.local)
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        self.monitor.shared.tracking.stop(self.client.id);
        self.monitor.shared.clients.unregister(self.client.id);
    }
}

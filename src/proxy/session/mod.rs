//! What the proxy knows of a client's session, to repeat it on another node.
//!
//! The node describes most of the state itself. The proxy adds the login, the subscriptions, and
//! the commands of an open transaction. After a move, the new node describes the result, and that
//! must equal the last description. So a mistake here disconnects a client, and never misleads it.

mod cache;
mod subscriptions;

use bytes::BytesMut;
use serde::{Deserialize, Serialize};

use crate::protocol::{Header, SessionState, put_command};
use crate::queue::{Command, Kind};
use crate::values::strings;
use cache::CachedKeys;
pub(crate) use cache::INVALIDATION;
use subscriptions::Subscriptions;

/// A longer transaction cannot move. It is above the default limit of a node.
const JOURNAL_BYTES_MAX: usize = 64 << 20;
/// The words with which a node describes the OPTIN mode in [`SessionState::script`].
const OPT_IN: &[u8] = b"TRACKING\r\n$2\r\nON\r\n$5\r\nOPTIN\r\n";

/// The commands since the last state that was not [open](SessionState::IS_OPEN).
#[derive(Debug, Default, Serialize, Deserialize)]
struct Journal {
    commands: Vec<Box<[u8]>>,
    bytes: usize,
    is_incomplete: bool,
    is_unrepeatable: bool,
    has_subscription: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Session {
    /// The node's last description. `None` while the session is as it began.
    state: Option<SessionState>,
    /// The last description that was not open, if the current one is.
    settled: SessionState,
    journal: Journal,
    /// The AUTH command of the current user.
    login: Option<Box<[u8]>>,
    /// Whether a transaction has changed the subscriptions, whose confirmations are not followed,
    /// or their names were dropped for lack of memory.
    has_unknown_subscriptions: bool,
    /// Whether another connection has redirected its invalidations to this one.
    pub(crate) is_redirect_target: bool,
    pub(crate) subscriptions: Subscriptions,
    /// It is empty while the conversation has no stream.
    #[serde(skip)]
    pub(crate) cache: CachedKeys,
}

const INITIAL: &SessionState =
    &SessionState { flags: 0, subscriptions: 0, checksum: 0, commands: 0, script: Vec::new() };

impl Session {
    pub(crate) fn state(&self) -> &SessionState {
        self.state.as_ref().unwrap_or(INITIAL)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let scripts = self.state().script.len() + self.settled.script.len();
        scripts + self.journal.bytes + self.subscriptions.bytes + self.cache.bytes
    }

    /// Drops each part that only a move needs, if it takes more than `bytes_max`.
    pub(crate) fn limit_memory(&mut self, bytes_max: usize) {
        if self.cache.bytes > bytes_max {
            self.cache.add_all();
        }
        if self.journal.bytes > bytes_max {
            self.journal.give_up();
        }
        if self.subscriptions.bytes > bytes_max {
            (self.subscriptions, self.has_unknown_subscriptions) = (Default::default(), true);
        }
    }

    /// Returns whether an EXEC would run a command that must not be repeated.
    pub(crate) fn has_unrepeatable_command(&self) -> bool {
        self.journal.is_unrepeatable
    }

    /// Returns whether invalidations pass between this connection and another, by a client ID that
    /// only one node knows.
    pub(crate) fn has_redirect(&self) -> bool {
        self.state().has(SessionState::REDIRECTS)
            || self.is_redirect_target
            || self.subscriptions.gets_invalidations()
    }

    /// Returns why the session cannot move, if that is so.
    pub(crate) fn obstacle(&self) -> Option<&'static str> {
        let state = self.state();
        if state.has(SessionState::IS_LOCAL) {
            Some("it runs REPLCONF, or watches too many keys")
        } else if self.has_redirect() {
            Some("it uses CLIENT TRACKING with REDIRECT")
        } else if self.journal.is_incomplete {
            Some("its open transaction cannot be repeated")
        } else if self.has_unknown_subscriptions || state.subscriptions != self.subscriptions.len()
        {
            Some("it has subscribed inside a transaction, or while the proxy was short of memory")
        } else {
            None
        }
    }

    /// Notes the keys that these commands, or a transaction that they end, may have cached.
    pub(crate) fn note_reads<'a>(&mut self, commands: impl Iterator<Item = &'a [u8]>) {
        if self.state().has(SessionState::TRACKS_PREFIXES) {
            self.cache.add_all();
        } else if self.state().has(SessionState::TRACKS_KEYS) {
            let mut cache = std::mem::take(&mut self.cache);
            let script = &self.state().script;
            let opts_in = || script.windows(OPT_IN.len()).any(|it| it == OPT_IN);
            commands.for_each(|command| cache.add(command, opts_in));
            self.cache = cache;
        }
    }

    /// Invalidates all that the client may have cached.
    pub(crate) fn invalidate(&mut self, output: &mut BytesMut) {
        // In broadcast mode a client may cache what any of its connections has read.
        self.note_reads(std::iter::empty());
        self.cache.invalidate(output);
    }

    /// Follows a successful AUTH, HELLO or RESET.
    pub(crate) fn note_login(&mut self, command: &[u8]) {
        let words = Vec::from_iter(strings(command));
        let is = |word: &[u8], name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        let (mut credentials, mut options) = (None, words.get(2..).unwrap_or_default());
        match words.split_first() {
            Some((name, _)) if is(name, "reset") => self.login = None,
            _ if self.state().has(SessionState::IN_MULTI) => return,
            Some((name, args)) if is(name, "auth") => (credentials, options) = (Some(args), &[]),
            _ => {}
        }
        while let [option, rest @ ..] = options {
            let count = if is(option, "auth") { 2 } else { 1 };
            let Some((values, rest)) = rest.split_at_checked(count) else { break };
            (credentials, options) = ((count == 2).then_some(values).or(credentials), rest);
        }
        if let Some(credentials) = credentials {
            let mut login = BytesMut::new();
            put_command(&mut login, &[&[&b"AUTH"[..]], credentials].concat());
            self.login = Some(login[..].into());
        }
    }

    /// Takes the node's description of the session after these commands.
    pub(crate) fn update<'a>(
        &mut self,
        state: SessionState,
        commands: impl Iterator<Item = (Command, &'a [u8])>,
    ) {
        let mut in_multi = self.state().has(SessionState::IN_MULTI);
        let journal = &mut self.journal;
        for (command, encoded) in commands {
            in_multi |= command.kind == Kind::Multi;
            journal.has_subscription |= in_multi && command.kind == Kind::Subscription;
            if state.has(SessionState::IS_OPEN) {
                journal.add(command, encoded, in_multi);
            }
        }
        if !state.has(SessionState::IS_OPEN) {
            let journal = std::mem::take(&mut self.journal);
            self.note_reads(journal.commands.iter().map(|command| &**command));
            if journal.is_incomplete && self.state().has(SessionState::TRACKS_KEYS) {
                self.cache.add_all();
            }
            self.has_unknown_subscriptions |= journal.has_subscription;
            self.settled = SessionState::default();
        } else if !self.state().has(SessionState::IS_OPEN) {
            self.settled = self.state.take().unwrap_or_default();
        }
        if state.subscriptions == 0 {
            (self.subscriptions, self.has_unknown_subscriptions) = Default::default();
        }
        if !state.has(SessionState::TRACKS_KEYS) {
            self.cache = CachedKeys::default();
        }
        self.state = Some(state);
    }

    /// Writes the request that repeats the session. Returns false if there is nothing to repeat.
    pub(crate) fn restore(&mut self, output: &mut BytesMut) -> bool {
        let Some(state) = &self.state else { return false };
        let settled = if state.has(SessionState::IS_OPEN) { &self.settled } else { state };
        let mut body = BytesMut::from(self.login.as_deref().unwrap_or_default());
        body.extend_from_slice(&settled.script);
        let (subscribes, from) = self.subscriptions.restore(&mut body);
        self.journal.commands.iter().for_each(|command| body.extend_from_slice(command));
        let own = usize::from(self.login.is_some()) + subscribes + self.journal.commands.len();
        Header::Restore { commands: settled.commands + own, from }.encode(output);
        output.extend_from_slice(&body);
        true
    }
}

impl Journal {
    fn add(&mut self, command: Command, encoded: &[u8], is_queued: bool) {
        self.bytes += encoded.len() + 2 * size_of::<Box<[u8]>>();
        self.is_unrepeatable |= !command.is_repeatable && is_queued;
        // A queued command has not run, so queueing it again is safe.
        let has_run = !command.is_repeatable && !is_queued;
        if self.is_incomplete || self.bytes > JOURNAL_BYTES_MAX || has_run {
            self.give_up();
        } else {
            self.commands.push(encoded.into());
        }
    }

    fn give_up(&mut self) {
        (self.commands, self.bytes, self.is_incomplete) = (Vec::new(), 0, true);
    }
}

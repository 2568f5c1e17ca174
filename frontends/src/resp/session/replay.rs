//! Describes a session for a proxy, as the commands that repeat it on another node.
//!
//! They are ordinary commands, which the other node checks as usual. So a client gains no right by
//! a move.

use bytes::BytesMut;
use raftkv_proxy::protocol::{SET_VERSIONS, SessionState, put_command};
use raftkv_storage::keyspace::DbIndex;

use super::{ReplyMode, Session};
use crate::resp::codec::encode::Protocol;
use crate::resp::shared::ServerState;
use crate::resp::shared::registry::{Client, ClientInfo};
use crate::resp::shared::tracking::{Mode, Rule};

/// A session whose watched keys take more memory stays on its node. Every WATCH describes them all.
const WATCHED_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
struct Script {
    commands: usize,
    bytes: BytesMut,
    db: DbIndex,
}

impl Script {
    fn add(&mut self, words: &[&[u8]]) {
        self.commands += 1;
        put_command(&mut self.bytes, words);
    }

    fn add_if(&mut self, is_needed: bool, words: &[&str]) {
        if is_needed {
            self.add(&Vec::from_iter(words.iter().map(|word| word.as_bytes())));
        }
    }

    fn select(&mut self, db: DbIndex) {
        let has_changed = std::mem::replace(&mut self.db, db) != db;
        self.add_if(has_changed, &["SELECT", &db.to_string()]);
    }

    fn add_tracking(&mut self, mode: &Mode) {
        let mut words: Vec<&[u8]> = vec![b"CLIENT", b"TRACKING", b"ON"];
        let options = [
            (mode.is_broadcast, "BCAST"),
            (mode.is_noloop, "NOLOOP"),
            (mode.rule == Rule::OptIn, "OPTIN"),
            (mode.rule == Rule::OptOut, "OPTOUT"),
        ];
        words.extend(options.iter().filter(|(is_on, _)| *is_on).map(|(_, word)| word.as_bytes()));
        let prefixes = mode.prefixes.iter().filter(|prefix| !prefix.is_empty());
        words.extend(prefixes.flat_map(|prefix| [b"PREFIX", &prefix[..]]));
        self.add(&words);
    }
}

impl Session {
    /// Returns whether the next command is treated in a way that an earlier one has asked for.
    pub(in crate::resp) fn is_open(&self) -> bool {
        self.transaction.queued().is_some()
            || self.reply_mode == ReplyMode::SkipNext
            || self.caching.has_override()
    }

    pub(in crate::resp) fn describe(&self, shared: &ServerState, client: &Client) -> SessionState {
        let (info, transaction) = (client.info().clone(), &self.transaction);
        let mode = self.caching.is_on().then(|| shared.tracking.mode(client.id)).flatten();
        let is_local = self.sync.is_configured || transaction.watched_bytes() > WATCHED_BYTES_MAX;
        let pushed = mode.as_ref().filter(|_| self.protocol == Protocol::Resp3);
        let flags = [
            (self.is_open(), SessionState::IS_OPEN),
            (transaction.queued().is_some(), SessionState::IN_MULTI),
            (self.reply_mode != ReplyMode::On, SessionState::IS_SILENT),
            (is_local, SessionState::IS_LOCAL),
            (pushed.is_some(), SessionState::TRACKS_KEYS),
            (pushed.is_some_and(|it| it.is_broadcast), SessionState::TRACKS_PREFIXES),
            (mode.as_ref().is_some_and(|it| it.redirect != 0), SessionState::REDIRECTS),
            (self.is_monitor, SessionState::IS_MONITOR),
        ];
        let user = self.login.caller().map(|caller| caller.name());
        let queue = (transaction.queued(), transaction.has_failed(), transaction.watched());
        let checked = format!("{user:?} {queue:?} {} {:?}", self.db, self.protocol);
        let script = match is_local || self.is_open() {
            true => Script::default(),
            false => self.script(&info, mode.as_ref()),
        };
        SessionState {
            flags: flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).sum(),
            subscriptions: info.subscriptions.iter().sum(),
            checksum: crc32fast::hash(checked.as_bytes()),
            commands: script.commands,
            script: script.bytes.into(),
        }
    }

    fn script(&self, info: &ClientInfo, tracking: Option<&Mode>) -> Script {
        let (mut script, version) = (Script::default(), self.protocol.version().to_string());
        // Unlike CLIENT SETNAME, HELLO needs no permission.
        let is_greeted = self.protocol != Protocol::Resp2 || !info.name.is_empty();
        script.add_if(is_greeted, &["HELLO", &version, "SETNAME", &info.name]);
        for (name, value) in [("LIB-NAME", &info.library), ("LIB-VER", &info.library_version)] {
            script.add_if(!value.is_empty(), &["CLIENT", "SETINFO", name, value]);
        }
        script.add_if(info.is_no_touch, &["CLIENT", "NO-TOUCH", "ON"]);
        script.add_if(self.is_readonly, &["READONLY"]);
        for (db, watched) in self.transaction.versions() {
            script.select(*db);
            let (mut keys, mut versions) = (vec![&b"WATCH"[..]], vec![SET_VERSIONS.as_bytes()]);
            keys.extend(watched.iter().map(|(key, _)| &key[..]));
            versions.extend(watched.iter().map(|(_, version)| &version[..]));
            script.add(&keys);
            script.add(&versions);
        }
        script.select(self.db);
        tracking.into_iter().for_each(|mode| script.add_tracking(mode));
        script.add_if(self.is_monitor, &["MONITOR"]);
        script.add_if(self.reply_mode == ReplyMode::Off, &["CLIENT", "REPLY", "OFF"]);
        script
    }
}

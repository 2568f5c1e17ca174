//! The protocol between `raftkv proxy` and a node's RESP port; see docs/internals/proxy.md.
//!
//! Each client has a stream of a [`link`](crate::link). Probes use a connection of their own in
//! place of a stream.
//!
//! On a stream, the proxy sends a [`Header`] line before each group of its client's commands. The
//! node puts [`Notice`] lines between its replies. A notice begins with `@`, which begins no RESP
//! value, so neither a script nor a stored value can imitate one.

use std::fmt::Write as _;

use bytes::BytesMut;
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::types::{ClusterId, Index, Term};
use serde::{Deserialize, Serialize};

/// The first line of a link. The node answers [`Notice::Ready`], and frames follow.
pub const LINK_GREETING: &[u8] = b"RAFTKV.LINK 1\r\n";
/// The first word of a stream. It is not in the command table, and needs no login.
pub const GREETING: &str = "RAFTKV.PROXY";
/// A command that only [`Header::Restore`] may carry: pairs of a watched key and its version.
pub const SET_VERSIONS: &str = "RAFTKV.VERSIONS";
/// The first byte of a [`Notice`].
pub const NOTICE_MARKER: u8 = b'@';
const VERSION: u32 = 1;
/// The most commands after one header. A [`Header::Restore`] has no limit.
pub const COMMANDS_MAX: usize = 1024;

/// The first line of a stream. The node answers [`Notice::Ready`], or closes the stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Greeting {
    /// The cluster that the node must belong to. A restore gives a cluster a new ID.
    pub cluster: Option<ClusterId>,
    /// Whether the client has come over a network, so that it lacks the rights of a local one.
    pub is_remote: bool,
    /// Whether a node in redirect mode may describe itself as a Redis Cluster to this client.
    pub shows_cluster: bool,
    /// Whether the client's last stream has ended during the read that it is about to send again.
    pub resends_read: bool,
    /// A random number of the proxy, which shows that a repeated login is that of an open
    /// connection. The connection for probes has none.
    pub secret: Option<u128>,
}

impl Greeting {
    pub fn encode(self, output: &mut BytesMut) {
        let cluster = self.cluster.map_or_else(|| "-".to_owned(), |id| id.to_string());
        let [remote, shows, resends] =
            [self.is_remote, self.shows_cluster, self.resends_read].map(u8::from);
        let _ = write!(output, "{GREETING} {VERSION} {cluster} {remote} {shows} {resends}");
        self.secret.into_iter().for_each(|secret| _ = write!(output, " {secret:x}"));
        output.extend_from_slice(b"\r\n");
    }

    /// Returns `None` for any other line, and for an unknown version.
    #[must_use]
    pub fn parse(line: &[u8]) -> Option<Self> {
        let mut words = Words(line);
        (words.text()? == GREETING.as_bytes() && words.number::<u32>()? == VERSION).then_some(())?;
        let cluster = match words.text()? {
            b"-" => None,
            digits => Some(ClusterId(hexadecimal(digits)?)),
        };
        let (is_remote, shows_cluster) = (words.flag()?, words.flag()?);
        let (resends_read, secret) = (words.flag() == Some(true), words.text());
        let secret = secret.and_then(hexadecimal);
        Some(Self { cluster, is_remote, shows_cluster, resends_read, secret })
    }
}

/// A proxy's description of itself, in each [`Header::Probe`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyReport {
    /// A random number, which tells apart the proxies of one host.
    pub id: u64,
    /// The highest feature level of the proxy's release.
    pub feature_level: u32,
    pub clients: u64,
    pub version: String,
    pub host: String,
}

impl ProxyReport {
    /// The longest version and host name.
    const NAME_BYTES_MAX: usize = 64;

    /// Writes a whole probe.
    pub fn encode(&self, output: &mut BytesMut) {
        let Self { id, feature_level, clients, version, host } = self;
        let [version, host] = [version, host].map(|text| Self::name(text.as_bytes()));
        let _ = write!(output, "PROBE {id} {feature_level} {clients} {version} {host}\r\n");
    }

    /// Returns the report in the line of a probe, if it has one.
    #[must_use]
    pub fn parse(line: &[u8]) -> Option<Self> {
        let mut words = Words(line.strip_prefix(b"PROBE")?);
        let (id, feature_level, clients) = (words.number()?, words.number()?, words.number()?);
        let (version, host) = (Self::name(words.text()?), Self::name(words.text().unwrap_or(b"?")));
        Some(Self { id, feature_level, clients, version, host })
    }

    /// Returns one short word that is safe to print. A probe needs no login.
    fn name(text: &[u8]) -> String {
        let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b".-_+".contains(byte);
        let letter = |byte: &u8| if is_plain(byte) { char::from(*byte) } else { '?' };
        text.iter().take(Self::NAME_BYTES_MAX).map(letter).collect()
    }
}

/// The place of a pub/sub message in the log, which is the same on every node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MessagePosition {
    /// The entry that has published it.
    pub index: Index,
    /// The number of that entry's earlier messages, on all channels.
    pub ordinal: u32,
}

/// A request of the proxy. It sends the next one only after the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Header {
    /// Asks for a [`Notice::Report`]. A [`ProxyReport`] follows on its line.
    Probe,
    /// Runs a prefix of the following commands, with at most one request to the store.
    Run {
        commands: usize,
        /// Required if a command may write.
        id: Option<DedupId>,
        /// The part of a blocking command's timeout that has elapsed on other nodes.
        waited_ms: u64,
    },
    /// Finds the outcome of an earlier `Run` with the same ID and commands, and prevents it from
    /// running later. If it has run, the node repeats its answer. If not, it answers no command.
    Settle { commands: usize, id: DedupId },
    /// Runs all following commands, none of which may write, to repeat a session's state. The
    /// subscriptions then continue at the given message.
    Restore { commands: usize, from: Option<MessagePosition> },
}

impl Header {
    /// Returns the number of commands that follow.
    #[must_use]
    pub fn commands(self) -> usize {
        match self {
            Self::Probe => 0,
            Self::Run { commands, .. }
            | Self::Settle { commands, .. }
            | Self::Restore { commands, .. } => commands,
        }
    }

    #[must_use]
    pub fn id(self) -> Option<DedupId> {
        match self {
            Self::Run { id, .. } => id,
            Self::Settle { id, .. } => Some(id),
            Self::Probe | Self::Restore { .. } => None,
        }
    }

    pub fn encode(self, output: &mut BytesMut) {
        match self {
            Self::Probe => put_line(output, "PROBE", &[]),
            Self::Run { commands, id: None, waited_ms } => {
                put_line(output, "RUN", &[commands as u64, waited_ms]);
            }
            Self::Run { commands, id: Some(id), waited_ms } => {
                let numbers = [commands as u64, waited_ms, id.session, id.slot.into(), id.sequence];
                put_line(output, "RUN", &numbers);
            }
            Self::Settle { commands, id } => {
                let numbers = [commands as u64, id.session, id.slot.into(), id.sequence];
                put_line(output, "SETTLE", &numbers);
            }
            Self::Restore { commands, from: None } => {
                put_line(output, "RESTORE", &[commands as u64]);
            }
            Self::Restore { commands, from: Some(from) } => {
                put_line(output, "RESTORE", &[commands as u64, from.index, from.ordinal.into()]);
            }
        }
    }

    /// Returns `None` for a malformed line. Further words are ignored.
    #[must_use]
    pub fn parse(line: &[u8]) -> Option<Self> {
        let mut words = Words(line);
        let name = words.text()?;
        if name == b"PROBE" {
            return Some(Self::Probe);
        }
        let commands = words.number()?;
        match name {
            b"RESTORE" => Some(Self::Restore { commands, from: words.position() }),
            _ if commands > COMMANDS_MAX => None,
            b"RUN" => Some(Self::Run { commands, waited_ms: words.number()?, id: words.id() }),
            b"SETTLE" => Some(Self::Settle { commands, id: words.id()? }),
            _ => None,
        }
    }
}

/// What a node knows of itself and its cluster. It holds nothing about keys or users.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    pub node: String,
    /// The cluster's ID in hexadecimal. It is empty until the node knows it.
    pub cluster: String,
    pub feature_level: u32,
    pub is_sharded: bool,
    pub term: Term,
    pub has_leader: bool,
    pub is_leader: bool,
    /// Whether `/readyz` passes, and the node is not about to stop.
    pub is_ready: bool,
    /// Whether it has reached its limit on connections.
    pub is_full: bool,
    pub commit_index: Index,
    /// Always true. A proxy of release 0.2.0 opens no link to a node that leaves it out.
    pub takes_links: bool,
    /// The Redis address of each member, as a host and a port.
    pub members: Vec<(String, u16)>,
}

/// The state of a session, apart from its login, its subscriptions and its queued commands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionState {
    /// The sum of the constants below that apply.
    pub flags: u32,
    pub subscriptions: usize,
    /// A hash of the user's name and of the state of the open transaction.
    pub checksum: u32,
    /// The commands that bring a new session of the same user to this state.
    pub commands: usize,
    pub script: Vec<u8>,
}

impl SessionState {
    /// A transaction is open, or the next command has a special treatment. The script then lacks
    /// that part, so the commands since the last state without this flag must be repeated.
    pub const IS_OPEN: u32 = 1;
    pub const IN_MULTI: u32 = 2;
    /// CLIENT REPLY suppresses the next reply.
    pub const IS_SILENT: u32 = 4;
    /// The state exists only on this node, as that of REPLCONF does.
    pub const IS_LOCAL: u32 = 8;
    /// Client-side caching is on with RESP3, and is in broadcast mode.
    pub const TRACKS_KEYS: u32 = 16;
    pub const TRACKS_PREFIXES: u32 = 32;
    /// It sends invalidations to another connection, which must be on the same node.
    pub const REDIRECTS: u32 = 64;
    /// It is in MONITOR mode, and its node shows the commands of all nodes.
    pub const IS_MONITOR: u32 = 128;

    #[must_use]
    pub fn has(&self, flags: u32) -> bool {
        self.flags & flags != 0
    }
}

/// A line that a node sends between RESP values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Answers the [`Greeting`].
    Ready,
    Report(Box<NodeReport>),
    /// Ends a request. The first so many commands are answered, and the others have not run.
    End(usize),
    /// Precedes the end of a request that may have changed the session.
    State(SessionState),
    /// The request's blocking command must be repeated in this form: XREAD's `$` has become an ID.
    Pinned(Vec<u8>),
    /// The next value is the pub/sub message at this position.
    Message(MessagePosition),
    /// All of the client's messages before this position have been sent.
    Position(MessagePosition),
    /// This node no longer has the messages that a [`Header::Restore`] has asked for.
    Gap,
    /// The rest of the stream is for the client as it is, and then its connection closes. It is the
    /// file that SYNC sends, which is no RESP value.
    Raw,
    /// The client's connection must close. Without this notice, the end of a stream means that
    /// the client should continue on another node.
    Close,
}

/// The input is not a notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

/// The longest line of a notice, and the longest payload after it.
const LINE_BYTES_MAX: usize = 256;
const PAYLOAD_BYTES_MAX: usize = 64 << 20;

impl Notice {
    pub fn encode(&self, output: &mut BytesMut) {
        let mut with_payload = |name, numbers: &[u64], payload: &[u8]| {
            put_line(output, name, &[&[payload.len() as u64], numbers].concat());
            output.extend_from_slice(payload);
        };
        match self {
            Self::Report(report) => {
                with_payload("@report", &[], &serde_json::to_vec(report).unwrap_or_default());
            }
            Self::State(SessionState { flags, subscriptions, checksum, commands, script }) => {
                let numbers =
                    [(*flags).into(), *subscriptions as u64, (*checksum).into(), *commands as u64];
                with_payload("@state", &numbers, script);
            }
            Self::Pinned(command) => with_payload("@pinned", &[], command),
            Self::Ready => put_line(output, "@ready", &[]),
            Self::End(answered) => put_line(output, "@end", &[*answered as u64]),
            Self::Message(at) => put_line(output, "@message", &[at.index, at.ordinal.into()]),
            Self::Position(at) => put_line(output, "@position", &[at.index, at.ordinal.into()]),
            Self::Raw => put_line(output, "@raw", &[]),
            Self::Gap => put_line(output, "@gap", &[]),
            Self::Close => put_line(output, "@close", &[]),
        }
    }

    /// Returns the notice at the start of the input with its length, if all of it has arrived.
    ///
    /// # Errors
    ///
    /// If the input cannot become a notice.
    pub fn parse(input: &[u8]) -> Result<Option<(Self, usize)>, Malformed> {
        let Some(end) = input.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n') else {
            return if input.len() < LINE_BYTES_MAX { Ok(None) } else { Err(Malformed) };
        };
        let (line, rest) = input.split_at(end + 1);
        let mut words = Words(line);
        let name = words.text().ok_or(Malformed)?;
        let length = match name {
            b"@report" | b"@state" | b"@pinned" => {
                words.number().filter(|it| *it <= PAYLOAD_BYTES_MAX).ok_or(Malformed)?
            }
            _ => 0,
        };
        let Some(payload) = rest.get(..length) else { return Ok(None) };
        let notice = Self::of_words(name, words, payload).ok_or(Malformed)?;
        Ok(Some((notice, line.len() + length)))
    }

    fn of_words(name: &[u8], mut words: Words<'_>, payload: &[u8]) -> Option<Self> {
        Some(match name {
            b"@end" => Self::End(words.number()?),
            b"@ready" => Self::Ready,
            b"@report" => Self::Report(serde_json::from_slice(payload).ok()?),
            b"@state" => Self::State(SessionState {
                flags: words.number()?,
                subscriptions: words.number()?,
                checksum: words.number()?,
                commands: words.number()?,
                script: payload.to_vec(),
            }),
            b"@pinned" => Self::Pinned(payload.to_vec()),
            b"@message" => Self::Message(words.position()?),
            b"@position" => Self::Position(words.position()?),
            b"@raw" => Self::Raw,
            b"@gap" => Self::Gap,
            b"@close" => Self::Close,
            _ => return None,
        })
    }
}

/// Appends a command as a RESP array.
pub fn put_command<W: AsRef<[u8]>>(output: &mut BytesMut, words: &[W]) {
    let _ = write!(output, "*{}\r\n", words.len());
    for word in words.iter().map(AsRef::as_ref) {
        let _ = write!(output, "${}\r\n", word.len());
        output.extend_from_slice(word);
        output.extend_from_slice(b"\r\n");
    }
}

fn hexadecimal(digits: &[u8]) -> Option<u128> {
    u128::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
}

fn put_line(output: &mut BytesMut, name: &str, numbers: &[u64]) {
    output.extend_from_slice(name.as_bytes());
    for number in numbers {
        output.extend_from_slice(b" ");
        output.extend_from_slice(itoa::Buffer::new().format(*number).as_bytes());
    }
    output.extend_from_slice(b"\r\n");
}

/// The remaining words of a line.
struct Words<'a>(&'a [u8]);

impl<'a> Words<'a> {
    fn text(&mut self) -> Option<&'a [u8]> {
        let rest = self.0.trim_ascii_start();
        let length = rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len());
        self.0 = &rest[length..];
        (length > 0).then_some(&rest[..length])
    }

    fn number<T: TryFrom<u64>>(&mut self) -> Option<T> {
        let (mut rest, mut number) = (self.0.trim_ascii_start(), None);
        while let [digit @ b'0'..=b'9', after @ ..] = rest {
            let tens = number.unwrap_or(0_u64).checked_mul(10)?;
            (number, rest) = (Some(tens.checked_add(u64::from(digit - b'0'))?), after);
        }
        self.0 = rest;
        number.filter(|_| rest.first().is_none_or(u8::is_ascii_whitespace))?.try_into().ok()
    }

    fn flag(&mut self) -> Option<bool> {
        Some(self.number::<u8>()? != 0)
    }

    fn id(&mut self) -> Option<DedupId> {
        let (session, slot, sequence) = (self.number()?, self.number()?, self.number()?);
        Some(DedupId { session, slot, sequence, attempt: 0 })
    }

    fn position(&mut self) -> Option<MessagePosition> {
        Some(MessagePosition { index: self.number()?, ordinal: self.number()? })
    }
}

//! Fuzz target for MULTI, WATCH and EXEC. The model runs the same commands one by one, on a
//! connection without transactions.
//!
//! An input is a count of chunk lengths, those lengths (used cyclically), and the client's bytes.
//! The output must be well-formed, with at most one reply per request. If all commands are
//! deterministic, the replies must equal the model's byte for byte.

use std::sync::Arc;

use raftkv_frontends::Routing;
use raftkv_frontends::backend::Store;
use raftkv_frontends::resp::scanner::{ProtocolError, Scanner};
use raftkv_frontends::resp::{Options, Server};
use raftkv_storage::keyspace::command::{Batch, Flags, lookup};
use raftkv_storage::keyspace::watch;
use raftkv_storage::keyspace::{DbIndex, Reply};
use raftkv_test_mock::resp::{Memory, request, talk_to};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use super::common::block_on;
use super::input::Input;
use super::resp_scanner::{Words, next};

/// Session commands whose replies follow from what was said on the connection.
const SESSION: &str = "\
    ping echo select auth hello readonly readwrite asking multi exec discard watch unwatch reset \
    quit";
/// Commands with random replies.
const NONDETERMINISTIC: &str = "spop srandmember randomkey hrandfield zrandmember";

/// Plays one input.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let pieces: Vec<usize> = (0..input.below(8)).map(|_| 1 + input.below(40)).collect();
    let sent = input.rest();
    block_on(play(sent, &pieces));
}

async fn play(sent: &[u8], pieces: &[usize]) {
    let (requests, error) = scan(sent);
    // Whoever is told to wait does, and this has no time.
    if requests.iter().flatten().any(|word| word.eq_ignore_ascii_case(b"pause")) {
        return;
    }
    let whole = talk_to(&server(&store()), &[sent]).await;
    let mut replies = 0;
    let mut rest = &whole[..];
    while !rest.is_empty() {
        let length = reply_length(rest).expect("what comes back is replies");
        replies += usize::from(rest[0] != b'>');
        rest = &rest[length..];
    }
    let asked = requests.len() + usize::from(error.is_some());
    // A subscriber gets a confirmation per channel, and messages.
    let subscribes =
        requests.iter().any(|words| words[0].to_ascii_lowercase().ends_with(b"subscribe"));
    assert!(subscribes || replies <= asked, "{replies} replies to {asked} requests");
    if !requests.iter().all(|words| is_plain(words)) {
        return;
    }
    for lengths in [pieces, &[1]] {
        let parts = split(sent, lengths);
        let answers = talk_to(&server(&store()), &parts).await;
        assert!(answers == whole, "pieces are answered as the whole");
    }
    let mut model = Model::begin();
    let mut expected = Vec::new();
    for words in &requests {
        expected.extend(model.answer(words).await);
        if model.has_ended {
            break;
        }
    }
    let shown = |bytes: &[u8]| bytes.escape_ascii().to_string();
    match whole.strip_prefix(&expected[..]) {
        Some(b"") if error.is_none() || model.has_ended => {}
        Some(rest) if error.is_some() => assert!(rest.starts_with(b"-ERR "), "{}", shown(rest)),
        _ => panic!("{}\nand not\n{}", shown(&whole), shown(&expected)),
    }
}

fn store() -> Memory {
    Memory::upgraded(Routing::Redirect)
}

fn server(kv: &Memory) -> Arc<Server> {
    // WAIT does not wait for long.
    let options = Options { max_wait: std::time::Duration::from_millis(1), ..Options::default() };
    Server::new(kv.clone(), options, 7001)
}

/// Cuts bytes into pieces of these lengths, in turns.
fn split<'a>(sent: &'a [u8], lengths: &[usize]) -> Vec<&'a [u8]> {
    let mut lengths = lengths.iter().cycle();
    let mut rest = sent;
    let mut parts = Vec::new();
    while !rest.is_empty() {
        let (part, more) = rest.split_at(rest.len().min(*lengths.next().unwrap_or(&rest.len())));
        parts.push(part);
        rest = more;
    }
    parts
}

/// Returns the requests that bytes are, and the error that they end with.
fn scan(sent: &[u8]) -> (Vec<Words>, Option<ProtocolError>) {
    let mut scanner = Scanner::new(Options::default().limits());
    let (mut requests, mut rest) = (Vec::new(), sent);
    loop {
        let (words, length) = match next(&mut scanner, rest) {
            Ok(Some(request)) => request,
            end => return (requests, end.err()),
        };
        if !words.is_empty() {
            requests.push(words);
        }
        rest = &rest[length..];
    }
}

/// Returns whether the reply to a command follows from the commands before it, and comes at once.
fn is_plain(words: &[Vec<u8>]) -> bool {
    // What a browser could be made to send ends the conversation.
    let is_foreign = |word: &Vec<u8>| {
        word.starts_with(b"/")
            || word.starts_with(b"HTTP/")
            || word.eq_ignore_ascii_case(b"post")
            || word.eq_ignore_ascii_case(b"host:")
    };
    let is_binary = words[0].first().is_some_and(u8::is_ascii_control);
    let Some(spec) = lookup(&words[0]) else { return !is_binary && !words.iter().any(is_foreign) };
    let is_one_of = |names: &str| names.split_whitespace().any(|name| name == spec.name);
    let is_known =
        if spec.is_session() { is_one_of(SESSION) } else { !is_one_of(NONDETERMINISTIC) };
    is_known
        && !spec.is_scripting()
        && spec.subcommands.is_empty()
        && !spec.flags.contains(Flags::BLOCKING)
        && !words.iter().any(is_foreign)
}

/// Returns how long the first reply is, if it is all there.
fn reply_length(bytes: &[u8]) -> Option<usize> {
    let end = bytes.windows(2).position(|two| two == b"\r\n")? + 2;
    let count = || std::str::from_utf8(&bytes[1..end - 2]).ok()?.parse::<i64>().ok();
    let parts = match bytes[0] {
        b'+' | b'-' | b':' | b',' | b'_' | b'#' | b'(' => 0,
        b'$' | b'=' => {
            let Ok(length) = usize::try_from(count()?) else { return Some(end) };
            return (bytes.len() >= end + length + 2).then_some(end + length + 2);
        }
        b'*' | b'~' | b'>' => count()?.max(0),
        b'%' => 2 * count()?,
        other => panic!("a reply begins with {}", other.escape_ascii()),
    };
    (0..parts).try_fold(end, |at, _| Some(at + reply_length(&bytes[at..])?))
}

/// A connection on which commands are carried out one by one, and the state of transactions as it
/// is written in the manual.
struct Model {
    kv: Memory,
    stream: DuplexStream,
    read: Vec<u8>,
    queue: Option<Vec<Words>>,
    has_failed: bool,
    /// Watched keys, with their databases and WATCH versions.
    watched: Vec<(DbIndex, Vec<u8>, Reply)>,
    db: DbIndex,
    is_resp3: bool,
    has_ended: bool,
}

impl Model {
    fn begin() -> Self {
        let kv = store();
        let (near, far) = tokio::io::duplex(1 << 20);
        let (reader, writer) = tokio::io::split(far);
        let names = ("127.0.0.1:5000".to_owned(), "127.0.0.1:7001".to_owned());
        tokio::spawn(server(&kv).serve_connection(reader, writer, names.0, names.1));
        Self {
            kv,
            stream: near,
            read: Vec::new(),
            queue: None,
            has_failed: false,
            watched: Vec::new(),
            db: DbIndex::ZERO,
            is_resp3: false,
            has_ended: false,
        }
    }

    /// Returns the reply to a request.
    async fn answer(&mut self, words: &[Vec<u8>]) -> Vec<u8> {
        let spec = lookup(&words[0]).filter(|spec| spec.accepts(words.len() - 1));
        let Some(spec) = spec else {
            if words[0].eq_ignore_ascii_case(b"exec") {
                self.forget();
            } else if let Some(queue) = &mut self.queue {
                queue.clear();
                self.has_failed = true;
            }
            return self.ask(words).await;
        };
        let is_queueing = self.queue.is_some();
        match spec.name {
            "multi" if is_queueing => b"-ERR MULTI calls can not be nested\r\n".to_vec(),
            "multi" => {
                self.queue = Some(Vec::new());
                b"+OK\r\n".to_vec()
            }
            "exec" => self.exec().await,
            "discard" if !is_queueing => b"-ERR DISCARD without MULTI\r\n".to_vec(),
            "discard" => {
                self.forget();
                b"+OK\r\n".to_vec()
            }
            "watch" if is_queueing => b"-ERR WATCH inside MULTI is not allowed\r\n".to_vec(),
            "watch" => {
                for key in &words[1..] {
                    if self.watched.iter().all(|(db, watched, _)| (*db, watched) != (self.db, key))
                    {
                        let seen = self.see(self.db, key).await;
                        self.watched.push((self.db, key.clone(), seen));
                    }
                }
                b"+OK\r\n".to_vec()
            }
            "quit" | "reset" => {
                self.forget();
                self.has_ended = spec.name == "quit";
                (self.is_resp3, self.db) = (false, DbIndex::ZERO);
                self.ask(words).await
            }
            _ if is_queueing => {
                self.queue.get_or_insert_default().push(words.to_vec());
                b"+QUEUED\r\n".to_vec()
            }
            _ => self.carry_out(words).await,
        }
    }

    fn forget(&mut self) {
        (self.queue, self.has_failed) = (None, false);
        self.watched.clear();
    }

    async fn exec(&mut self) -> Vec<u8> {
        let Some(queue) = self.queue.take() else { return b"-ERR EXEC without MULTI\r\n".to_vec() };
        let (watched, has_failed) = (std::mem::take(&mut self.watched), self.has_failed);
        self.forget();
        if has_failed {
            let text = "-EXECABORT Transaction discarded because of previous errors.\r\n";
            return text.into();
        }
        for (db, key, seen) in watched {
            if self.has_changed(db, &key, seen).await {
                return if self.is_resp3 { b"_\r\n".to_vec() } else { b"*-1\r\n".to_vec() };
            }
        }
        let mut answers = format!("*{}\r\n", queue.len()).into_bytes();
        for words in &queue {
            answers.extend(self.carry_out(words).await);
        }
        answers
    }

    /// Has a command carried out that is not, or no longer, queued.
    async fn carry_out(&mut self, words: &[Vec<u8>]) -> Vec<u8> {
        match lookup(&words[0]).map(|spec| spec.name) {
            Some("unwatch") => self.watched.clear(),
            Some("select") => self.db = DbIndex::parse(&words[1]).unwrap_or(self.db),
            Some("hello") => {
                let answer = self.ask(words).await;
                if answer[0] != b'-' {
                    self.is_resp3 = answer[0] == b'%';
                }
                return answer;
            }
            _ => {}
        }
        self.ask(words).await
    }

    /// Asks the connection without transactions.
    async fn ask(&mut self, words: &[Vec<u8>]) -> Vec<u8> {
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        self.stream.write_all(&request(&words)).await.unwrap();
        loop {
            if let Some(length) = reply_length(&self.read) {
                return self.read.drain(..length).collect();
            }
            let read = self.stream.read_buf(&mut self.read).await.unwrap();
            assert!(read > 0, "every command is answered");
        }
    }

    async fn see(&self, db: DbIndex, key: &[u8]) -> Reply {
        self.kv.execute(watch::start(&[key]).in_database(db)).await.unwrap().pop().unwrap()
    }

    async fn has_changed(&self, db: DbIndex, key: &[u8], seen: Reply) -> bool {
        let Reply::Array(seen) = seen else { panic!("WATCH has failed") };
        let Reply::Bulk(token) = &seen[0] else { panic!("a token is a string") };
        let mut guard = Batch::new();
        watch::guard(&mut guard, &[key, token]);
        self.kv.execute(guard.in_database(db)).await.unwrap() != [Reply::Ok]
    }
}

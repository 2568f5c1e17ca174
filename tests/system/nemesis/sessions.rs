//! Session check, through the proxies: transactions, blocked commands and subscriptions continue on
//! one connection each, and nothing is lost, repeated or reordered.
//!
//! A producer sends the numbers from 1 on. One transaction adds each to all lists, to a stream and
//! to a channel, and every consumer must receive exactly that sequence. Two further clients compete
//! to increment a counter with WATCH, whose value must equal their successful transactions. All use
//! database 1, so a move that forgets SELECT shows too.

use std::fmt;
use std::net::SocketAddr;
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

use raftkv_test_support::process::client::{Resp, Value};

use super::clients::Round;
use super::deadline::Deadline;
use super::places::Places;
use super::proxies::REPLY_TIMEOUT;
use super::record::Shared;

const PAUSE: Duration = Duration::from_millis(20);
/// The producer's last message.
const END: &str = "end";
const CONTENDERS: usize = 2;

/// In all commands, `@` stands for the round's prefix and `#` for the message.
const PRODUCE: [&str; 5] = [
    "RPUSH @popped #",
    "RPUSH @polled #",
    "RPUSH @moved #",
    "XADD @stream * number #",
    "PUBLISH @channel #",
];

/// The commands that start a consumer, and the command, if any, that waits for its next message.
const CONSUMERS: [(&[&str], Option<&str>); 6] = [
    (&[], Some("BLPOP @popped 0")),
    (&["HELLO 3"], Some("BLPOP @polled 0.02")),
    (&[], Some("BLMOVE @moved @done LEFT RIGHT 1")),
    (
        &["XGROUP CREATE @stream group 0 MKSTREAM"],
        Some("XREADGROUP GROUP group consumer COUNT 1 BLOCK 0 STREAMS @stream >"),
    ),
    (&["SUBSCRIBE @channel"], None),
    (&["HELLO 3", "PSUBSCRIBE @chan*"], None),
];

/// Totals of a run.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    messages: u64,
    increments: u64,
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self { messages, increments }, consumers) = (self, CONSUMERS.len());
        write!(f, "{messages} messages to {consumers} consumers; {increments} watched increments")
    }
}

/// A client's thread, which returns the number of its messages or increments.
type Thread = JoinHandle<Result<u64, String>>;

/// The clients of a round.
pub(crate) struct Sessions {
    deadline: Deadline,
    producer: Thread,
    consumers: Vec<Thread>,
    contenders: Vec<Thread>,
    /// Is idle during the faults, and then reads the counter.
    idle: Session,
}

impl Sessions {
    pub(crate) fn start(round: Round, places: &Places, record: &Shared) -> Result<Self, String> {
        let mut proxies = places.proxies.iter().cycle();
        let mut open = || Session::open(*proxies.next().unwrap(), round);
        let (deadline, mut consumers, mut contenders) = (Deadline::default(), vec![], vec![]);
        for (setup, wait) in CONSUMERS {
            let mut session = open()?;
            setup.iter().try_for_each(|command| session.call(command).map(drop))?;
            consumers.push(record.spawn(move || session.consume(wait)));
        }
        for _ in 0..CONTENDERS {
            let (session, deadline) = (open()?, deadline.clone());
            contenders.push(record.spawn(move || session.contend(&deadline)));
        }
        let (session, until) = (open()?, deadline.clone());
        let producer = record.spawn(move || session.produce(&until));
        Ok(Self { deadline, producer, consumers, contenders, idle: open()? })
    }

    pub(crate) fn finish(mut self, totals: &mut Counts) -> Result<(), String> {
        self.deadline.set();
        let join = |thread: Thread| thread.join().expect("a session's client panicked");
        let sent = join(self.producer)?;
        for (thread, consumer) in self.consumers.into_iter().zip(CONSUMERS) {
            let received = join(thread)?;
            if received != sent {
                return Err(format!("sessions: {consumer:?} got {received} of {sent} messages"));
            }
        }
        let increments = self.contenders.into_iter().map(join).sum::<Result<u64, _>>()?;
        let counter = self.idle.read_counter()?;
        if counter != increments {
            return Err(format!(
                "sessions: the counter is {counter} after {increments} increments"
            ));
        }
        totals.messages += sent;
        totals.increments += increments;
        Ok(())
    }
}

/// A connection that must neither close nor return an error.
struct Session {
    resp: Resp,
    prefix: String,
}

impl Session {
    fn open(proxy: SocketAddr, round: Round) -> Result<Self, String> {
        let resp = Resp::connect_within(proxy, REPLY_TIMEOUT).map_err(|it| it.to_string())?;
        let mut session = Self { resp, prefix: format!("session{}", round.prefix()) };
        session.call("SELECT 1").map(|_| session)
    }

    fn call(&mut self, command: &str) -> Result<Value, String> {
        let line = command.replace('@', &self.prefix);
        match self.resp.call(&Vec::from_iter(line.split(' '))) {
            Ok(Value::Error(error)) | Err(error) => Err(format!("sessions: {line}: {error}")),
            Ok(reply) => Ok(reply),
        }
    }

    /// Returns the reply to EXEC. Each command waits for its reply, so that faults find the
    /// transaction open.
    fn transact(&mut self, commands: &[&str], message: &str) -> Result<Value, String> {
        self.call("MULTI")?;
        commands.iter().try_for_each(|it| self.call(&it.replace('#', message)).map(drop))?;
        sleep(PAUSE);
        self.call("EXEC")
    }

    fn produce(mut self, deadline: &Deadline) -> Result<u64, String> {
        let mut sent = 0;
        while !deadline.is_set() {
            sent += 1;
            match self.transact(&PRODUCE, &sent.to_string())? {
                Value::Array(replies) if replies.len() == PRODUCE.len() => {}
                reply => return Err(format!("sessions: EXEC of message {sent} returned {reply}")),
            }
        }
        self.transact(&PRODUCE, END).map(|_| sent)
    }

    fn consume(mut self, wait: Option<&str>) -> Result<u64, String> {
        let (name, mut received) = (wait.unwrap_or("a subscriber"), 0);
        loop {
            let reply = match wait {
                Some(command) => self.call(command)?,
                None => self.resp.receive().map_err(|it| format!("sessions: {name}: {it}"))?,
            };
            match last_text(&reply) {
                None if reply == Value::Null => {}
                Some(END) => return Ok(received),
                Some(text) if text.parse() == Ok(received + 1) => received += 1,
                _ => return Err(format!("sessions: {name} got {reply} after message {received}")),
            }
        }
    }

    fn contend(mut self, deadline: &Deadline) -> Result<u64, String> {
        let mut increments = 0;
        while !deadline.is_set() {
            self.call("WATCH @counter")?;
            let next = self.read_counter()? + 1;
            let reply = self.transact(&["SET @counter #"], &next.to_string())?;
            increments += u64::from(reply != Value::Null);
        }
        Ok(increments)
    }

    fn read_counter(&mut self) -> Result<u64, String> {
        let reply = self.call("GET @counter")?;
        reply.text().unwrap_or("0").parse().map_err(|_| format!("sessions: the counter is {reply}"))
    }
}

/// Returns the last string of a reply, at any depth, which is the message.
fn last_text(reply: &Value) -> Option<&str> {
    match reply {
        Value::Array(items) | Value::Push(items) => last_text(items.last()?),
        _ => reply.text(),
    }
}

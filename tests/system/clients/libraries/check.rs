//! Verification of a workload's logged outcomes against the data on the leader.
//!
//! A client that retries unanswered requests can execute one twice: on the old leader and on the
//! new one. Such a client is allowed one duplicate per kill of what each worker had in flight.
//! Other clients are allowed none.

use std::collections::{BTreeMap, BTreeSet};

use raftkv_test_support::process::client::{Value, encode};
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{Node, wait_for};

use super::ledger::{Count, Ledger, Outcome};

/// A failed check: the kind of data (`about`), and a description (`what`).
#[derive(Debug)]
pub(crate) struct Finding {
    pub(crate) about: &'static str,
    pub(crate) what: String,
    /// Whether acknowledged data is missing.
    pub(crate) is_missing: bool,
}

/// The result of all checks.
#[derive(Debug, Default)]
pub(crate) struct Checked {
    pub(crate) findings: Vec<Finding>,
    /// The number of operations that took effect twice because the client resent them.
    pub(crate) twice: usize,
    /// The number of elements that were popped for a client that never received the reply.
    pub(crate) unheard: usize,
}

impl Checked {
    pub(crate) fn missing(&self) -> usize {
        self.findings.iter().filter(|finding| finding.is_missing).count()
    }

    fn find(&mut self, about: &'static str, what: String) {
        self.findings.push(Finding { about, what, is_missing: false });
    }

    fn miss(&mut self, about: &'static str, what: String) {
        self.findings.push(Finding { about, what, is_missing: true });
    }
}

/// Sends a pipeline for one shard's keys to each node in turn, until one serves all of it.
pub(crate) fn send<'a>(cluster: &Sharded, requests: &[impl AsRef<[&'a str]>]) -> Vec<Value> {
    let mut bytes = Vec::new();
    requests.iter().for_each(|request| encode(request.as_ref(), &mut bytes));
    let replies = |node: &Node| {
        let mut client = node.try_resp()?;
        client.send_raw(&bytes).ok()?;
        let reply = |_| client.receive().ok().filter(|reply| !reply.is_unavailable());
        requests.iter().map(reply).collect()
    };
    wait_for("the leader's replies", || cluster.all.nodes.iter().find_map(replies))
}

/// Checks a ledger against a cluster that no longer receives writes.
pub(crate) struct Check<'a> {
    pub(crate) cluster: &'a Sharded,
    pub(crate) ledger: &'a Ledger,
    /// The most duplicates that are allowed for each worker.
    pub(crate) resent_max: usize,
}

impl Check<'_> {
    pub(crate) fn run(&self) -> Checked {
        let mut checked = Checked::default();
        if let Some(line) = self.ledger.malformed.first() {
            checked.find("the program", format!("it said: {line}"));
        }
        self.check_sets(&mut checked);
        for (counter, count) in &self.ledger.counters {
            self.check_counter(counter, *count, &mut checked);
        }
        for (list, pushes) in &self.ledger.pushes {
            self.check_list(list, pushes, &mut checked);
        }
        self.check_moves(&mut checked);
        self.check_transactions(&mut checked);
        self.check_stream(&mut checked);
        self.check_group(&mut checked);
        checked
    }

    /// Sends a request to the current leader, and retries until it is served.
    pub(crate) fn ask(&self, request: &[&str]) -> Value {
        let reply = send(self.cluster, &[request]).remove(0);
        assert!(!reply.is_error(), "{request:?} is answered by {reply}");
        reply
    }

    fn texts(&self, request: &[&str]) -> Vec<String> {
        let Value::Array(items) = self.ask(request) else { return Vec::new() };
        items.iter().map(|item| item.text().unwrap_or_default().to_owned()).collect()
    }

    fn number(&self, counter: &str) -> usize {
        let value = self.ask(&["GET", counter]);
        value.text().map_or(0, |text| text.parse().expect("a number"))
    }

    fn check_sets(&self, checked: &mut Checked) {
        let mut by_shard = BTreeMap::<_, Vec<_>>::new();
        for set in &self.ledger.sets {
            by_shard.entry(self.cluster.owner(set.0)).or_default().push(set);
        }
        for some in by_shard.values().flat_map(|sets| sets.chunks(500)) {
            let requests = Vec::from_iter(some.iter().map(|(key, _)| ["GET", key.as_str()]));
            let found = send(self.cluster, &requests);
            for ((key, outcome), found) in some.iter().zip(&found) {
                let (is_there, is_gone) =
                    (found.text() == Some(&format!("v:{key}")), *found == Value::Null);
                let what = || format!("{key} is {outcome:?}, and holds {:?}", found.text());
                match outcome {
                    Outcome::Done if !is_there => checked.miss("keys", what()),
                    Outcome::Refused if !is_gone => checked.find("keys", what()),
                    Outcome::Unknown if !is_there && !is_gone => checked.find("keys", what()),
                    _ => {}
                }
            }
        }
    }

    fn check_counter(&self, counter: &str, count: Count, checked: &mut Checked) {
        let Count { acknowledged, unknown } = count;
        let found = self.number(counter);
        let what = format!("{counter} is {found}: {acknowledged} acknowledged, {unknown} unknown");
        if found < acknowledged {
            checked.miss("counters", what);
        } else if found > acknowledged + unknown + self.resent_max {
            checked.find("counters", what);
        } else {
            checked.twice += found.saturating_sub(acknowledged + unknown);
        }
    }

    /// Checks that every acknowledged element is in its list, in the list that it was moved to, or
    /// was returned by a pop.
    fn check_list(&self, list: &str, pushes: &BTreeMap<String, Outcome>, checked: &mut Checked) {
        let mut found: BTreeMap<String, usize> = BTreeMap::new();
        let mut present = self.texts(&["LRANGE", list, "0", "-1"]);
        if list == "{m}from" {
            present.extend(self.texts(&["LRANGE", "{m}to", "0", "-1"]));
        }
        let popped = self.ledger.pops.get(list).cloned();
        for value in present.into_iter().chain(popped.iter().flatten().cloned()) {
            *found.entry(value).or_default() += 1;
        }
        let is_gone = |(value, outcome): &(&String, &Outcome)| {
            **outcome == Outcome::Done && !found.contains_key(*value)
        };
        let gone: Vec<&String> = pushes.iter().filter(is_gone).map(|(value, _)| value).collect();
        // A pop whose reply was lost may still have removed an element.
        let unknown_pops = self.ledger.unknown_of.get("pop").copied().unwrap_or_default();
        let unheard_max = if popped.is_some() { unknown_pops + self.resent_max } else { 0 };
        if gone.len() > unheard_max {
            let what = format!("{} of {list} are gone, as {}", gone.len(), gone[0]);
            checked.miss("lists", what);
        } else {
            checked.unheard += gone.len();
        }
        let twice: usize = found.values().map(|times| times - 1).sum();
        if twice > self.resent_max {
            checked.find("lists", format!("{twice} are in {list} twice"));
        }
        checked.twice += twice;
        let known =
            |value: &&String| !matches!(pushes.get(*value), Some(Outcome::Done | Outcome::Unknown));
        if let Some(stranger) = found.keys().find(known) {
            checked.find("lists", format!("{list} has {stranger}, which was not pushed"));
        }
    }

    fn check_moves(&self, checked: &mut Checked) {
        let to: BTreeSet<String> =
            self.texts(&["LRANGE", "{m}to", "0", "-1"]).into_iter().collect();
        for moved in self.ledger.moves.iter().filter(|moved| !to.contains(*moved)) {
            checked.miss("moves", format!("{moved} was moved, and has not arrived"));
        }
    }

    /// Checks that transactions were atomic, and that those under WATCH lost no update.
    fn check_transactions(&self, checked: &mut Checked) {
        let (counted, listed) =
            (self.number("{t}counter"), self.texts(&["LRANGE", "{t}list", "0", "-1"]));
        if counted != listed.len() {
            let what = format!("counted {counted}, and listed {}", listed.len());
            checked.find("transactions", what);
        }
        let counted = self.number("{w}counter");
        let expected: Vec<String> = (1..=counted).map(|number| number.to_string()).collect();
        let listed = self.texts(&["LRANGE", "{w}list", "0", "-1"]);
        if listed != expected {
            let mut pairs = listed.iter().zip(&expected);
            let first = pairs.find(|(listed, expected)| listed != expected);
            let what =
                format!("listed {}, counted {counted}, first difference {first:?}", listed.len());
            checked.find("watched counts", what);
        }
    }

    fn check_stream(&self, checked: &mut Checked) {
        let mut found: BTreeMap<String, usize> = BTreeMap::new();
        for (_, value) in self.entries(&["XRANGE", "stream", "-", "+"]) {
            *found.entry(value).or_default() += 1;
        }
        for (value, outcome) in &self.ledger.entries {
            let is_there = found.contains_key(value);
            match outcome {
                Outcome::Done if !is_there => {
                    checked.miss("streams", format!("entry {value} was added, and is gone"));
                }
                Outcome::Refused if is_there => {
                    checked.find("streams", format!("entry {value} was refused, and is there"));
                }
                _ => {}
            }
        }
        let twice: usize = found.values().map(|times| times - 1).sum();
        if twice > self.resent_max {
            checked.find("streams", format!("{twice} entries are there twice"));
        }
        checked.twice += twice;
    }

    /// Checks that each stream entry is acknowledged, pending or undelivered, and that no
    /// acknowledged entry is also pending or undelivered.
    fn check_group(&self, checked: &mut Checked) {
        let pending = self.ask(&["XPENDING", "stream", "g", "-", "+", "1000000"]);
        let Value::Array(pending) = pending else { panic!("XPENDING gives an array") };
        let id = |item: &Value| match item {
            Value::Array(fields) => fields[0].text().unwrap_or_default().to_owned(),
            _ => String::new(),
        };
        let mut open: BTreeSet<String> = pending.iter().map(id).collect();
        let words = "XREADGROUP GROUP g checker COUNT 1000000 STREAMS stream >";
        let words: Vec<&str> = words.split(' ').collect();
        if let Value::Array(streams) = self.ask(&words) {
            let Value::Array(stream) = &streams[0] else { panic!("a stream is an array") };
            let Value::Array(entries) = &stream[1] else { panic!("entries are an array") };
            open.extend(entries.iter().map(id));
        }
        for (id, outcome) in &self.ledger.acknowledgements {
            if *outcome == Outcome::Done && open.contains(id) {
                checked.miss("groups", format!("{id} was acknowledged, and is still open"));
            }
        }
        for (id, _) in self.entries(&["XRANGE", "stream", "-", "+"]) {
            if !open.contains(&id) && !self.ledger.acknowledgements.contains_key(&id) {
                checked.miss("groups", format!("{id} was never given to anybody"));
            }
        }
    }

    /// Returns the entries of the stream: ID and value.
    pub(crate) fn entries(&self, request: &[&str]) -> Vec<(String, String)> {
        let Value::Array(entries) = self.ask(request) else { return Vec::new() };
        let text = |value: &Value| value.text().unwrap_or_default().to_owned();
        let entry = |entry: &Value| match entry {
            Value::Array(parts) => match &parts[..] {
                [id, Value::Array(fields)] => Some((text(id), text(&fields[1]))),
                _ => None,
            },
            _ => None,
        };
        entries.iter().filter_map(entry).collect()
    }
}

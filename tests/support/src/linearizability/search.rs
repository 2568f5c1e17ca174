//! Linearization search for one key (Wing and Gong 1993; Lowe 2017).
//!
//! A depth-first search with backtracking. The candidates at each step are the operations called
//! before any remaining operation returned. Three rules prune it:
//!
//! - Each pair of a set of completed operations and a state is visited once.
//! - A read that matches and reveals nothing new is taken at once: it changes nothing, so no order
//!   needs it later. Its effect on time is harmless, because neither the value it read nor the
//!   writes still pending at its call had expired by then.
//! - An operation of unknown outcome is tried last, and only if the next operation is possible
//!   neither without it nor before it. Any valid order can be put in that form by dropping or
//!   delaying such operations. So none is missed, and timed-out writes cause no factorial blow-up.

use std::collections::HashSet;
use std::hash::{BuildHasherDefault, Hasher};

use raftkv_storage::random::SplitMix64;

use super::demand::{Chain, Demands, Help};
use super::model::{Clock, Model, Moment, State};
use super::shortcuts::Shortcuts;
use super::{Condition, Op, OpId, Reply};

/// The time of a call or a return. Equal times are ordered as they were recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Event {
    pub time: u64,
    pub order: u64,
}

impl Event {
    const NEVER: Self = Self { time: u64::MAX, order: u64::MAX };
}

/// An operation to be ordered.
#[derive(Clone, Copy, Debug)]
pub struct Item<'a> {
    pub id: OpId,
    pub op: &'a Op,
    pub call: Event,
    /// Its return and reply; `None` if its outcome is unknown.
    pub done: Option<(Event, &'a Reply)>,
}

impl<'a> Item<'a> {
    pub(super) fn reply(&self) -> Option<&'a Reply> {
        self.done.map(|(_, reply)| reply)
    }
}

/// What the search found.
#[derive(Debug)]
pub enum Verdict {
    /// A linearization exists.
    Linearizable,
    /// No linearization exists. `longest` is the longest valid partial order, as indexes into the
    /// items, and `left` is the key's value after it.
    Violation { longest: Vec<usize>, left: Option<Vec<u8>> },
    /// The search reached its step limit.
    Undecided,
}

/// A null index: for an operation without events in the timeline, and for the root of the search.
const NONE: usize = usize::MAX;

/// A linked list of the calls and returns in time order, without those of operations that are
/// already linearized (*taken*).
struct Timeline {
    /// The index of the operation, whether the event is its return, and the time.
    events: Vec<(usize, bool, Event)>,
    /// The neighbours of each event. The last slot is a sentinel for both ends of the list.
    next: Vec<usize>,
    previous: Vec<usize>,
    /// The two events of each operation.
    ends: Vec<(usize, usize)>,
}

impl Timeline {
    fn new(items: &[Item<'_>]) -> Self {
        let mut events = Vec::with_capacity(items.len() * 2);
        for (place, item) in items.iter().enumerate() {
            if let Some((done, _)) = item.done {
                events.push((place, false, item.call));
                events.push((place, true, done));
            }
        }
        events.sort_unstable_by_key(|(_, _, event)| *event);
        let mut ends = vec![(NONE, NONE); items.len()];
        for (at, (place, is_return, _)) in events.iter().enumerate() {
            if *is_return { ends[*place].1 = at } else { ends[*place].0 = at }
        }
        let len = events.len();
        let next = (1..=len).chain([0]).collect();
        let previous = [len].into_iter().chain(0..len).collect();
        Self { events, next, previous, ends }
    }

    fn is_empty(&self) -> bool {
        self.next[self.events.len()] == self.events.len()
    }

    /// Returns the earliest remaining return, and sets `places` to the operations that were called
    /// before it.
    fn candidates(&self, places: &mut Vec<usize>) -> Event {
        places.clear();
        let mut at = self.next[self.events.len()];
        while let Some((place, is_return, event)) = self.events.get(at) {
            if *is_return {
                return *event;
            }
            places.push(*place);
            at = self.next[at];
        }
        Event::NEVER
    }

    fn take(&mut self, place: usize) {
        let (call, done) = self.ends[place];
        for at in [call, done] {
            if at != NONE {
                self.next[self.previous[at]] = self.next[at];
                self.previous[self.next[at]] = self.previous[at];
            }
        }
    }

    /// Undoes the most recent `take`.
    fn put_back(&mut self, place: usize) {
        let (call, done) = self.ends[place];
        for at in [done, call] {
            if at != NONE {
                self.next[self.previous[at]] = at;
                self.previous[self.next[at]] = at;
            }
        }
    }
}

/// An operation of unknown outcome that has just been taken. The next operation must depend on it.
#[derive(Clone, Copy)]
struct Guess {
    place: usize,
    /// The key's state before it.
    state: State,
    moment: Moment,
}

/// A node of the search tree: a sequence of taken operations, and the resulting state.
struct Node {
    /// The operation that led here; `NONE` for the first.
    place: usize,
    state: State,
    moment: Moment,
    guess: Option<Guess>,
    /// The index in `Search::moves` at which this node's untried moves begin.
    moves: usize,
    /// Whether the operations of unknown outcome have been added to its moves, or are not needed.
    has_guesses: bool,
}

/// The search for one key.
pub struct Search<'a> {
    items: &'a [Item<'a>],
    model: Model,
    timeline: Timeline,
    /// The operations of unknown outcome, in the order of their calls. Each comes with the previous
    /// identical one, if any, which must be taken first.
    unknown: Vec<(usize, Option<usize>)>,
    taken: Vec<bool>,
    /// Whether any operation sets a deadline.
    is_timed: bool,
    demands: Demands<'a>,
    shortcuts: Option<Shortcuts>,
    /// The operations that are taken, as a fingerprint.
    set: u128,
    nodes: Vec<Node>,
    moves: Vec<(usize, State)>,
    seen: HashSet<u128, BuildHasherDefault<Fingerprint>>,
    longest: Vec<usize>,
    left: State,
    steps: u64,
    /// Scratch buffers, reused to avoid allocations.
    candidates: Vec<usize>,
    next: Vec<State>,
    without: Vec<State>,
    before: Vec<State>,
}

impl<'a> Search<'a> {
    /// Runs the search, and returns the verdict and the number of steps. The items must be in the
    /// order of their calls. `start` is the key's initial value, which may expire at any time or
    /// never.
    pub fn run(
        items: &'a [Item<'a>],
        start: Option<&[u8]>,
        clock: Clock,
        steps_max: u64,
    ) -> (Verdict, u64) {
        let mut search = Self::new(items, clock, None);
        let start = search.model.start(start);
        (search.search(start, steps_max), search.steps)
    }

    /// Returns whether an incomplete search finds an order, for a key that starts absent.
    pub fn finds_likely_order(items: &'a [Item<'a>], clock: Clock, steps_max: u64) -> bool {
        [1, 2, 3, 5, usize::MAX].into_iter().any(|chain_max| {
            let mut search = Self::new(items, clock, Some(Shortcuts::new(items, chain_max)));
            matches!(search.search(None, steps_max), Verdict::Linearizable)
        })
    }

    fn new(items: &'a [Item<'a>], clock: Clock, shortcuts: Option<Shortcuts>) -> Self {
        let is_timed = items.iter().any(is_timed);
        Self {
            shortcuts,
            items,
            model: Model::new(clock),
            timeline: Timeline::new(items),
            unknown: unknown(items),
            taken: vec![false; items.len()],
            is_timed,
            demands: Demands::new(items, is_timed),
            set: 0,
            nodes: Vec::new(),
            moves: Vec::new(),
            seen: HashSet::default(),
            longest: Vec::new(),
            left: None,
            steps: 0,
            candidates: Vec::new(),
            next: Vec::new(),
            without: Vec::new(),
            before: Vec::new(),
        }
    }

    /// Returns an operation's part in the fingerprint of the taken operations.
    fn fingerprint(&self, place: usize) -> u128 {
        let is_ignored = self.shortcuts.as_ref().is_some_and(|it| it.is_unobserved[place]);
        if is_ignored { 0 } else { of_place(place) }
    }

    fn search(&mut self, start: State, steps_max: u64) -> Verdict {
        self.enter(NONE, start, Moment { now: 0, until: 0, version: 0 }, None);
        while let Some(node) = self.nodes.last_mut() {
            if self.timeline.is_empty() {
                return Verdict::Linearizable;
            }
            if self.steps > steps_max {
                return Verdict::Undecided;
            }
            if self.moves.len() > node.moves {
                let (place, state) = self.moves.pop().expect("there are more than before");
                self.take(place, state);
            } else if !node.has_guesses {
                node.has_guesses = true;
                self.add_guesses();
            } else {
                self.leave();
            }
        }
        let left = self.left.map(|stored| self.model.value(stored).to_vec());
        Verdict::Violation { longest: std::mem::take(&mut self.longest), left }
    }

    /// Takes an operation, unless the resulting node has already been visited.
    fn take(&mut self, place: usize, state: State) {
        let item = &self.items[place];
        let node = self.nodes.last().expect("a move belongs to a node");
        let moment = node.moment.at(item, 0).after(item);
        let guess =
            item.done.is_none().then_some(Guess { place, state: node.state, moment: node.moment });
        let set = self.set ^ self.fingerprint(place);
        let free = mix_state(set, state);
        let bound = match guess {
            None => free,
            Some(guess) => mix_state(mix(free, guess.place as u64 + 1), guess.state),
        };
        // A guess restricts the next move, so a visit of the same state without that restriction
        // covers this one.
        if self.seen.contains(&free) || !self.seen.insert(bound) {
            return;
        }
        self.set = set;
        self.taken[place] = true;
        self.timeline.take(place);
        self.enter(place, state, moment, guess);
    }

    fn enter(&mut self, place: usize, state: State, moment: Moment, guess: Option<Guess>) {
        let moves = self.moves.len();
        self.nodes.push(Node { place, state, moment, guess, moves, has_guesses: false });
        let mut candidates = std::mem::take(&mut self.candidates);
        let until = self.find_candidates(&mut candidates);
        // The one called first is tried first, so it goes onto the stack last.
        for place in candidates.iter().rev() {
            if self.add_moves(*place, until) {
                break;
            }
        }
        self.candidates = candidates;
    }

    /// Lists the answered operations that may come next, and returns the earliest remaining return.
    fn find_candidates(&self, places: &mut Vec<usize>) -> Event {
        let until = self.timeline.candidates(places);
        if let Some(shortcuts) = &self.shortcuts {
            places.retain(|place| !shortcuts.is_pipelined[*place] || self.taken[place - 1]);
        }
        until
    }

    /// Backtracks: undoes the operation that was taken last.
    fn leave(&mut self) {
        if self.nodes.len() > self.longest.len() + 1 {
            self.longest = self.nodes[1..].iter().map(|node| node.place).collect();
            self.left = self.nodes.last().expect("there is one").state;
        }
        let node = self.nodes.pop().expect("there is one");
        if node.place != NONE {
            self.timeline.put_back(node.place);
            self.taken[node.place] = false;
            self.set ^= self.fingerprint(node.place);
        }
    }

    /// Adds the operations of unknown outcome that may come next.
    fn add_guesses(&mut self) {
        let chain = self.nodes.iter().rev().map_while(|node| node.guess);
        if self.shortcuts.as_ref().is_some_and(|it| chain.count() >= it.chain_max) {
            return;
        }
        let mut candidates = std::mem::take(&mut self.candidates);
        let until = self.find_candidates(&mut candidates);
        let first = self.moves.len();
        for at in 0..self.unknown.len() {
            let (place, same) = self.unknown[at];
            if self.items[place].call > until {
                break;
            }
            if !self.taken[place] && same.is_none_or(|same| self.taken[same]) {
                self.add_moves(place, until);
            }
        }
        let mut kept = first;
        for at in first..self.moves.len() {
            let (place, left) = self.moves[at];
            if !self.is_back(left) && self.may_help(place, left, &candidates, until) {
                self.moves[kept] = self.moves[at];
                kept += 1;
            }
        }
        self.moves.truncate(kept);
        self.candidates = candidates;
    }

    /// Returns whether a guess restores a state from earlier in the current chain of guesses, which
    /// makes the guesses in between redundant.
    fn is_back(&self, left: State) -> bool {
        let chain = self.nodes.iter().rev().map_while(|node| node.guess);
        chain.into_iter().any(|guess| guess.state == left)
    }

    /// Returns whether a guess may help to explain the result of one of the operations in `next`.
    fn may_help(&mut self, place: usize, left: State, next: &[usize], until: Event) -> bool {
        let node = self.nodes.last().expect("there is one");
        let (state, moment) = (node.state, node.moment);
        let guessed = moment.at(&self.items[place], until.time).after(&self.items[place]);
        let guess = Guess { place, state, moment };
        let guesses = self.nodes.iter().rev().map_while(|node| node.guess);
        let chain = Chain::new(guesses.map(|guess| guess.state).chain([state]));
        let mut fitting = Vec::new();
        next.iter().any(|next| {
            self.steps += 1;
            let value = left.map(|stored| self.model.value(stored));
            match self.demands.help(value, chain, *next) {
                Help::Possible => true,
                Help::Impossible => false,
                Help::Ask => {
                    let item = &self.items[*next];
                    self.model.step(left, item, guessed.at(item, until.time), &mut fitting);
                    match &fitting[..] {
                        // The operation does not fit. If only the version can be the cause and no
                        // value expires, it fits no other guessed value either.
                        [] => left.is_none() || self.is_timed || !is_about_version(item),
                        fitting => {
                            fitting.iter().any(|left| !self.is_idle(guess, *next, *left, until))
                        }
                    }
                }
            }
        })
    }

    /// Adds a move for each state to which an operation may lead from the current node. Returns
    /// true if it is a matching read, in which case no other move is needed.
    fn add_moves(&mut self, place: usize, until: Event) -> bool {
        let item = &self.items[place];
        let node = self.nodes.last().expect("there is one");
        let (state, guess, first) = (node.state, node.guess, node.moves);
        let moment = node.moment.at(item, until.time);
        self.steps += 1;
        let mut next = std::mem::take(&mut self.next);
        self.model.step(state, item, moment, &mut next);
        let mut is_enough = false;
        for left in &next {
            if guess.is_some_and(|guess| self.is_idle(guess, place, *left, until)) {
                continue;
            }
            if *left == state && is_read(item) {
                self.moves.truncate(first);
                is_enough = true;
            }
            self.moves.push((place, *left));
            if is_enough {
                break;
            }
        }
        if is_enough {
            self.nodes.last_mut().expect("there is one").has_guesses = true;
        }
        self.next = next;
        is_enough
    }

    /// Returns whether a guess is redundant before this operation: the state `left` is also reached
    /// without the guess, or with the guess after the operation.
    fn is_idle(&mut self, guess: Guess, place: usize, left: State, until: Event) -> bool {
        let item = &self.items[place];
        let moment = guess.moment.at(item, until.time);
        self.steps += 1;
        let mut without = std::mem::take(&mut self.without);
        let mut before = std::mem::take(&mut self.before);
        self.model.step(guess.state, item, moment, &mut without);
        let mut is_idle = without.contains(&left);
        // Swap two guesses in one direction only, or both of their orders would be pruned.
        if !is_idle && (item.done.is_some() || place < guess.place) {
            let guessed = &self.items[guess.place];
            let moment = moment.after(item).at(guessed, until.time);
            for state in &without {
                self.steps += 1;
                self.model.step(*state, guessed, moment, &mut before);
                is_idle |= before.contains(&left);
            }
        }
        self.without = without;
        self.before = before;
        is_idle
    }
}

/// Returns whether an existing value can fail to fit this operation only because of its version.
fn is_about_version(item: &Item<'_>) -> bool {
    !matches!(item.op.condition(), Condition::Value(_) | Condition::Absent)
}

/// Returns whether the operation's reply shows that it changed nothing.
fn is_read(item: &Item<'_>) -> bool {
    match item.reply() {
        Some(Reply::Found { .. }) => *item.op == Op::Get,
        Some(Reply::Refused(_) | Reply::Deleted(false) | Reply::NotANumber) => true,
        _ => false,
    }
}

/// Returns whether the operation sets a deadline.
fn is_timed(item: &Item<'_>) -> bool {
    matches!(item.op, Op::Set { ttl: Some(_), .. })
}

/// Returns the operations of unknown outcome, each with the previous identical one, if any.
fn unknown(items: &[Item<'_>]) -> Vec<(usize, Option<usize>)> {
    let mut unknown: Vec<(usize, Option<usize>)> = Vec::new();
    let mut last = std::collections::HashMap::new();
    for (place, item) in items.iter().enumerate() {
        if item.done.is_some() {
            continue;
        }
        // A deadline depends on the time of the call, so no two writes with a TTL are identical.
        let same = if is_timed(item) { None } else { last.insert(item.op, place) };
        unknown.push((place, same));
    }
    unknown
}

/// Hashes a word, so that consecutive inputs give unrelated outputs.
fn scatter(word: u64) -> u64 {
    SplitMix64::new(word).next_u64()
}

/// Returns an operation's contribution to the fingerprint of a set. With 128 bits and at most a
/// billion sets per search, a collision occurs once in 10^20 searches.
fn of_place(place: usize) -> u128 {
    let place = place as u64;
    u128::from(scatter(place)) << 64 | u128::from(scatter(!place))
}

fn mix(fingerprint: u128, word: u64) -> u128 {
    let (high, low) = ((fingerprint >> 64) as u64, fingerprint as u64);
    let low = scatter(low ^ scatter(word));
    u128::from(scatter(high.wrapping_add(low) ^ word.rotate_left(32))) << 64 | u128::from(low)
}

fn mix_state(fingerprint: u128, state: State) -> u128 {
    let Some(stored) = state else { return mix(fingerprint, 0) };
    let words = [
        u64::from(stored.value) + 1,
        stored.version.map_or(0, |version| version.wrapping_add(1)),
        stored.gone_from,
        stored.gone_by,
    ];
    words.into_iter().fold(fingerprint, mix)
}

/// A hasher that uses the low 64 bits of a fingerprint as they are.
#[derive(Default)]
struct Fingerprint(u64);

impl Hasher for Fingerprint {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = self.0.rotate_left(8) ^ u64::from(*byte);
        }
    }

    fn write_u128(&mut self, fingerprint: u128) {
        self.0 = fingerprint as u64;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

//! The slow log: recent commands whose duration has reached `slowlog-log-slower-than`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use raftkv_storage::keyspace::command::{Flags, Spec};

use super::counter::{Counter, unix_s};

/// The most words of an entry, and the most bytes of a word, as in Redis.
pub(crate) const WORDS_MAX: usize = 32;
const WORD_BYTES_MAX: usize = 128;
/// The most memory of all entries, whatever `slowlog-max-len` is.
const BYTES_MAX: usize = 32 << 20;
/// The start of 2025 in Unix time, from which [`Entry::order_us`] counts.
const ORDER_EPOCH: Duration = Duration::from_hours(482_136);
/// A command's slowest entry gives way to a faster one after this many seconds.
const SLOWEST_REPLACED_S: u64 = 60;
/// Without a newer entry, it is reported for this many seconds.
const SLOWEST_KEPT_S: u64 = 600;
/// Shown in place of a secret.
pub(super) const REDACTED: &[u8] = b"(redacted)";

#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) id: u64,
    pub(crate) unix_s: u64,
    /// The time that orders the entries of different nodes. It exceeds that of all older entries.
    order_us: u64,
    /// See [`SlowLog::number_after`].
    number: OnceLock<u64>,
    pub(crate) duration: Duration,
    pub(crate) words: Vec<Bytes>,
    pub(crate) peer: Bytes,
    pub(crate) client_name: Bytes,
}

impl Entry {
    pub(crate) fn unix_ms(&self) -> u64 {
        (ORDER_EPOCH + Duration::from_micros(self.order_us)).as_millis() as u64
    }

    fn bytes(&self) -> usize {
        let texts = self.words.iter().chain([&self.peer, &self.client_name]);
        size_of::<Self>() + texts.map(|text| size_of::<Bytes>() + text.len()).sum::<usize>()
    }
}

/// A command as the client has sent it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Words<'a> {
    /// The spec of the command or subcommand, which knows its secrets.
    pub(crate) spec: &'a Spec,
    pub(crate) name: &'a [u8],
    pub(crate) args: &'a [&'a [u8]],
}

impl<'a> Words<'a> {
    /// Returns the name and the arguments, with secrets replaced.
    pub(super) fn redacted(self) -> impl Iterator<Item = &'a [u8]> {
        let Self { spec, name, args } = self;
        let shown = move |at| if spec.is_secret(args, at) { REDACTED } else { args[at] };
        std::iter::once(name).chain((0..args.len()).map(shown))
    }
}

/// The newest slow commands.
#[derive(Debug)]
pub(crate) struct SlowLog {
    /// `slowlog-log-slower-than`. A negative value turns the log off.
    threshold_us: AtomicI64,
    /// The entries that have ever been added.
    pub(super) added: Counter,
    log: Mutex<Log>,
}

#[derive(Debug, Default)]
struct Log {
    /// Newest first.
    entries: VecDeque<Arc<Entry>>,
    /// Each command's slowest recent entry. The commands that wait behind a slow script are slow
    /// too, and soon push the script out of `entries`.
    slowest: BTreeMap<&'static str, Arc<Entry>>,
    bytes: usize,
    /// `slowlog-max-len`.
    capacity: usize,
    /// The highest number of an entry that this node has given out, or has seen on another one.
    last_number: u64,
}

impl Log {
    fn trim(&mut self, length: usize) {
        if length == 0 {
            self.slowest.clear();
        }
        while (self.entries.len() > length || self.bytes > BYTES_MAX)
            && let Some(oldest) = self.entries.pop_back()
        {
            self.bytes -= oldest.bytes();
        }
    }
}

impl Default for SlowLog {
    fn default() -> Self {
        let log = Log { capacity: 128, ..Log::default() };
        Self { threshold_us: 10_000.into(), added: Counter::default(), log: Mutex::new(log) }
    }
}

impl SlowLog {
    pub(crate) fn set_threshold_us(&self, us: i64) {
        self.threshold_us.store(us, Relaxed);
    }

    pub(crate) fn set_capacity(&self, capacity: usize) {
        let mut log = self.lock();
        log.capacity = capacity;
        log.trim(capacity);
    }

    pub(crate) fn capacity(&self) -> usize {
        self.lock().capacity
    }

    /// Returns which commands of a batch are to be logged, or `None` if the batch was not slow.
    #[inline]
    pub(crate) fn select<'a>(
        &self,
        duration: Duration,
        specs: impl IntoIterator<Item = &'a Spec>,
    ) -> Option<Selection> {
        let threshold_us = u64::try_from(self.threshold_us.load(Relaxed)).ok()?;
        if duration < Duration::from_micros(threshold_us) {
            return None;
        }
        Some(match duration.as_micros().checked_div(threshold_us.into()) {
            Some(left) => Selection { left, rank: specs.into_iter().map(cost_rank).max()? },
            None => Selection { left: u128::MAX, rank: 0 },
        })
    }

    /// Adds an entry. `words` may stop after [`WORDS_MAX`] of the command's `count`
    /// words.
    pub(crate) fn add(
        &self,
        words: Words<'_>,
        count: usize,
        duration: Duration,
        peer: &str,
        client_name: &str,
    ) {
        let command = words.spec.name;
        let kept = if count > WORDS_MAX { WORDS_MAX - 1 } else { count };
        let mut words: Vec<Bytes> = words.redacted().take(kept).map(shorten).collect();
        if kept < count {
            words.push(format!("... ({} more arguments)", count - kept).into());
        }
        let [peer, client_name] = [peer, client_name].map(|text| Bytes::from(text.to_owned()));
        let now = SystemTime::now();
        let now_us = now.duration_since(UNIX_EPOCH + ORDER_EPOCH).unwrap_or_default().as_micros();
        let log = &mut *self.lock();
        let order_us = log.entries.front().map_or(0, |last| last.order_us + 1).max(now_us as u64);
        let (id, unix_s) = (self.added.total(), unix_s(now));
        let number = OnceLock::new();
        let entry = Entry { id, unix_s, order_us, number, duration, words, peer, client_name };
        let entry = Arc::new(entry);
        self.added.add(1);
        log.bytes += entry.bytes();
        let gives_way =
            |old: &Arc<Entry>| old.duration < duration || old.unix_s + SLOWEST_REPLACED_S < unix_s;
        if log.slowest.get(command).is_none_or(gives_way) {
            log.slowest.insert(command, Arc::clone(&entry));
        }
        log.entries.push_front(entry);
        log.trim(log.capacity);
    }

    /// Returns up to `count` entries, and each command's slowest recent one, oldest first.
    pub(crate) fn newest_and_slowest(&self, count: usize) -> Vec<Arc<Entry>> {
        let (log, now_s) = (self.lock(), unix_s(SystemTime::now()));
        let slowest = log.slowest.values().filter(|it| now_s <= it.unix_s + SLOWEST_KEPT_S);
        let mut entries = Vec::from_iter(log.entries.iter().take(count).chain(slowest).cloned());
        entries.sort_by_key(|entry| entry.id);
        entries.dedup_by_key(|entry| entry.id);
        entries
    }

    /// Returns up to `count` entries, newest first.
    pub(crate) fn newest(&self, count: usize) -> Vec<Arc<Entry>> {
        self.lock().entries.iter().take(count).cloned().collect()
    }

    /// Returns up to `count` entries with their numbers in the cluster's merged log, newest first.
    ///
    /// An entry gets its number at the first call after it was added. The number is its time in
    /// microseconds, but above `floor` and above all earlier numbers, as in a hybrid logical clock.
    pub(crate) fn number_after(&self, floor: u64, count: usize) -> Vec<(u64, Arc<Entry>)> {
        let Log { entries, last_number, .. } = &mut *self.lock();
        *last_number = floor.max(*last_number);
        let new = entries.iter().take_while(|entry| entry.number.get().is_none()).count();
        for entry in entries.range(..new).rev() {
            *last_number = *entry.number.get_or_init(|| entry.order_us.max(*last_number + 1));
        }
        let numbered = entries.iter().filter_map(|it| Some((*it.number.get()?, Arc::clone(it))));
        numbered.take(count).collect()
    }

    /// Returns the highest number that this node knows, after it has learned of `seen`.
    pub(crate) fn last_number(&self, seen: u64) -> u64 {
        let mut log = self.lock();
        log.last_number = seen.max(log.last_number);
        log.last_number
    }

    pub(crate) fn len(&self) -> usize {
        self.lock().entries.len()
    }

    pub(crate) fn clear(&self) {
        self.lock().trim(0);
    }

    fn lock(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Picks the commands of a slow batch that get an entry.
///
/// They share one duration, so one slow sync would fill the log with a pipeline. A batch therefore
/// gets one entry per multiple of the threshold, for the kind of command that is most likely to be
/// the cause. With a threshold of zero, every command is logged.
#[derive(Debug)]
pub(crate) struct Selection {
    left: u128,
    rank: u8,
}

impl Selection {
    /// Returns whether the next command of the batch gets an entry.
    pub(crate) fn takes(&mut self, spec: &Spec) -> bool {
        let is_taken = self.left > 0
            && cost_rank(spec) >= self.rank
            && !spec.flags.contains(Flags::SKIP_SLOWLOG);
        self.left -= u128::from(is_taken);
        is_taken
    }
}

/// Ranks scripts above commands whose time depends on the data, and those above the rest.
fn cost_rank(spec: &Spec) -> u8 {
    if spec.is_scripting() {
        2
    } else {
        u8::from(spec.is_heavy() || spec.is_alone() || spec.may_walk())
    }
}

fn shorten(word: &[u8]) -> Bytes {
    match word.split_at_checked(WORD_BYTES_MAX) {
        Some((kept, rest @ [_, ..])) => {
            [kept, format!("... ({} more bytes)", rest.len()).as_bytes()].concat().into()
        }
        _ => Bytes::copy_from_slice(word),
    }
}

#[cfg(test)]
mod tests {
    use raftkv_storage::keyspace::command::lookup;

    use super::*;

    fn selected(threshold_us: i64, duration_us: u64, names: &str) -> String {
        let log = SlowLog::default();
        log.set_threshold_us(threshold_us);
        let specs = names.split(' ').map(|name| lookup(name.as_bytes()).unwrap());
        let selection = log.select(Duration::from_micros(duration_us), specs.clone());
        let Some(mut selection) = selection else { return String::new() };
        specs
            .filter(|spec| selection.takes(spec))
            .map(|spec| spec.name)
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn slow_batch_logs_its_likely_cause_once_per_threshold() {
        assert_eq!(selected(100, 99, "set"), "");
        assert_eq!(selected(100, 100, "set get del"), "set");
        assert_eq!(selected(100, 299, "set get del"), "set get");
        assert_eq!(selected(100, 900, "get lrange get"), "lrange");
        assert_eq!(selected(100, 900, "set eval lrange"), "eval");
        assert_eq!(selected(0, 0, "set eval exec"), "set eval");
        assert_eq!(selected(-1, 900, "set"), "");
    }

    #[test]
    fn memory_is_bounded_whatever_the_length_limit() {
        let log = SlowLog::default();
        log.set_capacity(usize::MAX);
        let args = [&[0; WORD_BYTES_MAX][..]; WORDS_MAX - 1];
        let words = Words { spec: lookup(b"del").unwrap(), name: b"del", args: &args };
        (0..10_000).for_each(|_| log.add(words, WORDS_MAX, Duration::ZERO, "", ""));
        assert!((1_000..BYTES_MAX / 4_096).contains(&log.len()), "{}", log.len());
        assert_eq!(log.newest(1)[0].id, 9_999);
    }
}

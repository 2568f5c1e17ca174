//! Who asks for something again as soon as it is answered.

use std::time::Duration;

use raftkv_frontends::ClientId;
use rustc_hash::FxHashMap;
use tokio::time::Instant;

/// How soon a client is back that asks in a loop: within twice the time that it has waited, which
/// shows how fast the machine is, or at least within this time. To wait for whoever is slower would
/// cost the others more than company is worth, and a read is the sooner done.
const PROMPT_WRITER: Duration = Duration::from_millis(3);
const PROMPT_READER: Duration = Duration::from_micros(300);
/// Who has not come back after this time has gone, however long it has waited.
const LATE: Duration = Duration::from_millis(50);
/// How often in a row a regular has been back so soon. Who turns out to be slower is not waited for
/// again until then.
const REGULAR_RETURNS: u32 = 8;

/// Clients that are expected back.
#[derive(Debug, Default)]
pub(super) struct Regulars {
    /// Who was answered lately, and has asked for nothing since.
    away: FxHashMap<ClientId, Away>,
    /// How many regulars are among them, who had written, and who had only read.
    writers: usize,
    readers: usize,
    /// How long the write took that was answered last.
    took: Duration,
    /// When that was.
    write_answered: Option<Instant>,
}

#[derive(Debug)]
struct Away {
    client: Client,
    since: Instant,
    /// When it is late.
    until: Instant,
}

/// A client that may be a regular.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Client {
    /// `None` for control requests, such as a status query.
    id: Option<ClientId>,
    /// Whether what it asks for now is for an entry of the log.
    writes: bool,
    /// How often in a row it was back at once.
    returns: u32,
}

impl Client {
    /// Records whether the current request appended a log entry.
    pub(crate) fn with_writes(self, writes: bool) -> Self {
        Self { writes, ..self }
    }

    pub(super) fn is_regular(self) -> bool {
        self.returns >= REGULAR_RETURNS
    }
}

impl Regulars {
    /// Returns whether anybody is expected who had written, or only read.
    pub(super) fn are_expected(&self, writers: bool) -> bool {
        let expected = if writers { self.writers } else { self.readers };
        expected > 0
    }

    /// Returns whether anybody who had to wait for an answer has asked for nothing since, and may
    /// soon.
    pub(super) fn is_anybody_away(&self) -> bool {
        !self.away.is_empty()
    }

    /// Returns how long a write takes.
    pub(super) fn write_time(&self) -> Duration {
        self.took
    }

    /// Returns when a write was answered last.
    pub(super) fn write_answered(&self) -> Option<Instant> {
        self.write_answered
    }

    /// A client asks for something.
    pub(super) fn note_request(&mut self, client_id: ClientId, now: Instant) -> Client {
        let away = self.away.remove(&client_id);
        if let Some(away) = &away {
            *self.expected_like(away.client) -= usize::from(away.client.is_regular());
        }
        let away = away.filter(|away| now < away.until);
        let returns = away.map_or(0, |away| away.client.returns.saturating_add(1));
        Client { id: Some(client_id), returns, writes: false }
    }

    /// A client is answered whose request was carried out since `since`.
    pub(super) fn note_answer(&mut self, client: Client, since: Instant, now: Instant) {
        let Some(id) = client.id else { return };
        let took = now - since;
        // Zero is nobody in particular. And who had to wait for no other node, because it reads on
        // a lease or was refused, gains nothing from company.
        if took.is_zero() {
            return;
        }
        if client.writes {
            self.took = took;
            self.write_answered = Some(now);
        }
        let prompt = if client.writes { PROMPT_WRITER } else { PROMPT_READER };
        let until = now + (took * 2).clamp(prompt, LATE);
        *self.expected_like(client) += usize::from(client.is_regular());
        if let Some(before) = self.away.insert(id, Away { client, since: now, until }) {
            *self.expected_like(before.client) -= usize::from(before.client.is_regular());
        }
    }

    fn expected_like(&mut self, client: Client) -> &mut usize {
        if client.writes { &mut self.writers } else { &mut self.readers }
    }

    /// Forgets those who have been away for too long to be regulars.
    pub(super) fn forget_gone(&mut self, now: Instant) {
        self.forget(|away| away.until <= now);
    }

    /// Forgets those who had written, or only read, and have been away for so long: who was
    /// expected in vain is no regular.
    pub(super) fn give_up(&mut self, writers: bool, long: Duration, now: Instant) {
        self.forget(|away| away.client.writes == writers && away.since + long <= now);
    }

    fn forget(&mut self, is_gone: impl Fn(&Away) -> bool) {
        self.away.retain(|_, away| !is_gone(away));
        let regulars = self.away.values().filter(|away| away.client.is_regular());
        self.writers = regulars.clone().filter(|away| away.client.writes).count();
        self.readers = regulars.count() - self.writers;
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::cell::RefCell;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Returns the same id for the same number.
    pub(crate) fn id(number: u64) -> ClientId {
        thread_local!(static IDS: RefCell<FxHashMap<u64, ClientId>> = RefCell::default());
        IDS.with_borrow_mut(|ids| *ids.entry(number).or_insert_with(ClientId::unique))
    }

    /// Has a client write, and be answered after `took`.
    pub(crate) fn serve(regulars: &mut Regulars, client_id: u64, now: Instant, took: Duration) {
        let client = regulars.note_request(id(client_id), now);
        regulars.note_answer(Client { writes: true, ..client }, now, now + took);
    }

    /// Returns regulars by these names, all away since `now`, when what they ask for took so long.
    pub(crate) fn regulars(count: u64, writes: bool, now: Instant, took: Duration) -> Regulars {
        let mut regulars = Regulars::default();
        (1..=count).for_each(|client_id| regulars.add(client_id, writes, now, took));
        regulars
    }

    impl Regulars {
        /// Has somebody become a regular, away since `now`.
        pub(crate) fn add(&mut self, client_id: u64, writes: bool, now: Instant, took: Duration) {
            for _ in 0..=REGULAR_RETURNS {
                let client = Client { writes, ..self.note_request(id(client_id), now - took) };
                self.note_answer(client, now - took, now);
            }
        }
    }

    #[test]
    fn only_who_always_comes_back_at_once_is_expected() {
        let mut now = Instant::now();
        let mut regulars = Regulars::default();
        for expected in [0; REGULAR_RETURNS as usize].into_iter().chain([1, 1]) {
            serve(&mut regulars, 1, now, MS);
            assert_eq!(regulars.writers, expected);
            now += MS;
        }
        serve(&mut regulars, 1, now + PROMPT_WRITER, MS);
        assert_eq!(regulars.writers, 0, "once too late");
    }

    #[test]
    fn who_reads_has_less_time() {
        for (writes, expected) in [(true, true), (false, false)] {
            let mut now = Instant::now();
            let mut regulars = Regulars::default();
            for _ in 0..=REGULAR_RETURNS {
                let client = Client { writes, ..regulars.note_request(id(1), now) };
                regulars.note_answer(client, now, now + PROMPT_READER / 10);
                now += PROMPT_READER * 2;
            }
            assert_eq!(regulars.are_expected(writes), expected);
        }
    }

    #[test]
    fn on_a_slow_machine_clients_have_more_time_but_not_for_ever() {
        let mut now = Instant::now();
        let mut regulars = Regulars::default();
        for expected in [0; REGULAR_RETURNS as usize].into_iter().chain([1, 1]) {
            serve(&mut regulars, 1, now, PROMPT_WRITER * 2);
            assert_eq!(regulars.writers, expected);
            now += PROMPT_WRITER * 5;
        }
        serve(&mut regulars, 1, now, LATE);
        now += LATE * 2;
        regulars.forget_gone(now);
        assert_eq!(regulars.writers, 0);
    }

    #[test]
    fn only_who_was_expected_in_vain_is_forgotten() {
        let now = Instant::now();
        let mut regulars = regulars(2, true, now, MS);
        serve(&mut regulars, 1, now, MS);
        regulars.give_up(false, MS, now + MS * 2);
        assert_eq!(regulars.writers, 2, "they write");
        regulars.give_up(true, MS, now + MS);
        assert_eq!((regulars.writers, regulars.away.len()), (1, 1));
        regulars.give_up(true, MS, now + MS * 2);
        assert!(!regulars.are_expected(true) && regulars.away.is_empty());
    }

    #[test]
    fn nobody_in_particular_is_no_regular_and_neither_is_who_need_not_wait() {
        let now = Instant::now();
        let mut regulars = Regulars::default();
        for _ in 0..=REGULAR_RETURNS {
            regulars.note_answer(Client::default().with_writes(true), now, now + MS);
            serve(&mut regulars, 1, now, Duration::ZERO);
            assert!(!regulars.are_expected(true) && regulars.away.is_empty());
        }
    }
}

//! The batching policy for one kind of request: reads or writes. It reads no clock.

use core::time::Duration;
use std::collections::VecDeque;

use crate::event_loop::Time;

/// The most requests in a batch. It keeps an event-loop iteration short enough for heartbeats.
const BATCH_MAX: usize = 1024;
/// The fewest clients whose batch may overlap with that of the others.
const OVERLAP_MIN: usize = 16;
/// The resolution of the event loop's timer.
const WAIT_MIN: Duration = Duration::from_millis(1);
/// The longest wait for clients to return, and for a batch in flight on a fast disk.
pub(super) const WAIT_MAX: Duration = Duration::from_millis(5);
/// The longest time between two attempts to wait for clients. Under open-loop load, each attempt
/// delays the requests that arrive within [`WAIT_MAX`], which must be far fewer than 1 % of all.
/// In return, closed-loop clients that follow such a load may share fewer syncs for this long.
const BACKOFF_MAX: Duration = WAIT_MAX.saturating_mul(800);

/// Adds a sample to an exponential moving average.
pub(super) fn smooth(average: &mut Duration, sample: Duration) {
    *average = (*average * 7 + sample) / 8;
}

/// The latest batch.
#[derive(Debug)]
struct ReleasedBatch<T> {
    number: u64,
    released_at: T,
    size: usize,
    unanswered: usize,
    /// Whether it has waited for all clients, so that no request should arrive while it runs.
    is_complete: bool,
}

/// Held requests, and the measurements that decide when to release them.
#[derive(Debug)]
pub(super) struct Gate<R, T> {
    /// Each request with the number of its clients.
    held: VecDeque<(R, usize)>,
    clients: usize,
    /// When a client last arrived or was answered.
    active_at: T,
    /// Until then no gap can be long. Comparing two times is cheaper than subtracting them.
    unchecked_until: T,
    /// Whether the held requests are due at once.
    is_urgent: bool,
    may_overlap: bool,
    batch: ReleasedBatch<T>,
    /// The average time from a batch's release to its first reply.
    pub(super) latency: Duration,
    /// The number and the release time of the batch that is being measured.
    sample: Option<(u64, T)>,
    /// The replies that no request has followed yet, and the end of the wait for those requests.
    missing: usize,
    deadline: T,
    /// Whether batches wait for clients. If not, the next attempt is at `retry_at`.
    is_waiting: bool,
    retry_at: T,
    backoff: Duration,
}

impl<R, T: Time> Gate<R, T> {
    pub(super) fn new(now: T) -> Self {
        Self {
            held: VecDeque::new(),
            clients: 0,
            active_at: now,
            unchecked_until: now,
            is_urgent: false,
            may_overlap: false,
            sample: None,
            batch: ReleasedBatch {
                number: 0,
                released_at: now,
                size: 0,
                unanswered: 0,
                is_complete: false,
            },
            latency: Duration::ZERO,
            missing: 0,
            deadline: now,
            is_waiting: false,
            retry_at: now,
            backoff: Duration::ZERO,
        }
    }

    /// Creates a gate that lets many clients form two groups.
    pub(super) fn overlapping(now: T) -> Self {
        Self { may_overlap: true, ..Self::new(now) }
    }

    /// Returns whether nearly half of many clients are held, and need not wait for the others.
    fn has_group(&self) -> bool {
        self.may_overlap
            && self.clients >= OVERLAP_MIN
            && self.clients * 3 >= (self.batch.unanswered + self.missing) * 2
    }

    pub(super) fn push(&mut self, request: R, now: T) {
        if self.held.is_empty() && now > self.deadline {
            self.missing = 0;
        }
        self.held.push_back((request, 0));
        self.add_client(now);
    }

    /// Stops waiting for a client that has returned with a request that is held elsewhere.
    pub(super) fn record_return(&mut self) {
        self.missing = self.missing.saturating_sub(1);
    }

    /// Returns the number of the latest batch, and how many clients it has.
    pub(super) fn latest(&self) -> (u64, usize) {
        (self.batch.number, self.batch.size)
    }

    pub(super) fn mark_urgent(&mut self) {
        self.is_urgent = true;
    }

    pub(super) fn last_mut(&mut self) -> Option<&mut R> {
        self.held.back_mut().map(|(request, _)| request)
    }

    /// Counts one more client of the last request.
    pub(super) fn add_client(&mut self, now: T) {
        self.held.back_mut().expect("a request is held").1 += 1;
        self.clients += 1;
        self.missing = self.missing.saturating_sub(1);
        let ReleasedBatch { size, unanswered, is_complete, .. } = self.batch;
        // Clients that were answered together return together. A long gap therefore indicates an
        // evenly spaced open loop, whose requests must not be held for each other.
        let active_at = std::mem::replace(&mut self.active_at, now);
        let is_long = now > self.unchecked_until && {
            self.unchecked_until = now + WAIT_MIN;
            now - active_at > (self.latency / 2).max(WAIT_MIN)
        };
        let has_idled = self.is_waiting && self.clients > 1 && unanswered == 0 && is_long;
        let has_missed = is_complete && unanswered > 0 && is_many(self.clients, size);
        if has_missed || has_idled {
            self.back_off(now);
        }
    }

    /// Returns when the held requests are due, if there are any. `spacing` is the least time
    /// between two batches that are in flight together.
    pub(super) fn due_at(&self, spacing: Duration) -> Option<T> {
        self.held.front()?;
        let ReleasedBatch { released_at, unanswered, .. } = self.batch;
        Some(match self.is_waiting {
            _ if self.is_urgent || self.clients >= BATCH_MAX || self.has_group() => released_at,
            true if unanswered > 0 => released_at + spacing.max(WAIT_MAX),
            false if unanswered > 0 => released_at + spacing,
            true if self.missing > 0 => self.deadline,
            _ => released_at,
        })
    }

    /// Starts a batch of the held requests. Yields each with its clients and the batch's number.
    pub(super) fn release(&mut self, now: T) -> impl Iterator<Item = ((R, usize), u64)> {
        let (mut count, mut size) = (0, 0);
        let has_waited = self.is_waiting && !self.has_group();
        while let Some((_, clients)) = self.held.get(count).filter(|_| size < BATCH_MAX) {
            (count, size) = (count + 1, size + clients);
        }
        self.clients -= size;
        self.is_urgent &= self.clients > 0;
        if size > 0 {
            if has_waited && (self.batch.unanswered > 0 || is_many(self.missing, size)) {
                self.back_off(now);
            }
            if now >= self.deadline {
                self.missing = 0;
            }
            let (number, is_complete) = (self.batch.number + 1, has_waited && self.is_waiting);
            self.batch =
                ReleasedBatch { number, released_at: now, size, unanswered: size, is_complete };
            self.is_waiting |= now >= self.retry_at;
            self.sample.get_or_insert((number, now));
        }
        self.held.drain(..count).zip(std::iter::repeat(self.batch.number))
    }

    pub(super) fn record_replies(&mut self, number: u64, clients: usize, now: T) {
        // Also drop the sample of an earlier batch: if that was rejected, no reply is recorded.
        if let Some((measured, since)) = self.sample.take_if(|(measured, _)| *measured <= number)
            && measured == number
        {
            smooth(&mut self.latency, now - since);
        }
        let batch = &mut self.batch;
        if number == batch.number {
            batch.unanswered -= clients;
            if batch.unanswered == 0 && batch.is_complete && batch.size > 1 {
                smooth(&mut self.backoff, Duration::ZERO);
            }
        }
        self.missing += clients;
        self.active_at = now;
        self.deadline = now + (self.latency * 2).clamp(WAIT_MIN, WAIT_MAX);
    }

    /// Removes all held requests.
    pub(super) fn clear(&mut self) -> impl Iterator<Item = R> + use<R, T> {
        self.clients = 0;
        std::mem::take(&mut self.held).into_iter().map(|(request, _)| request)
    }

    /// Stops waiting for clients, for twice as long as after the last failed attempt.
    fn back_off(&mut self, now: T) {
        self.backoff = (self.backoff * 2).clamp(WAIT_MIN, BACKOFF_MAX);
        (self.is_waiting, self.batch.is_complete) = (false, false);
        (self.retry_at, self.missing) = (now + self.backoff, 0);
    }
}

/// Returns whether too many requests have missed a batch for the wait to have been useful.
fn is_many(missed: usize, batch_size: usize) -> bool {
    missed > batch_size / 4
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use raftkv_test_support::random::Random;

    use super::*;

    const STEP: Duration = Duration::from_micros(10);
    const STEPS: u32 = 200_000;

    /// A store that answers each batch after a fixed number of steps.
    struct Model {
        latency: u32,
        spacing: u32,
        /// The steps after its reply at which each closed-loop client returns.
        returns: Vec<u32>,
        /// The mean steps between two open-loop requests, which arrive at random.
        gap: Option<u64>,
    }

    impl Model {
        fn run(&self) -> Vec<u32> {
            self.run_for(STEPS)
        }

        /// Returns the sorted latencies of the second half of a run, in steps.
        fn run_for(&self, steps: u32) -> Vec<u32> {
            let start = Duration::ZERO;
            let (mut gate, mut random) = (Gate::new(start), Random(1));
            let mut arrivals: BTreeMap<u32, Vec<Option<usize>>> = BTreeMap::new();
            // Staggered, so that the clients start in different batches.
            (0..self.returns.len())
                .for_each(|at| arrivals.entry(at as u32 * 37).or_default().push(Some(at)));
            let mut running: VecDeque<(u32, (Option<usize>, u32), u64)> = VecDeque::new();
            let mut latencies = Vec::new();
            for step in 0..steps {
                let now = start + STEP * step;
                while let Some((_, (client, sent), batch)) =
                    running.pop_front_if(|(done, ..)| *done == step)
                {
                    gate.record_replies(batch, 1, now);
                    latencies.extend((step > steps / 2).then_some(step - sent));
                    if let Some(at) = client {
                        arrivals.entry(step + self.returns[at]).or_default().push(client);
                    }
                }
                let open = self.gap.filter(|gap| random.one_in(*gap)).map(|_| None);
                for client in arrivals.remove(&step).into_iter().flatten().chain(open) {
                    gate.push((client, step), now);
                }
                if gate.due_at(STEP * self.spacing).is_some_and(|at| at <= now) {
                    running.extend(
                        gate.release(now).map(|((it, _), batch)| (step + self.latency, it, batch)),
                    );
                }
            }
            latencies.sort_unstable();
            latencies
        }
    }

    fn percentile(latencies: &[u32], percent: usize) -> u32 {
        latencies[(latencies.len() - 1) * percent / 100]
    }

    #[test]
    fn closed_loop_clients_come_to_share_one_sync() {
        for clients in [1, 2, 4, 50] {
            let model =
                Model { latency: 400, spacing: 800, returns: (1..=clients).collect(), gap: None };
            assert!(percentile(&model.run(), 100) < 400 + clients, "{clients} clients");
        }
    }

    #[test]
    fn open_loop_requests_wait_only_for_the_batch_in_flight() {
        for gap in [7, 33, 150, 1_000] {
            let latencies =
                Model { latency: 50, spacing: 100, returns: vec![], gap: Some(gap) }.run();
            assert!(percentile(&latencies, 95) <= 100, "a request every {gap} steps");
            assert!(percentile(&latencies, 100) <= 200, "a request every {gap} steps");
        }
    }

    #[test]
    fn attempts_to_wait_delay_too_few_open_loop_requests_to_raise_their_p99() {
        for gap in [20, 200] {
            let model = Model { latency: 250, spacing: 100, returns: vec![], gap: Some(gap) };
            let latencies = model.run_for(10 * STEPS);
            let delayed = latencies.iter().filter(|latency| **latency > 250 + 100).count();
            assert!(delayed * 400 < latencies.len(), "{delayed} of {}", latencies.len());
        }
    }

    /// Each request arrives just after the reply to the previous batch, like a returning client.
    #[test]
    fn evenly_spaced_requests_are_not_held_for_each_other() {
        let (start, interval) = (Duration::ZERO, STEP * 200);
        let (mut gate, mut held) = (Gate::new(start), 0);
        gate.latency = STEP * 190;
        for number in 0..1_000 {
            let now = start + interval * number;
            // After a stall, two requests arrive together.
            (0..if number == 100 { 2 } else { 1 }).for_each(|_| gate.push((), now));
            if gate.due_at(STEP).is_some_and(|at| at > now) {
                held += 1;
                continue;
            }
            let batch: Vec<_> = gate.release(now).collect();
            gate.record_replies(batch[0].1, batch.len(), now + STEP * 190);
        }
        assert!(held < 15, "{held} were held, but the backoff doubles with each");
    }

    #[test]
    fn batches_are_pipelined_over_a_slow_network() {
        let latencies = Model { latency: 3_000, spacing: 30, returns: vec![], gap: Some(11) }.run();
        assert!(percentile(&latencies, 90) <= 3_030);
        assert!(percentile(&latencies, 100) <= 3_500);
    }

    #[test]
    fn slow_clients_do_not_delay_fast_ones() {
        let returns = (0..20).map(|at| if at < 4 { 1 + at } else { 700 + 50 * at }).collect();
        let latencies = Model { latency: 50, spacing: 100, returns, gap: None }.run();
        assert!(percentile(&latencies, 90) <= 105);
    }

    #[test]
    fn only_many_clients_of_an_overlapping_gate_form_two_groups() {
        let now = Duration::ZERO;
        let (plain, overlapping) = (|| Gate::new(now), || Gate::overlapping(now));
        for (mut gate, clients, awaited) in
            [(plain(), 100, 100), (overlapping(), 10, 10), (overlapping(), 100, 40)]
        {
            (0..clients).for_each(|_| gate.push((), now));
            let (_, number) = gate.release(now).last().unwrap();
            gate.record_replies(number, clients, now);
            while gate.due_at(STEP).is_none_or(|at| at > now) {
                gate.push((), now);
            }
            assert_eq!(gate.release(now).count(), awaited);
            assert!(gate.is_waiting);
        }
    }

    #[test]
    fn a_batch_has_a_limit_and_a_lost_reply_a_timeout() {
        let now = Duration::ZERO;
        let mut gate = Gate::new(now);
        (0..=BATCH_MAX).for_each(|_| gate.push((), now));
        assert_eq!(gate.release(now).count(), BATCH_MAX);
        assert_eq!(gate.due_at(STEP), Some(now + WAIT_MAX));
    }
}

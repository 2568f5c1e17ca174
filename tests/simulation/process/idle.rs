//! Idle mode in a simulated process: the node's `Ticker` decides when ticks are delivered.
//!
//! The checks are that a sleep loses no tick, delays no heartbeat by much, and never ends in an
//! election timeout, and that a process which has run all the time never finds a pause. The
//! ticker's clock is scaled, so that its `TICK` is one tick of the plan.

use std::time::Duration;

use raftkv_raft::Role;
use raftkv_replica::Input;
use raftkv_replica::event_loop::{TICK, Ticker};

use super::Process;
use crate::check::violation;
use crate::mechanisms::Case;
use crate::world::{ServerEvent, World};

pub(super) struct Idle {
    ticker: Ticker<Duration>,
    /// The ticker's time and the world's time at the last timer event, and the timer's period.
    timer: (Duration, u64, u64),
    /// The ticker's time when ticks were last delivered.
    ticked_at: Duration,
    /// The ticks since this leader last sent a heartbeat.
    silent_ticks: u32,
    /// Whether an event has arrived since the sleep was planned.
    is_awake: bool,
}

impl Idle {
    pub(super) fn new(now: u64) -> Self {
        Self {
            ticker: Ticker::new(TICK),
            timer: (Duration::ZERO, now, u64::MAX),
            ticked_at: Duration::ZERO,
            silent_ticks: 0,
            is_awake: true,
        }
    }

    fn time(&self, now: u64) -> Duration {
        let (time, since, period) = self.timer;
        time + TICK * u32::try_from((now - since) / period).expect("a short run")
    }

    /// Classifies an event as the node's driver does.
    fn note_event(&mut self, event: &ServerEvent, time: Duration) {
        use ServerEvent as E;
        match event {
            E::Snapshot { .. } | E::SnapshotSent { .. } | E::Unreachable(_) | E::StreamEnded(_) => {
                self.ticker.unsettle(time);
            }
            E::Tick | E::Message(..) | E::Poll { .. } | E::Report { .. } | E::Mark(_) => {}
            E::ToLeader(..) | E::ToFollower(..) | E::Wake | E::Turn => {}
            _ => self.ticker.note_work(),
        }
    }
}

impl Process {
    pub(super) fn note_work(&mut self) {
        self.idle.iter_mut().for_each(|idle| idle.ticker.note_work());
    }
}

impl World {
    /// Handles an event in idle mode: the elapsed ticks come first. A sleeping process ignores its
    /// timer.
    pub(super) fn handle_event_in_idle_mode(&mut self, at: usize, event: ServerEvent) {
        let (period, is_timer) = (self.tick_period(at), matches!(event, ServerEvent::Tick));
        if is_timer {
            self.notify(at, period, ServerEvent::Tick);
        }
        let server = &mut self.servers[at];
        let Some(Process { idle: Some(idle), replica, departures, .. }) = &mut server.process
        else {
            return;
        };
        let (time, (_, timer_at, last_period)) = (idle.time(self.now), idle.timer);
        if is_timer {
            idle.timer = (time, self.now, period);
            let is_due = replica.wake_at_ms().is_some_and(|ms| ms <= server.clock.now_ms(self.now));
            if time < idle.ticker.wake_at() && !is_due {
                return;
            }
        }
        idle.note_event(&event, time);
        let is_report = matches!(event, ServerEvent::Report { .. });
        if !matches!(event, ServerEvent::Turn) {
            if let Some(pause) = idle.ticker.pause(time) {
                if self.now - timer_at <= last_period {
                    violation!("pause", "{} finds a pause of {pause:?} in error", self.names[at]);
                } else if self.plan.mechanisms.detects_pauses {
                    let ticks = (pause.as_micros() / TICK.as_micros()) as u64;
                    departures.unreported_pause = Some(ticks * last_period);
                }
            }
            self.deliver_ticks(at, time);
        }
        self.handle_event(at, if is_timer { ServerEvent::Wake } else { event });
        let Some(Process { idle: Some(idle), replica, .. }) = &mut self.servers[at].process else {
            return;
        };
        if is_report && idle.ticker.is_steady() && !replica.has_healthy_peers() {
            idle.ticker.unsettle(time);
            idle.is_awake = true;
        }
        if idle.is_awake {
            self.turn_soon(at);
        }
    }

    fn deliver_ticks(&mut self, at: usize, time: Duration) {
        let (name, server) = (self.names[at], &mut self.servers[at]);
        let is_hung = server.process.as_ref().is_some_and(|process| process.is_hung(self.now));
        let Some(Process { idle: Some(idle), replica, .. }) = &mut server.process else { return };
        let was_asleep = !std::mem::replace(&mut idle.is_awake, true);
        let is_on_time = time <= idle.ticker.wake_at();
        let ticks @ 1.. = idle.ticker.take_ticks(time) else { return };
        let elapsed = time - std::mem::replace(&mut idle.ticked_at, time);
        if is_on_time && TICK * ticks != elapsed {
            violation!("idle mode", "{name} counts {ticks} ticks in a sleep of {elapsed:?}");
        }
        idle.silent_ticks += ticks;
        let needs_housekeeping = idle.ticker.take_housekeeping(time) || is_hung;
        replica.handle(Input::Clocks(
            server.clock.now_ms(self.now),
            server.clock.monotonic_us(self.now),
        ));
        let was_follower = replica.raft().role() == Role::Follower;
        for tick in 1..=ticks {
            self.report_pause(at);
            self.tick_replica(at, needs_housekeeping && tick == ticks);
        }
        let Some(Process { idle: Some(idle), replica, .. }) = &mut self.servers[at].process else {
            return;
        };
        if ticks > 1 && was_asleep && was_follower && replica.raft().role() != Role::Follower {
            violation!(
                "idle mode",
                "{name} campaigns after {ticks} ticks without reading messages"
            );
        }
        let is_healthy = || {
            let health = replica.health();
            health.alarms.is_empty() && health.readiness.is_none_or(|it| it.not_ready.is_none())
        };
        // The health check is costly, and has no effect before the node would become steady.
        if needs_housekeeping
            && (!replica.has_healthy_peers() || idle.ticker.is_steady() && !is_healthy())
        {
            idle.ticker.unsettle(time);
        }
        if ticks > 1 {
            self.count(Case::Sleep);
        }
        self.tick_background(at);
    }

    /// Plans the next sleep, after a turn.
    pub(super) fn plan_sleep(&mut self, at: usize, has_sent_heartbeat: bool) {
        let Some(process) = &mut self.servers[at].process else { return };
        if process.requests.has_waiting() || process.requests.router.is_backing_off() {
            process.note_work();
        }
        let Process { idle: Some(idle), replica, .. } = process else { return };
        idle.ticker.end_iteration(replica, idle.time(self.now));
        idle.is_awake = false;
        let raft = replica.raft();
        if has_sent_heartbeat
            || raft.role() != Role::Leader
            || raft.configuration().voters.len() == 1
        {
            idle.silent_ticks = 0;
        }
        // One lost heartbeat must not cause an election.
        let silence = TICK * idle.silent_ticks + (idle.ticker.wake_at() - idle.ticked_at);
        if raft.role() == Role::Leader
            && !idle.ticker.is_busy()
            && 2 * silence >= TICK * raft.options().election_ticks.start
        {
            violation!("idle mode", "{} plans {silence:?} between heartbeats", self.names[at]);
        }
        if has_sent_heartbeat && idle.ticker.is_quiet() {
            self.count(Case::QuietHeartbeat);
        }
    }
}

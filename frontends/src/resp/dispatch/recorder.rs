//! Records a connection's commands in the statistics and the slow log, and shows them to monitors.

use std::time::Duration;

use raftkv_storage::keyspace::DbIndex;
use raftkv_storage::keyspace::command::Spec;
use raftkv_storage::keyspace::waits::Call;

use super::context::ClientContext;
use super::reparse::reparse;
use crate::services::metrics::activity::{KEYS_MAX, KeyUse, Source};
use crate::services::metrics::commands::{CallStatus, Timing};
use crate::services::metrics::slowlog::{WORDS_MAX, Words};

/// One call of the store.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Submitted {
    pub(super) duration: Duration,
    /// Whether it has succeeded, and had no writes.
    pub(super) is_read: bool,
    /// The number of commands that share the duration, if they are not all recorded together.
    pub(super) commands: usize,
    /// Whether the slow log has been offered this call already.
    pub(super) is_repeat: bool,
}

impl Submitted {
    /// Returns the timing of each of `count` commands that are recorded together.
    pub(super) fn timing(self, count: usize) -> Timing {
        Timing::new(self.duration, count.max(self.commands))
    }
}

/// A command of a pipeline that has its result.
#[derive(Clone, Copy, Debug)]
pub(super) struct Finished<'a> {
    /// The command or subcommand.
    pub(super) spec: &'static Spec,
    pub(super) status: CallStatus,
    pub(super) db: DbIndex,
    /// The input from the start of its request.
    pub(super) request: &'a [u8],
}

/// A command that monitors are to see later.
#[derive(Debug)]
pub(super) struct HeldLine {
    db: DbIndex,
    /// Its arguments begin with the command's name.
    call: Call,
}

impl HeldLine {
    /// `spec` is that of the command or subcommand.
    pub(super) fn new(db: DbIndex, spec: &'static Spec, words: &[&[u8]]) -> Self {
        Self { db, call: Call::new(spec, words) }
    }

    #[cold]
    pub(super) fn show(&self, recorder: Recorder<'_>) {
        let words = self.call.args();
        recorder.show(self.db, Words { spec: self.call.spec, name: words[0], args: &words[1..] });
    }
}

/// One connection's access to the metrics.
#[derive(Clone, Copy)]
pub(super) struct Recorder<'a>(pub(super) ClientContext<'a>);

impl Recorder<'_> {
    /// Shows a command to the MONITOR clients.
    #[inline]
    pub(super) fn show(self, db: DbIndex, words: Words<'_>) {
        let ClientContext { shared, client } = self.0;
        shared.metrics.monitors.show(db, &client.peer, words);
    }

    /// Counts a command that was refused before it ran.
    pub(super) fn reject(self, spec: &Spec) {
        self.0.shared.metrics.commands.record(spec, CallStatus::Rejected, 1, Timing::default());
    }

    /// Records a command that has run on its own.
    pub(super) fn record(
        self,
        db: DbIndex,
        words: Words<'_>,
        status: CallStatus,
        duration: Duration,
    ) {
        let duration = if words.spec.waits() { Duration::ZERO } else { duration };
        // Otherwise an agent that polls a distant or hung member's slow log would fill this one.
        let peer_wait = self.0.client.take_peer_wait();
        let duration = peer_wait.map_or(duration, |wait| duration.saturating_sub(wait));
        self.record_shared(db, words, status, Submitted { duration, ..Submitted::default() });
    }

    /// Records a command whose call of the store may have served others too.
    pub(super) fn record_shared(
        self,
        db: DbIndex,
        words: Words<'_>,
        status: CallStatus,
        submitted: Submitted,
    ) {
        let (metrics, spec, duration) = (&self.0.shared.metrics, words.spec, submitted.duration);
        metrics.commands.record(spec, status, 1, submitted.timing(1));
        if status == CallStatus::Rejected {
            return;
        }
        metrics.record_commands(duration, 1, false);
        if metrics.activity.is_on() {
            self.record_activity(db, words, submitted.timing(1));
        }
        let slow = metrics.slowlog.select(duration, [spec]).filter(|_| !submitted.is_repeat);
        if slow.is_some_and(|mut slow| slow.takes(spec)) {
            self.log_slow(words, words.args.len() + 1, duration);
        }
    }

    /// Records the `count` commands of a batch. Equal neighbours are added in one step.
    pub(super) fn record_batch<'c>(
        self,
        submitted @ Submitted { duration, is_read, .. }: Submitted,
        count: usize,
        commands: impl Iterator<Item = Finished<'c>> + Clone,
    ) {
        let metrics = &self.0.shared.metrics;
        let (timing, mut executed) = (submitted.timing(count), 0);
        let mut record = |(spec, status, calls)| {
            metrics.commands.record(spec, status, calls, timing);
            executed += if status == CallStatus::Rejected { 0 } else { calls };
        };
        let mut run: Option<(&Spec, CallStatus, u64)> = None;
        for Finished { spec, status, .. } in commands.clone() {
            match &mut run {
                Some(run) if std::ptr::eq(run.0, spec) && run.1 == status => run.2 += 1,
                _ => run.replace((spec, status, 1)).into_iter().for_each(&mut record),
            }
        }
        run.into_iter().for_each(record);
        if executed == 0 {
            return;
        }
        metrics.record_commands(duration, executed, is_read);
        if metrics.activity.is_on() {
            commands.clone().for_each(|command| self.record_request_activity(command, timing));
        }
        if let Some(mut slow) = metrics.slowlog.select(duration, commands.clone().map(|it| it.spec))
        {
            for command in commands.filter(|command| slow.takes(command.spec)) {
                self.log_slow_request(command, duration);
            }
        }
    }

    /// Passes a command that has run to the activity recorder.
    #[cold]
    pub(super) fn record_activity(self, db: DbIndex, words: Words<'_>, timing: Timing) {
        let (ClientContext { shared, client }, Words { spec, args, .. }) = (self.0, words);
        // The time of EXEC is that of its commands, which are recorded too.
        let time = if spec.ends_transaction() { Duration::ZERO } else { timing.share() };
        let may_write = spec.is_write() || spec.is_scripting();
        let keys = spec.flagged_keys(args).filter(|(_, flags)| *flags != "not_key");
        let keys = keys.filter_map(|(at, flags)| {
            Some(KeyUse { name: args.get(at)?, is_write: may_write && !flags.contains("RO") })
        });
        shared.metrics.activity.record_keys(db, keys, time);
        let info = client.info();
        let source = Source {
            id: if info.is_direct { 0 } else { client.id },
            address: &client.peer,
            name: &info.name,
            user: info.user(),
            library: [&info.library, &info.library_version],
        };
        shared.metrics.activity.record_command(source, spec.name, time);
    }

    #[cold]
    fn record_request_activity(self, command: Finished<'_>, timing: Timing) {
        let Finished { spec, status, db, request } = command;
        if status != CallStatus::Rejected {
            reparse(request, KEYS_MAX, |words, _| {
                if let Some((name, args)) = words.split_first() {
                    self.record_activity(db, Words { spec, name, args }, timing);
                }
            });
        }
    }

    /// Adds an entry to the slow log. `count` is the number of words that the client has sent.
    pub(super) fn log_slow(self, words: Words<'_>, count: usize, duration: Duration) {
        let ClientContext { shared, client } = self.0;
        let name = client.info().name.clone();
        shared.metrics.slowlog.add(words, count, duration, &client.peer, &name);
    }

    #[cold]
    fn log_slow_request(self, Finished { spec, request, .. }: Finished<'_>, duration: Duration) {
        reparse(request, WORDS_MAX, |words, count| {
            if let Some((name, args)) = words.split_first() {
                self.log_slow(Words { spec, name, args }, count, duration);
            }
        });
    }
}

//! The script thread: runs the replica's script jobs, so that Lua never blocks the event loop.
//!
//! The thread starts with the first job. It is never joined: a job has no effect until the event
//! loop logs its result, so the process may exit while one runs.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raftkv_frontends::Alarm;
use raftkv_frontends::script_monitor::{ScriptIdentity, ScriptKind};
use raftkv_lua as lua;
use raftkv_replica::{Input, Replica, ScriptWork, ScriptsDone};
use raftkv_storage::keyspace::command::{Spec, Supervisor};
use raftkv_storage::keyspace::script::{Aborted, Host, Interpreter};
use raftkv_storage::keyspace::{Reply, panics};
use raftkv_support::task;
use raftkv_support::vital::{Vital, in_scope};
use tokio::runtime;
use tokio::sync::{mpsc, oneshot};
use tracing::{error, warn};

use crate::shared::NodeShared;

/// A job starts no further script after its time slice, because other writes wait for it.
const TIME_SLICE_MIN: Duration = Duration::from_millis(5);
const TIME_SLICE_MAX: Duration = Duration::from_millis(25);
/// Each job costs a Raft round trip, so a time slice lasts this many times the gap between jobs.
const PAUSES_PER_SLICE: u32 = 8;
/// How long a script waits for a session command, such as INFO.
const SESSION_CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a script may take to stop after its time limit or a kill, before its job is abandoned.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The run time of a job at which the alarm `long_script` is raised. It is below the default time
/// limit, so that a script that is aborted each time is named too.
const ALARM_DELAY: Duration = Duration::from_secs(3);

/// The event loop's end of the script thread.
#[derive(Debug)]
pub(super) struct ScriptThread {
    shared: Arc<NodeShared>,
    channels: Option<Channels>,
    /// When the thread got its job, if it has one. The replica may have abandoned it.
    busy_since: Option<Instant>,
    /// When the running script was first seen to be killed or over its time limit.
    stopping_since: Option<Instant>,
}

/// Unbounded, because there is at most one job.
#[derive(Debug)]
struct Channels {
    jobs: mpsc::UnboundedSender<Box<ScriptWork>>,
    results: mpsc::UnboundedReceiver<ScriptsDone>,
}

impl ScriptThread {
    pub(super) fn new(shared: Arc<NodeShared>, replica: &mut Replica) -> Self {
        replica.set_script_control(Arc::new(lua::Control::new(Arc::clone(&shared.script_monitor))));
        Self { shared, channels: None, busy_since: None, stopping_since: None }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.busy_since.is_none()
    }

    /// Starts a job on the idle thread. Fails if the thread cannot be created.
    pub(super) fn start_job(&mut self, job: Box<ScriptWork>) -> io::Result<()> {
        let channels = match &self.channels {
            Some(channels) => channels,
            None => self.channels.insert(spawn(Arc::clone(&self.shared))?),
        };
        // The thread ends early only together with the node.
        let _ = channels.jobs.send(job);
        self.busy_since = Some(Instant::now());
        Ok(())
    }

    /// Waits for a job to end. Returns `None` if there is none. Cancel-safe.
    pub(super) async fn next_done(&mut self) -> Option<ScriptsDone> {
        let done =
            self.channels.as_mut().filter(|_| self.busy_since.is_some())?.results.recv().await?;
        (self.busy_since, self.stopping_since) = (None, None);
        Some(done)
    }

    /// Returns an alarm that names the running script, once writes have waited for some seconds.
    pub(super) fn alarm(&self) -> Option<Alarm> {
        let waited = self.busy_since?.elapsed();
        let monitor = (waited >= ALARM_DELAY).then_some(&self.shared.script_monitor)?;
        let (kind, ScriptIdentity { name, client, .. }) =
            (monitor.running()?.kind, monitor.identity());
        let message = format!(
            "all writes have waited {} s for {} {} of client {}; to stop it and discard its \
             writes, run '{}'",
            waited.as_secs(),
            if kind == ScriptKind::Eval { "script" } else { "function" },
            name.escape_ascii(),
            client.as_deref().unwrap_or("(unknown)").escape_debug(),
            kind.kill_command(),
        );
        Some(Alarm::new("long_script", None, message))
    }

    /// Kills a script whose result will be discarded, and abandons the job of one that does not
    /// stop. A single command cannot be interrupted, and must not hold up all other writes.
    /// Also publishes how much longer requests may wait for a long script.
    pub(super) fn supervise(&mut self, replica: &mut Replica) {
        self.shared.set_script_delay_ms(replica.script_delay_ms());
        let monitor = &self.shared.script_monitor;
        let Some(script) = self.busy_since.and_then(|_| monitor.running()) else { return };
        let deadline = monitor.time_limit().deadline(script.started, monitor.last_progress());
        let is_overdue = Instant::now() > deadline;
        if !replica.is_running_scripts() {
            monitor.kill(script.kind);
        } else if !is_overdue && !monitor.is_killed() {
            self.stopping_since = None;
        } else if self.stopping_since.get_or_insert_with(Instant::now).elapsed() > STOP_TIMEOUT {
            warn!("a script is stuck in a slow command; discarding its writes");
            replica.handle(Input::ScriptsAbandoned);
        }
    }
}

impl Drop for ScriptThread {
    fn drop(&mut self) {
        if let Some(script) = self.shared.script_monitor.running() {
            self.shared.script_monitor.kill(script.kind);
        }
    }
}

fn spawn(shared: Arc<NodeShared>) -> io::Result<Channels> {
    let (jobs, mut queued) = mpsc::unbounded_channel::<Box<ScriptWork>>();
    let (finished, results) = mpsc::unbounded_channel();
    let runtime = runtime::Handle::current();
    std::thread::Builder::new().name("scripts".into()).stack_size(lua::STACK_BYTES).spawn(
        in_scope(move || {
            let _vital = Vital("scripts");
            let mut engine = GuardedEngine::new(shared, runtime);
            let (mut slice, mut yielded_at) = (TIME_SLICE_MIN, None::<Instant>);
            while let Some(job) = queued.blocking_recv() {
                let start = Instant::now();
                if let Some(at) = yielded_at {
                    slice = ((start - at) * PAUSES_PER_SLICE).clamp(TIME_SLICE_MIN, TIME_SLICE_MAX);
                }
                let done = job.run(&mut engine, |_, _| start.elapsed() >= slice);
                yielded_at = done.has_yielded().then(Instant::now);
                if finished.send(done).is_err() {
                    return;
                }
            }
        }),
    )?;
    Ok(Channels { jobs, results })
}

/// A Lua engine in which a panic aborts only the script. If it ended the process, a forwarding
/// node's retries would end each new leader too.
struct GuardedEngine {
    engine: lua::Engine,
    stopwatch: Arc<Stopwatch>,
    shared: Arc<NodeShared>,
    runtime: runtime::Handle,
}

impl GuardedEngine {
    fn new(shared: Arc<NodeShared>, runtime: runtime::Handle) -> Self {
        let session_call: lua::SessionCall = {
            let (shared, runtime) = (Arc::clone(&shared), runtime.clone());
            Box::new(move |spec, args| {
                call_session(&shared, &runtime, spec, args)
                    .unwrap_or_else(|| Reply::error(lua::SESSION_CALL_TIMED_OUT))
            })
        };
        let engine = lua::Engine::new(&shared.services(), session_call);
        Self { engine, stopwatch: Stopwatch(Instant::now()).into(), shared, runtime }
    }
}

impl Interpreter for GuardedEngine {
    fn begin_request(&mut self) {
        self.engine.begin_request();
    }

    fn is_request_overdue(&self) -> bool {
        self.engine.is_request_overdue()
    }

    fn supervisor(&self) -> Option<Arc<dyn Supervisor>> {
        Some(self.stopwatch.clone())
    }

    fn execute(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        host: &mut Host<'_>,
    ) -> Result<Reply, Aborted> {
        // After a panic, the engine is replaced and the host's fork is discarded.
        panics::catch(|| self.engine.execute(spec, args, host)).unwrap_or_else(|panic| {
            panic.report(spec.name);
            error!("the script engine panicked; aborting the script");
            self.shared.script_monitor.end();
            *self = Self::new(Arc::clone(&self.shared), self.runtime.clone());
            self.engine.begin_request();
            Err(Aborted(panics::NOT_EXECUTED))
        })
    }
}

/// Enforces the TIMEOUT of searches in scripts and transactions, for which other writes wait.
#[derive(Debug)]
struct Stopwatch(Instant);

impl Supervisor for Stopwatch {
    fn now_ms(&self) -> u64 {
        self.0.elapsed().as_millis() as u64
    }
}

/// Runs a session command on the runtime and blocks until it ends, times out or the node stops.
fn call_session(
    shared: &NodeShared,
    runtime: &runtime::Handle,
    spec: &'static Spec,
    args: &[&[u8]],
) -> Option<Reply> {
    let calls = Arc::clone(shared.session_calls.get()?);
    let args = args.iter().map(|arg| arg.to_vec()).collect();
    let (sender, reply) = oneshot::channel();
    task::spawn_on(runtime, async move {
        let _ =
            sender.send(tokio::time::timeout(SESSION_CALL_TIMEOUT, calls.call(spec, args)).await);
    });
    reply.blocking_recv().ok()?.ok()
}

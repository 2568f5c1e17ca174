//! Non-blocking logging to standard error.
//!
//! The reader of standard error may stall or exit, and a leader that waited for it would lose its
//! leadership. So a background thread writes the lines, and they are dropped when its bounded queue
//! is full. The queue is flushed before a panic message and before the process exits. Only a fatal
//! signal or an abort skips that.
//!
//! If standard error is systemd's journal, each line begins with its priority, as in `<3>`. The
//! journal removes that prefix, and `journalctl --priority` filters by it.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::Duration;

use raftkv_config::{ConfigError, LogFormat, invalid};
use raftkv_node::console::recent_log;
use raftkv_support::vital;
use tracing::{Level, Metadata};
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::prelude::*;

const QUEUED_LINES_MAX: usize = 4096;
/// How long a flush waits for a stalled reader.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(250);

static QUEUE: Mutex<Option<LogQueue>> = Mutex::new(None);

#[must_use]
pub(crate) struct FlushGuard;

impl Drop for FlushGuard {
    fn drop(&mut self) {
        flush();
    }
}

pub(crate) fn parse_filter(filter: &str) -> Result<EnvFilter, ConfigError> {
    // A bare word would be parsed as a target, which silences all other targets.
    let word = filter.split(',').map(str::trim).find(|directive| {
        !directive.contains(['=', '[']) && directive.parse::<LevelFilter>().is_err()
    });
    if let Some(word) = word {
        let rule = "is neither a level (error, warn, info, debug, off) nor TARGET=LEVEL";
        return Err(invalid("--log", format!("{word:?} {rule}")));
    }
    // Such a target would match no line.
    if filter.contains("raftkv::") {
        let rule = "no target begins with raftkv::; write raftkv_node in place of raftkv::node";
        return Err(invalid("--log", format!("{filter:?}: {rule}")));
    }
    EnvFilter::try_new(filter).map_err(|error| invalid("--log", format!("{filter:?}: {error}")))
}

/// Installs the global logger. Fails if `filter` is invalid.
pub(crate) fn init(filter: &str, format: LogFormat) -> anyhow::Result<FlushGuard> {
    let filter = parse_filter(filter)?;
    let output = Output { queue: start_writer(), is_journal: is_journal() };
    let lines = tracing_subscriber::fmt::layer().with_writer(output);
    let lines = match format {
        LogFormat::Text => lines.with_ansi(io::stderr().is_terminal()).with_target(false).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    };
    tracing_subscriber::registry().with(lines.with_filter(filter)).with(recent_log::layer()).init();
    Ok(FlushGuard)
}

/// Prints the error with which the program ends.
pub(crate) fn print_fatal(message: &str) {
    let level = is_journal().then_some(Level::ERROR);
    let _ = Event { output: io::stderr(), level }.write_all(format!("{message}\n").as_bytes());
}

/// Returns whether standard error is connected to the journal. Child processes inherit the variable
/// but may have another standard error, so systemd names the stream's device and inode in it.
fn is_journal() -> bool {
    let Ok(named) = std::env::var("JOURNAL_STREAM") else { return false };
    let own = io::stderr().as_fd().try_clone_to_owned().and_then(|it| File::from(it).metadata());
    own.is_ok_and(|own| named == format!("{}:{}", own.dev(), own.ino()))
}

/// Gives each log event a writer to the queue.
struct Output {
    queue: NonBlocking,
    is_journal: bool,
}

impl MakeWriter<'_> for Output {
    type Writer = Event<NonBlocking>;

    fn make_writer(&self) -> Self::Writer {
        Event { output: self.queue.clone(), level: None }
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self::Writer {
        Event { output: self.queue.clone(), level: self.is_journal.then(|| *event.level()) }
    }
}

/// Writes the whole text of one event. With a level, each line gets the journal's prefix for it.
struct Event<W> {
    output: W,
    level: Option<Level>,
}

impl<W: Write> Write for Event<W> {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        // The priorities of syslog(3).
        let prefix: &[u8] = match self.level {
            None => return self.output.write(text),
            Some(Level::ERROR) => b"<3>",
            Some(Level::WARN) => b"<4>",
            Some(Level::INFO) => b"<6>",
            Some(_) => b"<7>",
        };
        let lines = text.split_inclusive(|byte| *byte == b'\n').flat_map(|line| [prefix, line]);
        self.output.write_all(&Vec::from_iter(lines).concat()).map(|()| text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

fn start_writer() -> NonBlocking {
    let queue = LogQueue::new(io::stderr());
    let writer = queue.writer.clone();
    *QUEUE.lock().unwrap_or_else(PoisonError::into_inner) = Some(queue);
    vital::before_exit(flush);
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        flush();
        print_panic(panic);
    }));
    writer
}

fn flush() {
    if let Some(queue) = QUEUE.lock().unwrap_or_else(PoisonError::into_inner).as_mut() {
        queue.flush(FLUSH_TIMEOUT);
    }
}

/// The queue to the log thread.
///
/// `tracing-appender` flushes only when its guard is dropped, which stops logging for good and can
/// block on standard output. Instead, [`LogSink`] confirms an empty line queued as a marker.
struct LogQueue {
    writer: NonBlocking,
    flushed: mpsc::Receiver<()>,
    _thread: WorkerGuard,
}

impl LogQueue {
    fn new(output: impl Write + Send + 'static) -> Self {
        let (confirm, flushed) = mpsc::channel();
        let (writer, thread) = NonBlockingBuilder::default()
            .buffered_lines_limit(QUEUED_LINES_MAX)
            .lossy(true)
            .thread_name("log")
            .finish(LogSink { output, confirm });
        Self { writer, flushed, _thread: thread }
    }

    /// Waits until the lines queued so far are written, or for `timeout`.
    fn flush(&mut self, timeout: Duration) {
        // Discard the confirmations of flushes that timed out.
        while self.flushed.try_recv().is_ok() {}
        let _ = self.writer.write(&[]);
        let _ = self.flushed.recv_timeout(timeout);
    }
}

/// The log thread's output.
struct LogSink<W> {
    output: W,
    confirm: mpsc::Sender<()>,
}

impl<W: Write> Write for LogSink<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.write_all(line).map(|()| line.len())
    }

    fn write_all(&mut self, line: &[u8]) -> io::Result<()> {
        if line.is_empty() {
            let _ = self.confirm.send(());
        }
        self.output.write_all(line)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::Instant;

    use tracing::warn;

    use super::*;

    #[test]
    fn flush_returns_once_queued_lines_are_written() {
        let file = tempfile::tempfile().unwrap();
        let mut queue = LogQueue::new(file.try_clone().unwrap());
        let (start, timeout) = (Instant::now(), Duration::from_secs(30));
        for bytes in [5_000, 10_000] {
            (0..1_000).for_each(|_| queue.writer.write_all(b"line\n").unwrap());
            queue.flush(timeout);
            assert_eq!(file.metadata().unwrap().len(), bytes);
        }
        assert!(start.elapsed() < timeout, "the flush marker was not confirmed");
    }

    #[test]
    fn stalled_reader_causes_dropped_lines_instead_of_blocking() {
        let (reader, writer) = io::pipe().unwrap();
        let mut queue = LogQueue::new(writer);
        (0..2 * QUEUED_LINES_MAX).for_each(|_| queue.writer.write_all(&[0; 1024]).unwrap());
        queue.flush(Duration::from_millis(1));
        assert!(queue.writer.error_counter().dropped_lines() > 0);
        drop(reader);
    }

    #[test]
    fn each_line_has_its_priority_only_if_standard_error_is_the_journal() {
        const CHILD: &str = "RAFTKV_TEST_LOGS";
        if std::env::var_os(CHILD).is_some() {
            let flush = init("info", LogFormat::Text).unwrap();
            tracing::info!("one");
            warn!("two\n<0>three");
            drop(flush);
            return print_fatal("four");
        }
        let name = "log::tests::each_line_has_its_priority_only_if_standard_error_is_the_journal";
        for is_journal in [true, false] {
            let file = tempfile::NamedTempFile::new().unwrap();
            let own = file.as_file().metadata().unwrap();
            let stream = format!("{}:{}", own.dev(), own.ino() + u64::from(!is_journal));
            let mut child = Command::new(std::env::current_exe().unwrap());
            child.args(["--exact", name]).env(CHILD, "1").env("JOURNAL_STREAM", stream);
            child.stderr(file.reopen().unwrap()).output().unwrap();
            let log = std::fs::read_to_string(file.path()).unwrap();
            let starts = Vec::from_iter(log.lines().map(|line| &line[..3]));
            match is_journal {
                true => assert_eq!(starts, ["<6>", "<4>", "<4>", "<3>"], "{log}"),
                false => assert!(!log.starts_with('<') && log.ends_with("\nfour\n"), "{log}"),
            }
        }
    }

    #[test]
    fn last_lines_surround_a_fatal_panic_in_order() {
        const CHILD: &str = "RAFTKV_TEST_PANICS";
        if std::env::var_os(CHILD).is_some() {
            let _flush = init("info", LogFormat::Text).unwrap();
            let _vital = vital::Vital("example");
            tracing::info!("earlier line");
            panic!("on purpose");
        }
        let name = "log::tests::last_lines_surround_a_fatal_panic_in_order";
        let mut child = Command::new(std::env::current_exe().unwrap());
        let output = child.args(["--exact", name, "--nocapture"]).env(CHILD, "1").output().unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        let lines = ["earlier line", "on purpose", "critical task example panicked"];
        assert!(lines.map(|line| log.find(line).expect(line)).is_sorted(), "{log}");
    }
}

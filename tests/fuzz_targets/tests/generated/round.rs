//! A round: a fresh cluster with the dataset, and a few calls of one command in random contexts.

use std::sync::Arc;

use raftkv_frontends::backend::Services;
use raftkv_frontends::script_monitor::ScriptMonitor;
use raftkv_lua::Engine;
use raftkv_replica::limits::Limits;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::cache::CacheScope;
use raftkv_storage::keyspace::command::{Batch, Step, StepKind, lookup};
use raftkv_storage::keyspace::pubsub::EventSetting;
use raftkv_storage::keyspace::{ClusterSettings, FeatureLevel, Reply};
use raftkv_test_replicas::driver::Driver;
use raftkv_test_support::generators::grammar::{Command, Grammar, Words, dataset};
use raftkv_test_support::keyspace::push;
use raftkv_test_support::random::Random;

/// Runs the commands in ARGV, each of which follows its number of words.
const SCRIPT: &str = "
    local at, reply = 1
    while at <= #ARGV do
        reply = redis.pcall(unpack(ARGV, at + 1, at + ARGV[at]))
        at = at + ARGV[at] + 1
    end
    return reply";

#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    level: FeatureLevel,
    /// The size of the large keys.
    elements: usize,
    /// The leader runs a request that visits more elements on a worker thread.
    entries_on_loop: usize,
    /// `maxmemory`, in percent of the dataset's size.
    maxmemory_percent: Option<u64>,
    has_cache: bool,
    has_notifications: bool,
}

impl Settings {
    pub(crate) const USUAL: Self = Self {
        level: FeatureLevel::LATEST,
        elements: 300,
        entries_on_loop: 200,
        maxmemory_percent: None,
        has_cache: false,
        has_notifications: false,
    };
    pub(crate) const SMALL: Self = Self { elements: 8, ..Self::USUAL };

    pub(crate) fn draw(random: &mut Random, huge_one_in: u64) -> Self {
        Self {
            level: if random.one_in(8) { FeatureLevel::PREVIOUS } else { FeatureLevel::LATEST },
            elements: if random.one_in(huge_one_in) { 20_000 } else { Self::USUAL.elements },
            entries_on_loop: random.pick(&[16, 200, Limits::default().entries_on_loop()]),
            maxmemory_percent: random.one_in(3).then(|| random.pick(&[50, 99, 100, 101])),
            has_cache: random.one_in(4),
            has_notifications: random.coin(),
        }
    }
}

/// Starts a cluster that has the dataset for a group of commands.
pub(crate) fn start(group: &str, settings: Settings) -> Driver {
    let monitor = Arc::new(ScriptMonitor::default());
    monitor.set_time_limit_ms(120_000);
    let services = Services::new(Arc::default(), Arc::default(), monitor);
    let engine = Engine::new(&services, Box::new(|spec, _| Reply::bulk(spec.name)));
    let limits = Limits::of_values(Limits::VALUE_BYTES_MIN);
    let limits = limits.with_entries_on_loop(settings.entries_on_loop);
    let mut driver = Driver::with(settings.level, limits, Box::new(engine));
    let mut commands = dataset::commands(group, settings.elements);
    commands.retain(|words| batch(std::slice::from_ref(words)).required_level() <= settings.level);
    for reply in driver.execute(batch(&commands)).unwrap() {
        let is_ok = !matches!(reply, Reply::Error(_));
        assert!(is_ok || settings.level < FeatureLevel::LATEST, "in the dataset: {reply:?}");
    }
    // A cluster refuses the settings that its feature level lacks.
    let mut configure = |batch| driver.execute(batch).unwrap();
    if settings.has_notifications {
        configure(AdminEntry::SetNotifiedEvents(EventSetting::parse(b"KEAmn").unwrap()).batch());
    }
    if settings.has_cache {
        configure(ClusterSettings::config_batch(&[(CacheScope::PREFIXES, format!("{group}:"))]));
    }
    if let Some(percent) = settings.maxmemory_percent {
        let bytes = driver.keyspace().used_memory() * percent / 100;
        driver.execute(AdminEntry::SetMaxmemory(Some(bytes)).batch()).unwrap();
    }
    driver
}

/// How a client sends its commands.
#[derive(Clone, Copy, Debug)]
enum Context {
    /// One at a time. A blocking command blocks.
    Plain,
    Pipeline,
    /// A pipeline whose steps run on a fork, and share one log entry.
    Joined,
    Transaction,
    /// A script that begins with this line.
    Script(&'static str),
}

const CONTEXTS: [Context; 10] = [
    Context::Plain,
    Context::Plain,
    Context::Plain,
    Context::Pipeline,
    Context::Joined,
    Context::Transaction,
    Context::Transaction,
    Context::Script(""),
    Context::Script("#!lua\nredis.setresp(3)"),
    Context::Script("#!lua flags=allow-oom"),
];

pub(crate) struct Round<'a> {
    driver: Driver,
    /// The requests so far, as text.
    history: &'a mut Vec<String>,
}

impl<'a> Round<'a> {
    /// Runs one call of each form. Some follow another command of the same group, which may change
    /// their keys within one log entry.
    pub(crate) fn play(
        grammar: &Grammar,
        command: &Command,
        forms: &[usize],
        settings: Settings,
        random: &mut Random,
        history: &'a mut Vec<String>,
    ) {
        let mut round = Self { driver: start(command.group, settings), history };
        let group = Vec::from_iter(grammar.commands.iter().filter(|it| it.group == command.group));
        for form in forms {
            let boundary_per_mille = random.pick(&[0, 100, 250, 500]);
            let mut calls = vec![grammar.draw(command, *form, boundary_per_mille, random)];
            if random.one_in(3) {
                let other = random.pick(&group);
                let form = random.below(other.forms());
                calls.insert(0, grammar.draw(other, form, boundary_per_mille, random));
            }
            round.send(&calls, random.pick(&CONTEXTS));
            if random.one_in(8) {
                let milliseconds = random.pick(&[1, 60, 1_100]);
                round.history.push(format!("{milliseconds} ms pass"));
                round.driver.pass(milliseconds);
            }
        }
        round.history.push("the replicas are compared".to_owned());
        round.driver.finish();
    }

    fn send(&mut self, calls: &[Words], context: Context) {
        let texts = Vec::from_iter(calls.iter().map(show));
        self.history.push(format!("{context:?}: {}", texts.join("; ")));
        let batch = match context {
            Context::Plain => return calls.iter().for_each(|it| _ = call(&mut self.driver, it)),
            Context::Pipeline => batch(calls),
            Context::Joined => {
                let steps = calls.chunks(1).map(|it| Step::new(batch(it), StepKind::Commands));
                Batch::join(steps.collect())
            }
            Context::Transaction => {
                let mut batch = Batch::new();
                batch.set_atomic();
                calls.iter().for_each(|words| push(&mut batch, &slices(words)));
                batch
            }
            Context::Script(first_line) => {
                let start = ["EVAL", &format!("{first_line}{SCRIPT}"), "0"].map(Vec::from);
                let counted = |it: &Words| [vec![it.len().to_string().into()], it.clone()].concat();
                batch(&[start.into_iter().chain(calls.iter().flat_map(counted)).collect()])
            }
        };
        self.driver.execute(batch).expect("a healthy cluster answers");
    }
}

/// Runs a command as a connection does. Returns `None` if it has blocked.
pub(crate) fn call(driver: &mut Driver, words: &Words) -> Option<Reply> {
    let words = slices(words);
    let (spec, args) = (lookup(words[0]).unwrap(), &words[1..]);
    if !spec.accepts(args.len()) {
        return Some(spec.wrong_arity());
    }
    match spec.validate(args) {
        Err(error) => Some(error),
        Ok(()) if spec.block_timeout_ms(args).is_some() => driver.block(spec, args)?.unwrap().pop(),
        Ok(()) => Some(driver.call(&words)),
    }
}

fn batch(calls: &[Words]) -> Batch {
    let mut batch = Batch::new();
    calls.iter().for_each(|words| push(&mut batch, &slices(words)));
    batch
}

fn slices(words: &Words) -> Vec<&[u8]> {
    words.iter().map(Vec::as_slice).collect()
}

/// Shows a call on one line. A long word is cut.
pub(crate) fn show(words: &Words) -> String {
    let show = |word: &Vec<u8>| match word.len() {
        length @ 200.. => format!("\"{}...\" ({length} bytes)", word[..40].escape_ascii()),
        1.. if word.iter().all(u8::is_ascii_graphic) => String::from_utf8_lossy(word).into_owned(),
        _ => format!("\"{}\"", word.escape_ascii()),
    };
    Vec::from_iter(words.iter().map(show)).join(" ")
}

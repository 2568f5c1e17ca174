//! Main loop: rounds of faults, each followed by recovery and verification.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use raftkv_test_support::command_line;
use raftkv_test_support::process::generator::Generator;
use raftkv_test_support::process::proxy::Proxy;
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::shim::Shim;
use raftkv_test_support::process::{DEFAULT_TIMEOUT, FORWARD, Port};
use raftkv_test_support::random::Random;

use super::arguments::{self, Arguments};
use super::caches::{self, CachingClients};
use super::clients::{self, Round, read_all};
use super::group::{Group, RECOVERY};
use super::injector::Nemesis;
use super::links;
use super::members::{Members, SPARE_SLOTS};
use super::places::Places;
use super::plan::{self, Fault};
use super::proxies;
use super::record::Figures;
use super::retries::{self, RetryingWriters};
use super::sessions::{self, Sessions};
use super::watch::{self, Watchers};

/// The approximate length of a round's fault phase.
const ROUND: Duration = Duration::from_secs(12);
/// How long a shard is down before the leaders of the others are restarted.
const OUTAGE: Duration = Duration::from_secs(4);
/// The timeout for the final read of all keys.
const READING: Duration = Duration::from_secs(30);
/// A run that lacks its minimum of operations may last this many times its planned duration.
const DURATION_FACTOR_MAX: u32 = 3;
const PROGRESS: Duration = Duration::from_secs(10);
/// The flags of every node. The snapshot threshold is small, so that there are many snapshots.
const FLAGS: [&str; 3] = ["--stop-on-stdin-end", "--snapshot-log-bytes", "262144"];

/// The state and the statistics of a run.
struct Run {
    arguments: Arguments,
    start: Instant,
    groups: Vec<Group>,
    proxies: Vec<Proxy>,
    round: u64,
    faults: BTreeMap<Fault, u64>,
    retries: retries::Counts,
    caches: caches::Counts,
    sessions: sessions::Counts,
    watches: watch::Counts,
    term: u64,
    progress: Instant,
}

/// Runs what the command line asks for.
pub(crate) fn main() -> ExitCode {
    command_line::run(arguments::parse(), |arguments| match run(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            println!("FAILED seed={}: {message}", arguments.seed);
            println!("the same schedule again: {}", arguments.command());
            ExitCode::FAILURE
        }
    })
}

fn run(arguments: &Arguments) -> Result<(), String> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let founders = arguments.nodes * usize::from(arguments.shards);
    let slots = founders + if arguments.changes_members { SPARE_SLOTS } else { 0 };
    let shim = Shim::new(dir.path(), slots)?;
    let (mut cluster, links) = links::build(arguments.network, shim.variables())?;
    let routing = arguments.forwards.then_some(FORWARD);
    let flags: Vec<&str> = FLAGS.into_iter().chain(routing).chain([DEFAULT_TIMEOUT]).collect();
    let spares = cluster.nodes.split_off(founders);
    if arguments.shards > 1 {
        let mut sharded = Sharded { all: cluster, count: arguments.shards, size: arguments.nodes };
        sharded.connect_through(&flags, |to| links.route(to, Port::Grpc));
        sharded.start_all();
        cluster = sharded.all;
    } else {
        cluster.connect(&flags, |_, to, port| links.route(to, port));
        cluster.start_all();
    }
    cluster.nodes.extend(spares);
    println!(
        "nemesis: seed {}, {founders} nodes, {} s, {}, {} kinds of faults",
        arguments.seed,
        arguments.time.as_secs(),
        links.describe(),
        arguments.faults.len()
    );
    let mut places = Places::new(&*links, slots, founders);
    let proxies = if arguments.uses_proxies { proxies::start(&places) } else { Vec::new() };
    places.proxies = proxies.iter().map(|proxy| proxy.address).collect();
    // `Nemesis` drops the cluster before the network, also on a failure.
    let mut nemesis = Nemesis::new(cluster, links, shim, Members::new(places.clone(), flags));
    let start = Instant::now();
    let mut run = Run {
        arguments: arguments.clone(),
        start,
        groups: Group::all(&places, arguments.shards, start),
        proxies,
        round: 1,
        faults: BTreeMap::new(),
        retries: retries::Counts::default(),
        caches: caches::Counts::default(),
        sessions: sessions::Counts::default(),
        watches: watch::Counts::default(),
        term: 0,
        progress: start,
    };
    let result = run.rounds(&mut nemesis);
    result.map_err(|message| {
        let dir = nemesis.cluster.keep();
        for (number, proxy) in run.proxies.iter().enumerate() {
            std::fs::write(dir.join(format!("proxy-{number}.log")), proxy.log()).unwrap();
        }
        format!("{message}\nlogs and data of all nodes: {}", dir.display())
    })
}

impl Run {
    fn rounds(&mut self, nemesis: &mut Nemesis) -> Result<(), String> {
        let term_before = self.wait_for_leader(nemesis)?;
        let mut length = ROUND.min(self.arguments.time);
        loop {
            self.play_round(nemesis, length)?;
            let Some(next) = self.next_round_length() else { break };
            (self.round, length) = (self.round + 1, next);
        }
        let figures = self.figures();
        if self.arguments.changes_members {
            if nemesis.members.counts.is_empty() {
                return Err("no membership change completed".into());
            }
            println!("completed membership actions: {:?}", nemesis.members.counts);
        }
        if self.arguments.uses_proxies {
            println!("sessions: {}", self.sessions);
            proxies::check(&self.proxies)?;
        }
        self.report(&figures, self.terms(nemesis).saturating_sub(term_before));
        if figures.undecided * 100 > figures.keys {
            return Err("too many linearizability checks were undecided".into());
        }
        self.watches.check_coverage()?;
        self.caches.check()?;
        if figures.ok < self.arguments.operations {
            return Err(format!(
                "only {} of {} operations succeeded in {DURATION_FACTOR_MAX} times the duration",
                figures.ok, self.arguments.operations
            ));
        }
        Ok(())
    }

    /// Returns the length of the next round, or `None` at the end of the run. The rate of
    /// operations depends on the machine and the faults, so a slow run gets extra rounds.
    fn next_round_length(&self) -> Option<Duration> {
        let mut end = self.arguments.time;
        let elapsed = self.start.elapsed();
        if elapsed >= end && self.figures().ok < self.arguments.operations {
            end *= DURATION_FACTOR_MAX;
        }
        (elapsed < end).then(|| ROUND.min(end - elapsed))
    }

    fn wait_for_leader(&mut self, nemesis: &mut Nemesis) -> Result<u64, String> {
        let deadline = Instant::now() + RECOVERY;
        while Instant::now() < deadline {
            let term = self.terms(nemesis);
            if term > 0 {
                return Ok(term);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Err(format!("no leader in {} s after the start", RECOVERY.as_secs()))
    }

    fn figures(&self) -> Figures {
        let each = self.groups.iter().map(|group| group.record.lock().figures());
        each.fold(Figures::default(), Figures::and)
    }

    /// Returns the sum of the groups' terms.
    fn terms(&self, nemesis: &mut Nemesis) -> u64 {
        let term = |group: &Group| {
            nemesis.target = group.slots.clone();
            nemesis.leader().0
        };
        self.groups.iter().map(term).sum()
    }

    fn play_round(&mut self, nemesis: &mut Nemesis, length: Duration) -> Result<(), String> {
        let seed = self.arguments.seed;
        let (mut clients, mut checks) = (Vec::new(), Vec::new());
        for Group { places, record, round: number, .. } in &mut self.groups {
            let round = Round::after(*number, places.shard);
            *number = round.number;
            record.lock().begin_round();
            let watchers = Watchers::start(seed, round, places, record)?;
            let caches = CachingClients::start(seed, round, places, record);
            let writers = RetryingWriters::start(seed, round, places, record);
            let sessions = places.has_proxies().then(|| Sessions::start(round, places, record));
            checks.push((watchers, writers, caches, sessions.transpose()?));
            clients.push(clients::start(&self.arguments, round, places, record));
        }
        let result = self.inject_faults(nemesis, length);
        clients.into_iter().for_each(Generator::stop);
        result?;
        for (group, (watchers, writers, caches, sessions)) in self.groups.iter().zip(checks) {
            group.record.lock().wrong().map_or(Ok(()), Err)?;
            caches.finish(&mut self.caches)?;
            sessions.map_or(Ok(()), |sessions| sessions.finish(&mut self.sessions))?;
            writers.finish(&mut self.retries)?;
            let read = read_all(&group.places, &group.record, Instant::now() + READING)?;
            group.record.lock().check(&read)?;
            watchers.finish(&mut self.watches)?;
            group.check_converged(&nemesis.cluster)?;
        }
        Ok(())
    }

    /// Injects the faults of a round, and waits for recovery.
    fn inject_faults(&mut self, nemesis: &mut Nemesis, length: Duration) -> Result<(), String> {
        let steps = plan::draw(self.arguments.seed, self.round, length, &self.arguments.faults);
        let mut wrong = None;
        for step in &steps {
            let drawn = Random::for_part(step.draws[0], "shard").below(self.groups.len() + 1);
            let all = 0..nemesis.cluster.nodes.len();
            nemesis.target = self.groups.get(drawn).map_or(all, |group| group.slots.clone());
            for fault in &step.faults {
                *self.faults.entry(*fault).or_default() += 1;
            }
            if self.arguments.changes_members
                && let Some(change) = nemesis.change_members(step)
                && self.arguments.is_verbose
            {
                println!("[{:>6.1?}] {change}", self.start.elapsed());
            }
            if self.arguments.is_verbose {
                let at = self.start.elapsed();
                println!(
                    "[{at:>6.1?}] {:?} in {:?} for {:?}",
                    step.faults, nemesis.target, step.lasts
                );
            }
            nemesis.suffer(step, |nemesis| {
                self.look(nemesis, &mut wrong);
                wrong.is_none()
            });
            wrong.take().map_or(Ok(()), Err)?;
            // Otherwise a series of faults could add up to an outage that no proxy hides.
            if self.arguments.uses_proxies {
                self.wait_for_writes(nemesis)?;
            }
        }
        self.wait_for_writes(nemesis)?;
        if self.groups.len() > 1 {
            self.take_shard_down(nemesis)?;
        }
        if self.arguments.changes_members { nemesis.settle_members() } else { Ok(()) }
    }

    /// Kills or pauses a whole shard. The others must accept writes, also after an election.
    fn take_shard_down(&self, nemesis: &mut Nemesis) -> Result<(), String> {
        let shard = (self.round - 1) as usize % self.groups.len();
        let (down, pauses) = (&self.groups[shard], self.round.is_multiple_of(2));
        let occasion =
            format!("while shard {shard} was {}", if pauses { "paused" } else { "down" });
        nemesis.without(&down.places.members(), pauses, |nemesis| {
            std::thread::sleep(OUTAGE);
            self.groups.iter().filter(|group| group.slots != down.slots).try_for_each(|group| {
                group.wait_for_writes(Instant::now(), &occasion)?;
                nemesis.target = group.slots.clone();
                let leader = nemesis.leader().1;
                nemesis.cluster.nodes[leader].restart();
                group.wait_for_writes(Instant::now(), &format!("after a restart, {occasion}"))
            })
        })?;
        println!("the other shards accepted writes {occasion}");
        self.wait_for_writes(nemesis)
    }

    /// Records the first failure so far in `wrong`, and periodically prints the progress.
    fn look(&mut self, nemesis: &mut Nemesis, wrong: &mut Option<String>) {
        let ended = nemesis.ended();
        let seen = self.groups.iter().find_map(|group| group.record.lock().wrong());
        *wrong = wrong.take().or(ended.into_iter().next()).or(seen);
        if self.progress.elapsed() < PROGRESS {
            return;
        }
        self.progress = Instant::now();
        self.term = nemesis.leader().0;
        let figures = self.figures();
        println!(
            "[{:>4} s] round {}: {} done, {} not done, {} unknown; {} faults, term {}",
            self.start.elapsed().as_secs(),
            self.round,
            figures.ok,
            figures.failed,
            figures.unknown,
            self.faults.values().sum::<u64>(),
            self.term
        );
    }

    /// Checks that, with all faults healed, writes soon succeed in both protocols.
    fn wait_for_writes(&self, nemesis: &mut Nemesis) -> Result<(), String> {
        let since = Instant::now();
        for group in &self.groups {
            group.wait_for_writes(since, "after all faults had ended")?;
        }
        nemesis.ended().into_iter().next().map_or(Ok(()), Err)
    }

    fn report(&self, figures: &Figures, terms: u64) {
        let count = self.faults.values().sum::<u64>();
        let kinds: Vec<String> =
            self.faults.iter().map(|(fault, count)| format!("{} {count}", fault.name())).collect();
        println!("faults: {}", kinds.join(", "));
        println!("retries: {}\nwatches: {}\ncaches: {}", self.retries, self.watches, self.caches);
        println!(
            "ok: {} nodes, {} s, {} rounds: {} operations done ({} by HTTP), {} not done, {} \
             unknown; {count} faults of {} kinds, {terms} elections; the longest time without \
             success {:.1} s, the longest recovery {:.1} s; {} keys linearizable, {} undecided",
            self.arguments.nodes * self.groups.len(),
            self.start.elapsed().as_secs(),
            self.round,
            figures.ok,
            figures.by_http,
            figures.failed,
            figures.unknown,
            self.faults.len(),
            figures.gap.as_secs_f64(),
            figures.recovery.as_secs_f64(),
            figures.keys,
            figures.undecided
        );
    }
}

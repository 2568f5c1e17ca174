//! Online resharding: rounds of changes, damaged chunks, and a target's version offset.

use std::ops::ControlFlow;

use raftkv_storage::keyspace::acl::{Operation, Rules};
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::cache::CacheScope;
use raftkv_storage::keyspace::command::{Batch, EntryHeader, lookup};
use raftkv_storage::keyspace::dedup::{DedupId, IdempotencyKey};
use raftkv_storage::keyspace::defragment::Cursor;
use raftkv_storage::keyspace::feed::{Feed, Filter, Position};
use raftkv_storage::keyspace::reshard::{self, Chunks, Resharding, Sent};
use raftkv_storage::keyspace::script::Speculation;
use raftkv_storage::keyspace::slots::{Shard, ShardRecord, claim};
use raftkv_storage::keyspace::{
    ClusterLimits, ClusterSettings, ClusterState, DbIndex, Reply, View, watch,
};
use raftkv_storage::reshard::{ENDED, Group, Phase, Record, Step};
use raftkv_storage::types::{ClusterId, Index};
use raftkv_test_support::http::{self, Condition, Outcome};
use raftkv_test_support::needs;

use crate::cache::plan_all;
use crate::common::{batch, bytes_of, items, restart, shown, slices};
use crate::generators::{self, Generator};
use crate::keyspace_support::interpreter::Steps;
use crate::keyspace_support::mirror::Mirror;
use crate::keyspace_support::{Db, Random, seed};

/// The length of a source's log. No target's log gets as long.
const LONG_LOG: Index = 1_000_000;

/// Returns an empty deployment.
fn groups(count: u16) -> Vec<Db> {
    let group = |index| {
        let mut db = Db::upgraded();
        if let Some(shard) = Shard::new(index, count) {
            let mut record = ShardRecord::new(shard, ClusterId(1));
            record.owner = Some(ClusterId(2));
            succeed(&mut db, claim(&record));
        }
        db
    };
    (0..count).map(group).collect()
}

#[track_caller]
fn succeed(db: &mut Db, batch: Batch) {
    let replies = db.execute(batch);
    assert!(!replies.iter().any(|it| matches!(it, Reply::Error(_))), "{}", shown(&replies));
}

fn begin(id: u64, phase: Phase, others: usize) -> Batch {
    let (coordinator, pause_ms, progress) = Default::default();
    let others = vec![Group::default(); others];
    let record = Record {
        id,
        phase,
        coordinator,
        pause_ms,
        others,
        progress,
        is_inherited: false,
        ancestry: Default::default(),
    };
    reshard::step(&Step::Begin(record.into()))
}

fn step(db: &mut Db, step: &Step) -> String {
    shown(&db.execute(reshard::step(step)))
}

fn load(db: &mut Db, chunk: &[u8]) -> String {
    shown(&db.execute(reshard::load(chunk)))
}

fn listing(view: &View) -> (Mirror, Index) {
    Mirror::list(view, DbIndex::ZERO).unwrap()
}

fn version(db: &mut Db, key: &str) -> Index {
    http::found(&db.execute(http::get(key.as_bytes()))[0]).unwrap().unwrap().version
}

fn configure(db: &mut Db, name: &str, value: &str) {
    succeed(db, ClusterSettings::config_batch(&[(name, value.into())]));
}

/// Increments the key `n` under an idempotency key.
fn increment_once(db: &mut Db, id: u8) -> String {
    let mut batch = batch("INCR n");
    batch.set_idempotency_key(IdempotencyKey { id: [id; 16], part: 0, fingerprint: [0; 16] });
    shown(&db.execute(batch))
}

/// Both deployments of an attempt.
struct Attempt {
    id: u64,
    sources: Vec<Db>,
    targets: Vec<Db>,
    sent: Vec<Sent>,
}

impl Attempt {
    fn new(sources: u16, targets: u16) -> Self {
        let mut sources = groups(sources);
        sources.iter_mut().for_each(|db| db.index += LONG_LOG);
        Self::between(1, sources, groups(targets))
    }

    fn between(id: u64, mut sources: Vec<Db>, mut targets: Vec<Db>) -> Self {
        sources.iter_mut().for_each(|db| succeed(db, begin(id, Phase::Copying, targets.len())));
        targets.iter_mut().for_each(|db| succeed(db, begin(id, Phase::Loading, sources.len())));
        Self { id, sent: sources.iter().map(|_| Sent::default()).collect(), sources, targets }
    }

    /// Encodes a source's next round. Returns each chunk with the position of its target.
    fn round(&mut self, source: usize) -> Vec<(usize, Vec<u8>)> {
        let (mut all, view) = (Vec::new(), self.sources[source].keyspace.view());
        let mut send = |chunks: Chunks| {
            all.extend(chunks.into_iter().enumerate().filter(|(_, chunk)| !chunk.is_empty()));
            Ok(())
        };
        self.sent[source].round(self.id, &view, &mut send).and_then(send).unwrap();
        all
    }

    /// Loads a round of every source. Interleaves the sources, repeats chunks and restarts targets.
    fn copy(&mut self, random: &mut Random) {
        let mut rounds = Vec::from_iter((0..self.sources.len()).map(|at| (self.round(at), 0)));
        while !rounds.is_empty() {
            let source = random.below(rounds.len());
            let (chunks, loaded) = &mut rounds[source];
            let at = if random.one_in(3) { random.below(*loaded + 1) } else { *loaded };
            let (target, chunk) = &chunks[at];
            assert!(chunk.len() < (2 << 20) + 100, "a chunk has {} bytes", chunk.len());
            assert_eq!(load(&mut self.targets[*target], chunk), "OK");
            if random.one_in(6) {
                restart(&mut self.targets[*target]);
            }
            *loaded += usize::from(at == *loaded);
            rounds.retain(|(chunks, loaded)| *loaded < chunks.len());
        }
    }

    fn pause(&mut self) {
        self.sources.iter_mut().for_each(|db| assert_eq!(step(db, &Step::Pause(self.id)), "OK"));
    }

    /// Switches to the targets, and returns them. Their values, deadlines and versions must equal
    /// those that an offline resharding gives.
    fn finish(mut self, random: &mut Random) -> Vec<Db> {
        self.pause();
        self.copy(random);
        let views = Vec::from_iter(self.sources.iter().map(|db| db.keyspace.view()));
        let old_revision = views.iter().map(|view| listing(view).1).max().unwrap();
        for target in &mut self.targets {
            assert!(target.keyspace.cluster().is_closed());
            assert_eq!(step(target, &Step::Commit(self.id)), "OK");
            let loaded = target.keyspace.view();
            let mut offline = Resharding::new(views[0].preamble()).begin(loaded.cluster().shard);
            views.iter().for_each(|view| offline.add_view(view));
            let (expected, (keys, revision)) = (offline.finish().unwrap(), listing(&loaded));
            assert_eq!(keys.difference(&listing(&expected).0), None);
            assert!(revision > old_revision && !loaded.cluster().is_closed());
            let digest = |view: View| view.with_cluster(ClusterState::default()).digest();
            assert_eq!(digest(loaded), digest(expected), "a value or a deadline differs");
        }
        self.targets
    }

    /// Advances all clocks, and removes everything that has expired.
    fn pass(&mut self, milliseconds: u64) {
        for db in self.sources.iter_mut().chain(&mut self.targets) {
            db.now = db.now.max(db.keyspace.time_ms());
            db.pass(milliseconds);
            while db.keyspace.next_deadline().is_some_and(|deadline| deadline <= db.now) {
                db.pass(0);
            }
        }
    }
}

/// Runs a generated command on the keys of its type, so that few commands fail with WRONGTYPE.
fn run_generated(db: &mut Db, generator: &mut Generator, random: &mut Random) {
    let mut command = generator.draw(random);
    let keys: Vec<_> = lookup(&command[0]).unwrap().keys(&slices(&command[1..])).collect();
    for at in keys {
        command.get_mut(at + 1).into_iter().for_each(|key| key.extend(generator.name.bytes()));
    }
    if !command[0].to_ascii_uppercase().starts_with(b"FLUSH") {
        db.call(&slices(&command));
    }
}

/// Changes a source. It also gets keys of other shards' slots, which it must not send.
fn change(db: &mut Db, generators: &mut [Generator], random: &mut Random) {
    let (key, ttl_ms) = (random.below(8), 1 + random.below(3_000));
    let many = |random: &mut Random, value: &str| {
        let first = random.below(500);
        String::from_iter((first..=first + random.below(1_000)).map(|key| format!(" {key}{value}")))
    };
    let line = match random.below(100) {
        0 if random.one_in(20) => "FLUSHALL".into(),
        1 if random.one_in(20) => return restart(db),
        2 => {
            db.keyspace.defragment(&mut Cursor::default(), 1_000);
            return;
        }
        // The nodes of the trie split and merge.
        3 => format!("MSET{}", many(random, " v")),
        4 => format!("DEL{}", many(random, "")),
        5..10 => format!("PEXPIRE {} {ttl_ms}", 500 + key),
        10..12 => format!("PERSIST {}", 500 + key),
        12..16 => format!("HSETEX hash{key} PX {ttl_ms} FIELDS 1 {} v", random.below(4)),
        16..18 => format!("HPERSIST hash{key} FIELDS 2 0 1"),
        18..20 => format!("XADD jobs{key} * f v; XGROUP CREATE jobs{key} g 0"),
        20..22 => format!("XREADGROUP GROUP g first COUNT 1 STREAMS jobs{key} >"),
        22 => format!("XAUTOCLAIM jobs{key} g second 0 0"),
        _ => return run_generated(db, &mut generators[random.below(generators.len())], random),
    };
    db.execute(batch(&line));
}

#[needs("slow-tests")]
#[test]
fn random_changes_between_rounds_reach_the_targets() {
    let (random, mut generators) = (&mut Random(seed()), generators::all());
    let mut sources = groups(1);
    // The targets of each attempt are the sources of the next, so the offsets add up.
    for id in 1..=30 {
        sources.iter_mut().for_each(|db| db.index += random.below_u64(LONG_LOG));
        let mut attempt = Attempt::between(id, sources, groups(random.pick(&[1, 1, 2, 3, 5])));
        for _ in 0..=random.below(5) {
            attempt.copy(random);
            for db in &mut attempt.sources {
                for _ in 0..random.pick(&[0, 3, 30, 300]) {
                    change(db, &mut generators, random);
                }
                // Shards have only database 0.
                for other in db.keyspace.view().databases().filter(|it| it.db > 0) {
                    db.execute(batch(&format!("SELECT {}; FLUSHDB", other.db)));
                }
            }
            attempt.pass(random.pick(&[0, 10, 1_000]));
        }
        sources = attempt.finish(random);
    }
}

#[test]
fn later_round_sends_only_the_changes() {
    let mut attempt = Attempt::new(1, 1);
    (0..5_000).for_each(|key| drop(attempt.sources[0].run(&format!("SET {key} value"))));
    assert!(attempt.round(0)[0].1.len() > 100_000);
    succeed(&mut attempt.sources[0], batch("SET 1 other; DEL 2; EXPIRE 3 100"));
    assert!(attempt.round(0)[0].1.len() < 300);
}

#[test]
fn large_values_of_several_sources_span_chunks() {
    let (mut attempt, random) = (Attempt::new(2, 1), &mut Random(seed()));
    for (db, tag) in attempt.sources.iter_mut().zip(["{b}", "{a}"]) {
        db.call(&[b"SET", tag.as_bytes(), &random.bytes(5 << 20)]);
        for _ in 0..30 {
            db.call(&[b"RPUSH", format!("{tag}list").as_bytes(), &random.bytes(100_000)]);
        }
    }
    attempt.copy(random);
    succeed(&mut attempt.sources[0], batch("SETRANGE {b} 3000000 edited; LPOP {b}list"));
    let mut merged = attempt.finish(random);
    merged[0].script("DBSIZE -> 4");
    Attempt::between(2, merged, groups(3)).finish(random);
}

/// Returns a paused attempt, and the three or more chunks of its only round.
fn with_large_value() -> (Attempt, Chunks) {
    let mut attempt = Attempt::new(1, 1);
    increment_once(&mut attempt.sources[0], 1);
    succeed(&mut attempt.sources[0], batch("SETRANGE large 5000000 x; script.change put lib code"));
    attempt.pause();
    let chunks = attempt.round(0).into_iter().map(|(_, chunk)| chunk).collect();
    (attempt, chunks)
}

#[test]
fn missing_chunk_prevents_the_commit_until_it_arrives() {
    let (mut attempt, chunks) = with_large_value();
    let target = &mut attempt.targets[0];
    for (at, chunk) in chunks.iter().enumerate() {
        chunks[at + 1..].iter().for_each(|it| assert_eq!(load(target, it), "a chunk is missing"));
        assert!(step(target, &Step::Commit(1)).starts_with("this group lacks a part of the data"));
        assert_eq!(load(target, chunk), "OK");
    }
    assert_eq!(step(target, &Step::Commit(1)), "OK");
    assert_eq!(load(target, &chunks[0]), ENDED);
    assert_eq!(step(target, &Step::Abort(1)), "the switch has been committed");
    target.script("STRLEN large -> 5000001 \n DBSIZE -> 2");
}

#[test]
fn commit_needs_the_last_round_of_every_source() {
    let mut attempt = Attempt::new(2, 1);
    step(&mut attempt.sources[0], &Step::Pause(1));
    attempt.copy(&mut Random(seed()));
    let refusal = step(&mut attempt.targets[0], &Step::Commit(1));
    assert!(refusal.starts_with("this group lacks a part of the data"));
}

#[test]
fn abort_empties_the_target_and_allows_another_attempt() {
    for loaded in [1, usize::MAX] {
        let (Attempt { mut sources, mut targets, mut sent, .. }, chunks) = with_large_value();
        chunks.iter().take(loaded).for_each(|it| assert_eq!(load(&mut targets[0], it), "OK"));
        for db in [&mut sources[0], &mut targets[0]] {
            assert_eq!(step(db, &Step::Abort(1)), "OK");
            assert_eq!(step(db, &Step::Commit(1)), ENDED);
        }
        assert!(sent[0].round(1, &sources[0].keyspace.view(), &mut |_| Ok(())).is_err());
        let emptied = &targets[0].keyspace;
        assert!(reshard::describe(&emptied.view(), 0).is_empty);
        assert_eq!(emptied.used_memory(), 0);
        sources[0].script("DEL large -> 1");
        let mut attempt = Attempt::between(2, sources, targets);
        assert_eq!(load(&mut attempt.targets[0], &chunks[0]), ENDED);
        assert_eq!(step(&mut attempt.targets[0], &Step::Abort(1)), ENDED);
        attempt.finish(&mut Random(seed()));
    }
}

#[test]
fn truncated_or_garbled_chunk_causes_no_panic() {
    let mut attempt = Attempt::new(1, 1);
    let commands = "SET s v EX 9; RPUSH l a; SADD t a; ZADD z 1 a; HSETEX h EX 9 FIELDS 1 f v; \
        XADD x 1 f v; XGROUP CREATE x g 0; XREADGROUP GROUP g c STREAMS x >; JSON.SET j $ [1]; \
        script.change put lib code";
    succeed(&mut attempt.sources[0], batch(commands));
    increment_once(&mut attempt.sources[0], 1);
    attempt.pause();
    let chunk = attempt.round(0).remove(0).1;
    let commits = |chunk: &[u8]| {
        let target = &mut Attempt::new(1, 1).targets[0];
        load(target, chunk);
        let is_committed = step(target, &Step::Commit(1)) == "OK";
        target.pass(10_000);
        target.run("SET k v");
        restart(target);
        is_committed
    };
    assert!(commits(&chunk));
    for at in 0..chunk.len() {
        assert!(!commits(&chunk[..at]), "cut to {at} bytes");
        for mask in [1, 0x80, 0xff] {
            let mut garbled = chunk.clone();
            garbled[at] ^= mask;
            commits(&garbled);
        }
        let mut garbled = chunk.clone();
        garbled[at..].iter_mut().take(8).for_each(|byte| *byte = 0xff);
        commits(&garbled);
    }
}

#[test]
fn target_that_is_not_empty_is_refused_and_keeps_its_data() {
    for commands in
        ["SET k v", "SELECT 3; SET k v", "script.change put lib code", "FT.CREATE i SCHEMA t TAG"]
    {
        let mut db = Db::upgraded();
        succeed(&mut db, batch(commands));
        let digest = db.keyspace.view().digest();
        assert_eq!(shown(&db.execute(begin(1, Phase::Loading, 1))), "the target is not empty");
        assert_eq!(step(&mut db, &Step::Abort(1)), ENDED);
        assert_eq!(db.keyspace.view().digest(), digest);
    }
}

#[test]
fn target_that_is_too_small_refuses_a_chunk_and_its_retry() {
    let (mut attempt, chunks) = with_large_value();
    let target = &mut attempt.targets[0];
    succeed(target, AdminEntry::DefaultMaxmemory(3_000_000).batch());
    assert_eq!(load(target, &chunks[0]), "OK");
    for _ in 0..2 {
        assert_eq!(load(target, &chunks[1]), "the target is too small: maxmemory is 3000000 bytes");
    }
    assert_eq!(step(target, &Step::Abort(1)), "OK");
}

#[test]
fn target_frees_the_earlier_copy_of_a_large_value_before_it_gets_the_next() {
    let (mut attempt, random) = (Attempt::new(1, 1), &mut Random(seed()));
    succeed(&mut attempt.targets[0], AdminEntry::DefaultMaxmemory(7_000_000).batch());
    for commands in [
        "SETRANGE a 5000000 x; SET b x",
        "SETRANGE a 0 y",
        "RENAME a b; SET a x",
        "RENAME b a; SET b x",
        "RENAME a c",
        "RENAME c a",
    ] {
        succeed(&mut attempt.sources[0], batch(commands));
        attempt.copy(random);
    }
    attempt.finish(random);
}

#[test]
fn users_functions_settings_and_idempotency_records_carry_over() {
    let (mut attempt, random) = (Attempt::new(2, 3), &mut Random(seed()));
    succeed(&mut attempt.sources[0], batch("script.change put deleted code"));
    assert_eq!(increment_once(&mut attempt.sources[0], 1), "1");
    attempt.copy(random);
    let first = &mut attempt.sources[0];
    assert_eq!(increment_once(first, 2), "2");
    let rules = Rules::parse(&[b"on", b">secret", b"~a*"], &|_, _, _| Ok(())).unwrap();
    succeed(first, Batch::changing_users(&Operation::Set("app".into(), rules).into()));
    succeed(first, batch("script.change delete deleted; script.change put one code"));
    succeed(first, AdminEntry::SetMaxmemory(Some(1 << 30)).batch());
    configure(first, CacheScope::PREFIXES, "c:");
    configure(first, ClusterSettings::POLICY, "volatile-lru");
    succeed(first, ClusterLimits::config_batch(1, &[("script-time-limit", "9".into())]));
    let old = first.keyspace.cluster().clone();
    succeed(&mut attempt.sources[1], batch("script.change put two code"));
    let mut targets = attempt.finish(random);
    for new in targets.iter().map(|db| db.keyspace.cluster()) {
        assert_eq!(new.users.get(b"app").unwrap(), old.users.get(b"app").unwrap());
        assert_eq!((new.settings(), new.maxmemory()), (old.settings(), 1 << 30));
        assert_eq!(new.limits, old.limits);
        assert_eq!(Vec::from_iter(new.scripts.libraries().keys().cloned()), ["one", "two"]);
    }
    // These two have the slots of the first source.
    for target in &mut targets[..2] {
        assert_eq!([2, 1].map(|id| increment_once(target, id)), ["2", "1"]);
    }
}

/// Returns a restarted target, whose source has run these commands.
fn with_offset(commands: &str) -> Db {
    let mut attempt = Attempt::new(1, 1);
    configure(&mut attempt.sources[0], CacheScope::PREFIXES, "c:");
    succeed(&mut attempt.sources[0], batch(commands));
    let mut db = attempt.finish(&mut Random(seed())).remove(0);
    restart(&mut db);
    db
}

#[test]
fn versions_and_listings_continue_above_the_source() {
    let db = &mut with_offset("SET k v");
    let old = version(db, "k");
    let put = || http::put(b"k", b"w", None, Condition::Version(old));
    let [first, second] = [put(), put()].map(|put| http::written(&db.execute(put)[0]).unwrap());
    let new = version(db, "k");
    assert!(new > old && old > LONG_LOG);
    assert_eq!([first, second], [Outcome::Done(Some(new)), Outcome::Precondition(Some(new))]);
    assert_eq!(listing(&db.keyspace.view()).1, new + 1);
    assert_eq!(http::revision(&db.execute(http::list(b"", None, 1, &[b"*"]))[0]), Some(new + 1));
}

#[test]
fn watch_sees_changes_of_copied_keys() {
    for (commands, commits) in
        [("SET other v", true), ("SET k v", false), ("EXPIRE k 9", false), ("DEL k", false)]
    {
        let (mut db, mut guard) = (with_offset("SET k v"), Batch::new());
        let token = bytes_of(items(db.execute(watch::start(&[b"k"])).remove(0)).remove(0));
        watch::guard(&mut guard, &[b"k", &token]);
        db.run(commands);
        assert_eq!(db.execute(guard) == [Reply::Ok], commits, "{commands}");
    }
}

#[test]
fn change_feed_continues_a_listing_of_the_target_but_not_of_the_source() {
    for restarts in [false, true] {
        let (mut attempt, mut feed) = (Attempt::new(1, 1), Feed::new(1 << 20));
        succeed(&mut attempt.sources[0], batch("MSET a 1 b 2; SET c 3 PX 5"));
        attempt.pause();
        let (chunk, db) = (attempt.round(0).remove(0).1, &mut attempt.targets[0]);
        db.keyspace.record_feed(1 << 20);
        assert_eq!([load(db, &chunk), step(db, &Step::Commit(1))], ["OK"; 2]);
        if restarts {
            restart(db);
            db.keyspace.record_feed(1 << 20);
        }
        let (mut mirror, listed) = listing(&db.keyspace.view());
        succeed(db, batch("INCR a; DEL b"));
        db.pass(5);
        let (expected, revision) = listing(&db.keyspace.view());
        feed.publish(db.keyspace.feed(), revision, |_| {});
        let [old, new] = [attempt.sources[0].index, listed].map(|revision| {
            let all = Filter { db: DbIndex::ZERO, key: "".into(), is_prefix: true };
            feed.add(all, Position::end_of(revision))
        });
        assert!(feed.read(old, |_| ControlFlow::Continue(())).is_err());
        let progress = feed.read(new, |event| {
            assert!(mirror.apply(event));
            ControlFlow::Continue(())
        });
        assert!(progress.unwrap().is_idle);
        assert_eq!(mirror, expected);
    }
}

/// A paused source logs entries that expire keys, and its watchers see their revisions.
#[test]
fn revisions_continue_above_those_of_a_source_after_its_last_round() {
    let mut attempt = Attempt::new(1, 1);
    attempt.pause();
    attempt.copy(&mut Random(seed()));
    (0..100).for_each(|_| attempt.sources[0].pass(1));
    let [old, new] = [&mut attempt.sources[0], &mut attempt.targets[0]].map(|db| {
        assert_eq!(step(db, &Step::Commit(1)), "OK");
        listing(&db.keyspace.view()).1
    });
    assert!(new > old, "the revision falls from {old} to {new}");
}

#[test]
fn high_indexes_and_offsets_of_different_groups_do_not_add_up() {
    const RESTORED: Index = 1 << 46;
    let mut attempt = Attempt::new(1, 1);
    attempt.sources[0].index += RESTORED;
    attempt.targets[0].index += RESTORED / 2;
    attempt.pause();
    attempt.copy(&mut Random(seed()));
    let [source, target] = [&attempt.sources, &attempt.targets].map(|it| it[0].keyspace.view());
    let mut offline = Resharding::new(source.preamble());
    offline.include(&target.preamble()).unwrap();
    let merged = offline.begin(None).finish().unwrap();
    let old = listing(&source).1;
    for new in [target, merged].map(|view| listing(&view).1) {
        assert!((old + 1..old + 2 * LONG_LOG).contains(&new), "{old} becomes {new}");
    }
}

#[test]
fn eviction_takes_copied_keys_and_spares_rewritten_ones() {
    let mut db = with_offset("MSET c:copied 1 c:rewritten 1 lock 1");
    db.run("SET c:new 1");
    let eviction = plan_all(&mut db);
    db.run("SET c:rewritten 2");
    db.execute(eviction);
    db.script("EXISTS c:copied c:new -> 0 \n EXISTS c:rewritten lock -> 2");
}

#[test]
fn deduplication_compares_log_indexes_without_the_offset() {
    let mut db = with_offset("SET n 0");
    let mut increment = |session, attempt, sequence: Option<u64>| {
        let sequence = sequence.unwrap_or(DedupId::sequences_at(db.index).start);
        let mut batch = batch("INCR n");
        batch.set_dedup_id(DedupId { session, slot: 0, sequence, attempt });
        (shown(&db.execute(batch)), sequence)
    };
    (1..=200).for_each(|session| drop(increment(session, 0, None)));
    // The full table cannot have forgotten a request that is newer than all of its sessions.
    let (reply, sequence) = increment(201, 1, None);
    assert_eq!([reply, increment(201, 2, Some(sequence)).0], ["201"; 2]);
}

#[test]
fn speculation_assigns_the_same_versions_as_apply() {
    let mut db = with_offset("SET n 0");
    let (mut fork, header) = (Speculation::new(&db.keyspace), EntryHeader::new(db.now, 0));
    for sequence in 1..=3 {
        let mut script = batch("EVAL s 0 DEL n | ABORT; EVAL s 0 INCR n");
        script.set_dedup_id(DedupId { session: 1, slot: 0, sequence, attempt: 0 });
        db.index += 1;
        let effects = fork.evaluate(&script, db.index, header, 1 << 20, &mut Steps).effects;
        db.keyspace.apply(db.index, &effects.unwrap().into_parts(header).1.unwrap());
        assert_eq!(fork.tip().view().digest(), db.keyspace.view().digest());
    }
    db.script("GET n -> \"3\"");
    assert!(version(&mut db, "n") > LONG_LOG);
}

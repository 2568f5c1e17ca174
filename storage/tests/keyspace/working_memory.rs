//! Working memory of reads: estimates, refusals and reservations.

use std::sync::Arc;

use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{Batch, EntryHeader, all};
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::keyspace::memory::{Pressure, Reservation, WorkingMemory};
use raftkv_storage::keyspace::{FeatureLevel, Reply};

use crate::common::{at_level, batch, lacks_working_memory};
use crate::keyspace_support::Db;

const MIB: usize = 1 << 20;
const ELEMENTS: usize = 2_000;

/// The reads whose reply is a number or shares one stored value, and that allocate little else.
const SMALL_READS: &str = "bitcount bitfield_ro bitpos dbsize digest exists expiretime geodist get \
    getbit getrange hexists hget hlen hstrlen lindex llen memory object pexpiretime pfcount \
    pfselftest pttl randomkey scard sintercard sismember strlen substr touch ttl type xlen zcard \
    zcount zintercard zlexcount zrank zrevrank zscore keyversion ft._list ft.info";
/// The writes whose temporary data and reply are no larger than their request or one string, or
/// that check the budget as they run.
const SMALL_WRITES: &str = "append bitfield bitop blmove blpop brpop brpoplpush bzpopmax \
    bzpopmin copy decr decrby del delex delifeq expire expireat flushall flushdb geoadd getdel \
    getex getset hdel hexpire hexpireat hgetdel hgetex hincrby hincrbyfloat hmset hpersist \
    hpexpire hpexpireat hset hsetex hsetnx incr incrby incrbyfloat linsert lmove lpush lpushx \
    lrem lset ltrim move mset msetex msetnx persist pexpire pexpireat pfadd pfdebug pfmerge \
    psetex publish rename renamenx restore rpoplpush rpush rpushx sadd set setbit setex setnx \
    setrange smove spublish srem swapdb unlink xack xackdel xadd xdel xdelex xgroup xsetid xtrim \
    zadd zincrby zrem zremrangebylex zremrangebyrank zremrangebyscore increx xcfgset xidmprecord \
    xnack json.arrappend json.arrinsert json.clear json.del json.forget json.merge json.mset \
    json.nummultby json.numincrby json.set json.strappend json.toggle json.arrtrim ft.aliasadd \
    ft.aliasdel ft.aliasupdate ft.alter ft.create ft.dropindex";

/// Calls with a large reply. `@` stands for many names.
const LARGE_READS: &[&str] = &[
    "DUMP l",
    "FT.AGGREGATE i * LOAD *",
    "FT.SEARCH i *",
    "FT.TAGVALS tags n",
    "GEOHASH g @",
    "GEOPOS g @",
    "GEORADIUS_RO g 0 0 1000 km WITHCOORD WITHDIST WITHHASH",
    "GEORADIUSBYMEMBER_RO g m1 1000 km",
    "GEOSEARCH g FROMLONLAT 0 0 BYRADIUS 1000 km ASC",
    "HEXPIRETIME h FIELDS 2000 @",
    "HGETALL h",
    "HKEYS h",
    "HMGET h @",
    "HPEXPIRETIME h FIELDS 2000 @",
    "HPTTL h FIELDS 2000 @",
    "HRANDFIELD h -5000 WITHVALUES",
    "HSCAN h 0 COUNT 1000000",
    "HTTL h FIELDS 2000 @",
    "HVALS h",
    "JSON.ARRINDEX j $.* 1",
    "JSON.ARRLEN j $.*",
    "JSON.DEBUG MEMORY j $.*",
    "JSON.GET j INDENT ... $ $.*",
    "JSON.MGET j j $",
    "JSON.OBJKEYS j",
    "JSON.OBJLEN j $.*",
    "JSON.RESP j",
    "JSON.STRLEN j $.*",
    "JSON.TYPE j $.*",
    "KEYS *",
    "LCS text text IDX",
    "LPOS l m COUNT 0",
    "LRANGE l 0 -1",
    "MGET @",
    "SCAN 0 COUNT 1000000",
    "SDIFF s none",
    "SINTER s s",
    "SMEMBERS s",
    "SMISMEMBER s @",
    "SORT_RO l ALPHA",
    "SRANDMEMBER s -5000",
    "SSCAN s 0 COUNT 1000000",
    "SUNION s s",
    "XINFO STREAM x FULL COUNT 0",
    "XPENDING x group - + 1000000",
    "XRANGE x - +",
    "XREAD STREAMS x 0",
    "XREVRANGE x + -",
    "ZDIFF 2 g none WITHSCORES",
    "ZINTER 2 g g WITHSCORES",
    "ZMSCORE g @",
    "ZRANDMEMBER g -5000 WITHSCORES",
    "ZRANGE g 0 -1 WITHSCORES",
    "ZRANGEBYLEX z - +",
    "ZRANGEBYSCORE g -inf +inf",
    "ZREVRANGE g 0 -1",
    "ZREVRANGEBYLEX z + -",
    "ZREVRANGEBYSCORE g +inf -inf",
    "ZSCAN g 0 COUNT 1000000",
    "ZUNION 2 g z",
];

/// As [`batch`], with many names in place of `@`.
fn expanded(lines: &str) -> Batch {
    let names: Vec<_> = (0..ELEMENTS).map(|number| format!("m{number}")).collect();
    batch(&lines.replace('@', &names.join(" ")))
}

fn filled() -> Db {
    let mut db = Db::upgraded();
    db.run("JSON.SET j $ {}");
    for n in 0..ELEMENTS {
        let writes = format!(
            "SET m{n} v;RPUSH l m m m m m m m m;HSET h m{n} v;SADD s m{n};ZADD z 0 m{n};\
             GEOADD g 0.{n} 0 m{n};XADD x * f v;APPEND text x;JSON.SET j $.m{n} [{n}]"
        );
        writes.split(';').for_each(|line| drop(db.run(line)));
    }
    db.run("FT.CREATE i PREFIX 1 h SCHEMA m1 TAG");
    db.run("FT.CREATE tags ON JSON PREFIX 1 j SCHEMA $.*[0] AS n TAG");
    db.run("XGROUP CREATE x group 0");
    db.run("XREADGROUP GROUP group consumer STREAMS x >");
    db
}

pub(crate) fn read_within(db: &Db, mut batch: Batch, limit: usize) -> Vec<Reply> {
    batch.set_reservation(Reservation::new(&Arc::new(WorkingMemory::new(limit))));
    db.keyspace.read(&batch.into_parts(EntryHeader::new(db.now, 0)).0, db.now)
}

/// Counts the parts of a reply, without the strings that it shares with the keyspace.
fn part_bytes(reply: &Reply) -> usize {
    let part = |reply| size_of::<Reply>() + part_bytes(reply);
    match reply {
        Reply::Array(items) | Reply::Set(items) => items.iter().map(part).sum(),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
            pairs.iter().map(|(key, value)| part(key) + part(value)).sum()
        }
        Reply::ByProtocol(shapes) => shapes.iter().map(part).sum(),
        Reply::Bulk(bytes) if bytes.is_unique() => bytes.len(),
        _ => 0,
    }
}

/// A new command fails this test until it has an estimate and an example, or is listed as small.
#[test]
fn every_command_has_a_memory_estimate_or_is_known_to_be_small() {
    let mut unaccounted = Vec::new();
    for spec in all().iter().filter(|spec| !spec.is_session() && !spec.is_scripting()) {
        let small = if spec.is_write() { SMALL_WRITES } else { SMALL_READS };
        let is_small = small.split(' ').any(|name| name == spec.name);
        let is_its = |line: &&str| line.split(' ').next().unwrap().eq_ignore_ascii_case(spec.name);
        let is_tested = is_small || spec.is_write() || LARGE_READS.iter().any(is_its);
        if is_small == spec.has_memory_estimate() || !is_tested {
            unaccounted.push(spec.name);
        }
    }
    assert_eq!(unaccounted, [""; 0]);
}

#[test]
fn large_reads_are_estimated_and_refused_beyond_the_limit() {
    let db = filled();
    for line in LARGE_READS {
        let request = expanded(line);
        assert!(request.may_need_reservation(), "{line}");
        let estimate = db.keyspace.estimate_memory(&request, 100 * MIB);
        let reply = read_within(&db, request.clone(), estimate).remove(0);
        let bytes = part_bytes(&reply);
        assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
        assert!(bytes <= estimate + 1024, "{line}: {bytes} of {estimate}");
        let refusal = read_within(&db, request, bytes / 2).remove(0);
        assert!(lacks_working_memory(&refusal), "{line}");
        let text = crate::keyspace_support::show(&refusal);
        assert!(text.contains(&format!("({} bytes", bytes / 2)) && text.contains("SCAN"), "{text}");
    }
}

#[test]
fn small_results_of_large_keys_are_served_within_a_small_limit() {
    let db = filled();
    for line in [
        "KEYS m1?",
        "SINTER s none",
        "LPOS l other COUNT 0",
        "LRANGE l 0 9",
        "XPENDING x group - + 1000000 nobody",
        "XRANGE x - + COUNT 10",
        "ZRANGEBYSCORE g -inf +inf LIMIT 0 10",
        "GEOSEARCH g FROMLONLAT 50 50 BYRADIUS 1 km",
        "SRANDMEMBER s 10",
    ] {
        let reply = read_within(&db, expanded(line), 8 << 10).remove(0);
        assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
    }
}

#[test]
fn read_that_will_be_refused_reserves_nothing() {
    assert_eq!(filled().keyspace.estimate_memory(&expanded("LRANGE l 0 -1"), 100_000), 0);
}

#[test]
fn reads_of_a_transaction_share_the_limit() {
    let mut transaction = expanded("MGET @; MGET @; MGET @; GET m1");
    transaction.set_atomic();
    let replies = read_within(&filled(), transaction, 350_000);
    assert_eq!(
        replies.iter().map(lacks_working_memory).collect::<Vec<_>>(),
        [false, false, true, false]
    );
}

#[test]
fn stream_read_is_refused_if_only_its_later_entries_are_wide() {
    let mut db = filled();
    db.execute(expanded(&"XADD x * @; ".repeat(20)));
    for line in ["XRANGE x - +", "XREAD STREAMS x 0", "XREVRANGE x + - COUNT 20"] {
        assert!(lacks_working_memory(&read_within(&db, expanded(line), MIB)[0]), "{line}");
    }
}

/// The replies of a forwarded request are replicated state, so old levels must keep theirs.
#[test]
fn logged_reads_and_xclaim_are_refused_alike_on_all_replicas_from_level_6() {
    let xclaim = format!("XCLAIM x group consumer 0{} FORCE", " 1-1".repeat(850));
    for (level, is_refused) in [(FeatureLevel::V5, false), (FeatureLevel::V6, true)] {
        let [mut leader, mut follower] = [(); 2].map(|()| {
            let mut db = at_level(level);
            db.execute(AdminEntry::DefaultMaxmemory(32 << 20).batch());
            db.execute(expanded("SADD s m; XADD x 1-1 @; XGROUP CREATE x group 0"));
            db
        });
        let mut request = batch(&format!("SET k v; SRANDMEMBER s -750000; {xclaim}"));
        request.set_dedup_id(DedupId { session: 1, slot: 0, sequence: 1, attempt: 0 });
        let payload = request.into_parts(EntryHeader::new(leader.now, 0)).1.unwrap();
        let replies = leader.keyspace.apply(leader.index + 1, &payload);
        let refusals: Vec<_> = replies.iter().map(lacks_working_memory).collect();
        assert_eq!(refusals, [false, is_refused, is_refused]);
        follower.keyspace.apply_without_replies(follower.index + 1, &payload);
        assert_eq!(follower.keyspace.view().digest(), leader.keyspace.view().digest());
    }
}

#[test]
fn reservations_share_the_budget_and_leave_room_for_moderate_requests() {
    let budget = Arc::new(WorkingMemory::new(64 * MIB));
    let reserve = |bytes, yields_to_large| {
        Some(Reservation::new(&budget)).filter(|it| it.try_reserve(bytes, yields_to_large))
    };
    let large = reserve(40 * MIB, false).unwrap();
    assert!(reserve(40 * MIB, false).is_none());
    let moderate: Vec<_> = std::iter::from_fn(|| reserve(MIB, true)).collect();
    assert_eq!((moderate.len(), budget.used()), (8, 48 * MIB));
    assert!(reserve(MIB, false).is_some() && reserve(1_000, true).is_some());

    assert_eq!(budget.pressure(Some(&large)), Pressure::None);
    budget.set_has_waiters(true);
    assert_eq!(budget.pressure(Some(&large)), Pressure::Waiters);
    assert_eq!(budget.pressure(None), Pressure::None);
    large.hold(&[Reply::Bulk(vec![0; 80 * MIB].into())]);
    assert_eq!(budget.pressure(Some(&large)), Pressure::Critical);
    large.hold(&[Reply::Ok]);
    assert!(reserve(usize::MAX, false).is_some(), "a request is clamped to what can fit");
    drop(moderate);
    let slowly_read = reserve(4 * MIB, false).unwrap();
    assert!(reserve(usize::MAX, false).is_some(), "a small reply does not keep it waiting");
    drop(slowly_read);
    assert_eq!(budget.used(), 0);
}

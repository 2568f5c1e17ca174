//! The command table and the batch encoding.

use std::collections::BTreeSet;

use proptest::prelude::*;
use raftkv_storage::keyspace::command::{
    self, Args, Batch, DecodeError, EntryHeader, Handler, Spec, all, by_id, decode, internal,
    lookup, time_entry,
};
use raftkv_test_support::random::sample;

use crate::common::slices;

const STAMP: EntryHeader = EntryHeader::new(1_700_000_000_000, 7);

fn spec_named(name: &str) -> &'static Spec {
    lookup(name.as_bytes()).expect("the command is in the table")
}

/// A name and arguments.
type Command = (&'static str, Vec<Vec<u8>>);

/// Returns all commands of a payload.
fn commands(payload: &[u8]) -> Result<Vec<Command>, DecodeError> {
    let (_, mut commands) = decode(payload)?;
    let mut args = Args::default();
    let mut found = Vec::new();
    while let Some(spec) = commands.next(&mut args)? {
        found.push((spec.name, args.from(0).iter().map(|arg| arg.to_vec()).collect()));
    }
    Ok(found)
}

#[test]
fn every_spec_is_found_by_name_in_any_case_and_by_id() {
    let names: Vec<_> = all().iter().map(|spec| spec.name).collect();
    assert!(names.is_sorted(), "specs are ordered by name");
    assert_eq!(names.len(), names.iter().collect::<BTreeSet<_>>().len(), "names are unique");
    for spec in all() {
        assert_eq!(lookup(spec.name.as_bytes()).map(|found| found.name), Some(spec.name));
        assert_eq!(
            lookup(spec.name.to_uppercase().as_bytes()).map(|found| found.name),
            Some(spec.name)
        );
        if !spec.is_session() {
            assert_eq!(by_id(spec.id).map(|found| found.name), Some(spec.name));
        }
        assert!(!spec.group.is_empty() && !spec.since.is_empty());
        assert!(spec.subcommands.is_sorted_by_key(|spec| spec.name), "{}", spec.name);
    }
    for name in [&b""[..], b"nonsense", b"http.put", b"get\0", &[b'x'; 100_000]] {
        assert!(lookup(name).is_none());
    }
}

/// These IDs are in stored logs. Change this test only by adding new commands.
#[test]
fn numbers_in_the_log_never_change() {
    let numbers: String =
        (0..=u16::MAX).filter_map(|id| Some(format!("{id}={} ", by_id(id)?.name))).collect();
    assert_eq!(
        numbers.trim_end(),
        [
            "1=set 2=get 3=getdel 4=getex 5=getset 6=setnx 7=setex 8=psetex 9=mget 10=mset",
            "11=msetnx 12=append 13=strlen 14=getrange 15=substr 16=setrange 17=incr 18=decr",
            "19=incrby 20=decrby 21=incrbyfloat 22=lcs 23=delifeq 24=delex 25=msetex 26=digest",
            "27=increx",
            "64=del 65=unlink 66=exists 67=type 68=touch 69=keys 70=scan 71=randomkey 72=rename",
            "73=renamenx 74=copy 75=object 77=sort 78=sort_ro 79=dump 80=restore",
            "81=move 82=swapdb 83=keyversion",
            "96=expire 97=pexpire 98=expireat 99=pexpireat 100=ttl 101=pttl 102=expiretime",
            "103=pexpiretime 104=persist",
            "112=dbsize 113=flushall 114=flushdb 115=memory",
            "128=http.put 129=http.get 130=http.delete 131=http.list 132=slot.count 133=slot.keys",
            "134=watch.see 135=watch.guard 136=serve 137=lock.expire 138=lock.extend",
            "139=slot.counts",
            "140=rdb.part",
            "141=import.state 142=import.step 143=import.flush 144=import.claim 145=import.end",
            "146=http.txn 147=http.txn-delete 148=http.txn-read 149=serve.call 150=db.sizes",
            "151=import.restore 152=watch.start 153=serve.fence 154=import.merge",
            "160=hdel 161=hexists 162=hget 163=hgetall 164=hincrby 165=hincrbyfloat 166=hkeys",
            "167=hlen 168=hmget 169=hmset 170=hrandfield 171=hscan 172=hset 173=hsetnx",
            "174=hstrlen 175=hvals 176=hexpire 177=hpexpire 178=hexpireat 179=hpexpireat",
            "180=httl 181=hpttl 182=hexpiretime 183=hpexpiretime 184=hpersist 185=hgetex",
            "186=hsetex 187=hgetdel",
            "192=blmove 193=blmpop 194=blpop 195=brpop 196=brpoplpush 197=lindex 198=linsert",
            "199=llen 200=lmove 201=lmpop 202=lpop 203=lpos 204=lpush 205=lpushx 206=lrange",
            "207=lrem 208=lset 209=ltrim 210=rpop 211=rpoplpush 212=rpush 213=rpushx",
            "224=sadd 225=scard 226=sdiff 227=sdiffstore 228=sinter 229=sintercard",
            "230=sinterstore 231=sismember 232=smembers 233=smismember 234=smove 235=spop",
            "236=srandmember 237=srem 238=sscan 239=sunion 240=sunionstore",
            "256=bzmpop 257=bzpopmax 258=bzpopmin 259=zadd 260=zcard 261=zcount 262=zdiff",
            "263=zdiffstore 264=zincrby 265=zinter 266=zintercard 267=zinterstore 268=zlexcount",
            "269=zmpop 270=zmscore 271=zpopmax 272=zpopmin 273=zrandmember 274=zrange",
            "275=zrangebylex 276=zrangebyscore 277=zrangestore 278=zrank 279=zrem",
            "280=zremrangebylex 281=zremrangebyrank 282=zremrangebyscore 283=zrevrange",
            "284=zrevrangebylex 285=zrevrangebyscore 286=zrevrank 287=zscan 288=zscore 289=zunion",
            "290=zunionstore",
            "304=xack 305=xadd 306=xautoclaim 307=xclaim 308=xdel 309=xgroup 316=xinfo 321=xlen",
            "322=xpending 323=xrange 324=xread 325=xreadgroup 326=xrevrange 327=xsetid 328=xtrim",
            "329=xackdel 330=xdelex 331=xcfgset 332=xidmprecord 333=xnack",
            "352=bitcount 353=bitfield 354=bitfield_ro 355=bitop 356=bitpos 357=getbit 358=setbit",
            "368=pfadd 369=pfcount 370=pfdebug 371=pfmerge 372=pfselftest",
            "376=geoadd 377=geodist 378=geohash 379=geopos 380=georadius 381=georadius_ro",
            "382=georadiusbymember 383=georadiusbymember_ro 384=geosearch 385=geosearchstore",
            "400=cluster.upgrade 401=cluster.reset-clock 402=cluster.default-maxmemory",
            "403=cluster.set-maxmemory 404=cluster.set-notified-events 405=cluster.set-roster",
            "406=acl.change 407=acl.deny-read 408=acl.deny-write 409=cluster.set-clock-offset",
            "416=publish 417=spublish",
            "420=eval 421=evalsha 422=eval_ro 423=evalsha_ro 424=fcall 425=fcall_ro 426=script",
            "427=function 428=script.change 430=cache.configure 431=cache.flags 432=cache.evict",
            "433=cluster.claim-shard 434=reshard.step 435=reshard.load 436=limits.set",
            "437=cluster.skip 439=cluster.raise-versions",
            "440=json.set 441=json.get 442=json.mget 443=json.mset 444=json.merge 445=json.del",
            "446=json.forget 447=json.type 448=json.clear 449=json.numincrby 450=json.nummultby",
            "451=json.toggle 452=json.strappend 453=json.strlen 454=json.arrappend",
            "455=json.arrindex 456=json.arrinsert 457=json.arrlen 458=json.arrpop",
            "459=json.arrtrim 460=json.objkeys 461=json.objlen 462=json.resp 463=json.debug",
            "478=http.json-put 479=http.json-get",
            "480=ft.create 481=ft.search 482=ft.info 483=ft.dropindex 484=ft._list 485=ft.alter",
            "486=ft.aliasadd 487=ft.aliasupdate 488=ft.aliasdel 489=ft.aggregate 490=ft.tagvals",
            "499=ft.build",
        ]
        .join(" ")
    );
}

#[test]
fn flags_agree_with_the_handler() {
    // A container's flags follow its subcommands. In one that writes, all but HELP are writes.
    let container = spec_named("xgroup");
    let are_writes = |spec: &Spec| spec.flags.contains(command::Flags::WRITE);
    assert!(container.is_write());
    assert_eq!(container.subcommands.iter().filter(|spec| !are_writes(spec)).count(), 1);
    let specs = all().iter().filter(|spec| spec.name != container.name);
    for spec in specs.chain((128..=138).filter_map(by_id)) {
        // Scripts and messages go through the log, but Redis does not flag them as writes.
        let write = are_writes(spec) || spec.is_scripting() || spec.name.ends_with("publish");
        assert_eq!(write, matches!(spec.handler, Handler::Write(_)), "{}", spec.name);
    }
    assert!(
        spec_named("keys").is_heavy()
            && spec_named("lcs").is_heavy()
            && !spec_named("get").is_heavy()
    );
    assert!(internal("http.list").is_some_and(Spec::is_heavy));
    assert!(internal("get").is_none());
}

#[test]
fn flags_and_categories_read_as_in_command_info() {
    let show = |name: &str| {
        let flags = spec_named(name).flags;
        let names: Vec<_> = flags.names().collect();
        let categories: Vec<_> = flags.categories().collect();
        format!("{} / {}", names.join(" "), categories.join(" "))
    };
    assert_eq!(show("set"), "write denyoom / @write @string @slow");
    assert_eq!(show("exists"), "readonly fast / @keyspace @read @fast");
    assert_eq!(show("flushall"), "write / @keyspace @write @slow @dangerous");
    assert_eq!(show("object"), " / @slow");
    assert_eq!(show("auth"), "noscript loading stale fast no_auth allow_busy / @fast @connection");
}

#[test]
fn key_positions_follow_the_spec() {
    let keys = |name: &str, args: &[&str]| {
        let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
        spec_named(name).keys(&args).collect::<Vec<_>>()
    };
    assert_eq!(keys("get", &["k"]), [0]);
    assert_eq!(keys("set", &["k", "v", "EX", "1"]), [0]);
    assert_eq!(keys("mget", &["a", "b", "c"]), [0, 1, 2]);
    assert_eq!(keys("mset", &["a", "1", "b", "2"]), [0, 2]);
    assert_eq!(keys("rename", &["a", "b"]), [0, 1]);
    assert_eq!(keys("copy", &["a", "b", "REPLACE"]), [0, 1]);
    assert_eq!(keys("object", &["EncodinG", "k"]), [1]);
    assert_eq!(keys("sintercard", &["2", "a", "b", "LIMIT", "1"]), [1, 2]);
    assert_eq!(keys("object", &["help"]), [] as [usize; 0]);
    assert_eq!(keys("ping", &["x"]), [] as [usize; 0]);
    assert_eq!(keys("get", &[]), [] as [usize; 0]);
    assert_eq!(keys("rename", &["a"]), [0]);
    assert_eq!(keys("xread", &["COUNT", "1", "streams", "a", "b", "0", "$"]), [3, 4]);
    assert_eq!(keys("xreadgroup", &["GROUP", "streams", "c", "STREAMS", "a", ">"]), [4]);
    assert_eq!(keys("xgroup", &["create", "k", "g", "$"]), [1]);
}

#[test]
fn arity_counts_the_name() {
    assert_eq!([0, 1, 2].map(|count| spec_named("get").accepts(count)), [false, true, false]);
    assert_eq!([1, 2, 9].map(|count| spec_named("set").accepts(count)), [false, true, true]);
}

#[test]
fn subcommands_have_specs() {
    let object = spec_named("object");
    assert_eq!(
        object.subcommand(b"ENCODING").map(|spec| (spec.name, spec.arity)),
        Some(("object|encoding", 3))
    );
    assert!(object.subcommand(b"nonsense").is_none());
    assert_eq!(spec_named("client").subcommand(b"setinfo").map(Spec::short_name), Some("setinfo"));
}

#[test]
fn batch_splits_at_its_first_write() {
    let mut batch = Batch::new();
    assert!(batch.is_empty() && !batch.has_writes());
    batch.push(spec_named("get"), &[b"a"]);
    assert!(!batch.has_writes());
    batch.push(spec_named("set"), &[b"a", b""]);
    batch.push(spec_named("get"), &[b"a"]);
    assert_eq!((batch.len(), batch.has_writes()), (3, true));
    let (reads, payload) = batch.into_parts(STAMP);
    assert!(!reads.is_empty() && !reads.is_heavy());
    let payload = payload.expect("there is a write");
    assert_eq!(decode(&payload).map(|(header, _)| header), Ok(STAMP));
    let set = ("set", vec![b"a".to_vec(), b"".to_vec()]);
    assert_eq!(commands(&payload), Ok(vec![set, ("get", vec![b"a".to_vec()])]));

    let mut batch = Batch::new();
    batch.push(spec_named("keys"), &[b"*"]);
    let (reads, payload) = batch.into_parts(STAMP);
    assert!(reads.is_heavy() && payload.is_none());
}

#[test]
fn a_time_entry_has_no_command() {
    assert_eq!(commands(&time_entry(STAMP)), Ok(vec![]));
}

#[test]
fn malformed_entries_are_named() {
    let entry = |rest: &[u8]| [&time_entry(STAMP)[..], rest].concat();
    assert_eq!(commands(b""), Err(DecodeError::Short));
    assert_eq!(commands(&[3; 17]), Err(DecodeError::Version(3)));
    assert_eq!(commands(&entry(&[9])), Err(DecodeError::Short));
    assert_eq!(commands(&entry(&[0, 0, 0])), Err(DecodeError::Command(0)));
    assert_eq!(commands(&entry(&[2, 0])), Err(DecodeError::Short));
    assert_eq!(commands(&entry(&[2, 0, 1, 5, b'a'])), Err(DecodeError::Short));
    assert_eq!(commands(&entry(&[2, 0, 0x81, 0])), Err(DecodeError::Length));
    assert_eq!(commands(&entry(&[2, 0, 0xff, 0xff, 0xff, 0xff, 0x7f])), Err(DecodeError::Length));
    assert_eq!(commands(&entry(&[2, 0, 0xff, 0xff, 0xff, 0xff, 0x0f])), Err(DecodeError::Short));
}

/// Any command of the keyspace with any arguments.
fn any_command() -> impl Strategy<Value = (&'static Spec, Vec<Vec<u8>>)> {
    let specs: Vec<_> = (0..=u16::MAX).filter_map(by_id).collect();
    let arg = prop_oneof![
        9 => proptest::collection::vec(any::<u8>(), 0..20),
        1 => proptest::collection::vec(any::<u8>(), 0..20_000),
    ];
    (proptest::sample::select(specs), proptest::collection::vec(arg, 0..10))
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None, cases: sample(ProptestConfig::default().cases),
        ..ProptestConfig::default()
    })]

    #[test]
    fn batch_encoding_round_trips(pushed in proptest::collection::vec(any_command(), 0..20)) {
        let mut batch = Batch::new();
        for (spec, args) in &pushed {
            batch.push(spec, &slices(args));
        }
        prop_assert_eq!(batch.len(), pushed.len());
        let first_write = pushed.iter().position(|(spec, _)| spec.is_write());
        let (_, payload) = batch.into_parts(STAMP);
        let expected: Vec<_> = pushed[first_write.unwrap_or(pushed.len())..]
            .iter()
            .map(|(spec, args)| (spec.name, args.clone()))
            .collect();
        let found = payload.map(|payload| commands(&payload)).unwrap_or(Ok(vec![]));
        prop_assert_eq!(found, Ok(expected));
    }

    #[test]
    fn decoding_survives_any_damage(
        pushed in proptest::collection::vec(any_command(), 1..10),
        damage in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
        cut in any::<prop::sample::Index>(),
    ) {
        let mut batch = Batch::new();
        batch.push(spec_named("set"), &[b"k", b"v"]);
        for (spec, args) in &pushed {
            batch.push(spec, &slices(args));
        }
        let mut bytes = batch.into_parts(STAMP).1.expect("there is a write").to_vec();
        for (at, byte) in damage {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        bytes.truncate(cut.index(bytes.len() + 1));
        let _ = commands(&bytes);
    }

    #[test]
    fn decoding_survives_any_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let _ = commands(&bytes);
        let _ = commands(&[&time_entry(STAMP)[..], &bytes].concat());
    }
}

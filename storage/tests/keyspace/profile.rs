//! The memory profiler: prefixes, largest keys, estimates, and passes that span several requests.

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::keyspace::acl::{Operation, Rules, User, Users};
use raftkv_storage::keyspace::profile::{DatabaseProfile, Profiler};

use crate::common::{at_level, batch, batch_of, call, slices};
use crate::keyspace_support::{Db, split};

/// Creates `count` small keys from each template, with a number for `#` and letters for `?`.
fn fill(db: &mut Db, templates: &[&str], count: usize) {
    for template in templates {
        let pairs = (0..count).flat_map(|number| {
            let digits = number.to_string();
            let letters: String = digits.bytes().map(|digit| char::from(digit + 49)).collect();
            [template.replace('#', &digits).replace('?', &letters).into_bytes(), b"value".to_vec()]
        });
        db.execute(batch_of(&[[b"MSET".to_vec()].into_iter().chain(pairs).collect()]));
    }
}

/// Runs a request of at most `steps` steps.
fn request(profiler: &mut Profiler, db: &Db, steps: usize) -> Vec<DatabaseProfile> {
    let mut cursor = profiler.resume();
    for _ in 0..steps {
        let Some(next) = profiler.measure(db.keyspace.profile_slice(&cursor)) else { break };
        cursor = next;
    }
    profiler.report()
}

fn complete(db: &Db, user: Option<&User>) -> Vec<DatabaseProfile> {
    request(&mut Profiler::new(user), db, usize::MAX)
}

/// Returns the prefixes with their numbers of keys, in alphabetical order.
fn prefixes(profile: &DatabaseProfile) -> String {
    let mut all = profile.prefixes.clone();
    all.sort_by(|one, other| one.0.cmp(&other.0));
    let shown = all.iter().map(|(name, usage)| format!("{}={}", name.escape_ascii(), usage.keys));
    Vec::from_iter(shown).join(" ")
}

fn user(rules: &str) -> User {
    let rules = Rules::parse(&slices(&split(rules)), &|_, _, _| Ok(())).unwrap();
    let users = Users::default().with(&Operation::Set("u".into(), rules).into()).unwrap().0;
    User::clone(users.get(b"u").unwrap())
}

#[test]
fn a_prefix_ends_before_the_id() {
    for (templates, expected) in [
        ("session:#", "session:=200"),
        ("bull:mail:# bull:mail:#:logs bull:sms:#", "bull:mail:=400 bull:sms:=200"),
        (":1:views.decorators.cache.cache_page.# :1:user:#", ":1:user:=200 :1:views.=200"),
        ("site:1:views.page.# site:1:user:#", "site:1:user:=200 site:1:views.=200"),
        ("cache/#/body cache/?.png", "cache/=400"),
        ("user:?:profile user:?:cart", "user:=400"),
        ("user:#:profile user:#:cart", "user:=400"),
        ("app:v2:cart:# app:v2:token:#", "app:v2:cart:=200 app:v2:token:=200"),
        ("celery-task-meta-#-4a user_#", "celery-task-meta-=200 user_=200"),
        ("# ? ::# 00#:name", "=800"),
    ] {
        let mut db = at_level(FeatureLevel::LATEST);
        fill(&mut db, &Vec::from_iter(templates.split(' ')), 200);
        assert_eq!(prefixes(&complete(&db, None)[0]), expected, "{templates}");
    }
}

#[test]
fn a_finished_pass_counts_each_key_once_and_finds_the_few_huge_keys() {
    let mut db = at_level(FeatureLevel::LATEST);
    // Each of these keys has a prefix of its own, so the table of prefixes overflows many times.
    fill(&mut db, &["user:?:profile", "?:name"], 10_000);
    db.execute(batch("SETRANGE video:1 500000 x; SETRANGE video:2 400000 x"));
    db.execute(batch("SELECT 3; RPUSH queue a b c"));
    let [first, other] = &complete(&db, None)[..] else { panic!("two databases have keys") };
    assert_eq!(prefixes(first), "=10000 user:=10000 video:=2");
    assert_eq!((first.is_estimate, first.measured_keys), (false, 20_002));
    assert_eq!(first.prefixes.iter().map(|it| it.1.bytes).sum::<u64>(), first.size.bytes);
    assert_eq!(first.size.bytes + other.size.bytes, db.keyspace.used_memory());
    let largest = Vec::from_iter(first.largest_keys.iter().map(|it| (&it.name[..], it.length)));
    assert_eq!(largest[..2], [(&b"video:1"[..], 500_001), (&b"video:2"[..], 400_001)]);
    assert_eq!(largest.len(), 100);
    let queue = &other.largest_keys[0];
    assert_eq!((other.db, queue.type_name, queue.length), (3, "list", 3));
}

#[test]
fn short_requests_give_estimates_and_continue_the_pass() {
    let mut db = at_level(FeatureLevel::LATEST);
    fill(&mut db, &["session:#", "cart:#"], 10_000);
    for number in 0..12 {
        call(&mut db, &format!("SETRANGE video:{number} 100000 x"));
    }
    let usage = |profile: &DatabaseProfile, prefix: &[u8]| {
        profile.prefixes.iter().find(|it| it.0 == prefix).unwrap().1
    };
    let videos = |profile: &DatabaseProfile| {
        profile.largest_keys.iter().filter(|key| key.name.starts_with(b"video:")).count() as u64
    };
    let mut profiler = Profiler::new(None);
    let first = request(&mut profiler, &db, 1).remove(0);
    assert!(first.is_estimate && first.measured_keys < 8_000, "{}", first.measured_keys);
    assert_eq!(first.size.bytes, db.keyspace.used_memory());
    assert!(usage(&first, b"session:").keys.abs_diff(10_000) < 500);
    // The huge keys in the sample are not multiplied.
    assert!(videos(&first) < 12);
    assert_eq!(usage(&first, b"video:").keys, videos(&first));
    assert!(request(&mut profiler, &db, 1)[0].measured_keys > first.measured_keys);
    let exact = request(&mut profiler, &db, 1);
    assert_eq!(exact, complete(&db, None));
    // The next pass does not lose what this one has found.
    let next = request(&mut profiler, &db, 1).remove(0);
    assert_eq!((next.is_estimate, videos(&next)), (true, 12));
    assert_eq!(next.prefixes, exact[0].prefixes);
    // But nothing remains of keys that were flushed.
    call(&mut db, "FLUSHALL");
    fill(&mut db, &["new:#"], 10_000);
    let after = request(&mut profiler, &db, 1).remove(0);
    assert_eq!((prefixes(&after).as_str(), videos(&after)), ("new:=10000", 0));
}

#[test]
fn a_user_learns_nothing_about_keys_that_it_may_not_read() {
    let mut db = at_level(FeatureLevel::LATEST);
    fill(&mut db, &["mine:#", "secret:#"], 50);
    db.execute(batch("SETRANGE secret:large 100000 x; SELECT 1; SET secret:1 x"));
    let tenant = user("on ~mine:* %W~secret:*");
    let [profile] = &complete(&db, Some(&tenant))[..] else { panic!("one database is visible") };
    assert_eq!(prefixes(profile), "mine:=50");
    assert_eq!((profile.size, profile.measured_keys), (profile.prefixes[0].1, 50));
    assert!(profile.largest_keys.iter().all(|key| key.name.starts_with(b"mine:")));
    // Progress is shared only between users with the same patterns.
    let (limited, full) = (Profiler::new(Some(&tenant)), Profiler::new(None));
    assert!(limited.is_for(Some(&user("~mine:*"))) && full.is_for(Some(&user("~*"))));
    assert!(!limited.is_for(None) && !limited.is_for(Some(&user("~secret:*"))));
    assert!(!full.is_for(Some(&tenant)));
}

#[test]
fn a_slice_is_isolated_from_later_writes() {
    let mut db = at_level(FeatureLevel::LATEST);
    fill(&mut db, &["old:#"], 100);
    let mut profiler = Profiler::new(None);
    let slice = db.keyspace.profile_slice(&profiler.resume());
    fill(&mut db, &["new:#"], 100);
    assert!(profiler.measure(slice).is_none());
    assert_eq!(prefixes(&profiler.report()[0]), "old:=100");
}

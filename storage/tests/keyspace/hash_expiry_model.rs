//! Model test of hash field expiry: random commands and a moving clock, against nested maps.
//!
//! Active expiry is on hold half of the time, so that commands meet expired fields. A second
//! replica is reloaded from its snapshot now and then, and must stay equal to the first.

use std::collections::BTreeMap;

use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::{DbIndex, Reply};
use raftkv_test_support::needs;

use crate::common::{bytes_of, restart, snapshot};
use crate::hash_expiry::{hold_expiry, resume_expiry};
use crate::keyspace_support::{Db, Random, seed, show};

const KEYS: [&str; 3] = ["a", "b", "c"];
const FIELDS: [&str; 4] = ["w", "x", "y", "z"];

#[derive(Clone, Default)]
struct Hash {
    /// The value and the deadline of each field.
    fields: BTreeMap<&'static str, (i64, Option<u64>)>,
    deadline: Option<u64>,
}

struct Model {
    hashes: BTreeMap<(usize, &'static str), Hash>,
    replicas: [Db; 2],
    random: Random,
}

impl Model {
    fn now(&self) -> u64 {
        self.replicas[0].now
    }

    fn run(&mut self, db: usize, line: &str) -> Reply {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let db = DbIndex::new(db).unwrap();
        let [first, second] = self.replicas.each_mut().map(|it| it.call_in(db, &args));
        assert_eq!(first, second, "{line}");
        first
    }

    fn change_field(&mut self, db: usize, key: &'static str) {
        let (name, ttl) = (self.random.pick(&FIELDS), self.random.below_u64(40));
        let due = Some(self.now() + ttl);
        let fields = &mut self.hashes.entry((db, key)).or_default().fields;
        let old = fields.remove(name);
        let (value, deadline) = old.unwrap_or_default();
        let found = |reply: i64| format!("[{}]", old.map_or(-2, |_| reply));
        let (line, new, reply) = match self.random.below(8) {
            0 => {
                let is_new = u8::from(old.is_none());
                (format!("HSET {key} {name} 1"), Some((1, None)), is_new.to_string())
            }
            1 | 2 => {
                (format!("HSETEX {key} PX {ttl} FIELDS 1 {name} 2"), Some((2, due)), "1".into())
            }
            3 => {
                let new = Some((value + 1, deadline));
                (format!("HINCRBY {key} {name} 1"), new, (value + 1).to_string())
            }
            4 | 5 => {
                let reply = found(if ttl == 0 { 2 } else { 1 });
                (format!("HPEXPIRE {key} {ttl} FIELDS 1 {name}"), old.map(|_| (value, due)), reply)
            }
            6 => {
                let reply = found(deadline.map_or(-1, |_| 1));
                (format!("HPERSIST {key} FIELDS 1 {name}"), old.map(|_| (value, None)), reply)
            }
            _ => (format!("HDEL {key} {name}"), None, u8::from(old.is_some()).to_string()),
        };
        fields.extend(new.map(|new| (name, new)));
        assert_eq!(show(&self.run(db, &line)), reply, "{line}");
    }

    fn change_key(&mut self, db: usize, key: &'static str) {
        let (other, hashes) = (self.random.pick(&KEYS), &mut self.hashes);
        let line = match self.random.below(9) {
            8 if hashes.contains_key(&(db, key)) => return self.restore(db, key, other),
            0 => {
                let moved = hashes.remove(&(db, key));
                hashes.extend(moved.map(|hash| ((db, other), hash)));
                format!("RENAME {key} {other}")
            }
            1 => {
                let copy = hashes.get(&(db, key)).cloned();
                hashes.extend(copy.map(|hash| ((1 - db, other), hash)));
                format!("COPY {key} {other} DB {} REPLACE", 1 - db)
            }
            2 if !hashes.contains_key(&(1 - db, key)) => {
                let moved = hashes.remove(&(db, key));
                hashes.extend(moved.map(|hash| ((1 - db, key), hash)));
                format!("MOVE {key} {}", 1 - db)
            }
            3 => {
                let old = std::mem::take(hashes).into_iter();
                hashes.extend(old.map(|((db, key), hash)| ((1 - db, key), hash)));
                "SWAPDB 0 1".into()
            }
            4 => {
                hashes.remove(&(db, key));
                self.run(db, &format!("SET {key} overwritten"));
                format!("DEL {key}")
            }
            5 if self.random.one_in(4) => {
                hashes.retain(|place, _| place.0 != db);
                "FLUSHDB".into()
            }
            // A long name converts the hash to the large encoding.
            6 if hashes.contains_key(&(db, key)) => {
                self.run(db, &format!("HSET {key} {} 1", "n".repeat(65)));
                format!("HDEL {key} {}", "n".repeat(65))
            }
            _ => {
                hashes.entry((db, key)).or_default().deadline = Some(self.replicas[0].now + 30);
                format!("PEXPIRE {key} 30")
            }
        };
        self.run(db, &line);
    }

    fn restore(&mut self, db: usize, from: &'static str, to: &'static str) {
        let copy = Hash { deadline: None, ..self.hashes[&(db, from)].clone() };
        self.hashes.insert((db, to), copy);
        let payload = bytes_of(self.run(db, &format!("DUMP {from}")));
        let args = [b"RESTORE", to.as_bytes(), b"0", &payload, b"REPLACE"];
        for replica in &mut self.replicas {
            assert_eq!(replica.call_in(DbIndex::new(db).unwrap(), &args), Reply::Ok);
        }
    }

    fn reset_clock(&mut self) {
        for replica in &mut self.replicas {
            replica.execute(AdminEntry::ResetClock(replica.now - 100).batch());
            replica.now -= 100;
        }
        for hash in self.hashes.values_mut() {
            let deadlines = hash.fields.values_mut().map(|field| &mut field.1);
            deadlines.chain([&mut hash.deadline]).flatten().for_each(|deadline| *deadline -= 100);
        }
    }

    /// Drops what has expired from the model, and compares the rest with the replicas.
    fn check(&mut self) {
        let now = self.now();
        let is_live = |deadline: Option<u64>| deadline.is_none_or(|deadline| now < deadline);
        self.hashes.retain(|_, hash| {
            hash.fields.retain(|_, field| is_live(field.1));
            is_live(hash.deadline) && !hash.fields.is_empty()
        });
        for (db, key) in [0, 1].into_iter().flat_map(|db| KEYS.map(|key| (db, key))) {
            let hash = self.hashes.get(&(db, key)).cloned().unwrap_or_default();
            let fields = FIELDS.map(|name| hash.fields.get(name).copied());
            let time = |deadline: Option<u64>| deadline.map_or(-1, u64::cast_signed);
            let values =
                fields.map(|it| it.map_or(Reply::Null, |it| Reply::bulk(it.0.to_string())));
            let times = fields.map(|it| Reply::Integer(it.map_or(-2, |it| time(it.1))));
            let key_time = if hash.fields.is_empty() { -2 } else { time(hash.deadline) };
            for (line, expected) in [
                (format!("HMGET {key} w x y z"), Reply::Array(values.into())),
                (format!("HPEXPIRETIME {key} FIELDS 4 w x y z"), Reply::Array(times.into())),
                (format!("HLEN {key}"), Reply::Integer(hash.fields.len() as i64)),
                (format!("PEXPIRETIME {key}"), Reply::Integer(key_time)),
            ] {
                assert_eq!(self.run(db, &line), expected, "database {db}: {line}");
            }
            let Reply::Array(mut names) = self.run(db, &format!("HRANDFIELD {key} 9")) else {
                panic!("HRANDFIELD with a count returns an array")
            };
            names.sort_by_key(show);
            assert_eq!(names, hash.fields.keys().map(Reply::bulk).collect::<Vec<_>>());
        }
        let [first, second] = self.replicas.each_ref().map(|replica| {
            let keyspace = &replica.keyspace;
            (keyspace.view().digest(), keyspace.used_memory(), keyspace.next_deadline())
        });
        assert_eq!(first, second);
    }

    /// Checks that the expiry index and the stored keys are exactly those of the model.
    fn check_index(&self) {
        let deadlines = |hash: &Hash| hash.fields.values().filter_map(|field| field.1).min();
        let next = self.hashes.values().flat_map(|hash| [deadlines(hash), hash.deadline]).flatten();
        let keyspace = &self.replicas[0].keyspace;
        assert_eq!(keyspace.next_deadline(), next.min());
        assert_eq!(keyspace.view().len(), self.hashes.len());
        let expiring: usize = keyspace.view().expiring_hashes().map(|(_, count)| count).sum();
        assert_eq!(expiring, self.hashes.values().filter_map(deadlines).count());
    }
}

#[needs("slow-tests")]
#[test]
fn fields_expire_as_in_the_model() {
    let replicas = [Db::upgraded(), Db::upgraded()];
    let mut model = Model { hashes: BTreeMap::new(), replicas, random: Random(seed()) };
    for phase in 0..60 {
        let is_held = phase % 2 == 1;
        if is_held {
            model.replicas.iter_mut().for_each(|replica| _ = hold_expiry(replica, &[]));
        }
        for _ in 0..100 {
            let (db, key) = (model.random.below(2), model.random.pick(&KEYS));
            match model.random.below(40) {
                0 => model.reset_clock(),
                1 | 2 => {
                    let [first, second] = &mut model.replicas;
                    assert_eq!(snapshot(&first.keyspace), snapshot(&second.keyspace));
                    restart(second);
                }
                3..10 => {
                    let milliseconds = model.random.below_u64(12);
                    model.replicas.iter_mut().for_each(|replica| replica.pass(milliseconds));
                }
                10..15 => model.change_key(db, key),
                _ => model.change_field(db, key),
            }
            model.check();
            if !is_held {
                model.check_index();
            }
        }
        if is_held {
            model.replicas.iter_mut().for_each(resume_expiry);
            model.replicas.iter_mut().for_each(|replica| replica.pass(0));
        }
    }
}

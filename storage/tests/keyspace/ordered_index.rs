//! The ordered index: a listing with it equals one that scans, whenever it was built.

use std::collections::BTreeMap;

use raftkv_storage::keyspace::http::TreeOptions;
use raftkv_storage::keyspace::{DbIndex, Reply, http};

use crate::keyspace_support::{Db, Random, seed};

fn word(random: &mut Random, letters_max: usize) -> String {
    (0..random.below(letters_max + 1)).map(|_| random.pick(&['a', 'b', 'c'])).collect()
}

#[test]
fn indexed_listing_equals_a_scan_through_random_writes() {
    let mut random = Random(seed());
    let [mut indexed, mut plain] = [Db::upgraded(), Db::upgraded()];
    let (mut complete, mut items) = (0, 0);
    for _ in 0..6_000 {
        let [key, other] = [(); 2].map(|()| word(&mut random, 5));
        let line = match random.below(1_000) {
            0 => "FLUSHDB".to_owned(),
            1 => "SWAPDB 0 1".to_owned(),
            2..100 => format!(r#"RENAME "{key}" "{other}""#),
            100..200 => format!(r#"DEL "{key}""#),
            200..300 => format!(r#"SET "{key}" v PX 40"#),
            300..400 => format!(r#"HSETEX "{key}" PX 40 FIELDS 1 f v"#),
            400..500 => format!(r#"LPOP "{key}""#),
            500..600 => format!(r#"RPUSH "{key}" v"#),
            _ => format!(r#"SET "{key}" v"#),
        };
        for db in [&mut indexed, &mut plain] {
            db.now += 1;
            db.run(&line);
        }
        if random.one_in(300) {
            indexed.keyspace.drop_ordered_indexes();
        }
        complete += usize::from(indexed.keyspace.build_ordered_index(DbIndex::ZERO, 3));

        let prefix = word(&mut random, 2);
        let after = random.coin().then(|| word(&mut random, 4));
        let patterns: Vec<_> = (0..random.below(4))
            .map(|_| word(&mut random, 2) + random.pick(&["*", "", "?b*", "[ab]*", "\\a*"]))
            .collect();
        let patterns: Vec<_> = patterns.iter().map(String::as_bytes).collect();
        let after = after.as_ref().map(String::as_bytes);
        let batch = http::list(prefix.as_bytes(), after, 1 + random.below(20), &patterns);
        let page = plain.execute(batch.clone());
        assert_eq!(indexed.execute(batch), page, "{prefix} {after:?} {patterns:?}");
        items += http::listed(&page[0]).unwrap().0.len();
    }
    assert!(complete > 2_000 && items > 5_000, "{complete} indexed pages, {items} items");
}

/// Returns the entries of all pages.
fn whole_tree(db: &mut Db, prefix: &str, options: &TreeOptions<'_>) -> Vec<Reply> {
    let (mut entries, mut next) = (Vec::new(), Reply::bulk(""));
    while let Reply::Bulk(start) = &next {
        let replies = db.execute(http::list_tree(prefix.as_bytes(), start, options));
        let [Reply::Array(page)] = &replies[..] else { panic!("{replies:?}") };
        assert!(page.len() <= 101);
        entries.extend_from_slice(&page[1..]);
        next = page[0].clone();
    }
    entries
}

#[test]
fn tree_listing_groups_and_filters_alike_with_and_without_the_index() {
    let mut random = Random(seed());
    let keys: BTreeMap<_, _> = (0..4_000)
        .map(|_| (word(&mut random, 10), if random.one_in(20) { "set" } else { "string" }))
        .collect();
    let mut dbs = [Db::upgraded(), Db::upgraded()];
    for db in &mut dbs {
        for (key, kind) in &keys {
            db.run(&format!(r#"{} "{key}" v"#, if *kind == "set" { "SADD" } else { "SET" }));
        }
    }
    assert!(dbs[0].keyspace.build_ordered_index(DbIndex::ZERO, usize::MAX));
    for _ in 0..500 {
        let (prefix, suffix) = (word(&mut random, 2), word(&mut random, 1));
        let separators = random.pick(&["", "c", "ab"]);
        let type_name = random.pick(&["", "", "set", "string"]);
        let permitted: Vec<_> = (0..random.below(4)).map(|_| word(&mut random, 3)).collect();

        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (key, kind) in &keys {
            if let Some(rest) = key.strip_prefix(&prefix)
                && key.ends_with(&suffix)
                && ["", *kind].contains(&type_name)
                && permitted.iter().any(|it| key.starts_with(it))
            {
                let end = rest.find(|it| separators.contains(it)).map_or(rest.len(), |at| at + 1);
                groups.entry(&key[..prefix.len() + end]).or_default().push((key, kind));
            }
        }
        let expected = Vec::from_iter(groups.iter().map(|(name, keys)| {
            let is_filtered = !suffix.is_empty()
                || !type_name.is_empty()
                || !permitted.iter().any(|it| name.starts_with(it));
            Reply::Array(match i64::try_from(keys.len()).unwrap() {
                1 => vec![Reply::bulk(keys[0].0), Reply::bulk(keys[0].1)],
                100.. if is_filtered => {
                    vec![Reply::bulk(name), Reply::Array(vec![Reply::Integer(100)])]
                }
                count => vec![Reply::bulk(name), Reply::Integer(count)],
            })
        }));

        let pattern = if suffix.is_empty() { suffix } else { format!("*{suffix}") };
        let permitted: Vec<_> = permitted.iter().map(|it| format!("{it}*")).collect();
        let mut options = TreeOptions::default();
        (options.separators, options.type_name) = (separators.as_bytes(), type_name.as_bytes());
        options.pattern = pattern.as_bytes();
        options.permitted = permitted.iter().map(String::as_bytes).collect();
        for db in &mut dbs {
            assert_eq!(whole_tree(db, &prefix, &options), expected, "{prefix} {options:?}");
        }
    }
}

#[test]
fn tree_listing_refuses_an_expensive_pattern() {
    let mut db = Db::upgraded();
    db.run(&format!("SET {} v", "a".repeat(10_000)));
    for pattern in [format!("*{}b", "a".repeat(5_000)), "*".repeat(1 << 20)] {
        let mut options = TreeOptions::default();
        (options.pattern, options.permitted) = (pattern.as_bytes(), vec![&b"*"[..]]);
        let error = Reply::error("ERR the pattern takes too long to match; use a simpler one");
        assert_eq!(db.execute(http::list_tree(b"", b"", &options)), [error]);
    }
}

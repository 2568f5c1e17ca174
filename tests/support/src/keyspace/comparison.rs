//! Reply comparison with redis-server, allowing for the known differences.

use std::time::{SystemTime, UNIX_EPOCH};

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::reply::{double_text, shortest_text};

use super::show;

/// Returns true if two replies to a command are equal after normalisation, and false if they differ
/// in a known way. Panics on any other difference.
pub fn is_same(args: &[Vec<u8>], ours: &Reply, theirs: &Reply) -> bool {
    let shown = |reply: &Reply| comparable(&args[0], reply.clone());
    let (mut shown_ours, shown_theirs) = (shown(ours), shown(theirs));
    if args[0].eq_ignore_ascii_case(b"xinfo") && !shown_theirs.contains("idmp-duration") {
        shown_ours = shown(&without_later_fields(ours.clone()));
    }
    if shown_ours == shown_theirs {
        return true;
    }
    let command = args.iter().map(|arg| arg.escape_ascii().to_string()).collect::<Vec<_>>();
    assert!(
        is_known_difference(args, ours, theirs),
        "{}\n ours: {shown_ours}\nredis: {shown_theirs}",
        command.join(" ")
    );
    false
}

/// Returns whether two replies differ in one of the known ways, which are explained below.
fn is_known_difference(args: &[Vec<u8>], ours: &Reply, theirs: &Reply) -> bool {
    let name = args[0].to_ascii_lowercase();
    let is = |what: fn(&str) -> bool| what(&show(ours)) && what(&show(theirs));
    let is_object = |subcommand: &[u8]| {
        name == b"object" && args.get(1).is_some_and(|arg| arg.eq_ignore_ascii_case(subcommand))
    };
    // In Redis the encoding depends on a value's history: the result of APPEND, SETRANGE or
    // INCRBYFLOAT is raw or embstr, even if it is a number or is short. Here the encoding follows
    // from the value, and the reference count from the encoding. We do not track the last access
    // time.
    if is_object(b"encoding") {
        // Redis also converts a small hash for a command that ends up setting no field deadline.
        if show(ours) == "\"listpack\"" && show(theirs) == "\"listpackex\"" {
            return true;
        }
        // A list that has shrunk stays a quicklist in Redis until it is half as large. A sorted set
        // becomes a skiplist for a large ZADD, even if that adds few members.
        let is_larger = matches!(show(theirs).as_str(), "\"quicklist\"" | "\"skiplist\"");
        return is(|reply| matches!(reply, "\"int\"" | "\"embstr\"" | "\"raw\""))
            || show(ours) == "\"listpack\"" && is_larger;
    }
    // Small sorted sets have no negative zero. Redis converts one before a large ZADD.
    let unsigned = |reply| show(reply).replace("-0", "0");
    let has_scores = name.starts_with(b"z") || name.starts_with(b"bz");
    if has_scores && unsigned(ours) == unsigned(theirs) && has_same_numbers(ours, theirs) {
        return true;
    }
    if is_object(b"refcount") || is_object(b"idletime") {
        return is(|reply| reply.parse::<i64>().is_ok());
    }
    // Our iteration order differs from Redis', and so do our scan pages and random choices.
    let is_order = matches!(
        &name[..],
        b"randomkey" | b"scan" | b"hrandfield" | b"hscan" | b"sscan" | b"zrandmember" | b"zscan"
    );
    // SORT with a BY pattern that has no `*` returns a set's members in iteration order.
    let is_no_order =
        |pair: &[Vec<u8>]| pair[0].eq_ignore_ascii_case(b"by") && !pair[1].contains(&b'*');
    let is_sort = matches!(&name[..], b"sort" | b"sort_ro") && args.windows(2).any(is_no_order);
    (is_order || is_sort) && is_alike(ours, theirs)
}

/// Returns whether two replies have the same structure, ignoring the number of elements and their
/// values.
pub fn is_alike(ours: &Reply, theirs: &Reply) -> bool {
    let is_double = |text: &str| text.starts_with(',');
    match (ours, theirs) {
        (Reply::Array(ours), Reply::Array(theirs)) | (Reply::Set(ours), Reply::Set(theirs)) => {
            // Ignore the nulls of failed lookups, which may appear anywhere among the elements.
            let is_null = |reply: &&Reply| matches!(show(reply).as_str(), "null" | "_");
            let there = |items: &[Reply]| -> Vec<Reply> {
                items.iter().filter(|reply| !is_null(reply)).cloned().collect()
            };
            let (ours, theirs) = (there(ours), there(theirs));
            if ours.len() == theirs.len() {
                return ours.iter().zip(&theirs).all(|(ours, theirs)| is_alike(ours, theirs));
            }
            let (Some(first), Some(other)) = (ours.first(), theirs.first()) else { return true };
            theirs.iter().all(|reply| is_alike(first, reply))
                && ours.iter().all(|reply| is_alike(reply, other))
        }
        (Reply::Map(ours), Reply::Map(theirs)) => {
            let count = if ours.len() == theirs.len() { ours.len() } else { 1 };
            ours.iter()
                .zip(theirs)
                .take(count)
                .all(|(ours, theirs)| is_alike(&ours.0, &theirs.0) && is_alike(&ours.1, &theirs.1))
        }
        (Reply::Bulk(_), Reply::Bulk(_))
        | (Reply::Verbatim(_), Reply::Verbatim(_))
        | (Reply::Integer(_), Reply::Integer(_)) => true,
        (Reply::Simple(ours), Reply::Simple(theirs)) if is_double(ours) => is_double(theirs),
        _ => ours == theirs,
    }
}

/// Returns whether two replies are equal if their numbers are compared by value. Redis 7.0 prints
/// 17 digits of a double, and 17 decimals of a coordinate.
pub fn has_same_numbers(ours: &Reply, theirs: &Reply) -> bool {
    let number = |reply| show(reply).trim_matches(['"', ',']).parse::<f64>().ok();
    match (ours, theirs) {
        (Reply::Array(ours), Reply::Array(theirs)) if ours.len() == theirs.len() => {
            ours.iter().zip(theirs).all(|(ours, theirs)| has_same_numbers(ours, theirs))
        }
        _ if ours == theirs => true,
        (Reply::Bulk(_), Reply::Bulk(_)) | (Reply::Simple(_), Reply::Simple(_)) => {
            number(ours).zip(number(theirs)).is_some_and(|(a, b)| a == b || (a - b).abs() < 1e-16)
        }
        _ => false,
    }
}

/// Returns the time of the real clock.
pub fn clock_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis() as u64
}

/// Before a conditional expire command, waits until the clock has passed the millisecond of the
/// last reply. The command compares its deadline with an earlier one, and the new deadline must be
/// later on both sides or on neither.
pub fn await_another_millisecond(args: &[Vec<u8>], answered_ms: u64) {
    let name = args[0].strip_prefix(b"H").unwrap_or(&args[0]);
    let sets_deadline = name.starts_with(b"EXPIRE") || name.starts_with(b"PEXPIRE");
    while args.len() > 3 && sets_deadline && clock_ms() <= answered_ms {
        std::hint::spin_loop();
    }
}

/// Converts a reply to RESP2, which has no maps, sets or doubles, as Redis 7.0 would send it.
pub fn flat(reply: Reply) -> Reply {
    flat_as(reply, false)
}

/// Like [`flat`]. With `is_current`, doubles are formatted as by the current Redis.
pub fn flat_as(reply: Reply, is_current: bool) -> Reply {
    let flat = |reply| flat_as(reply, is_current);
    match reply {
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            Reply::Array(pairs.into_iter().flat_map(|(a, b)| [flat(a), flat(b)]).collect())
        }
        Reply::ByKey(pairs) => {
            let pairs = pairs.into_iter().map(|(a, b)| Reply::Array(vec![flat(a), flat(b)]));
            Reply::Array(pairs.collect())
        }
        Reply::Set(items) | Reply::Array(items) => {
            Reply::Array(items.into_iter().map(flat).collect())
        }
        Reply::Double(value) | Reply::Decimal(value) if is_current => {
            Reply::bulk(shortest_text(value))
        }
        Reply::Double(value) => Reply::bulk(double_text(value)),
        Reply::Decimal(value) => Reply::bulk(decimal_text(value)),
        Reply::Verbatim(bytes) => Reply::Bulk(bytes),
        other => other,
    }
}

/// Formats a coordinate as Redis 7.0 does: as C's `%.17f`, without trailing zeros.
pub fn decimal_text(value: f64) -> String {
    match format!("{value:.17}").trim_end_matches('0').trim_end_matches('.') {
        "-0" => "0".to_owned(),
        text => text.to_owned(),
    }
}

/// Sorts an unordered reply. An array is sorted in groups of `together` elements.
fn in_order(reply: Reply, together: usize) -> Reply {
    let sorted = |items: Vec<Reply>| {
        let mut parts: Vec<_> = items.chunks(together).map(<[Reply]>::to_vec).collect();
        parts.sort_by_key(|part| part.iter().map(show).collect::<Vec<_>>());
        parts.concat()
    };
    match reply {
        Reply::Array(items) => Reply::Array(sorted(items)),
        Reply::Set(items) => Reply::Set(sorted(items)),
        Reply::Map(mut pairs) => {
            pairs.sort_by_key(|(key, _)| show(key));
            Reply::Map(pairs)
        }
        other => other,
    }
}

/// Clears the cached cardinality in a HyperLogLog. Redis stores it during PFCOUNT, which here only
/// reads.
fn without_count(reply: Reply) -> Reply {
    match reply {
        Reply::Bulk(bytes) if bytes.starts_with(b"HYLL") && bytes.len() >= 16 => {
            Reply::bulk([&bytes[..8], &[0; 8], &bytes[16..]].concat())
        }
        other => other,
    }
}

/// Normalises a reply for comparison. Times are rounded, because the two sides do not run in the
/// same millisecond, and unordered replies are sorted.
fn comparable(name: &[u8], reply: Reply) -> String {
    let units = match name.to_ascii_lowercase().as_slice() {
        b"pttl" | b"pexpiretime" | b"hpttl" | b"hpexpiretime" => 1000,
        b"ttl" | b"expiretime" | b"httl" | b"hexpiretime" => 1,
        b"keys" | b"hkeys" | b"hvals" | b"smembers" | b"sinter" | b"sunion" | b"sdiff" => {
            return show(&in_order(reply, 1));
        }
        b"hgetall" => return show(&in_order(reply, 2)),
        b"xinfo" | b"xpending" => return show(&without_times(reply)),
        b"xreadgroup" => return show(&without_idle_order(reply)),
        // The members are random, so compare only their number.
        b"spop" | b"srandmember" => match reply {
            Reply::Array(items) => return format!("{} members", items.len()),
            Reply::Set(items) => return format!("a set of {}", items.len()),
            Reply::Bulk(_) => return "a member".to_owned(),
            reply => return show(&reply),
        },
        b"get" => return show(&without_count(reply)),
        _ => return show(&reply),
    };
    // The tests' TTLs are multiples of 1000 s, so times can be rounded to that.
    let band = |reply: &Reply| match reply {
        Reply::Integer(time) if *time >= 0 => format!("about {}", (time / units + 500) / 1000),
        _ => show(reply),
    };
    match &reply {
        Reply::Array(times) => format!("{:?}", times.iter().map(band).collect::<Vec<_>>()),
        time => band(time),
    }
}

/// Removes the fields that Redis 8.6 and later have added to XINFO STREAM, for older servers.
fn without_later_fields(reply: Reply) -> Reply {
    let is_later = |name: &Reply| {
        let prefixes = ["\"idmp-", "\"pids-", "\"iids-", "\"nacked-"];
        matches!(name, Reply::Bulk(_)) && prefixes.iter().any(|it| show(name).starts_with(it))
    };
    match reply {
        Reply::Array(items) => {
            let pairs = items.chunks(2).filter(|pair| !is_later(&pair[0]));
            Reply::Array(pairs.flatten().cloned().map(without_later_fields).collect())
        }
        Reply::Map(pairs) => {
            let pairs = pairs.into_iter().filter(|(name, _)| !is_later(name));
            Reply::Map(pairs.map(|(name, value)| (name, without_later_fields(value))).collect())
        }
        other => other,
    }
}

/// Sorts the entries of XREADGROUP CLAIM and rounds their idle times, which depend on the clock.
fn without_idle_order(reply: Reply) -> Reply {
    let is_claim = |entry: &Reply| match entry {
        Reply::Array(parts) => matches!(parts[..], [_, _, Reply::Integer(_), _]),
        _ => false,
    };
    match reply {
        Reply::Array(mut entries) if entries.first().is_some_and(is_claim) => {
            for entry in &mut entries {
                if let Reply::Array(parts) = entry
                    && let Some(Reply::Integer(idle)) = parts.get_mut(2)
                {
                    *idle = (*idle + 5_000_000) / 10_000_000;
                }
            }
            in_order(Reply::Array(entries), 1)
        }
        Reply::Array(items) => Reply::Array(items.into_iter().map(without_idle_order).collect()),
        Reply::Map(pairs) => {
            Reply::Map(pairs.into_iter().map(|(key, it)| (key, without_idle_order(it))).collect())
        }
        other => other,
    }
}

/// Normalises a reply to XINFO or XPENDING: rounds its times, and blanks Redis' radix tree
/// statistics.
fn without_times(reply: Reply) -> Reply {
    const BAND: i64 = 10_000_000;
    let band = |time: i64| Reply::bulk(format!("about {}", (time + BAND / 2) / BAND));
    let mut items = match reply {
        Reply::Array(items) => items,
        Reply::Map(pairs) => {
            let words = pairs.into_iter().flat_map(|(name, value)| [name, value]).collect();
            let Reply::Array(words) = without_times(Reply::Array(words)) else {
                return Reply::Null;
            };
            let pair = |pair: &[Reply]| (pair[0].clone(), pair[1].clone());
            return Reply::Map(words.chunks(2).map(pair).collect());
        }
        other => return other,
    };
    for place in 0..items.len() {
        let name = place.checked_sub(1).map(|place| show(&items[place])).unwrap_or_default();
        let is_idle = match &items[..] {
            // A pending entry: ID, consumer, time, number of deliveries.
            [Reply::Bulk(_), Reply::Bulk(_), Reply::Integer(_), Reply::Integer(_)] => place == 2,
            _ => name == "\"idle\"" || name == "\"inactive\"",
        };
        items[place] = match std::mem::replace(&mut items[place], Reply::Null) {
            Reply::Integer(_) if name.starts_with("\"radix-tree-") => Reply::Null,
            Reply::Integer(-1) => Reply::Integer(-1),
            Reply::Integer(time) if is_idle || (1 << 40..1 << 43).contains(&time) => band(time),
            other => without_times(other),
        };
    }
    Reply::Array(items)
}

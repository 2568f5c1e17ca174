//! COMMAND INFO: the arity, flags and key specifications of a command, in the format of Redis 7.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{Begin, Find, Spec};

/// Returns the ten-element description of a command.
pub(super) fn entry(spec: &Spec) -> Reply {
    Reply::Array(vec![
        Reply::bulk(spec.name),
        Reply::Integer(spec.arity.into()),
        flags(spec),
        Reply::Integer(spec.first_key.into()),
        Reply::Integer(spec.last_key.into()),
        Reply::Integer(spec.key_step.into()),
        simple_set(spec.categories()),
        Reply::Set(spec.tips.iter().map(Reply::bulk).collect()),
        Reply::Set(key_specs(spec)),
        match spec.subcommands {
            [] => Reply::Set(Vec::new()),
            // Redis replies with a set if there are none, and with an array otherwise.
            specs => Reply::Array(specs.iter().map(entry).collect()),
        },
    ])
}

fn flags(spec: &Spec) -> Reply {
    let mut names: Vec<_> = spec.flags.names().collect();
    names.extend(spec.is_refused_in_async_loading().then_some("no_async_loading"));
    if spec.is_refused_in_multi() {
        let position = names.iter().position(|name| *name == "allow_busy");
        names.insert(position.unwrap_or(names.len()), "no_multi");
    }
    if spec.has_optional_keys() {
        // Redis lists it before `movablekeys`, the last flag of these commands.
        names.insert(names.len().saturating_sub(1), "no_mandatory_keys");
    }
    simple_set(names.into_iter())
}

/// Returns the key specifications: one for the key range, or one per key if their flags differ,
/// followed by those for keys outside the range.
fn key_specs(spec: &Spec) -> Vec<Reply> {
    let (first, last, step) = (spec.first_key, spec.last_key, spec.key_step);
    let in_range = |flags, first: i16, last| {
        let find = vec![number("lastkey", last), number("keystep", step), number("limit", 0)];
        key_spec(flags, spec.key_notes, index(first), typed("range", find))
    };
    let mut specs: Vec<Reply> = match spec.key_flags {
        _ if first == 0 => Vec::new(),
        // Here the last key is relative to the first, unless it is counted from the end.
        [flags] => vec![in_range(flags, first, if last < 0 { last } else { last - first })],
        each => {
            let positions = (first..).step_by(step.unsigned_abs().into());
            // The last specification covers all remaining keys.
            let is_last = |at| at + 1 == each.len();
            let until = |at| if is_last(at) { last.min(0) } else { 0 };
            let positions = positions.zip(each).enumerate();
            positions.map(|(at, (position, flags))| in_range(flags, position, until(at))).collect()
        }
    };
    specs.extend(spec.more_keys.iter().map(|keys| {
        let begin = match keys.begin {
            Begin::Index(position) => index(position),
            Begin::Keyword(word, from) => {
                let keyword = (Reply::bulk("keyword"), Reply::bulk(word));
                typed("keyword", vec![keyword, number("startfrom", from)])
            }
            Begin::Unknown => typed("unknown", Vec::new()),
        };
        let find = match keys.find {
            Find::Count => {
                let step = number("keystep", spec.counted_key_step() as i16);
                let positions = [number("keynumidx", 0), number("firstkey", 1), step];
                typed("keynum", positions.into())
            }
            Find::Range { last, limit } => {
                let range = [number("lastkey", last), number("keystep", 1), number("limit", limit)];
                typed("range", range.into())
            }
            Find::Unknown | Find::Option { .. } => typed("unknown", Vec::new()),
        };
        key_spec(keys.flags, keys.notes, begin, find)
    }));
    specs
}

fn key_spec(flags: &'static str, notes: &'static str, begin: Reply, find: Reply) -> Reply {
    let mut fields = Vec::new();
    if !notes.is_empty() {
        fields.push((Reply::bulk("notes"), Reply::bulk(notes)));
    }
    fields.extend([
        (Reply::bulk("flags"), flag_set(flags)),
        (Reply::bulk("begin_search"), begin),
        (Reply::bulk("find_keys"), find),
    ]);
    Reply::Map(fields)
}

fn index(position: i16) -> Reply {
    typed("index", vec![number("index", position)])
}

fn typed(kind: &'static str, fields: Vec<(Reply, Reply)>) -> Reply {
    Reply::Map(vec![
        (Reply::bulk("type"), Reply::bulk(kind)),
        (Reply::bulk("spec"), Reply::Map(fields)),
    ])
}

fn number(name: &'static str, value: i16) -> (Reply, Reply) {
    (Reply::bulk(name), Reply::Integer(value.into()))
}

fn simple_set(names: impl Iterator<Item = &'static str>) -> Reply {
    Reply::Set(names.map(Reply::Simple).collect())
}

pub(super) fn flag_set(flags: &'static str) -> Reply {
    simple_set(flags.split(' '))
}

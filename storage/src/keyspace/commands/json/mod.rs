//! JSON commands, with the replies of Redis 8.
//!
//! A JSONPath gives one result per match, and null for a match of the wrong type. With a legacy
//! path, a read replies for the first match, and a write changes all and replies for the last.

mod arrays;
mod cost;
mod delete;
mod editor;
mod errors;
pub(super) mod get;
mod inspect;
mod scalars;
pub(super) mod set;

use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::spec::args::at;
use crate::keyspace::spec::command::{ANY, Spec};
use crate::keyspace::spec::demand::Demand;
use crate::keyspace::spec::family::Family;
use crate::keyspace::spec::flags::Flags as F;

const SET: u16 = 440;

pub(super) const SPECS: &[Spec] = &family([
    adding(writing(Spec::write_key(SET, "json.set", -4, set::set)))
        .limited_if(|args| !cost::sets_small_document(args))
        .dry_run_if(|args| args.len() > 3),
    Spec::read_key(441, "json.get", -2, get::get)
        .work(cost::of_get)
        .counted_by(cost::selected_by_get)
        .demand(Demand::AtMost(cost::text_of_get)),
    Spec::read(442, "json.mget", -3, get::mget)
        .keys_at(1, -2, 1)
        .work(|args, values| cost::of_reading(&args[args.len().saturating_sub(1)..], values))
        .demand(Demand::AtMost(cost::text_of_mget)),
    adding(Spec::write(443, "json.mset", -4, set::mset))
        .keys_at(1, -1, 3)
        .exact_keys(|args| (0..args.len()).step_by(3).map(|key| written_key(args, key)).collect())
        .work(cost::of_mset)
        .since("2.6.0"),
    adding(writing(Spec::write_key(444, "json.merge", 4, set::merge))).since("2.6.0"),
    writing(Spec::write_key(445, "json.del", -2, delete::del))
        .key_flags(&["RW delete"])
        .dry_run_if(ANY),
    writing(Spec::write_key(446, "json.forget", -2, delete::forget))
        .key_flags(&["RW delete"])
        .dry_run_if(ANY),
    listing(Spec::read_key(447, "json.type", -2, inspect::type_name)),
    writing(Spec::write_key(448, "json.clear", -2, delete::clear))
        .key_flags(&["RW delete"])
        .since("2.0.0"),
    Spec::write_key(449, "json.numincrby", 4, scalars::numincrby).key_flags(&["RW access update"]),
    Spec::write_key(450, "json.nummultby", 4, scalars::nummultby).key_flags(&["RW access update"]),
    Spec::write_key(451, "json.toggle", 3, scalars::toggle)
        .key_flags(&["RW access update"])
        .since("2.0.0"),
    adding(writing(Spec::write_key(452, "json.strappend", -3, scalars::strappend)))
        .key_flags(&["RW insert"])
        .multiplies_if(|args| args.len() > 2 && !cost::has_plain_path(args)),
    listing(Spec::read_key(453, "json.strlen", -2, inspect::strlen)),
    adding(writing(Spec::write_key(454, "json.arrappend", -4, arrays::arrappend)))
        .key_flags(&["RW insert"]),
    listing(walking(Spec::read_key(455, "json.arrindex", -4, arrays::arrindex))),
    adding(writing(Spec::write_key(456, "json.arrinsert", -5, arrays::arrinsert)))
        .key_flags(&["RW insert"]),
    listing(Spec::read_key(457, "json.arrlen", -2, inspect::arrlen)),
    copying(Spec::write_key(458, "json.arrpop", -2, arrays::arrpop))
        .counted_by(arrays::popped_values)
        .key_flags(&["RW access delete"])
        .dry_run_if(ANY),
    walking(writing(Spec::write_key(459, "json.arrtrim", 5, arrays::arrtrim)))
        .counted_by(arrays::moved_elements)
        .key_flags(&["RW delete"]),
    copying(Spec::read_key(460, "json.objkeys", -2, inspect::objkeys)),
    listing(Spec::read_key(461, "json.objlen", -2, inspect::objlen)),
    copying(Spec::read_key(462, "json.resp", -2, get::resp)),
    Spec::read(463, "json.debug", -2, inspect::debug)
        .flags_only(&[])
        .work(|args, values| cost::of_call(args.get(1..).unwrap_or_default(), values))
        .demand(Demand::AtMost(|reader, args| cost::part_per_match(reader, args.get(1..)?)))
        .contains(DEBUG),
]);

const DEBUG: &[Spec] = &Family::new("json", &[]).of([
    Spec::session("json.debug|help", 2).with(&[F::LOADING, F::STALE]).since("1.0.0"),
    Spec::session("json.debug|memory", -3)
        .with(&[F::READONLY])
        .keys_at(2, 2, 1)
        .key_flags(&["RO access"])
        .since("1.0.0"),
]);

/// Adds the feature level, and the default version, limits and work estimate.
const fn family<const N: usize>(mut specs: [Spec; N]) -> [Spec; N] {
    let mut i = 0;
    while i < N {
        specs[i] = specs[i].gated(|_| FeatureLevel::V6);
        if specs[i].id != SET {
            specs[i] = specs[i].limited_if(ANY);
        }
        if specs[i].since.is_empty() {
            specs[i] = specs[i].since("1.0.0");
        }
        if specs[i].cost.work.is_none() {
            specs[i] = specs[i].work(cost::of_call);
        }
        i += 1;
    }
    Family::new("json", &[]).of(specs)
}

/// Declares a write that returns no stored value, and so needs read access only for a filter.
const fn writing(spec: Spec) -> Spec {
    spec.exact_keys(|args| vec![written_key(args, 0)])
}

/// Returns the access to a key that its path follows. The reply tells whether a filter has matched,
/// which would reveal the document to a user who may only write it.
fn written_key(args: &[&[u8]], key: usize) -> (usize, &'static str) {
    (key, if at(args, key + 1).contains(&b'?') { "RW access update" } else { "RW update" })
}

/// Declares a write that adds its arguments at every match.
const fn adding(spec: Spec) -> Spec {
    spec.with(&[F::DENYOOM]).multiplies_if(cost::may_multiply)
}

/// Declares a read with one number or name per match.
const fn listing(spec: Spec) -> Spec {
    spec.demand(Demand::AtMost(cost::part_per_match))
}

/// Declares a command that visits what its path selects.
const fn walking(spec: Spec) -> Spec {
    spec.work(|args, values| cost::of_call(args, values).saturating_add(values))
        .counted_by(cost::selected)
}

/// Declares a command whose reply can hold what its path selects.
const fn copying(spec: Spec) -> Spec {
    walking(spec).demand(Demand::AtMost(cost::copy_of_matches))
}

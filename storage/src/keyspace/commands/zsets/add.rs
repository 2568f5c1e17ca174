//! ZADD and ZINCRBY, with the NX, XX, GT and LT conditions.

use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::float::double;
use crate::keyspace::primitives::number;
use crate::keyspace::primitives::reply::{NOT_A_FLOAT, Reply, SYNTAX};
use crate::keyspace::spec::args::{Args, at, from, upper};
use crate::keyspace::values::zset::Zset;

/// The arguments of ZADD or ZINCRBY.
#[derive(Debug, Default)]
pub(crate) struct AddArgs<'a> {
    pub(crate) conditions: Conditions,
    /// CH: the reply counts changed members as well as new ones.
    pub(crate) counts_changed: bool,
    /// INCR: the scores are increments.
    pub(crate) adds: bool,
    pub(crate) members: Vec<(f64, &'a [u8])>,
}

/// The NX, XX, GT and LT options.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Conditions {
    /// NX: only add new members.
    pub(crate) is_new: bool,
    /// XX: only update existing members.
    pub(crate) is_old: bool,
    /// GT: update an existing member only to a greater score.
    pub(crate) is_greater: bool,
    /// LT: update an existing member only to a lower score.
    pub(crate) is_less: bool,
}

impl<'a> AddArgs<'a> {
    /// Parses the arguments of ZADD or, if `adds` is set, of ZINCRBY. An increment that spells an
    /// option is parsed as that option.
    fn parse(args: &[&'a [u8]], adds: bool) -> Result<Self, Reply> {
        let mut request = Self { adds, ..Self::default() };
        let mut place = 1;
        loop {
            let conditions = &mut request.conditions;
            match upper(at(args, place), &mut [0; 16]) {
                b"NX" => conditions.is_new = true,
                b"XX" => conditions.is_old = true,
                b"GT" => conditions.is_greater = true,
                b"LT" => conditions.is_less = true,
                b"CH" => request.counts_changed = true,
                b"INCR" => request.adds = true,
                _ => break,
            }
            place += 1;
        }
        let (pairs, []) = from(args, place).as_chunks::<2>() else { return Err(SYNTAX) };
        if pairs.is_empty() {
            return Err(SYNTAX);
        }
        request.conditions.check()?;
        if request.adds && pairs.len() > 1 {
            let text = "ERR INCR option supports a single increment-element pair";
            return Err(Reply::error(text));
        }
        let member = |[score, name]: &[&'a [u8]; 2]| {
            double::parse(score).map(|score| (score, *name)).ok_or(NOT_A_FLOAT)
        };
        request.members = pairs.iter().map(member).collect::<Result<_, _>>()?;
        Ok(request)
    }

    /// Sets the scores in the sorted set at a key.
    pub(crate) fn apply(&self, writer: &mut Writer<'_>, key: &[u8]) -> Result<Reply, Reply> {
        if writer.kind::<Zset>(key)?.is_none() && self.conditions.is_old {
            return Ok(if self.adds { Reply::Null } else { Reply::Integer(0) });
        }
        let (reply, has_changed) = writer.edit_unless(
            key,
            |zset: &Zset| self.is_no_op(zset),
            |zset| {
                let result = self.change(zset);
                let has_changed = result.as_ref().is_ok_and(|(_, has_changed)| *has_changed);
                (result, has_changed)
            },
        )??;
        if has_changed {
            writer.notify(EventClasses::ZSET, if self.adds { "zincr" } else { "zadd" }, key);
        }
        Ok(reply)
    }

    /// Returns whether the request would change no score.
    fn is_no_op(&self, zset: &Zset) -> bool {
        self.members.iter().all(|(score, name)| {
            let old = zset.score(name);
            self.new_score(old, *score).is_ok_and(|new| new.is_none() || new == old)
        })
    }

    /// Returns the reply, and whether anything has changed.
    fn change(&self, zset: &mut Zset) -> Result<(Reply, bool), Reply> {
        let (mut added, mut updated, mut last) = (0, 0, Reply::Null);
        for (score, name) in &self.members {
            let found = zset.lookup(name);
            let old = found.score;
            let Some(new) = self.new_score(old, *score)? else { continue };
            if old.is_none_or(|old| old != new) {
                zset.set_found(found, name, new);
                *(if old.is_none() { &mut added } else { &mut updated }) += 1;
            }
            last = Reply::Double(new);
        }
        let counted = if self.counts_changed { added + updated } else { added };
        let reply = if self.adds { last } else { number::reply(counted) };
        Ok((reply, added + updated > 0))
    }

    /// Returns a member's new score, or `None` if a condition prevents the update.
    fn new_score(&self, old: Option<f64>, score: f64) -> Result<Option<f64>, Reply> {
        let conditions = self.conditions;
        let Some(old) = old else { return Ok((!conditions.is_old).then_some(score)) };
        if conditions.is_new {
            return Ok(None);
        }
        let new = if self.adds { old + score } else { score };
        if new.is_nan() {
            return Err(Reply::error("ERR resulting score is not a number (NaN)"));
        }
        let is_kept = conditions.is_less && new >= old || conditions.is_greater && new <= old;
        Ok((!is_kept).then_some(new))
    }
}

impl Conditions {
    fn check(self) -> Result<(), Reply> {
        let Self { is_new, is_old, is_greater, is_less } = self;
        if is_new && is_old {
            let text = "ERR XX and NX options at the same time are not compatible";
            return Err(Reply::error(text));
        }
        if (is_greater || is_less) && is_new || is_greater && is_less {
            let text = "ERR GT, LT, and/or NX options at the same time are not compatible";
            return Err(Reply::error(text));
        }
        Ok(())
    }
}

/// Validates the arguments of ZADD.
pub(super) fn check_zadd(args: &[&[u8]]) -> Result<(), Reply> {
    AddArgs::parse(args, false).map(drop)
}

pub(super) fn zadd(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    AddArgs::parse(args.from(0), false)?.apply(writer, args.at(0))
}

/// Validates the arguments of ZINCRBY.
pub(super) fn check_zincrby(args: &[&[u8]]) -> Result<(), Reply> {
    AddArgs::parse(args, true).map(drop)
}

pub(super) fn zincrby(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    AddArgs::parse(args.from(0), true)?.apply(writer, args.at(0))
}

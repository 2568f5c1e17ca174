//! Internal commands that administer the cluster. Each is the only command of its log entry.

use std::sync::Arc;

use crate::cluster::members::Roster;
use crate::keyspace::db::audit::Audited;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::{EventClasses, EventSetting};
use crate::keyspace::primitives::number::parse_u64;
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::{Args, at};
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::permission::Needs;

pub(crate) const UPGRADE: u16 = 400;
pub(crate) const RESET_CLOCK: u16 = 401;
pub(crate) const DEFAULT_MAXMEMORY: u16 = 402;
pub(crate) const SET_MAXMEMORY: u16 = 403;
pub(crate) const SET_NOTIFIED_EVENTS: u16 = 404;
pub(crate) const SET_ROSTER: u16 = 405;
pub(crate) const SET_CLOCK_OFFSET: u16 = 409;
pub(crate) const SKIP: u16 = 437;

pub(crate) const SPECS: &[Spec] = &[
    Spec::write(UPGRADE, "cluster.upgrade", 2, upgrade).with(&[F::INTERNAL]),
    // These two rewrite the deadlines, so they are always applied on a worker thread.
    Spec::write(SET_CLOCK_OFFSET, "cluster.set-clock-offset", 2, set_clock_offset)
        .with(&[F::INTERNAL])
        .work(|_, _| usize::MAX)
        .gated(|_| FeatureLevel::V6),
    Spec::write(RESET_CLOCK, "cluster.reset-clock", 2, reset_clock)
        .with(&[F::INTERNAL])
        .work(|_, _| usize::MAX)
        .gated(|_| FeatureLevel::V2),
    Spec::write(DEFAULT_MAXMEMORY, "cluster.default-maxmemory", 2, default_maxmemory)
        .with(&[F::INTERNAL])
        .gated(|_| FeatureLevel::V2),
    Spec::write(SET_MAXMEMORY, "cluster.set-maxmemory", 2, set_maxmemory)
        .audited_at_apply(|args, _| Some(audit_maxmemory(args)))
        .internal(Needs::Subcommand("config", "set"))
        .gated(|_| FeatureLevel::V2),
    Spec::write(SET_NOTIFIED_EVENTS, "cluster.set-notified-events", 2, set_notified_events)
        .audited_at_apply(|args, _| audit_notified_events(args))
        .internal(Needs::Subcommand("config", "set"))
        .gated(events_level),
    Spec::write(SET_ROSTER, "cluster.set-roster", 2, set_roster)
        .with(&[F::INTERNAL])
        .gated(|_| FeatureLevel::V3),
    // It has had its effect when the entries before it were applied.
    Spec::write(SKIP, "cluster.skip", 2, skipped_entry)
        .with(&[F::INTERNAL])
        .gated(|_| FeatureLevel::V10),
    super::shard::SPEC,
    super::reshard::STEP,
    super::reshard::LOAD,
    super::version_offset::SPEC,
];

pub(crate) fn argument<T: std::str::FromStr>(args: &Args<'_>) -> Option<T> {
    str::from_utf8(args.at(0)).ok()?.parse().ok()
}

fn skipped_entry(_: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Ok(Reply::Integer(i64::from_le_bytes(*args.at(0).first_chunk().ok_or(SYNTAX)?)))
}

fn upgrade(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    // A follower rejects an upgrade beyond its own build before the entry reaches its log.
    let level = argument(args).map(FeatureLevel).filter(|level| *level <= FeatureLevel::LATEST);
    let has_keys = writer.database.tables().keys() > 0;
    let state = writer.database.change().ok_or(Reply::Null)?.cluster_mut();
    let level = level.ok_or(SYNTAX)?;
    // A new cluster's first leader raises the level from 1 before any write. That is no upgrade of
    // a cluster in use.
    if !state.level.has_cluster_state() && !has_keys {
        state.level = state.level.max(level);
    } else {
        state.upgrade(level);
    }
    Ok(Reply::Integer(state.level.0.into()))
}

fn reset_clock(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let back_ms = writer.now.saturating_sub(argument(args).ok_or(SYNTAX)?);
    move_log_time(writer, 0_i64.saturating_sub_unsigned(back_ms))
}

fn set_clock_offset(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let offset_ms: i64 = argument(args).ok_or(SYNTAX)?;
    let state = writer.database.change().ok_or(Reply::Null)?.cluster_mut();
    let by_ms = offset_ms.saturating_sub(std::mem::replace(&mut state.clock_offset_ms, offset_ms));
    move_log_time(writer, by_ms.max(0_i64.saturating_sub_unsigned(writer.now)))
}

/// Moves log time, and every duration that is measured in it. Replies how far it has moved back.
fn move_log_time(writer: &mut Writer<'_>, by_ms: i64) -> Result<Reply, Reply> {
    if by_ms != 0 {
        let database = writer.database.change().ok_or(Reply::Null)?;
        database.shift_deadlines(writer.now, by_ms, writer.index);
        let state = database.cluster_mut();
        match u64::try_from(by_ms) {
            Ok(forward_ms) => state.imports.follow_log_time(forward_ms),
            Err(_) => state.imports.fail_all("the cluster's clock was reset"),
        }
        Arc::make_mut(&mut state.idempotency).follow_log_time(by_ms);
        writer.now = writer.now.saturating_add_signed(by_ms);
    }
    Ok(Reply::Integer(by_ms.saturating_neg().max(0)))
}

fn default_maxmemory(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let state = writer.database.change().ok_or(Reply::Null)?.cluster_mut();
    state.default_maxmemory = argument(args).ok_or(SYNTAX)?;
    Ok(Reply::Ok)
}

fn set_maxmemory(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let used = writer.used_memory();
    let state = writer.database.change().ok_or(Reply::Null)?.cluster_mut();
    state.configured_maxmemory = argument(args);
    let is_below_data = state.configured_maxmemory.is_some_and(|limit| (1..used).contains(&limit));
    state.data_at_limit = if is_below_data && state.level.has_drain_reserve() { used } else { 0 };
    Ok(Reply::Ok)
}

fn audit_maxmemory(args: &[&[u8]]) -> Audited {
    let value = Some(at(args, 0)).filter(|value| !value.is_empty());
    Audited::new("CONFIG SET", &[b"maxmemory", value.unwrap_or(b"default")])
}

fn audit_notified_events(args: &[&[u8]]) -> Option<Audited> {
    let setting = EventSetting::from_bits(parse_u64(at(args, 0))?.try_into().ok()?)?;
    Some(Audited::new("CONFIG SET", &[b"notify-keyspace-events", setting.to_string().as_bytes()]))
}

fn events_level(args: &[&[u8]]) -> FeatureLevel {
    let newer = EventClasses::OVERWRITTEN | EventClasses::TYPE_CHANGED;
    match parse_u64(at(args, 0)).unwrap_or(0) {
        bits if bits > u16::MAX.into() => FeatureLevel::V6,
        bits if bits & u64::from(newer.bits()) != 0 => FeatureLevel::V4,
        _ => FeatureLevel::V3,
    }
}

fn set_notified_events(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let state = writer.database.change().ok_or(Reply::Null)?.cluster_mut();
    let setting = argument(args).and_then(EventSetting::from_bits).ok_or(SYNTAX)?;
    (state.notified_events, state.subkey_channels) = (setting.classes, setting.subkeys);
    Ok(Reply::Ok)
}

fn set_roster(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let state = writer.database.change().ok_or(Reply::Null)?.cluster_mut();
    state.roster = Roster::decode(args.at(0)).ok_or(SYNTAX)?.into();
    Ok(Reply::Ok)
}

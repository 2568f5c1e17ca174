//! Shows that the checks reject what a fault must not cost, and accept what it may cost.

use super::Connection;
use super::check::{Checker, Effect, Period};
use super::history::History;
use crate::clients::program::Log as _;

/// Histories, each with a part of its only violation. A hand-over begins at time 100 and a restart
/// at 200. The node is killed at 305 and paused at 405.
const CASES: &[(&str, Option<&str>)] = &[
    ("increment c 110 120 1; increment c 130 140 2", None),
    ("increment c 110 120 1; increment c 130 140 1", Some("from 1 to 1")),
    ("increment c 110 120 error closed", Some("hand-over: Increment of c failed")),
    ("increment c 210 220 error closed; increment c 230 240 2", None),
    ("increment c 210 220 error CLUSTERDOWN stopping", Some("CLUSTERDOWN")),
    ("increment c 210 220 2", Some("restart: c went from 0 to 2")),
    ("increment c 300 320 2", None),
    ("increment c 300 320 3", Some("from 0 to 3")),
    ("increment c 400 420 1; increment c 430 440 3", None),
    ("increment c 410 420 1; increment c 430 440 3", Some("pause: c went")),
    (
        "increment c 410 420 error closed; increment c 430 440 1; increment c 450 460 3",
        Some("to 3"),
    ),
    ("increment c 300 320 1; increment c 410 420 2; increment c 430 440 4", Some("pause: c went")),
    ("hold a 210 220 k; hold b 221 230 k; hold a 225 235 other", None),
    ("hold a 210 220 k; hold b 215 230 k", Some("k had two holders")),
    ("hold a 390 399 k; release a 400 420 k; hold a 430 440 k; hold b 435 445 k", None),
    ("hold a 390 409 k; release a 410 420 k; hold a 430 440 k; hold b 435 445 k", Some("two")),
    (
        "publish m 1 2 1; publish m 3 4 2; publish m 5 6 3; receive m 7 7 1; receive m 8 8 3",
        Some("lost 2"),
    ),
    (
        "publish m 1 2 1; publish m 3 4 2; publish m 5 6 3; receive m 7 7 1; receive m 210 210 3",
        None,
    ),
    ("append m 210 211 1; append m 212 213 2; receive m 220 220 2", Some("lost 1")),
    ("append m 210 220 1; receive m 221 221 1; receive m 222 222 1", Some("1 2 times")),
    ("append m 300 320 1; receive m 321 321 1; receive m 322 322 1", None),
    ("listen m 210 210 error closed", Some("Listen of m failed")),
    ("listen m 310 310 error reset", None),
    ("refresh p 410 420 stale", Some("old value")),
    ("refresh p 400 420 fresh; refresh p 430 440 stale", None),
];

pub(super) fn run() {
    let periods = [
        ("start", 0..100, Effect::None),
        ("hand-over", 100..200, Effect::None),
        ("restart", 200..300, Effect::Reconnect),
        ("kill", 300..400, Effect::Failure(305..306)),
        ("pause", 400..500, Effect::Failure(405..406)),
    ]
    .map(|(fault, nanos, effect)| Period { fault, nanos, effect });
    for (lines, expected) in CASES {
        let mut history = History::default();
        let workloads = "expect increment c; expect receive m; expect refresh p";
        workloads.split("; ").chain(lines.split("; ")).for_each(|line| history.record(line));
        let found =
            Checker { history: &history, periods: &periods, connection: Connection::Balancer }
                .violations();
        let is_right = match (expected, &found[..]) {
            (Some(part), [violation]) => violation.contains(part),
            (None, []) => true,
            _ => false,
        };
        assert!(is_right, "{lines}: expected {expected:?}, found {found:?}");
    }
}

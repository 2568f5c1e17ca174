//! The subcommands of FT.CURSOR. The frontend holds the cursors, and implements them.

use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::family::Family;
use crate::keyspace::spec::flags::Flags as F;

pub(super) const SUBCOMMANDS: &[Spec] = &Family::new("search", &[]).of([
    Spec::session("ft.cursor|del", 4).continues_cursor().since("1.1.0"),
    Spec::session("ft.cursor|gc", -3).continues_cursor().since("1.1.0"),
    Spec::session("ft.cursor|help", 2).with(&[F::LOADING, F::STALE]).since("1.1.0"),
    Spec::session("ft.cursor|read", -4).continues_cursor().since("1.1.0"),
]);

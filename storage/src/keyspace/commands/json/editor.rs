//! Applies a change to the matches of a path: to all of them, or after an error to none.
//!
//! One match is edited in place. Several are edited in a copy, which shares everything else with
//! the document. They are visited in reverse document order, so no edit moves a later one.

use super::errors::{missing_key, missing_path_or, written_path};
use crate::keyspace::db::scratch::{self, NO_WORKING_MEMORY};
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::values::json::document::Document;
use crate::keyspace::values::json::error::JsonError;
use crate::keyspace::values::json::limits::{Budget, DEPTH_MAX, DOCUMENT_BYTES_MAX};
use crate::keyspace::values::json::parse::parse_within;
use crate::keyspace::values::json::path::Match;
use crate::keyspace::values::json::value::Json;

/// Removed values of this total weight are freed off the event loop.
const LARGE_WEIGHT: usize = 8 << 10;
/// The working memory of a match: its location, its result and its reply.
const MATCH_BYTES: usize = 256;

/// The limits and the removed values of one write.
#[derive(Debug)]
pub(super) struct Editor {
    pub(super) budget: Budget,
    /// The working memory that the arguments have not taken yet.
    memory_left: usize,
    /// The footprint and the greatest depth of the values in the arguments.
    added_bytes: usize,
    added_depth: usize,
    /// The bytes that each target is sure to gain. A write that cannot fit then allocates nothing.
    pub(super) gain_each: usize,
    garbage: Vec<Json>,
}

/// The locations to change, each with the number of its match.
#[derive(Debug)]
pub(super) struct Targets(Vec<(Vec<u32>, usize)>);

/// Changes one match, given its number. If it fails, it must not have changed anything.
pub(super) type Change<'a> = &'a mut dyn FnMut(&mut Editor, usize, &mut Json) -> Result<(), Reply>;

impl Targets {
    /// Takes the matches that are `wanted`. A union can select a value twice, and so edit it twice.
    pub(super) fn new(matches: Vec<Match<'_>>, wanted: impl Fn(&Json) -> bool) -> Self {
        let matches = matches.into_iter().enumerate().filter(|(_, found)| wanted(found.value));
        let mut targets: Vec<_> = matches.map(|(number, found)| (found.location, number)).collect();
        targets.sort_by(|(one, _), (other, _)| other.cmp(one));
        Self(targets)
    }

    /// Drops repeated locations, and those inside another.
    pub(super) fn outermost(mut self) -> Self {
        self.0.reverse();
        self.0.dedup_by(|(inner, _), (outer, _)| inner.starts_with(outer));
        self.0.reverse();
        self
    }

    /// Replaces each location by that of its container, and its number by its position there.
    pub(super) fn parents(mut self) -> Self {
        for (location, number) in &mut self.0 {
            *number = location.pop().expect("the root is not among the targets") as usize;
        }
        self
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

impl Editor {
    pub(super) fn new(writer: &Writer<'_>) -> Self {
        let memory_left = writer.database.cluster().working_memory();
        Self {
            budget: Budget::with_matches(memory_left / MATCH_BYTES),
            memory_left,
            added_bytes: 0,
            added_depth: 0,
            gain_each: 0,
            garbage: Vec::new(),
        }
    }

    /// Parses a value that the command may add to a document.
    pub(super) fn parse(&mut self, text: &[u8]) -> Result<Json, Reply> {
        let value = parse_within(text, self.memory_left).map_err(|error| match error {
            JsonError::TooLarge(..DOCUMENT_BYTES_MAX) => NO_WORKING_MEMORY,
            error => error.into(),
        })?;
        self.memory_left -= value.footprint();
        self.added_bytes += value.footprint();
        self.added_depth = self.added_depth.max(value.depth());
        Ok(value)
    }

    /// Declares that the parsed values become children of the targets, with a name or without.
    pub(super) fn nest(&mut self, name: &str) {
        self.added_bytes += name.len();
        self.added_depth += 1;
    }

    /// Starts on another path and value of the same command.
    pub(super) fn begin_value(&mut self) {
        (self.added_bytes, self.added_depth) = (0, 0);
    }

    /// Takes a value that has been removed from the document.
    pub(super) fn discard(&mut self, value: Json) {
        if value.weight() > 1 {
            self.garbage.push(value);
        }
    }

    /// Changes the targets in a value. After an error, the earlier targets remain changed.
    pub(super) fn apply(
        &mut self,
        root: &mut Json,
        targets: &Targets,
        change: Change<'_>,
    ) -> Result<(), Reply> {
        if targets.0.iter().any(|(location, _)| location.len() + self.added_depth > DEPTH_MAX) {
            return Err(JsonError::TooDeep.into());
        }
        let bytes_max = (root.footprint() + self.added_bytes).saturating_add(self.memory_left);
        check_size(root.footprint() + targets.len() * self.gain_each, bytes_max)?;
        for (location, number) in &targets.0 {
            let mut result = Ok(());
            root.edit_at(location, &mut |value| result = change(self, *number, value));
            result?;
            check_size(root.footprint(), bytes_max)?;
        }
        Ok(())
    }

    /// Changes the targets in the document at a key, and publishes an event unless there are none.
    pub(super) fn commit(
        mut self,
        writer: &mut Writer<'_>,
        (key, event): (&[u8], &str),
        targets: &Targets,
        change: Change<'_>,
    ) -> Result<(), Reply> {
        if targets.len() == 0 {
            return Ok(());
        }
        // A new member can also give its object an index.
        let growth = 8 * self.added_bytes + (1 << 10);
        writer.edit(key, |document: &mut Document| {
            let result = document.edit(|root| {
                let capacity = DOCUMENT_BYTES_MAX.saturating_sub(root.footprint());
                if targets.len() == 1 && growth <= capacity.min(self.memory_left) {
                    return self.apply(root, targets, change);
                }
                let mut copy = root.clone();
                self.apply(&mut copy, targets, change).map(|()| *root = copy)
            });
            let has_changed = result.is_ok();
            (result, has_changed)
        })??;
        writer.notify(EventClasses::MODULE, event, key);
        self.finish(writer);
        Ok(())
    }

    /// Frees the removed values.
    pub(super) fn finish(self, writer: &mut Writer<'_>) {
        if self.garbage.iter().map(Json::weight).sum::<usize>() >= LARGE_WEIGHT
            && let Some(database) = writer.database.change()
        {
            database.discard(self.garbage);
        }
    }

    /// Runs a command that changes the matches of one type. Returns a result for each match.
    pub(super) fn each<R>(
        mut self,
        writer: &mut Writer<'_>,
        call: EditCall<'_>,
        wanted: fn(&Json) -> bool,
        mut change: impl FnMut(&mut Self, &mut Json) -> Result<Option<R>, Reply>,
    ) -> Result<Results<R>, Reply> {
        let path = written_path(call.path)?;
        let root = writer.kind::<Document>(call.key)?.ok_or_else(missing_key)?.root();
        let matches = path.locate(root, &mut self.budget)?;
        let mut each: Vec<_> = matches.iter().map(|_| None).collect();
        let is_legacy = path.is_legacy();
        if is_legacy && !matches.iter().any(|found| wanted(found.value)) {
            return Err(missing_path_or(call.path, call.mismatch));
        }
        let targets = Targets::new(matches, |value| wanted(value) && (call.changes)(value));
        self.commit(writer, (call.key, call.event), &targets, &mut |editor, number, value| {
            change(editor, value).map(|result| each[number] = result)
        })?;
        Ok(Results { each, is_legacy })
    }
}

/// Checks a document's footprint against the fixed limit, and that of the working memory.
fn check_size(footprint: usize, bytes_max: usize) -> Result<(), Reply> {
    if footprint > DOCUMENT_BYTES_MAX {
        return Err(JsonError::TooLarge(DOCUMENT_BYTES_MAX).into());
    }
    scratch::check(footprint, bytes_max)
}

/// The parts of a call that [`Editor::each`] needs.
#[derive(Clone, Copy)]
pub(super) struct EditCall<'a> {
    pub(super) key: &'a [u8],
    pub(super) path: &'a [u8],
    pub(super) event: &'static str,
    /// The end of the error for a legacy path that has no match of the wanted type.
    pub(super) mismatch: &'static str,
    /// Returns false for a value of the wanted type that is left alone, and has no result.
    pub(super) changes: fn(&Json) -> bool,
}

impl<'a> EditCall<'a> {
    pub(super) fn new(
        key: &'a [u8],
        path: &'a [u8],
        event: &'static str,
        mismatch: &'static str,
    ) -> Self {
        Self { key, path, event, mismatch, changes: |_| true }
    }
}

/// The result of each match, in the order of the path.
pub(super) struct Results<R> {
    pub(super) each: Vec<Option<R>>,
    pub(super) is_legacy: bool,
}

impl<R> Results<R> {
    /// Returns the last result for a legacy path, and otherwise all.
    pub(super) fn reply(self, reply: impl Fn(R) -> Reply) -> Reply {
        let each = self.each.into_iter();
        match self.is_legacy {
            true => each.flatten().next_back().map_or(Reply::Null, reply),
            false => Reply::Array(each.map(|one| one.map_or(Reply::Null, &reply)).collect()),
        }
    }
}

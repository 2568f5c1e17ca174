//! Counts what an import of a backup or an archive has done with its keys, and reports that.

use std::collections::BTreeSet;

use raftkv_storage::keyspace::import::MergeOutcome;
use raftkv_storage::keyspace::rdb_file::Part;
use serde_json::{Value, json};

use super::input::Input;
use super::survey::{Survey, describe};
use crate::output::{Report, print_note};

const KEYS_SHOWN: usize = 20;

/// A kept collection or counter lacks what it had before, whereas another string is just newer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Collection,
    Counter,
    String,
}

/// A key of the source. The report names keys in this order, so cache entries come last.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SavedKey {
    kind: Kind,
    expires: bool,
    db: u8,
    key: Vec<u8>,
    type_name: &'static str,
    counter: Option<i64>,
}

impl SavedKey {
    pub(super) fn of(part: &Part) -> Self {
        let (counter, type_name) = (part.counter(), part.type_name);
        let kind = match counter {
            Some(_) => Kind::Counter,
            None if type_name == "string" => Kind::String,
            None => Kind::Collection,
        };
        let (expires, db) = (part.deadline_ms.is_some(), part.db.get());
        Self { kind, expires, db, key: part.key.clone(), type_name, counter }
    }

    fn describe(&self) -> String {
        let key = describe(self.db, &self.key);
        match self.counter {
            Some(count) => format!("{key} (counter, was {count})"),
            None => format!("{key} ({})", self.type_name),
        }
    }
}

/// A number of keys, and the first of them.
#[derive(Debug, Default)]
struct Keys {
    count: u64,
    first: BTreeSet<SavedKey>,
}

impl Keys {
    fn add(&mut self, key: SavedKey) {
        self.count += 1;
        self.first.insert(key);
        if self.first.len() > KEYS_SHOWN {
            self.first.pop_last();
        }
    }

    fn print(&self, label: &str) {
        self.first.iter().for_each(|key| print_note(format_args!("{label}: {}", key.describe())));
    }
}

/// The outcomes for the input's unexpired keys.
#[derive(Debug, Default)]
pub(super) struct Outcomes {
    written: u64,
    /// How many of the written keys existed at the look-up.
    pub(super) replaced: u64,
    merged: Keys,
    /// The collections that already had all saved elements.
    complete: u64,
    /// The keys that an earlier run of an undo has completed.
    pub(super) earlier: u64,
    kept: Keys,
    /// How many of the kept keys stay in spite of `--replace`.
    spared: u64,
}

impl Outcomes {
    pub(super) fn add(&mut self, key: SavedKey, outcome: MergeOutcome) {
        match outcome {
            MergeOutcome::Written => self.written += 1,
            MergeOutcome::Merged => self.merged.add(key),
            MergeOutcome::Complete => self.complete += 1,
            MergeOutcome::Kept => self.kept.add(key),
        }
    }

    /// Corrects the counts for the keys that clients have written after the look-up.
    pub(super) fn add_kept_by_cluster(&mut self, kept: u64, replaces: bool) {
        self.written = self.written.saturating_sub(kept);
        self.replaced = self.replaced.min(self.written);
        self.kept.count += kept;
        self.spared = if replaces { kept } else { 0 };
    }

    fn expired(&self, survey: &Survey) -> u64 {
        let live = self.written + self.merged.count + self.complete + self.kept.count;
        survey.keys().saturating_sub(live + self.earlier)
    }

    pub(super) fn json(&self, survey: &Survey) -> Value {
        json!({
            "keys": self.written, "kept": self.kept.count, "replaced": self.replaced,
            "merged": self.merged.count, "complete": self.complete, "earlier": self.earlier,
            "libraries": survey.libraries.len(), "expired": self.expired(survey),
            "unsupported": survey.unsupported_keys(),
        })
    }

    fn describe_earlier(&self) -> Option<String> {
        let advice = "which only --again imports once more";
        (self.earlier > 0)
            .then(|| format!("; an earlier run has completed {} keys, {advice}", self.earlier))
    }

    /// Reports the outcomes that the look-ups predict.
    pub(super) fn preview(&self, survey: &Survey) -> Report {
        self.merged.print("would merge");
        self.kept.print("would keep");
        let (merged, kept, replaced) = (self.merged.count, self.kept.count, self.replaced);
        let expired = self.expired(survey);
        let mut text = format!("would import {} keys", self.written);
        text.extend((replaced > 0).then(|| format!(", of which {replaced} replace existing ones")));
        text.extend((merged > 0).then(|| format!("; would merge {merged} collections")));
        text.extend((kept > 0).then(|| format!("; would keep {kept} keys that exist")));
        text.extend((expired > 0).then(|| format!("; {expired} keys have expired")));
        text.extend(self.describe_earlier());
        Report { text, json: self.json(survey) }
    }

    pub(super) fn report(&self, input: &Input, survey: &Survey, merges: bool) -> Report {
        self.merged.print("merged");
        self.kept.print("kept");
        let Self { written, replaced, complete, spared, .. } = *self;
        let (merged, kept, expired) = (self.merged.count, self.kept.count, self.expired(survey));
        let (libraries, unsupported) = (survey.libraries.len(), survey.unsupported_keys());
        let mut text = format!("imported {written} keys");
        text.extend((libraries > 0).then(|| format!(", {libraries} function libraries")));
        text += &format!(" from {}", input.name);
        text.extend((replaced > 0).then(|| format!("; replaced {replaced} existing keys")));
        text.extend((merged > 0).then(|| format!("; merged {merged} collections")));
        text.extend((complete > 0).then(|| format!("; {complete} collections lacked nothing")));
        text.extend((expired > 0).then(|| format!("; {expired} keys had expired")));
        text.extend(self.describe_earlier());
        text.extend((unsupported > 0).then(|| format!("; skipped {unsupported} unsupported keys")));
        text.extend((spared > 0).then(|| {
            format!(
                "\nkept {spared} keys that clients have written during the import; stop those \
                 clients, and run it again to overwrite them"
            )
        }));
        let has_collection = self.kept.first.first().is_some_and(|it| it.kind == Kind::Collection);
        let advice = match (merges, has_collection) {
            (true, _) => ". --replace would discard all newer writes, also to merged collections",
            (false, true) => ", --merge merges collections, and --replace overwrites them",
            (false, false) => ", and --replace overwrites them",
        };
        text.extend((kept > spared).then(|| {
            format!(
                "\nkept {kept} keys that already exist in the cluster; --verify lists those that \
                 differ{advice}"
            )
        }));
        Report { text, json: self.json(survey) }
    }
}

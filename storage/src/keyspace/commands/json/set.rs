//! JSON.SET, JSON.MSET and JSON.MERGE: the commands that can create a key or a member.

use std::collections::BTreeMap;

use super::editor::{Editor, Targets};
use super::errors::{out_of_bounds, written_path};
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::reply::{Reply, SYNTAX, wrong_arity};
use crate::keyspace::spec::args::{Args, upper};
use crate::keyspace::values::json::document::Document;
use crate::keyspace::values::json::object::Object;
use crate::keyspace::values::json::path::Path;
use crate::keyspace::values::json::precision::Precision;
use crate::keyspace::values::json::value::Json;

/// NX or XX.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Condition {
    #[default]
    Always,
    IfMissing,
    IfPresent,
}

/// How a value is combined with a match.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteMode {
    Replace,
    Merge,
}

/// A value to be written at a path.
struct Assignment {
    path: Path,
    value: Json,
    mode: WriteMode,
    condition: Condition,
}

/// Where an assignment writes.
struct WritePlan<'a> {
    targets: Targets,
    /// If set, the target is an object that gets a member of this name.
    new_name: Option<&'a str>,
}

/// `JSON.SET key path value [NX | XX] [FPHA type]`
pub(crate) fn set(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (mut condition, mut precision) = (Condition::Always, None);
    let mut words = args.from(3).iter();
    while let Some(word) = words.next() {
        match (upper(word, &mut [0; 16]), condition, precision) {
            (b"NX", Condition::Always, _) => condition = Condition::IfMissing,
            (b"XX", Condition::Always, _) => condition = Condition::IfPresent,
            (b"FPHA", _, None) => {
                let unknown = || Reply::error("ERR FPHA takes FP16, BF16, FP32 or FP64");
                precision =
                    Some(Precision::parse(words.next().ok_or(SYNTAX)?).ok_or_else(unknown)?);
            }
            _ => return Err(SYNTAX),
        }
    }
    let mut editor = Editor::new(writer);
    let mut assignment =
        Assignment::parse(&mut editor, args.at(1), args.at(2), WriteMode::Replace)?;
    assignment.condition = condition;
    if let Some(precision) = precision {
        let overflow = || Reply::error(format!("value out of range for {}", precision.name()));
        assignment.value = precision.round_arrays(&assignment.value).ok_or_else(overflow)?;
    }
    assignment.run(writer, editor, args.at(0), "json.set")
}

/// `JSON.MERGE key path patch`
pub(super) fn merge(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let mut editor = Editor::new(writer);
    let assignment = Assignment::parse(&mut editor, args.at(1), args.at(2), WriteMode::Merge)?;
    assignment.run(writer, editor, args.at(0), "json.merge")
}

/// `JSON.MSET key path value [key path value …]`. Each assignment sees the earlier ones.
pub(super) fn mset(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (triples, []) = args.from(0).as_chunks::<3>() else { return Err(wrong_arity("json.mset")) };
    let (mut editor, mut roots) = (Editor::new(writer), BTreeMap::new());
    for [key, path, value] in triples {
        editor.begin_value();
        let assignment = Assignment::parse(&mut editor, path, value, WriteMode::Replace)?;
        let stored = writer.kind::<Document>(key)?.map(|document| document.root().clone());
        let mut root = match roots.remove(key).or(stored) {
            Some(root) => root,
            None => assignment.new_root()?,
        };
        let Some(plan) = assignment.plan(&root, &mut editor)? else { return Ok(Reply::Null) };
        editor.apply(&mut root, &plan.targets, &mut |editor, _, target| {
            assignment.write(editor, target, plan.new_name);
            Ok(())
        })?;
        roots.insert(key, root);
    }
    for [key, ..] in triples {
        if let Some(root) = roots.remove(key) {
            store(writer, key, root)?;
        }
        writer.notify(EventClasses::MODULE, "json.mset", key);
    }
    editor.finish(writer);
    Ok(Reply::Ok)
}

/// Creates a document, or replaces its root and keeps its deadline. The limits have been checked.
fn store(writer: &mut Writer<'_>, key: &[u8], root: Json) -> Result<(), Reply> {
    writer.edit(key, |document: &mut Document| (document.edit(|old| *old = root), true))
}

impl Assignment {
    fn parse(
        editor: &mut Editor,
        path: &[u8],
        value: &[u8],
        mode: WriteMode,
    ) -> Result<Self, Reply> {
        let (value, path) = (editor.parse(value)?, written_path(path)?);
        Ok(Self { path, value, mode, condition: Condition::Always })
    }

    /// Returns what a missing key counts as, if the assignment can create it.
    fn new_root(&self) -> Result<Json, Reply> {
        let error = || Reply::error("ERR new objects must be created at the root");
        self.path.is_root().then_some(Json::Null).ok_or_else(error)
    }

    fn run(
        &self,
        writer: &mut Writer<'_>,
        mut editor: Editor,
        key: &[u8],
        event: &str,
    ) -> Result<Reply, Reply> {
        if let Some(document) = writer.kind::<Document>(key)? {
            let Some(plan) = self.plan(document.root(), &mut editor)? else {
                return Ok(Reply::Null);
            };
            if self.mode == WriteMode::Merge {
                // Merging visits the patch again for each further match.
                editor.budget.spend((plan.targets.len() - 1) * self.value.weight())?;
            }
            editor.commit(writer, (key, event), &plan.targets, &mut |editor, _, target| {
                self.write(editor, target, plan.new_name);
                Ok(())
            })?;
        } else if self.condition == Condition::IfPresent {
            return Ok(Reply::Null);
        } else {
            self.new_root()?;
            store(writer, key, self.value.clone())?;
            writer.notify(EventClasses::MODULE, event, key);
        }
        Ok(Reply::Ok)
    }

    /// Returns `None` if the condition does not hold, or a new member has no parent.
    fn plan(&self, root: &Json, editor: &mut Editor) -> Result<Option<WritePlan<'_>>, Reply> {
        let matches = self.path.locate(root, &mut editor.budget)?;
        let unless = if matches.is_empty() { Condition::IfPresent } else { Condition::IfMissing };
        if self.condition == unless {
            return Ok(None);
        }
        if !matches.is_empty() {
            let all = Targets::new(matches, |_| true);
            let targets = if self.mode == WriteMode::Replace { all.outermost() } else { all };
            return Ok(Some(WritePlan { targets, new_name: None }));
        }
        if !self.path.is_definite() {
            return Err(Reply::error("ERR wrong static path"));
        }
        let name = self.path.last_name().ok_or_else(out_of_bounds)?;
        let parents = self.path.locate_parents(root, &mut editor.budget)?;
        let targets = Targets::new(parents, |parent| matches!(parent, Json::Object(_)));
        editor.nest(name);
        Ok((targets.len() > 0).then_some(WritePlan { targets, new_name: Some(name) }))
    }

    /// As in Redis, a patch without a match is stored as it is, with its null members.
    fn write(&self, editor: &mut Editor, target: &mut Json, name: Option<&str>) {
        if let (Some(name), Json::Object(object)) = (name, &mut *target) {
            object.insert(name, self.value.clone());
        } else if self.mode == WriteMode::Merge {
            merge_patch(editor, target, &self.value);
        } else {
            editor.discard(std::mem::replace(target, self.value.clone()));
        }
    }
}

/// Applies a merge patch (RFC 7396).
fn merge_patch(editor: &mut Editor, target: &mut Json, patch: &Json) {
    let Json::Object(patch) = patch else {
        return editor.discard(std::mem::replace(target, patch.clone()));
    };
    let mut object = match std::mem::take(target) {
        Json::Object(object) => object,
        other => {
            editor.discard(other);
            Object::default()
        }
    };
    for (name, value) in patch.iter() {
        match (object.find(name).map(|(position, _)| position), value) {
            (Some(position), Json::Null) => editor.discard(object.remove(position)),
            (Some(position), _) => object.edit(position, |old| merge_patch(editor, old, value)),
            (None, Json::Null) => {}
            (None, _) => {
                let mut member = Json::Null;
                merge_patch(editor, &mut member, value);
                object.insert(name, member);
            }
        }
    }
    *target = object.into();
}

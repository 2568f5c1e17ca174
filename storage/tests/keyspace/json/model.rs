//! Random edits of a wide document, compared with plain vectors. Views must keep their content.

use raftkv_storage::keyspace::command::EntryHeader;

use super::{batch, many, run, show};
use crate::common::reloaded;
use crate::keyspace_support::{Db, Random, seed};

/// An object whose members are arrays of integers.
#[derive(Clone, Default)]
struct Model(Vec<(String, Vec<usize>)>);

fn list<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(",")
}

impl Model {
    fn text(&self) -> String {
        let member =
            |(name, array): &(String, Vec<usize>)| format!(r#""{name}":[{}]"#, list(array));
        format!("'{{{}}}'", list(self.0.iter().map(member)))
    }

    /// Makes a random edit of the object. Returns the command and its reply.
    fn edit_object(&mut self, random: &mut Random, is_growing: bool) -> (String, String) {
        let name = format!("m{}", random.below(120));
        let position = self.0.iter().position(|(known, _)| *known == name);
        if is_growing == random.one_in(8) {
            let count = position.map(|position| self.0.remove(position)).iter().count();
            return match random.coin() {
                true => (format!("JSON.DEL k $.{name} KEEPEMPTY"), count.to_string()),
                false => (format!(r#"JSON.MERGE k $ {{"{name}":null}}"#), "OK".into()),
            };
        }
        let len = if random.one_in(15) { 600 } else { random.below(40) };
        match position {
            Some(position) => self.0[position].1 = (0..len).collect(),
            None => self.0.push((name.clone(), (0..len).collect())),
        }
        let command = random.pick(&["SET", "MSET", "MERGE"]);
        (format!("JSON.{command} k $.{name} [{}]", many("#", len)), "OK".into())
    }

    /// As [`Model::edit_object`], for one of the arrays.
    fn edit_array(&mut self, random: &mut Random) -> (String, String) {
        let position = random.below(self.0.len());
        let (name, array) = &mut self.0[position];
        let (len, index, value) = (array.len(), random.below(array.len() + 1), random.below(600));
        match random.below(if index < len { 6 } else { 1 }) {
            0 => {
                let count = 1 + random.below(40);
                array.splice(index..index, vec![value; count]);
                let values = vec![value.to_string(); count].join(" ");
                (format!("JSON.ARRINSERT k {name} {index} {values}"), array.len().to_string())
            }
            1 => (
                format!("JSON.ARRPOP k {name} -{}", len - index),
                format!("'{}'", array.remove(index)),
            ),
            2 => {
                let stop = (index + random.below(2 * len)).min(len - 1);
                *array = array[index / 4..=stop].to_vec();
                (format!("JSON.ARRTRIM k {name} {} {stop}", index / 4), array.len().to_string())
            }
            3 => {
                array.retain(|element| *element >= value / 4);
                (
                    format!("JSON.DEL k $.{name}[?(@<{})]", value / 4),
                    (len - array.len()).to_string(),
                )
            }
            4 => {
                array[index..].iter_mut().step_by(7).for_each(|element| *element = value);
                (format!("JSON.SET k $.{name}[{index}::7] {value}"), "OK".into())
            }
            _ => {
                array[index] += value;
                let reply = format!("'{0}' / [{0}]", array[index]);
                (format!("JSON.NUMINCRBY k {name}[{index}] {value}"), reply)
            }
        }
    }
}

#[test]
fn document_and_its_views_match_the_model() {
    let mut random = Random::for_part(seed(), "json model");
    let (mut db, mut model, mut views) = (Db::upgraded(), Model::default(), Vec::new());
    run(&mut db, "JSON.SET k $ {}");
    for step in 0..6000 {
        // The object gains and loses its index three times.
        let (command, reply) = match model.0.is_empty() || random.coin() {
            true => model.edit_object(&mut random, step / 1000 % 2 == 0),
            false => model.edit_array(&mut random),
        };
        assert_eq!(run(&mut db, &command), reply, "seed {}: {command}", seed());
        if step % 250 == 0 {
            // This recounts the footprint.
            reloaded(&db.keyspace);
            views.push((db.keyspace.view(), model.clone()));
        }
    }
    for (view, model) in views {
        let reads = batch("JSON.GET k").into_parts(EntryHeader::new(db.now, 0)).0;
        assert_eq!(show(&view.read(&reads, db.now)[0]), model.text(), "seed {}", seed());
    }
}

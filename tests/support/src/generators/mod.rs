//! Random command generators. Each data type has templates (`SHAPES`) and a function that fills in
//! their arguments.

pub mod bitmaps;
pub mod databases;
pub mod geo;
pub mod grammar;
pub mod hashes;
pub mod hyperloglog;
pub mod json;
pub mod lists;
pub mod sets;
pub mod sort;
pub mod streams;
pub mod strings;
pub mod zsets;

use std::fmt;

use crate::random::Random;

/// The commands of one type.
pub struct Generator {
    pub name: &'static str,
    /// The commands to run before the first generated one.
    pub setup: Vec<Vec<Vec<u8>>>,
    pub shapes: &'static [&'static str],
    pub fill: Box<Fill>,
}

/// Turns a template into a command by filling in its arguments.
type Fill = dyn FnMut(&str, &mut Random) -> Vec<Vec<u8>>;

impl fmt::Debug for Generator {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Generator").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Generator {
    /// Draws the next command.
    pub fn draw(&mut self, random: &mut Random) -> Vec<Vec<u8>> {
        let shape = random.pick(self.shapes);
        (self.fill)(shape, random)
    }
}

/// Returns the generators of all types.
pub fn all() -> Vec<Generator> {
    core().into_iter().chain([documents()]).collect()
}

/// Returns the generator of JSON commands, which need feature level 6.
pub fn documents() -> Generator {
    Generator { name: "json", setup: Vec::new(), shapes: json::SHAPES, fill: Box::new(json::fill) }
}

/// Returns the generators of the types that Redis has without modules.
pub fn core() -> Vec<Generator> {
    let of = |name, shapes, fill: fn(&str, &mut Random) -> Vec<Vec<u8>>| Generator {
        name,
        setup: Vec::new(),
        shapes,
        fill: Box::new(fill),
    };
    let mut last = 3;
    vec![
        of("strings", strings::SHAPES, strings::fill),
        of("bitmaps", bitmaps::SHAPES, bitmaps::fill),
        of("hyperloglog", hyperloglog::SHAPES, hyperloglog::fill),
        of("hashes", hashes::SHAPES, hashes::fill),
        of("lists", lists::SHAPES, lists::fill),
        of("sets", sets::SHAPES, sets::fill),
        of("zsets", zsets::SHAPES, zsets::fill),
        of("geo", geo::SHAPES, geo::fill),
        Generator {
            fill: Box::new(move |shape, random| streams::fill(shape, random, &mut last)),
            ..of("streams", streams::SHAPES, |_, _| Vec::new())
        },
        Generator { setup: sort::weights(), ..of("sort", sort::SHAPES, sort::fill) },
    ]
}

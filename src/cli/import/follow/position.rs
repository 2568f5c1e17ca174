//! How far the replication stream of each shard is applied, and the text that the cluster records.
//!
//! ```text
//! position = "stream" offset db units extras                       one server
//!          · "streams" slot_map (offset.db.units)* extras          a Redis Cluster, in hexadecimal
//! ```
//!
//! The replication IDs are in the record's history.

use crate::import::copy::Extras;
use crate::import::identity::{self, SHARDS_RECORDED_MAX};

/// A step has space for 1 KiB of history and position.
const RECORDED_BYTES_MAX: usize = 1000;

/// A place in one replication stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    /// The replication ID, or a prefix of it.
    pub(super) id: String,
    /// The end of the last complete command or transaction, and the database there.
    pub(super) offset: u64,
    pub(super) db: u64,
    /// How many units of the next one are applied.
    pub(super) units: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) places: Vec<Place>,
    /// How a Redis Cluster had divided its slots at the time of the copy.
    pub(super) slot_map: Option<u32>,
    pub(super) extras: Extras,
    /// The places that each of the cluster's groups had recorded when this run began. A group is
    /// ahead of `places` if it has applied a step that another one has missed.
    resumed: Vec<Vec<Place>>,
}

impl Place {
    fn is_after(&self, other: &Self) -> bool {
        (self.offset, self.units) > (other.offset, other.units)
    }
}

impl Position {
    pub(super) fn new(places: Vec<Place>, slot_map: Option<u32>, extras: Extras) -> Self {
        Self { places, slot_map, extras, resumed: Vec::new() }
    }

    /// Returns the earliest place of any group in each stream, or `None` if their streams differ.
    pub(super) fn earliest(groups: Vec<Self>) -> Option<Self> {
        let mut earliest = groups.first()?.clone();
        let streams = |it: &Self| (it.history(), it.slot_map, it.extras);
        for group in groups {
            if streams(&group) != streams(&earliest) {
                return None;
            }
            let pairs = earliest.places.iter_mut().zip(&group.places);
            pairs
                .filter(|(ours, its)| ours.is_after(its))
                .for_each(|(ours, its)| ours.clone_from(its));
            earliest.resumed.push(group.places);
        }
        Some(earliest)
    }

    /// Returns a group's place in a stream, if the group is already past this position.
    pub(super) fn ahead(&self, group: usize, stream: usize) -> Option<&Place> {
        self.resumed.get(group)?.get(stream).filter(|it| it.is_after(&self.places[stream]))
    }

    pub(super) fn is_any_ahead(&self, stream: usize) -> bool {
        (0..self.resumed.len()).any(|group| self.ahead(group, stream).is_some())
    }

    /// Returns the position for one group to record, which never moves back.
    pub(super) fn of_group(&self, group: usize) -> Self {
        let places = self.places.iter().enumerate();
        let places = places.map(|(stream, place)| self.ahead(group, stream).unwrap_or(place));
        Self::new(places.cloned().collect(), self.slot_map, self.extras)
    }

    pub(super) fn history(&self) -> String {
        identity::history(&self.places.iter().map(|place| &place.id).collect::<Vec<_>>())
    }

    /// Returns the sum of the offsets.
    pub(super) fn offset(&self) -> u64 {
        self.places.iter().fold(0, |sum, place| sum.saturating_add(place.offset))
    }

    /// With too many shards the text has no places, so that the next run copies again.
    pub(super) fn encode(&self) -> String {
        if let ([Place { offset, db, units, .. }], None) = (&self.places[..], self.slot_map) {
            return self.extras.after(&format!("stream {offset} {db} {units}"));
        }
        let places =
            self.places.iter().map(|it| format!(" {:x}.{:x}.{:x}", it.offset, it.db, it.units));
        let words =
            format!("streams {:x}{}", self.slot_map.unwrap_or(0), places.collect::<String>());
        let fits = self.places.len() <= SHARDS_RECORDED_MAX
            && self.history().len() + words.len() <= RECORDED_BYTES_MAX;
        self.extras.after(if fits { &words } else { "streams" })
    }

    pub(super) fn decode(history: &str, text: &str) -> Option<Self> {
        let (words, extras) = Extras::split(text)?;
        let ids: Vec<&str> = history.split(',').collect();
        let (slot_map, places, separator, radix) = match words.split_once(' ')? {
            ("stream", place) => (None, vec![place], ' ', 10),
            ("streams", rest) => {
                let (slot_map, places) = rest.split_once(' ')?;
                (
                    Some(u32::from_str_radix(slot_map, 16).ok()?),
                    places.split(' ').collect(),
                    '.',
                    16,
                )
            }
            _ => return None,
        };
        let place = |(text, id): (&&str, &&str)| {
            let numbers = text.split(separator).map(|it| u64::from_str_radix(it, radix).ok());
            let [offset, db, units] = numbers.collect::<Option<Vec<_>>>()?[..] else { return None };
            Some(Place { id: (*id).to_owned(), offset, db, units })
        };
        let parsed = places.iter().zip(&ids).map(place).collect::<Option<_>>()?;
        (places.len() == ids.len()).then_some(Self::new(parsed, slot_map, extras))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXTRAS: Extras = Extras { has_other_libraries: true, has_stale_keys: false };

    #[test]
    fn groups_resume_from_the_earliest_place_of_each_stream() {
        let at = |ids, places| Position::decode(ids, &format!("streams 1 {places} true false"));
        let groups = ["5.0.0 7.0.2", "9.0.0 7.0.1"].map(|places| at("a,b", places).unwrap());
        let mut position = Position::earliest(groups.to_vec()).unwrap();
        assert_eq!(position.places, at("a,b", "5.0.0 7.0.1").unwrap().places);
        assert_eq!([position.of_group(0), position.of_group(1)], groups);
        position.places[0].offset = 9;
        assert_eq!([position.is_any_ahead(0), position.is_any_ahead(1)], [false, true]);
        let failed_over = at("a,c", "5.0.0 7.0.2").unwrap();
        assert_eq!(Position::earliest(vec![groups[0].clone(), failed_over]), None);
    }

    #[test]
    fn position_of_one_server_keeps_its_released_format() {
        let place = Place { id: "abc".into(), offset: 1234, db: 15, units: 2 };
        let position = Position::new(vec![place], None, EXTRAS);
        assert_eq!(position.encode(), "stream 1234 15 2 true false");
        assert_eq!(Position::decode("abc", &position.encode()), Some(position));
    }

    #[test]
    fn position_of_any_number_of_shards_fits_into_a_step() {
        for (shards, offset, resumes) in
            [(1, 7, true), (32, 1 << 48, true), (32, u64::MAX, false), (500, 0, false)]
        {
            let place = |shard| Place { id: format!("{shard:010}"), offset, db: 0, units: 1 };
            let places = (0..shards).map(place).collect();
            let position = Position::new(places, Some(u32::MAX), EXTRAS);
            let (history, text) = (position.history(), position.encode());
            assert!(history.len() + text.len() < 1024);
            assert_eq!(Position::decode(&history, &text), resumes.then_some(position));
        }
    }
}

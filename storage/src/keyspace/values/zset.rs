//! The sorted set type: members ordered by score, with an index by member once it is large.
//!
//! ```text
//! by score:  score f64 big-endian | member              in the order of score, then member
//! by member: hash of the member u32 big-endian | member | score f64 big-endian
//! ```
//!
//! A member's position by score is its rank. As in Redis, a small set is searched linearly. Beyond
//! [`SMALL_MAX`] members, or with a member longer than [`SMALL_BYTES_MAX`], it gains a permanent
//! index in hash order ([`members`]). Snapshots store a flag for the index, and the score order.
//!
//! No score is NaN. As in Redis, a large set preserves -0, which compares equal to 0, and a small
//! set converts it to 0.

use std::cmp::Ordering;
use std::io::{self, Read, Write};
use std::ops::Range;

use bytes::Bytes;

use super::content::Content;
use super::members::{self, HEAD_BYTES};
use super::relocation::Relocation;
use super::sequence::{Piece, Sequence, Sharer};
use crate::keyspace::primitives::encoding::{corrupt, read_array};

/// The most members of a small sorted set, and the most bytes of a member in it: Redis'
/// `zset-max-listpack-entries` and `zset-max-listpack-value`.
const SMALL_MAX: usize = 128;
const SMALL_BYTES_MAX: usize = 64;
/// If a removal takes more than one in this many members, the index is rebuilt from the rest.
const MANY: usize = 8;
/// The bytes of a score.
const SCORE_BYTES: usize = 8;

/// Members with their scores.
#[derive(Clone, Debug, Default)]
pub(crate) struct Zset {
    by_score: Sequence,
    /// The same members, once it is large.
    by_member: Option<Sequence>,
}

/// The result of searching for a member by name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lookup {
    /// Its position in the index by member, or where it belongs there. In a small set, its rank.
    place: usize,
    /// `None` if it is not a member.
    pub(crate) score: Option<f64>,
}

/// A member and its score, borrowed from the sorted set.
#[derive(Debug)]
pub(crate) struct Member<'a> {
    piece: Piece<'a>,
    name: Range<usize>,
    score: f64,
}

impl<'a> Member<'a> {
    fn by_score(piece: Piece<'a>) -> Self {
        let entry = piece.as_bytes();
        Self { name: SCORE_BYTES..entry.len(), score: split(entry).0, piece }
    }

    pub(crate) fn by_member(piece: Piece<'a>) -> Self {
        let entry = piece.as_bytes();
        let name = HEAD_BYTES..entry.len() - SCORE_BYTES;
        Self { score: score_in(&entry[name.end..]), name, piece }
    }

    pub(crate) fn name(&self) -> &'a [u8] {
        &self.piece.as_bytes()[self.name.clone()]
    }

    pub(crate) fn score(&self) -> f64 {
        self.score
    }

    /// Returns the name, in a form that a reply can share.
    #[inline]
    pub(crate) fn name_piece(&self) -> Piece<'a> {
        self.piece.part(self.name.clone())
    }

    /// Returns the name as bytes that can outlive the set.
    pub(crate) fn share_name(&self, sharer: &mut Sharer) -> Bytes {
        sharer.share(&self.piece, self.name.clone())
    }
}

impl Zset {
    /// Builds a sorted set from members that are already in score order.
    pub(crate) fn from_ordered<N: AsRef<[u8]>>(
        members: impl IntoIterator<Item = (f64, N)>,
    ) -> Self {
        let mut zset = Self::default();
        let mut is_large = false;
        for (score, name) in members {
            is_large |= name.as_ref().len() > SMALL_BYTES_MAX;
            zset.by_score.push(&entry(score, name.as_ref()));
        }
        if is_large || zset.len() > SMALL_MAX {
            zset.put_in_order();
        } else {
            zset.forget_minus_zero();
        }
        zset
    }

    /// Builds the sorted set that [`Zset::set`] would build from these distinct members.
    pub(crate) fn from_distinct<'a>(members: impl Iterator<Item = Member<'a>>) -> Self {
        let mut is_large = false;
        let mut members: Vec<(f64, &[u8])> = members
            .enumerate()
            .map(|(before, member)| {
                is_large |= member.name().len() > SMALL_BYTES_MAX || before >= SMALL_MAX;
                let is_zero = !is_large && is_minus_zero(member.score);
                (if is_zero { 0.0 } else { member.score }, member.name())
            })
            .collect();
        members.sort_by(|one, other| compare(*one, *other));
        let mut zset = Self::default();
        members.iter().for_each(|(score, name)| zset.by_score.push(&entry(*score, name)));
        if is_large {
            zset.put_in_order();
        }
        zset
    }

    /// Converts scores of -0 to 0, which does not change the order.
    fn forget_minus_zero(&mut self) {
        let start = self.count_below(|score| score < 0.0);
        for place in start..self.count_below(|score| score <= 0.0) {
            let zero = self.at(place).filter(|member| is_minus_zero(member.score));
            if let Some(new) = zero.map(|member| entry(0.0, member.name())) {
                self.by_score.replace(place, &new);
            }
        }
    }

    /// Returns a copy that is only good for [`Content::write_to`], because its index by member is
    /// empty. Unlike a clone, it does not make later changes copy the leaves of that index.
    pub(crate) fn for_encoding(&self) -> Self {
        let by_member = self.by_member.as_ref().map(|_| Sequence::default());
        Self { by_score: self.by_score.clone(), by_member }
    }

    /// Returns the members in the order that cursors point into, once it is large.
    pub(crate) fn ordered(&self) -> Option<&Sequence> {
        self.by_member.as_ref()
    }

    pub(crate) fn score(&self, name: &[u8]) -> Option<f64> {
        self.lookup(name).score
    }

    pub(crate) fn rank(&self, name: &[u8]) -> Option<usize> {
        self.rank_of(self.lookup(name), name)
    }

    /// Returns the member at a rank.
    pub(crate) fn at(&self, place: usize) -> Option<Member<'_>> {
        self.by_score.get(place).map(Member::by_score)
    }

    /// Returns the members in a range of ranks, in order.
    pub(crate) fn iter(&self, places: Range<usize>) -> impl Iterator<Item = Member<'_>> {
        self.by_score.iter_from(places.start).take(places.len()).map(Member::by_score)
    }

    /// Returns the members in a range of ranks, in reverse order.
    pub(crate) fn iter_back(&self, places: Range<usize>) -> impl Iterator<Item = Member<'_>> {
        self.by_score.iter_back_from(places.end).take(places.len()).map(Member::by_score)
    }

    /// Returns the number of leading members for which `is_before` holds.
    pub(crate) fn partition_point(&self, mut is_before: impl FnMut(f64, &[u8]) -> bool) -> usize {
        self.by_score.partition_point(|entry| {
            let (score, name) = split(entry);
            is_before(score, name)
        })
    }

    /// As [`Zset::partition_point`] for a condition on the score, which visits only one leaf.
    pub(crate) fn count_below(&self, is_before: impl Fn(f64) -> bool) -> usize {
        let order = |score| if is_before(score) { Ordering::Less } else { Ordering::Greater };
        let by_prefix = |bits| order(f64::from_bits(bits));
        let place = self.by_score.search_by_prefix(by_prefix, |entry| order(split(entry).0));
        place.unwrap_or_else(|place| place)
    }

    /// Searches for a member. The result is valid until the next change.
    pub(crate) fn lookup(&self, name: &[u8]) -> Lookup {
        let (place, score) = match &self.by_member {
            Some(by_member) => match members::find(by_member, name_in_index, name) {
                Ok((place, entry)) => (place, Some(Member::by_member(entry).score)),
                Err(place) => (place, None),
            },
            None => self.walk_to(name).map_or((0, None), |(place, score)| (place, Some(score))),
        };
        Lookup { place, score }
    }

    /// Gives a member a score.
    pub(crate) fn set(&mut self, name: &[u8], score: f64) {
        self.set_found(self.lookup(name), name, score);
    }

    /// As [`Zset::set`], with the result of [`Zset::lookup`] for the member.
    pub(crate) fn set_found(&mut self, mut found: Lookup, name: &[u8], mut score: f64) {
        if let Some(rank) = self.rank_of(found, name) {
            self.by_score.remove(rank);
        } else if self.by_member.is_none()
            && (name.len() > SMALL_BYTES_MAX || self.len() >= SMALL_MAX)
        {
            self.put_in_order();
            found = self.lookup(name);
        }
        match (&mut self.by_member, found.score) {
            (Some(index), Some(_)) => index.replace(found.place, &member_entry(name, score)),
            (Some(index), None) => index.insert(found.place, &member_entry(name, score)),
            (None, _) if is_minus_zero(score) => score = 0.0,
            (None, _) => {}
        }
        let place = self.find(score, name).unwrap_or_else(|place| place);
        self.by_score.insert(place, &entry(score, name));
    }

    /// Removes a member, and returns whether it was there.
    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        let found = self.lookup(name);
        let Some(rank) = self.rank_of(found, name) else { return false };
        self.by_score.remove(rank);
        if self.by_score.is_empty() {
            *self = Self::default();
        } else if let Some(by_member) = &mut self.by_member {
            by_member.remove(found.place);
        }
        true
    }

    /// Removes the members in a range of ranks.
    pub(crate) fn remove_range(&mut self, places: Range<usize>) {
        if places.len() == self.len() {
            *self = Self::default();
            return;
        }
        if places.len() > self.len() / MANY {
            let is_large = self.by_member.take().is_some();
            self.by_score.remove_range(places);
            if is_large {
                self.put_in_order();
            }
            return;
        }
        if let Some(by_member) = &mut self.by_member {
            for piece in self.by_score.iter_from(places.start).take(places.len()) {
                let place = find(by_member, split(piece.as_bytes()).1);
                by_member.remove(place.expect("each member is in both indexes"));
            }
        }
        self.by_score.remove_range(places);
    }

    /// Returns the rank of a member that was looked up, if it exists.
    fn rank_of(&self, found: Lookup, name: &[u8]) -> Option<usize> {
        let score = found.score?;
        if self.by_member.is_none() {
            return Some(found.place);
        }
        Some(self.find(score, name).expect("each member is in both indexes"))
    }

    /// Finds a member by linear search.
    fn walk_to(&self, name: &[u8]) -> Option<(usize, f64)> {
        let mut score = 0.0;
        let is_same = |entry: &[u8]| {
            // Names often have the same length and prefix, and the last byte spares the comparison.
            let is_same = entry.last() == name.last().or(entry.last()) && split(entry).1 == name;
            if is_same {
                score = split(entry).0;
            }
            is_same
        };
        self.by_score.position(is_same).map(|place| (place, score))
    }

    /// Returns the rank of a member with this score, or the rank at which to insert it.
    fn find(&self, score: f64, name: &[u8]) -> Result<usize, usize> {
        self.by_score.search_by_prefix(
            |bits| compare((f64::from_bits(bits), &[]), (score, &[])),
            |entry| compare(split(entry), (score, name)),
        )
    }

    /// Builds the index by member.
    fn put_in_order(&mut self) {
        if self.by_member.is_some() {
            return;
        }
        // Kept small: a follower builds this beside two copies of the data.
        let mut sorted = Vec::with_capacity(self.len());
        let entries = self.by_score.iter().map(|piece| piece.as_bytes());
        sorted.extend(entries.map(|entry| (members::head(split(entry).1), entry)));
        sorted.sort_unstable_by_key(|(head, entry)| (*head, &entry[SCORE_BYTES..]));
        let mut by_member = Sequence::default();
        for (_, entry) in sorted {
            let (score, name) = split(entry);
            by_member.push(&member_entry(name, score));
        }
        self.by_member = Some(by_member);
    }

    /// Moves its allocations; see [`Relocation`].
    pub(crate) fn relocate(&mut self, relocation: &mut Relocation) {
        self.by_score.relocate(relocation);
        if let Some(index) = &mut self.by_member {
            index.relocate(relocation);
        }
    }
}

/// Returns the order of two members, each with its score.
pub(crate) fn compare(a: (f64, &[u8]), b: (f64, &[u8])) -> Ordering {
    // Compare numerically, not by bits, so that -0 equals 0.
    let by_score = a.0.partial_cmp(&b.0).expect("no score is NaN");
    by_score.then_with(|| a.1.cmp(b.1))
}

fn is_minus_zero(score: f64) -> bool {
    score == 0.0 && score.is_sign_negative()
}

fn entry(score: f64, name: &[u8]) -> Vec<u8> {
    [&score.to_bits().to_be_bytes(), name].concat()
}

fn member_entry(name: &[u8], score: f64) -> Vec<u8> {
    [&members::head(name)[..], name, &score.to_bits().to_be_bytes()].concat()
}

/// Returns score and member of an entry by score.
fn split(entry: &[u8]) -> (f64, &[u8]) {
    let (score, name) = entry.split_at(SCORE_BYTES);
    (score_in(score), name)
}

fn score_in(bytes: &[u8]) -> f64 {
    f64::from_be_bytes(bytes.try_into().expect("a score has eight bytes"))
}

/// Returns the position of a member in the index, or the position at which to insert it.
fn find(by_member: &Sequence, name: &[u8]) -> Result<usize, usize> {
    members::search(by_member, name_in_index, name)
}

/// Returns the member of an entry by member.
pub(crate) fn name_in_index(entry: &[u8]) -> &[u8] {
    &entry[HEAD_BYTES..entry.len() - SCORE_BYTES]
}

impl Content for Zset {
    fn type_name(&self) -> &'static str {
        "zset"
    }

    fn encoding(&self) -> &'static str {
        if self.by_member.is_some() { "skiplist" } else { "listpack" }
    }

    fn len(&self) -> usize {
        self.by_score.len()
    }

    fn footprint(&self) -> usize {
        self.by_score.footprint() + self.by_member.as_ref().map_or(0, Sequence::footprint)
    }

    fn write_to(&self, output: &mut dyn Write) -> io::Result<()> {
        output.write_all(&[u8::from(self.by_member.is_some())])?;
        self.by_score.write_to(output)
    }
}

impl Zset {
    /// The type tag in snapshots. It must never change.
    pub(crate) const TAG: u8 = 5;

    /// Reads and validates the output of [`Content::write_to`].
    pub(crate) fn read_from(input: &mut dyn Read) -> io::Result<Self> {
        let is_large = match read_array(input)? {
            [0] => false,
            [1] => true,
            [other] => return Err(corrupt(format!("invalid sorted set encoding {other}"))),
        };
        let mut zset = Self::default();
        let mut last = None;
        Sequence::read_from(input, |entry| {
            if entry.len() < SCORE_BYTES {
                return Err(corrupt("sorted set member has no score"));
            }
            let (score, name) = split(entry);
            if score.is_nan() {
                return Err(corrupt("sorted set score is NaN"));
            }
            let is_behind = |last: &Vec<u8>| compare(split(last), (score, name)).is_lt();
            if !last.as_ref().is_none_or(is_behind) {
                return Err(corrupt("sorted set members are out of order"));
            }
            if !is_large {
                zset.check_small(score, name)?;
            }
            zset.by_score.push(entry);
            last = Some(entry.to_vec());
            Ok(())
        })?;
        if zset.by_score.is_empty() {
            return Err(corrupt("sorted set is empty"));
        }
        if is_large {
            zset.put_in_order();
        }
        if zset.has_duplicate() {
            return Err(corrupt("sorted set has a duplicate member"));
        }
        Ok(zset)
    }
}

impl Zset {
    /// Refuses a member that a small set in a snapshot cannot have as its next one.
    fn check_small(&self, score: f64, name: &[u8]) -> io::Result<()> {
        if self.len() >= SMALL_MAX || name.len() > SMALL_BYTES_MAX {
            return Err(corrupt("sorted set is too large for the small encoding"));
        }
        if is_minus_zero(score) {
            return Err(corrupt("small sorted set has a score of -0"));
        }
        Ok(())
    }

    /// Returns whether a member occurs twice.
    fn has_duplicate(&self) -> bool {
        match &self.by_member {
            Some(by_member) => {
                let names = || by_member.iter().map(Member::by_member).map(|member| member.name());
                names().zip(names().skip(1)).any(|(name, next)| name == next)
            }
            None => self.iter(0..self.len()).enumerate().any(|(place, member)| {
                self.walk_to(member.name()).is_some_and(|(first, _)| first < place)
            }),
        }
    }
}

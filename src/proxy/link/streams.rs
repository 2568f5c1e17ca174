//! The streams of a link by their numbers, without a search for most of them.

use std::collections::BTreeMap;

use super::StreamId;

/// Consecutive numbers never share a place, up to this many.
const PLACES: usize = 1024;

#[derive(Debug)]
pub(super) struct Streams<T> {
    /// The first stream for each remainder of its number.
    places: Vec<Option<(StreamId, Box<T>)>>,
    others: BTreeMap<StreamId, Box<T>>,
    len: usize,
}

impl<T> Streams<T> {
    pub(super) fn new() -> Self {
        Self { places: Vec::from_iter((0..PLACES).map(|_| None)), others: BTreeMap::new(), len: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get_mut(&mut self, id: &StreamId) -> Option<&mut T> {
        match &mut self.places[*id as usize % PLACES] {
            Some((own, stream)) if own == id => Some(stream),
            _ => self.others.get_mut(id).map(|stream| &mut **stream),
        }
    }

    pub(super) fn insert(&mut self, id: StreamId, stream: T) {
        self.len += 1;
        match &mut self.places[id as usize % PLACES] {
            place @ None => *place = Some((id, Box::new(stream))),
            Some(_) => drop(self.others.insert(id, Box::new(stream))),
        }
    }

    pub(super) fn remove(&mut self, id: &StreamId) -> Option<Box<T>> {
        let own = self.places[*id as usize % PLACES].take_if(|(own, _)| own == id);
        let stream = own.map(|(_, stream)| stream).or_else(|| self.others.remove(id))?;
        self.len -= 1;
        Some(stream)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Box<T>> {
        self.places.iter_mut().flatten().map(|(_, stream)| stream).chain(self.others.values_mut())
    }
}

//! VOTE file: a second copy of the term and vote, which survives corruption of the log.
//!
//! Entries can be fetched from the leader again, but no other node knows this node's vote. The file
//! also has these lines:
//!
//! | Line | Meaning | If absent |
//! |---|---|---|
//! | `log whole`, `log recovering` | whether all acknowledged entries are present | |
//! | `promise` | the longest lease grant, in microseconds | none |
//! | `segment` | the newest log segment, to detect missing files | the first |
//!
//! ```text
//!   VOTE   | slot 0, 4096 B | slot 1, 4096 B |      checksummed text, then zeros
//! ```
//!
//! The slots are overwritten alternately and synced, so voting works on a full disk and a torn
//! write leaves the previous slot intact. An unreadable slot is either torn, and was never acted
//! on, or corrupt. Only an intact log, which holds the same state, can tell which.

use super::error::Error;
use super::fs::{self, File, PAGE, Place};
use crate::types::{HardState, NodeId, Term};

/// A change of this format also needs a new directory format in IDENTITY.
const FIRST_LINE: &str = "raftkv vote, format 1";

/// Stands for a lease grant whose duration was lost.
pub(crate) const UNKNOWN_LEASE_GRANT: u64 = u64::MAX;

/// The number of a log's first segment.
pub(crate) const FIRST_SEGMENT: u64 = 1;

/// One state of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Slot {
    /// Counts the writes. Its last bit says which slot it is.
    sequence: u64,
    hard_state: HardState,
    is_recovering: bool,
    /// The longest lease grant ever given, in microseconds.
    lease_grant_us: u64,
    /// The newest segment of the log.
    segment: u64,
}

impl Slot {
    /// Returns the text of the slot. It is canonical, so a reader verifies a slot by encoding it
    /// again.
    fn to_text(self) -> String {
        let HardState { term, vote } = self.hard_state;
        let vote = vote.map_or("-".into(), |vote| vote.to_string());
        let log = if self.is_recovering { "recovering" } else { "whole" };
        let sequence = self.sequence;
        let mut text =
            format!("{FIRST_LINE}\nwrite {sequence}\nterm {term}\nvote {vote}\nlog {log}\n");
        if self.lease_grant_us > 0 {
            text += &format!("promise {}\n", self.lease_grant_us);
        }
        if self.segment > FIRST_SEGMENT {
            text += &format!("segment {}\n", self.segment);
        }
        let crc = crc32fast::hash(text.as_bytes());
        format!("{text}crc32 {crc:08x}\n")
    }

    fn from_text(text: &str) -> Option<Self> {
        let mut lines = text.lines().skip(1);
        let sequence = lines.next()?.strip_prefix("write ")?.parse().ok()?;
        let term: Term = lines.next()?.strip_prefix("term ")?.parse().ok()?;
        let vote: Option<NodeId> = match lines.next()?.strip_prefix("vote ")? {
            "-" => None,
            name => Some(name.parse().ok()?),
        };
        let is_recovering = lines.next()? == "log recovering";
        let (mut lease_grant_us, mut segment) = (0, FIRST_SEGMENT);
        for line in lines {
            match line.split_once(' ')? {
                ("promise", us) => lease_grant_us = us.parse().ok()?,
                ("segment", number) => segment = number.parse().ok()?,
                _ => break,
            }
        }
        let hard_state = HardState { term, vote };
        let slot = Self { sequence, hard_state, is_recovering, lease_grant_us, segment };
        (slot.to_text() == text).then_some(slot)
    }

    fn offset(self) -> usize {
        usize::from(self.sequence % 2 == 1) * PAGE
    }

    /// Reads the slot at an offset. Returns `None` if it is torn or corrupt.
    fn load(file: &dyn File, place: &Place, offset: usize) -> Result<Option<Self>, Error> {
        let mut page = [0; PAGE];
        let mut length = 0;
        while length < PAGE {
            match file.read_at(&mut page[length..], (offset + length) as u64) {
                Ok(0) => break,
                Ok(count) => length += count,
                Err(error) => {
                    let error = Error::io("read", place)(error);
                    return if error.is_damage() { Ok(None) } else { Err(error) };
                }
            }
        }
        let text = page.iter().position(|byte| *byte == 0).unwrap_or(PAGE);
        let Ok(text) = std::str::from_utf8(&page[..text]) else { return Ok(None) };
        let zeros = page[text.len()..].iter().all(|byte| *byte == 0);
        Ok(Self::from_text(text).filter(|slot| zeros && slot.offset() == offset))
    }
}

/// The open VOTE file. The data directory owns it.
#[derive(Debug)]
pub(crate) struct VoteFile {
    place: Place,
    file: Box<dyn File>,
    now: Slot,
    /// The offset of an unreadable slot.
    unreadable: Option<u64>,
}

impl VoteFile {
    /// Creates or replaces the file.
    pub(crate) fn create(
        place: Place,
        hard_state: HardState,
        is_recovering: bool,
        lease_grant_us: u64,
    ) -> Result<Self, Error> {
        let temporary = place.dir().join(format!("VOTE{}", fs::TEMPORARY));
        let file = temporary.create()?;
        file.allocate(2 * PAGE as u64).map_err(Error::io("allocate", &temporary))?;
        let segment = FIRST_SEGMENT;
        let now = Slot { sequence: 0, hard_state, is_recovering, lease_grant_us, segment };
        let mut new = Self { place: temporary.clone(), file, now, unreadable: None };
        new.write_both(now)?;
        new.file.sync_all().map_err(Error::io("sync", &temporary))?;
        temporary.rename(&place)?;
        Ok(Self { place, ..new })
    }

    /// Opens the file. Fails if it is missing, or if both slots are unreadable.
    pub(crate) fn open(place: Place) -> Result<Self, Error> {
        if !place.is_present()? {
            return Err(Error::missing(&place, "file is missing from a non-empty data directory"));
        }
        let file = place.open_to_write()?;
        fs::sync_and_drop_cache(&*file, &place)?;
        let slots = [Slot::load(&*file, &place, 0)?, Slot::load(&*file, &place, PAGE)?];
        let newest = slots.iter().flatten().max_by_key(|slot| slot.sequence);
        let Some(now) = newest.copied() else {
            return Err(Error::corrupt(&place, 0, "both term and vote slots are unreadable"));
        };
        // Both slots were written at creation, so their sequence numbers are consecutive.
        let other = slots[usize::from(now.offset() == 0)];
        let follows = other.is_some_and(|other| other.sequence + 1 == now.sequence);
        let unreadable = (!follows).then_some((PAGE - now.offset()) as u64);
        Ok(Self { place, file, now, unreadable })
    }

    /// Returns the latest readable term and vote.
    pub(crate) fn hard_state(&self) -> HardState {
        self.now.hard_state
    }

    /// Returns whether the node may lack entries that it has acknowledged.
    pub(crate) fn is_recovering(&self) -> bool {
        self.now.is_recovering
    }

    /// Returns the longest lease grant ever given, in microseconds.
    pub(crate) fn lease_grant_us(&self) -> u64 {
        self.now.lease_grant_us
    }

    /// Durably records the duration of lease grants. Writes both slots even if it is unchanged,
    /// because a crash may have come between the two writes last time.
    pub(crate) fn record_lease_grant(&mut self, lease_grant_us: u64) -> Result<(), Error> {
        let known = self.now.lease_grant_us;
        if lease_grant_us == 0 || lease_grant_us < known && known != UNKNOWN_LEASE_GRANT {
            return Ok(());
        }
        self.write_both(Slot { lease_grant_us, ..self.now })
    }

    /// Returns the number of the newest log segment.
    pub(crate) fn segment(&self) -> u64 {
        self.now.segment
    }

    /// Durably records the number of the newest segment, if it has changed.
    pub(crate) fn record_segment(&mut self, segment: u64) -> Result<(), Error> {
        if segment == self.now.segment {
            return Ok(());
        }
        self.write(Slot { segment, ..self.now })
    }

    /// Fails if an unreadable slot may hold a later state.
    pub(crate) fn check(&self) -> Result<(), Error> {
        self.unreadable.map_or(Ok(()), |offset| {
            Err(Error::corrupt(&self.place, offset, "one of the two vote slots is unreadable"))
        })
    }

    /// Durably records this state, if it has changed.
    pub(crate) fn record(
        &mut self,
        hard_state: HardState,
        is_recovering: bool,
    ) -> Result<(), Error> {
        let next = Slot { hard_state, is_recovering, ..self.now };
        if next == self.now && self.unreadable.is_none() {
            return Ok(());
        }
        if is_recovering != self.now.is_recovering || self.unreadable.is_some() {
            // Write both slots, so that corruption of one cannot bring back the older state.
            return self.write_both(next);
        }
        self.write(next)
    }

    fn write_both(&mut self, next: Slot) -> Result<(), Error> {
        self.write(next)?;
        self.write(next)?;
        self.unreadable = None;
        Ok(())
    }

    /// Writes this state with the next sequence number.
    fn write(&mut self, next: Slot) -> Result<(), Error> {
        let sequence = self.now.sequence.checked_add(1);
        let sequence = sequence
            .ok_or_else(|| Error::refused(&self.place, "write sequence number overflow"))?;
        let slot = Slot { sequence, ..next };
        let mut page = [0; PAGE];
        let text = slot.to_text();
        page[..text.len()].copy_from_slice(text.as_bytes());
        let place = &self.place;
        let written = self.file.write_all_at(&page, slot.offset() as u64);
        written.map_err(Error::io("write", place))?;
        self.file.sync_data().map_err(Error::io("sync", place))?;
        self.now = slot;
        Ok(())
    }
}

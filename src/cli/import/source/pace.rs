//! Decides how many keys or elements to ask for at once. The source holds a reply in memory, and
//! serves nobody else while it builds it, so the size of earlier replies sets the next count.

const REPLY_BYTES: u64 = 4 << 20;

#[derive(Clone, Copy)]
pub(super) struct Pace {
    pub(super) count: usize,
    count_max: usize,
}

impl Pace {
    pub(super) const fn new(count: usize, count_max: usize) -> Self {
        Self { count, count_max }
    }

    /// Records that so many items took so many bytes. The count at most doubles.
    pub(super) fn adapt(&mut self, items: usize, bytes: u64) {
        let fitting = (REPLY_BYTES * items as u64 / bytes.max(1)) as usize;
        self.count = fitting.clamp(1, self.count_max.min(2 * self.count));
    }
}

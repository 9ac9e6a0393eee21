//! The buffer in which an entry is assembled. In memory, an entry is aligned to pages as in the
//! file, so that it can be written past the page cache without another copy.
//!
//! Records are added after a gap for the header. The definitions also belong before the records,
//! but they are known only when the entry is written. Most entries have none, and then the body is
//! already in its place.

use env::disk::PAGE_BYTES;

use super::entry::{self, ALIGNMENT, HEADER_LEN};

const _: () = assert!(ALIGNMENT == PAGE_BYTES as u64, "an entry is written in whole pages");

/// An entry's body, with space for what comes before it.
#[derive(Debug, Default)]
pub(super) struct Buffer {
    /// Unused bytes up to the first page boundary, space for the front, the body, and padding.
    bytes: Vec<u8>,
    /// Position of the body in `bytes`.
    body: usize,
    /// Number of padding zeros at the end.
    filler: usize,
}

impl Buffer {
    /// Returns the vector to append records to.
    pub fn records(&mut self) -> &mut Vec<u8> {
        if self.bytes.is_empty() {
            self.bytes.reserve(PAGE_BYTES);
            self.body = self.start() + HEADER_LEN;
            self.bytes.resize(self.body, 0);
        }
        self.bytes.truncate(self.bytes.len() - self.filler);
        self.filler = 0;
        &mut self.bytes
    }

    /// Returns the records added so far.
    pub fn bytes(&self) -> &[u8] {
        self.bytes.get(self.body..self.bytes.len() - self.filler).unwrap_or_default()
    }

    pub fn len(&self) -> usize {
        self.bytes().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    /// Removes the body but keeps the memory.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.body = 0;
        self.filler = 0;
    }

    /// Returns `front` followed by the body, padded to whole pages. It can be called again with
    /// another front.
    pub fn pages(&mut self, front: &[&[u8]]) -> &[u8] {
        let front = front.concat();
        let len = front.len() + self.len();
        let filled = entry::footprint(u64::try_from(len).unwrap_or(u64::MAX));
        let filled = usize::try_from(filled).unwrap_or(usize::MAX);

        // The buffer may have been moved while it grew, and may be moved here, so that its pages
        // begin elsewhere.
        let bytes = self.records();
        bytes.reserve((PAGE_BYTES + filled).saturating_sub(bytes.len()));
        let start = self.start();
        self.move_to(start + front.len());
        if let Some(place) = self.bytes.get_mut(start..self.body) {
            place.copy_from_slice(&front);
        }

        self.filler = filled - len;
        self.bytes.resize(start + filled, 0);
        self.bytes.get(start..).unwrap_or_default()
    }

    /// Position of the first page boundary.
    fn start(&self) -> usize {
        self.bytes.as_ptr().align_offset(PAGE_BYTES)
    }

    /// Moves the body to position `body`.
    fn move_to(&mut self, body: usize) {
        if body == self.body {
            return;
        }
        let from = self.body..self.bytes.len();
        let end = body + self.len();
        self.bytes.resize(self.bytes.len().max(end), 0);
        self.bytes.copy_within(from, body);
        self.bytes.truncate(end);
        self.body = body;
    }
}

/// Returns `len` bytes from the first page boundary in `bytes`, which must be a page longer.
pub(super) fn pages_in(bytes: &[u8], len: usize) -> &[u8] {
    let start = bytes.as_ptr().align_offset(PAGE_BYTES);
    bytes.get(start..).and_then(|pages| pages.get(..len)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that these pages begin with `front`, and returns the `len` bytes of the body.
    fn taken<'a>(pages: &'a [u8], front: &[u8], len: usize) -> &'a [u8] {
        assert_eq!(pages.as_ptr().align_offset(PAGE_BYTES), 0);
        assert_eq!(pages.len(), (front.len() + len).next_multiple_of(PAGE_BYTES));
        assert_eq!(&pages[..front.len()], front);
        let (body, filler) = pages[front.len()..].split_at(len);
        assert!(filler.iter().all(|byte| *byte == 0));
        body
    }

    #[test]
    fn entries_of_any_size_are_whole_aligned_pages() {
        let mut buffer = Buffer::default();
        let header = [7; HEADER_LEN];
        for size in [1, 4047, 4048, 4049, 100_000, 3, 300_000, 50_000] {
            let body: Vec<u8> = (0..size).map(|n: u32| n.to_le_bytes()[n as usize % 3]).collect();
            for piece in body.chunks(777) {
                buffer.records().extend_from_slice(piece);
            }

            for definitions in [0, 500, 5000, 1, 0] {
                let front = [&header[..], &vec![9; definitions]];
                let pages = buffer.pages(&front);
                assert_eq!(taken(pages, &front.concat(), body.len()), body);
                assert_eq!(buffer.bytes(), body);
            }

            buffer.clear();
            assert!(buffer.is_empty());
        }
    }

    #[test]
    fn a_reused_buffer_is_already_aligned() {
        let mut buffer = Buffer::default();
        let mut places = Vec::new();
        for size in [20_000, 20_000, 10_000] {
            buffer.records().extend(vec![1; size]);
            let before = buffer.bytes().as_ptr();
            buffer.pages(&[&[7; HEADER_LEN]]);
            places.push((before, buffer.bytes().as_ptr()));
            buffer.clear();
        }

        let there = places[2].1;
        assert_eq!(places[1..], [(there, there), (there, there)]);
    }

    #[test]
    fn an_entry_can_consist_of_its_front_alone() {
        assert_eq!(taken(Buffer::default().pages(&[&[7; HEADER_LEN]]), &[7; HEADER_LEN], 0), []);
    }
}

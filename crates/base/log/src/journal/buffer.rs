//! The buffer in which an entry is assembled. In memory, an entry is aligned to pages as in the
//! file, so that it can be written past the page cache without another copy.
//!
//! Records are added after a gap for the header. The definitions also belong before the records,
//! but they are known only when the entry is written. Most entries have none, and then the body is
//! already in its place.

use env::disk::PAGE_BYTES;

use super::entry::{self, ALIGNMENT, HEADER_LEN};

const _: () = assert!(
    ALIGNMENT == PAGE_BYTES as u64,
    "an entry is written in whole pages"
);

/// An entry's body, with space for what comes before it.
#[derive(Debug, Default)]
pub(super) struct EntryBuffer {
    /// Unused bytes up to the first page boundary, space for the prefix (header and definitions),
    /// the body, and padding.
    bytes: Vec<u8>,
    /// Position of the body in `bytes`.
    body_start: usize,
    /// Number of padding zeros at the end.
    padding_len: usize,
}

impl EntryBuffer {
    /// Returns the vector to which the records of a journal entry are appended. On first use,
    /// leaves space for the entry's header at a page boundary. Removes the padding of an earlier
    /// write attempt.
    pub fn body_mut(&mut self) -> &mut Vec<u8> {
        if self.bytes.is_empty() {
            self.bytes.reserve(PAGE_BYTES);
            self.body_start = self.first_page_start() + HEADER_LEN;
            self.bytes.resize(self.body_start, 0);
        }
        self.bytes.truncate(self.bytes.len() - self.padding_len);
        self.padding_len = 0;
        &mut self.bytes
    }

    /// Returns the records added so far.
    pub fn body(&self) -> &[u8] {
        self.bytes
            .get(self.body_start..self.bytes.len() - self.padding_len)
            .unwrap_or_default()
    }

    pub fn len(&self) -> usize {
        self.body().len()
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
        self.body_start = 0;
        self.padding_len = 0;
    }

    /// Returns the `prefix` parts followed by the body, aligned and padded to whole pages, as
    /// direct I/O requires. It can be called again with another prefix.
    pub fn align_to_pages(&mut self, prefix: &[&[u8]]) -> &[u8] {
        let prefix = prefix.concat();
        let len = prefix.len() + self.len();
        let padded_len = entry::padded_len(u64::try_from(len).unwrap_or(u64::MAX));
        let padded_len = usize::try_from(padded_len).unwrap_or(usize::MAX);

        // The buffer may have been moved while it grew, and may be moved here, so that its pages
        // begin elsewhere.
        let bytes = self.body_mut();
        bytes.reserve((PAGE_BYTES + padded_len).saturating_sub(bytes.len()));
        let page_start = self.first_page_start();
        self.move_body_to(page_start + prefix.len());
        if let Some(prefix_bytes) = self.bytes.get_mut(page_start..self.body_start) {
            prefix_bytes.copy_from_slice(&prefix);
        }

        self.padding_len = padded_len - len;
        self.bytes.resize(page_start + padded_len, 0);
        self.bytes.get(page_start..).unwrap_or_default()
    }

    /// Position of the first page boundary.
    fn first_page_start(&self) -> usize {
        self.bytes.as_ptr().align_offset(PAGE_BYTES)
    }

    /// Moves the entry's body within the buffer so that it begins at `body_start`, to fit a prefix
    /// of another length or a new page alignment.
    fn move_body_to(&mut self, body_start: usize) {
        if body_start == self.body_start {
            return;
        }
        let old_range = self.body_start..self.bytes.len();
        let end = body_start + self.len();
        self.bytes.resize(self.bytes.len().max(end), 0);
        self.bytes.copy_within(old_range, body_start);
        self.bytes.truncate(end);
        self.body_start = body_start;
    }
}

/// Returns `len` bytes from the first page boundary in `bytes`, which must be a page longer.
pub(super) fn aligned_slice(bytes: &[u8], len: usize) -> &[u8] {
    let start = bytes.as_ptr().align_offset(PAGE_BYTES);
    bytes
        .get(start..)
        .and_then(|pages| pages.get(..len))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that these pages begin with `front`, and returns the `len` bytes of the body.
    fn taken<'a>(pages: &'a [u8], front: &[u8], len: usize) -> &'a [u8] {
        assert_eq!(pages.as_ptr().align_offset(PAGE_BYTES), 0);
        assert_eq!(
            pages.len(),
            (front.len() + len).next_multiple_of(PAGE_BYTES)
        );
        assert_eq!(&pages[..front.len()], front);
        let (body, filler) = pages[front.len()..].split_at(len);
        assert!(filler.iter().all(|byte| *byte == 0));
        body
    }

    #[test]
    fn entries_of_any_size_are_whole_aligned_pages() {
        let mut buffer = EntryBuffer::default();
        let header = [7; HEADER_LEN];
        for size in [1, 4047, 4048, 4049, 100_000, 3, 300_000, 50_000] {
            let body: Vec<u8> = (0..size)
                .map(|n: u32| n.to_le_bytes()[n as usize % 3])
                .collect();
            for piece in body.chunks(777) {
                buffer.body_mut().extend_from_slice(piece);
            }

            for definitions in [0, 500, 5000, 1, 0] {
                let front = [&header[..], &vec![9; definitions]];
                let pages = buffer.align_to_pages(&front);
                assert_eq!(taken(pages, &front.concat(), body.len()), body);
                assert_eq!(buffer.body(), body);
            }

            buffer.clear();
            assert!(buffer.is_empty());
        }
    }

    #[test]
    fn a_reused_buffer_is_already_aligned() {
        let mut buffer = EntryBuffer::default();
        let mut places = Vec::new();
        for size in [20_000, 20_000, 10_000] {
            buffer.body_mut().extend(vec![1; size]);
            let before = buffer.body().as_ptr();
            buffer.align_to_pages(&[&[7; HEADER_LEN]]);
            places.push((before, buffer.body().as_ptr()));
            buffer.clear();
        }

        let there = places[2].1;
        assert_eq!(places[1..], [(there, there), (there, there)]);
    }

    #[test]
    fn an_entry_can_consist_of_its_front_alone() {
        assert_eq!(
            taken(
                EntryBuffer::default().align_to_pages(&[&[7; HEADER_LEN]]),
                &[7; HEADER_LEN],
                0
            ),
            []
        );
    }
}

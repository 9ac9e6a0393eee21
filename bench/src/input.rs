//! A receive buffer that splits the bytes of a socket into frames.
//!
//! Frames are read in place. The buffer grows to the size of the largest frame so far.

use std::io::{self, Read};
use std::ops::Range;

/// Longer frames are treated as an error of the peer.
const FRAME_LEN_MAX: usize = 256 << 20;
const LEN_SIZE: usize = 4;

#[derive(Debug)]
pub(crate) struct ReceiveBuffer {
    buffer: Vec<u8>,
    start: usize,
    end: usize,
}

/// The result of a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReadOutcome {
    /// More bytes were read, and the socket may have more.
    MaybeMore,
    /// The socket has nothing more for now.
    Drained,
    /// The peer has closed the connection.
    Closed,
}

impl ReceiveBuffer {
    pub(crate) fn new(capacity: usize) -> Self {
        ReceiveBuffer {
            buffer: vec![0; capacity],
            start: 0,
            end: 0,
        }
    }

    /// Reads once from a non-blocking socket, as much as fits into the buffer. A short read means
    /// that the socket is drained.
    pub(crate) fn fill(&mut self, mut source: impl Read) -> io::Result<ReadOutcome> {
        self.reserve_for_frame()?;
        let free_space = self.buffer.get_mut(self.end..).unwrap_or_default();
        let capacity = free_space.len();
        match source.read(free_space) {
            Ok(0) => Ok(ReadOutcome::Closed),
            Ok(bytes_read) => {
                self.end += bytes_read;
                Ok(if bytes_read == capacity {
                    ReadOutcome::MaybeMore
                } else {
                    ReadOutcome::Drained
                })
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(ReadOutcome::Drained),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(ReadOutcome::MaybeMore),
            Err(error) => Err(error),
        }
    }

    /// Returns the position of the next complete frame, without its length, and removes it from the
    /// pending bytes.
    pub(crate) fn next_frame(&mut self) -> io::Result<Option<Range<usize>>> {
        let Some(frame_len) = self.frame_len()? else {
            return Ok(None);
        };
        if self.end - self.start < frame_len {
            return Ok(None);
        }
        let frame = self.start + LEN_SIZE..self.start + frame_len;
        self.start += frame_len;
        Ok(Some(frame))
    }

    /// The bytes at a position returned by [`ReceiveBuffer::next_frame`]. Valid until the next
    /// `fill`.
    pub(crate) fn bytes(&self, range: Range<usize>) -> &[u8] {
        self.buffer.get(range).unwrap_or_default()
    }

    /// Like [`ReceiveBuffer::bytes`], but mutable.
    pub(crate) fn bytes_mut(&mut self, range: Range<usize>) -> &mut [u8] {
        self.buffer.get_mut(range).unwrap_or_default()
    }

    /// Grows the buffer to at least `capacity` bytes.
    pub(crate) fn grow(&mut self, capacity: usize) {
        if self.buffer.len() < capacity {
            self.buffer.resize(capacity, 0);
        }
    }

    /// The length of the frame that begins at `start`, including its length field.
    fn frame_len(&self) -> io::Result<Option<usize>> {
        let pending = self.buffer.get(self.start..self.end).unwrap_or_default();
        let Some(len) = pending.first_chunk() else {
            return Ok(None);
        };
        match usize::try_from(i32::from_be_bytes(*len)) {
            Ok(len) if len <= FRAME_LEN_MAX => Ok(Some(len + LEN_SIZE)),
            _ => Err(io::Error::other("invalid frame length")),
        }
    }

    /// Makes sure that the pending frame fits: moves the unread bytes to the front of the buffer,
    /// and grows it if necessary.
    fn reserve_for_frame(&mut self) -> io::Result<()> {
        if self.start == self.end {
            self.start = 0;
            self.end = 0;
        }

        let frame_len = self.frame_len()?.unwrap_or(0);
        let missing_bytes = frame_len.saturating_sub(self.buffer.len() - self.start);
        if missing_bytes > 0 || self.end == self.buffer.len() {
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
            if frame_len > self.buffer.len() {
                self.buffer.resize(frame_len.next_power_of_two(), 0);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns at most `step` bytes per read, and `WouldBlock` at the end.
    struct Drip<'a> {
        bytes: &'a [u8],
        step: usize,
    }

    impl Read for Drip<'_> {
        fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            if self.bytes.is_empty() {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            let len = self.step.min(into.len()).min(self.bytes.len());
            let (now, later) = self.bytes.split_at(len);
            into[..len].copy_from_slice(now);
            self.bytes = later;
            Ok(len)
        }
    }

    #[test]
    fn frames_are_assembled_from_any_reads() {
        let frames: Vec<Vec<u8>> = [0_usize, 1, 5, 64, 63, 200, 3]
            .iter()
            .map(|len| vec![7; *len])
            .collect();
        let mut bytes = Vec::new();
        for frame in &frames {
            bytes.extend_from_slice(&i32::try_from(frame.len()).unwrap().to_be_bytes());
            bytes.extend_from_slice(frame);
        }

        for step in [1, 2, 3, 7, 64, 1000] {
            let mut input = ReceiveBuffer::new(64);
            let mut drip = Drip {
                bytes: &bytes,
                step,
            };
            let mut found = Vec::new();
            while !drip.bytes.is_empty() {
                input.fill(&mut drip).unwrap();
                while let Some(frame) = input.next_frame().unwrap() {
                    found.push(input.bytes(frame).to_vec());
                }
            }
            assert_eq!(found, frames, "{step} bytes at a time");
        }
    }

    #[test]
    fn invalid_length_is_refused_without_allocating() {
        for len in [-1_i32, i32::MAX] {
            let mut input = ReceiveBuffer::new(64);
            input.fill(&len.to_be_bytes()[..]).unwrap();
            assert!(input.next_frame().is_err(), "{len}");
            assert_eq!(input.buffer.len(), 64);
        }
    }
}

//! Outgoing responses: bytes, with file ranges in between that the kernel sends directly.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write};
use std::net::TcpStream;
use std::rc::Rc;

use rustix::fs::sendfile;
use rustix::net::{SendFlags, send};

#[derive(Debug, Default)]
pub(super) struct Output {
    bytes: Vec<u8>,
    /// The file ranges, in the order in which they appear between the bytes.
    ranges: VecDeque<Range>,
    written: usize,
}

#[derive(Debug)]
struct Range {
    /// The number of bytes that precede the range.
    after: usize,
    file: Rc<File>,
    position: u64,
    len: usize,
}

impl Output {
    pub(super) fn put(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// The number of bytes so far, without file ranges. The next byte goes here.
    pub(super) fn at(&self) -> usize {
        self.bytes.len()
    }

    /// Overwrites four bytes with a number.
    pub(super) fn set(&mut self, at: usize, number: i32) {
        if let Some(place) = self.bytes.get_mut(at..at + 4) {
            place.copy_from_slice(&number.to_be_bytes());
        }
    }

    /// Appends a file range. It is sent with the content that it has at that time.
    pub(super) fn put_file(&mut self, file: &Rc<File>, position: u64, len: usize) {
        self.ranges.push_back(Range { after: self.bytes.len(), file: file.clone(), position, len });
    }

    /// The total length of the file ranges after byte `at`. A range exactly at `at` belongs to the
    /// previous response.
    pub(super) fn file_bytes_since(&self, at: usize) -> usize {
        self.ranges.iter().rev().take_while(|range| range.after > at).map(|range| range.len).sum()
    }

    /// Writes as much as the socket accepts. Returns true if something is left.
    pub(super) fn flush(&mut self, mut stream: &TcpStream) -> io::Result<bool> {
        loop {
            let until = self.ranges.front().map_or(self.bytes.len(), |range| range.after);
            let sent = if self.written < until {
                let bytes = self.bytes.get(self.written..until).unwrap_or_default();
                if self.ranges.is_empty() {
                    stream.write(bytes)
                } else {
                    send(stream, bytes, SendFlags::MORE).map_err(io::Error::from)
                }
                .map(|sent| self.written += sent)
            } else if let Some(range) = self.ranges.front_mut() {
                let sent = sendfile(stream, &range.file, Some(&mut range.position), range.len);
                match sent {
                    // The file has become shorter, so the announced length cannot be sent.
                    Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                    Ok(sent) => {
                        range.len -= sent;
                        if range.len == 0 {
                            self.ranges.pop_front();
                        }
                        Ok(())
                    }
                    Err(error) => Err(error.into()),
                }
            } else {
                self.bytes.clear();
                self.written = 0;
                return Ok(false);
            };
            match sent {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(true),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
}

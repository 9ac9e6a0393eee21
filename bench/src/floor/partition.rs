//! A partition of the floor server: a file used as a ring buffer, and the positions of its batches.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::rc::Rc;

use super::output::ResponseBuffer;

#[derive(Debug)]
pub(super) struct Partition {
    file: Rc<File>,
    /// The position at which the next batch is written.
    position: u64,
    file_bytes_max: u64,
    pub(super) next_offset: i64,
    /// The batches that are still in the file, oldest first.
    batches: VecDeque<BatchLocation>,
}

#[derive(Clone, Copy, Debug)]
struct BatchLocation {
    base_offset: i64,
    position: u64,
    len: u64,
}

impl Partition {
    #[expect(
        clippy::disallowed_methods,
        reason = "the floor server is not part of the broker"
    )]
    pub(super) fn create(path: &Path, file_bytes_max: u64) -> io::Result<Self> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(path)?;
        Ok(Partition {
            file: Rc::new(file),
            position: 0,
            file_bytes_max,
            next_offset: 0,
            batches: VecDeque::new(),
        })
    }

    /// Appends a batch that already has its base offset. The file is a ring buffer, so this may
    /// overwrite the oldest batches.
    pub(super) fn append(&mut self, batch: &[u8], record_count: i64) -> io::Result<()> {
        let len = batch.len() as u64;
        if self.position + len > self.file_bytes_max {
            // Batches of the previous lap after this position would never be overwritten, and
            // would stay the oldest forever.
            while self
                .batches
                .front()
                .is_some_and(|oldest| oldest.position >= self.position)
            {
                self.batches.pop_front();
            }
            self.position = 0;
        }

        // Drop the batches that this write overwrites.
        while self.batches.front().is_some_and(|oldest| {
            oldest.position < self.position + len && self.position < oldest.position + oldest.len
        }) {
            self.batches.pop_front();
        }

        self.file.write_all_at(batch, self.position)?;
        let location = BatchLocation {
            base_offset: self.next_offset,
            position: self.position,
            len,
        };
        self.batches.push_back(location);
        self.position += len;
        self.next_offset += record_count;
        Ok(())
    }

    /// The first offset that can be read.
    pub(super) fn log_start(&self) -> i64 {
        self.batches
            .front()
            .map_or(self.next_offset, |oldest| oldest.base_offset)
    }

    /// Appends whole batches to `out`, starting with the one that contains `offset`. Returns their
    /// length in bytes. The batches are contiguous in the file and take at most `bytes_max`, except
    /// that at least one is returned.
    pub(super) fn read(&self, offset: i64, bytes_max: u64, out: &mut ResponseBuffer) -> usize {
        let next_index = self
            .batches
            .partition_point(|location| location.base_offset <= offset);
        let Some(first_batch) = next_index
            .checked_sub(1)
            .and_then(|index| self.batches.get(index))
        else {
            return 0;
        };

        let end_max = first_batch.position + bytes_max.max(first_batch.len);
        let mut end = first_batch.position + first_batch.len;
        for location in self.batches.range(next_index..) {
            if location.position != end || location.position + location.len > end_max {
                break;
            }
            end += location.len;
        }

        let len = usize::try_from(end - first_batch.position).unwrap_or(0);
        out.put_file(&self.file, first_batch.position, len);
        len
    }
}

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "the floor server is not part of the broker"
)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::net::{TcpListener, TcpStream};

    /// Reads the batch at an offset through a socket.
    fn read(partition: &Partition, offset: i64) -> Vec<u8> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let sender = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut receiver, _) = listener.accept().unwrap();
        let mut out = ResponseBuffer::default();
        let mut read = vec![0; partition.read(offset, 1, &mut out)];
        assert!(!out.flush(&sender).unwrap());
        receiver.read_exact(&mut read).unwrap();
        read
    }

    #[test]
    fn reads_return_the_latest_write_for_any_lengths() {
        let dir = std::env::temp_dir().join(format!("walser-floor-file-{}", std::process::id()));
        let mut partition = Partition::create(&dir, 10_000).unwrap();
        let mut offset = 0_u8;
        for len in [100, 3000, 7, 1000, 2999, 10_000, 50, 1].repeat(2) {
            for _ in 0..3 {
                partition.append(&vec![offset; len], 1).unwrap();
                offset = offset.wrapping_add(1);
                for at in partition.log_start()..partition.next_offset {
                    let read = read(&partition, at);
                    let expected = at.to_le_bytes()[0];
                    assert!(
                        !read.is_empty() && read.iter().all(|byte| *byte == expected),
                        "offset {at} of {}, lengths of {len}",
                        partition.next_offset
                    );
                }
            }
        }
        std::fs::remove_file(dir).unwrap();
    }
}

//! How far one file is read. Checksums of its content find the position again in a copy of the
//! file.

use std::io;

use records::crc::crc32c;
use serde::{Deserialize, Serialize};

use super::content::{FileId, LOOK_BACK_BYTES, LogFile};

/// The longest line. The broker's limit on a record is far lower.
pub const LINE_BYTES_MAX: u64 = 32 << 20;

/// What one read takes, unless a line is longer.
const CHUNK_BYTES: u64 = 1 << 20;

/// Whether the writer of a file may still append to it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteState {
    Growing,
    Finished,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct FileCursor {
    /// `None` after the file was truncated.
    pub id: Option<FileId>,
    pub bytes: u64,
    /// The length of the first line, within limits, and its checksum.
    head: (u64, u32),
    /// The checksum of the last bytes that were read.
    last: u32,
    /// Whether the position is inside an overlong line, which is skipped.
    skips: bool,
    /// Whether the file is rotated, and read to its end.
    pub is_done: bool,
    pub modified_ms: i64,
}

impl FileCursor {
    pub fn at_start(file: &LogFile) -> FileCursor {
        FileCursor {
            id: Some(file.id),
            modified_ms: file.modified_ms,
            ..FileCursor::default()
        }
    }

    pub fn done(file: &LogFile) -> FileCursor {
        FileCursor {
            is_done: true,
            ..FileCursor::at_start(file)
        }
    }

    /// Whether `file` begins with the same first line as the file that this cursor has read.
    pub fn has_same_start(&self, file: &mut LogFile) -> io::Result<bool> {
        Ok(crc32c(&file.read(0, self.head.0)?) == self.head.1)
    }

    /// Whether `file` has the content that this cursor has read, judged by its first line and by
    /// the bytes before the position.
    pub fn matches_content(&self, file: &mut LogFile) -> io::Result<bool> {
        Ok(self.has_same_start(file)? && checksum_before(file, self.bytes)? == Some(self.last))
    }

    /// Moves the cursor to the byte position `end` of `file`. Updates the checksums of the first
    /// line and of the bytes before `end`, by which a copy of the file is recognized. Returns false
    /// if the file ends earlier.
    pub fn move_to(&mut self, file: &mut LogFile, end: u64) -> io::Result<bool> {
        if self.bytes == 0 {
            let first_bytes = file.read(0, end.min(LOOK_BACK_BYTES))?;
            let line = first_bytes
                .split_inclusive(|byte| *byte == b'\n')
                .next()
                .unwrap_or_default();
            self.head = (line.len() as u64, crc32c(line));
        }
        let Some(checksum) = checksum_before(file, end)? else {
            return Ok(false);
        };
        self.bytes = end;
        self.last = checksum;
        Ok(true)
    }

    /// Reads the next chunk of a log file's lines, moves past them, and returns those that are not
    /// blank. A last line without a line end is read only if the file is finished. Skips lines
    /// longer than [`LINE_BYTES_MAX`].
    pub fn read_lines(
        &mut self,
        file: &mut LogFile,
        state: WriteState,
    ) -> io::Result<Vec<Vec<u8>>> {
        let is_finished = state == WriteState::Finished;
        let start = self.bytes;
        let mut bytes = file.read(start, CHUNK_BYTES)?;
        // A writer that does not append leaves zeros where the file was truncated.
        let leading_zeros = bytes.iter().take_while(|byte| **byte == 0).count();
        if leading_zeros == 0 && bytes.len() as u64 == CHUNK_BYTES && !bytes.contains(&b'\n') {
            bytes = file.read(start, LINE_BYTES_MAX)?;
        }
        if start == 0 && (bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff")) {
            return Err(io::Error::other(
                "it is text in UTF-16; only UTF-8 can be followed",
            ));
        }

        let complete_len = bytes
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map_or(leading_zeros, |index| index + 1);
        let is_too_long = complete_len == 0 && bytes.len() as u64 == LINE_BYTES_MAX;
        if complete_len > 0 || !(is_too_long || is_finished) {
            bytes.truncate(complete_len);
        }

        let mut advanced = FileCursor {
            skips: is_too_long,
            ..self.clone()
        };
        if bytes.is_empty()
            || !advanced.move_to(file, start + bytes.len() as u64)?
            // The file may have been truncated during the read.
            || !(file.is_compressed() || self.matches_content(file)?)
        {
            return Ok(Vec::new());
        }

        if is_too_long && !self.skips {
            eprintln!("left out a line: it is longer than 32 MiB");
        }

        // The chunk may begin with a part of an overlong line.
        let lines_to_skip = usize::from(self.skips || is_too_long);
        *self = advanced;
        let text = bytes.get(leading_zeros..).unwrap_or_default();
        let byte_order_mark = b"\xef\xbb\xbf";
        let text = if start == 0 {
            text.strip_prefix(byte_order_mark).unwrap_or(text)
        } else {
            text
        };
        let lines = text
            .split(|byte| *byte == b'\n')
            .map(|line| line.strip_suffix(b"\r").unwrap_or(line));
        Ok(lines
            .skip(lines_to_skip)
            .filter(|line| !line.is_empty())
            .map(<[u8]>::to_vec)
            .collect())
    }
}

/// The checksum of up to [`LOOK_BACK_BYTES`] before the position `end`. `None` if the file ends
/// earlier.
fn checksum_before(file: &mut LogFile, end: u64) -> io::Result<Option<u32>> {
    let len = end.min(LOOK_BACK_BYTES);
    let bytes = file.read(end - len, len)?;
    Ok((bytes.len() as u64 == len).then(|| crc32c(&bytes)))
}

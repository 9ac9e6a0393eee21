//! Saves a copy of records that a replica has to discard although they were acknowledged.
//!
//! The copy is a directory beside the partition's, with segments that hold the records. Nothing reads or deletes it
//! again. A crash may leave a part of it, and the log then still has all the records.

use std::io::IoSlice;
use std::path::PathBuf;

use env::disk::OpenMode;
use records::Offset;
use uuid::Uuid;

use crate::error::LogError;
use crate::files;
use crate::log::Log;
use crate::names;
use crate::slice::Wait;

/// How much is copied at a time.
const PART_BYTES: usize = 1 << 20;

impl Log {
    /// Makes a durable copy of the batches with records from `from` on. Returns its directory.
    pub fn set_aside_from(&self, from: Offset) -> Result<PathBuf, LogError> {
        // Retention and compaction wait, so the files keep their names.
        let _one_at_a_time = self.syncing.lock();
        self.check_open()?;
        let disk = &*self.env.disk;
        let name = self.dir.file_name().unwrap_or_default().to_string_lossy();
        let unique = names::id_text(Uuid::from_bytes(self.env.random.id()));
        let aside = self.dir.with_file_name(names::moved_dir(&name, &unique, names::STRAY_DIR));
        let copy = || {
            disk.create_private_dir(&aside)?;
            for segment in self.segments.load().iter().filter(|it| it.extent().next > from) {
                let source = disk.open(&segment.path(), OpenMode::Read)?;
                let extent = segment.extent();
                // If the batch with `from` cannot be found, copy the whole segment.
                let found = self.find(segment, &*source, extent, from, Wait::ForDisk);
                let (start, base) = found.ok().flatten().unwrap_or((0, segment.base));
                let copy = disk
                    .open(&aside.join(names::segment_file(base, names::LOG)), OpenMode::Create)?;

                for position in (start..extent.size).step_by(PART_BYTES) {
                    let mut part = vec![0; PART_BYTES.min((extent.size - position) as usize)];
                    source.read_exact_at(&mut part, position.into())?;
                    copy.write_all_at(&[IoSlice::new(&part)], (position - start).into())?;
                }
                copy.sync_data()?;
            }
            disk.sync_dir(&aside)
        };

        if let Err(error) = copy() {
            // Remove the partial copy, because the next attempt needs the disk space.
            let _ = disk.remove_dir_all(&aside);
            return Err(LogError::of_write(&aside, "write", error));
        }

        files::sync_dir(disk, aside.parent().unwrap_or(&aside))?;
        Ok(aside)
    }
}

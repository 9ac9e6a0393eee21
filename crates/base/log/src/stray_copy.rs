//! Saves a copy of records that a replica has to discard although they were acknowledged.
//!
//! The copy is a directory beside the partition's, with segments that hold the records. Nothing
//! reads or deletes it again. A crash may leave a part of it, and the log then still has all the
//! records.

use std::io::IoSlice;
use std::path::PathBuf;

use env::disk::OpenMode;
use records::Offset;
use uuid::Uuid;

use crate::error::LogError;
use crate::files;
use crate::log::Log;
use crate::names;
use crate::slice::DiskWait;

/// How much is copied at a time.
const COPY_STEP_BYTES: usize = 1 << 20;

impl Log {
    /// Saves a durable copy of the batches with records from the offset `from` on, before a replica
    /// has to discard them although they were acknowledged. Returns the new `-stray` directory,
    /// which is only for an operator.
    pub fn save_stray_copy(&self, from: Offset) -> Result<PathBuf, LogError> {
        // Retention and compaction wait, so the files keep their names.
        let _guard = self.sync_lock.lock();
        self.ensure_writable()?;
        let disk = &*self.env.disk;
        let name = self.dir.file_name().unwrap_or_default().to_string_lossy();
        let unique = names::format_id(Uuid::from_bytes(self.env.random.id()));
        let stray_dir =
            self.dir
                .with_file_name(names::renamed_dir(&name, &unique, names::STRAY_DIR));
        let copy_segments = || {
            disk.create_private_dir(&stray_dir)?;
            for segment in self
                .segments
                .load()
                .iter()
                .filter(|segment| segment.end().next_offset > from)
            {
                let source = disk.open(&segment.path(), OpenMode::Read)?;
                let segment_end = segment.end();
                // If the batch with `from` cannot be found, copy the whole segment.
                let first_batch =
                    self.find_batch(segment, &*source, segment_end, from, DiskWait::Allowed);
                let (start_position, base_offset) = first_batch
                    .ok()
                    .flatten()
                    .unwrap_or((0, segment.base_offset));
                let target = disk.open(
                    &stray_dir.join(names::segment_file(base_offset, names::LOG)),
                    OpenMode::Create,
                )?;

                for position in (start_position..segment_end.size).step_by(COPY_STEP_BYTES) {
                    let mut chunk =
                        vec![0; COPY_STEP_BYTES.min((segment_end.size - position) as usize)];
                    source.read_exact_at(&mut chunk, position.into())?;
                    target.write_all_at(
                        &[IoSlice::new(&chunk)],
                        (position - start_position).into(),
                    )?;
                }
                target.sync_data()?;
            }
            disk.sync_dir(&stray_dir)
        };

        if let Err(error) = copy_segments() {
            // Remove the partial copy, because the next attempt needs the disk space.
            let _ = disk.remove_dir_all(&stray_dir);
            return Err(LogError::from_write(&stray_dir, "write", error));
        }

        files::sync_dir(disk, stray_dir.parent().unwrap_or(&stray_dir))?;
        Ok(stray_dir)
    }
}

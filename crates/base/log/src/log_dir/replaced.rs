//! Keeps the files of a replica that is copied anew, until the new copy is complete.
//!
//! The partition directory is renamed to `TOPIC-PARTITION.TOPIC_ID.PARTITION.UNIQUE-replaced`, and
//! is never opened again. The name is enough for the next start to know what it belongs to.

use std::path::{Path, PathBuf};

use uuid::Uuid;

use super::LogDir;
use super::delete::Disposal;
use crate::catalogue::TopicIdPartition;
use crate::error::LogError;
use crate::names;

impl LogDir {
    /// Takes a partition out of the log directory, so that the replica can be copied anew from its
    /// leader. The old files stay under another name until [`LogDir::delete_replaced`] lets them
    /// go.
    pub fn replace_partition(
        &self,
        topic: &str,
        topic_id: Uuid,
        partition: i32,
    ) -> Result<(), LogError> {
        if let Some(log) = self.log(topic_id, partition) {
            // The write-ahead journal is about to void the records that only it has made durable.
            // If the sync fails, the older records are still worth keeping.
            let _ = log.sync();
        }
        self.remove_partitions(topic, topic_id, &[partition], Disposal::KeepUntilReplaced)
    }

    /// Renames the directory of a replica that is about to be copied anew, and returns the new
    /// path. The name has the topic id and partition, so that the next start knows what it belongs
    /// to.
    pub(super) fn rename_as_replaced(
        &self,
        dir: &Path,
        key: TopicIdPartition,
    ) -> Result<PathBuf, LogError> {
        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        let random = names::format_id(Uuid::from_bytes(self.env.random.id()));
        let (topic_id, partition) = key;
        let unique = format!("{}.{partition}.{random}", names::format_id(topic_id));
        let new_dir = self
            .path
            .join(names::renamed_dir(&name, &unique, names::REPLACED_DIR));
        self.env
            .disk
            .rename(dir, &new_dir)
            .map_err(|error| LogError::io(dir, "rename", error))?;

        tracing::warn!(
            dir = %new_dir.display(),
            "the old files of this replica stay until its new copy is in sync; delete them only if \
             the disk cannot hold both"
        );
        Ok(new_dir)
    }

    /// Queues for removal the old files of replicas that were copied anew, if `is_obsolete` returns
    /// true for their topic id and partition. Returns whether there were any.
    /// [`LogDir::remove_deleted_files`] has to follow.
    pub fn delete_replaced(&self, is_obsolete: impl Fn(Uuid, i32) -> bool) -> bool {
        let mut replaced = self.deleted.replaced.lock();
        let count_before = replaced.len();
        for (_, dir) in
            replaced.extract_if(.., |((topic_id, index), _)| is_obsolete(*topic_id, *index))
        {
            // An operator may already have deleted it to free space.
            if self.env.disk.exists(&dir) {
                self.deleted.add(dir);
            }
        }
        replaced.len() < count_before
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LogConfig;
    use crate::testing::{Bench, TOPIC};

    #[test]
    fn replaced_files_survive_a_restart_and_go_when_they_are_needless() {
        let bench = Bench::new(LogConfig::default());
        bench.append(&["intact"]);
        bench.log.commit().unwrap();
        let records = bench.bytes();
        bench.dir.replace_partition("t", TOPIC, 0).unwrap();
        bench.dir.remove_deleted_files().unwrap();

        let Bench { sim, dir, log } = bench;
        drop((dir, log));
        sim.disk.crash(env::sim::CrashLoss::Everything);
        let bench = Bench::on(sim, LogConfig::default());
        assert!(bench.values().is_empty(), "the new copy starts empty");
        assert!(!bench.dir.delete_replaced(|_, _| false));

        let disk = bench.dir.disk();
        let [(_, old)] = &bench.dir.deleted.replaced.lock().clone()[..] else {
            panic!("not kept")
        };
        let segment = old.join(names::segment_file(records::Offset::ZERO, names::LOG));
        assert_eq!(disk.read(&segment, 1000).unwrap(), records);

        assert!(
            bench
                .dir
                .delete_replaced(|id, partition| (id, partition) == (TOPIC, 0))
        );
        bench.dir.remove_deleted_files().unwrap();
        assert!(!disk.exists(old));
    }
}

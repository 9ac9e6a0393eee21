//! Appends a batch only if no conflicting record has arrived since an offset.
//!
//! The check reads the log without its lock. The append then names the end that the check has
//! seen, and fails if that has moved. So the two are one step, and other producers never wait.

use std::sync::Arc;

use log::{AppendError, Intake, Log, Origin, Wait};
use records::{Offset, batches};
use replication::{AppendRefusal, Appended, Partition};

use crate::entries::{Entry, Window};
use crate::error::ReadRefusal;
use crate::read::load;
use crate::replicas::Replicas;

/// How much of the log one read takes.
const READ_BYTES: usize = 64 << 10;
/// How often the end may move between the check and the append.
const ATTEMPTS_MAX: usize = 1_000;

/// Why a conditional append has not happened.
#[derive(Debug)]
pub enum NotAppended {
    /// The last record that conflicts. It may not be acknowledged yet.
    Conflict(Entry),
    /// The log could not be checked.
    Unreadable(ReadRefusal),
    /// The partition takes no records, or not these.
    Refused(AppendRefusal),
}

impl Replicas {
    /// Appends `batch` unless a record at or after `from` conflicts. Does not wait for the disk.
    pub async fn append_unless(
        &self,
        partition: Arc<Partition>,
        batch: bytes::Bytes,
        from: Offset,
        conflicts: impl Fn(&Entry) -> bool + Send + 'static,
    ) -> Result<Appended, NotAppended> {
        let appending = self.cold_reads.run(move || append(&partition, &batch, from, &conflicts));
        appending.await.unwrap_or(Err(NotAppended::Refused(AppendRefusal::NotLeader)))
    }
}

fn append(
    partition: &Arc<Partition>,
    batch: &[u8],
    mut from: Offset,
    conflicts: &impl Fn(&Entry) -> bool,
) -> Result<Appended, NotAppended> {
    for _ in 0..ATTEMPTS_MAX {
        let log = partition.log().map_err(|error| NotAppended::Unreadable(unreadable(error)))?;
        let end = log.log_end();
        let found = last_match(&log, from.max(log.log_start()), end, conflicts);
        if let Some(conflict) = found.map_err(NotAppended::Unreadable)? {
            return Err(NotAppended::Conflict(conflict));
        }

        let intake = Intake { expected_end: Some(end), ..Intake::default() };
        match partition.append_from_client(batch, Origin::Client, intake, partition.min_in_sync()) {
            Err(AppendRefusal::Log(AppendError::OutOfOrder { .. })) => from = end,
            appended => {
                let counted = appended.inspect(|appended| partition.count_in(&appended.info));
                return counted.map_err(NotAppended::Refused);
            }
        }
    }
    Err(NotAppended::Unreadable(unreadable("the log grows faster than it can be checked")))
}

/// The last record in `from..end` that matches, whether it is acknowledged or not.
fn last_match(
    log: &Log,
    from: Offset,
    end: Offset,
    matches: &impl Fn(&Entry) -> bool,
) -> Result<Option<Entry>, ReadRefusal> {
    let mut last = None;
    let mut next = from;
    while next < end {
        let slice = log.read(next, end, READ_BYTES, true).map_err(unreadable)?;
        for region in &slice.regions {
            let stored = load(region, Wait::ForDisk)?;
            for batch in batches(&stored) {
                let batch = batch.map_err(unreadable)?;
                // A window holds a limited number of records, so a large batch takes several.
                while next < batch.header.next_offset() && !batch.header.attributes.is_control() {
                    let mut window = Window::at(next);
                    window.unpack(&batch, &stored).map_err(unreadable)?;
                    next = window.offsets.end;
                    last = window.entries.into_iter().rfind(matches).or(last);
                }
            }
        }
        next = if slice.regions.is_empty() { end } else { slice.next };
    }
    Ok(last)
}

fn unreadable(error: impl std::fmt::Display) -> ReadRefusal {
    ReadRefusal::Storage(error.to_string())
}

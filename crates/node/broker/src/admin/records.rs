//! The operation that trims the partitions of a topic.

use std::sync::Arc;
use std::time::Duration;

use access::{Action, Resource};
use drivers::Drivers;
use env::clock::{Deadline, timeout_at};
use futures_util::future::join_all;
use records::Offset;
use replicas::error::PartitionError;
use replicas::offsets::OffsetError;
use replicas::{Replicas, SubmitMode, TopicRef};
use replication::{LeadershipLost, Partition};

use super::operation::{AdminOperation, Administration, ChangePlan, DONE, value_change};

/// How long a trim waits for the followers. A dead one leaves the ISR before that.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(8);

/// Deletes the oldest records of some partitions, which this node has to lead. Returns the new log
/// start offset of each.
#[derive(Clone, Debug)]
pub struct DeleteRecords {
    /// The topic's name.
    pub topic: String,
    /// Each partition with its new log start offset. `None` stands for the high watermark.
    pub new_starts: Vec<(i32, Option<Offset>)>,
}

/// A partition whose leader has been trimmed.
type TrimResult = Result<Arc<Partition>, OffsetError>;

impl DeleteRecords {
    /// Describes the trim for the audit log. `old_start` returns the log start offset of a
    /// partition. Those for which it has none are left out.
    pub fn describe(&self, old_start: impl Fn(i32) -> Option<Offset>) -> ChangePlan {
        let changes = self.new_starts.iter().filter_map(|(partition, new)| {
            let old = old_start(*partition)?;
            let new = new.map_or("end".to_owned(), |new| new.max(old).to_string());
            let name = format_args!("start of {}-{partition}", self.topic);
            Some(value_change(name, Some(old.to_string()), Some(new)))
        });
        ChangePlan::new(
            "DeleteRecords",
            Resource::topic(&self.topic),
            changes.collect(),
        )
    }

    /// Trims this node's replicas, and waits for the disk. A dry run checks only the leadership and
    /// whether the topic allows it.
    fn trim_here(
        self,
        replicas: &Replicas,
        drivers: &Drivers,
        mode: &SubmitMode,
    ) -> Result<Vec<TrimResult>, PartitionError> {
        let topic = replicas.topic(TopicRef::Name(&self.topic))?;
        if topic.internal {
            return Err(PartitionError::Internal);
        }

        let is_protected = denies_purge(replicas, &self.topic);
        let trim = |(index, new_start)| {
            let partition = topic.leader_partition(index)?;
            let cleanup = topic.config().log.cleanup;
            if cleanup.compact && !cleanup.delete {
                return Err(OffsetError::NotDeletable);
            }
            if is_protected {
                return Err(OffsetError::Protected);
            }
            if !matches!(mode, SubmitMode::ValidateOnly) {
                // The service for delayed delivery goes first, as it may object to deleting records
                // that it has not delivered yet.
                drivers.delays.delete_records(&partition, new_start)?;
            }
            Ok(partition)
        };
        Ok(self.new_starts.into_iter().map(trim).collect())
    }
}

/// Whether a topic is that of a JetStream stream which refuses purges, as a sealed one does too.
fn denies_purge(replicas: &Replicas, topic: &str) -> bool {
    let image = replicas.node.image();
    image.streams().get(topic).is_some_and(|stream| {
        serde_json::from_str::<serde_json::Value>(&stream.config)
            .is_ok_and(|config| config["deny_purge"] == true)
    })
}

impl AdminOperation for DeleteRecords {
    type Output = Vec<Result<Offset, OffsetError>>;
    type Error = PartitionError;

    fn permissions(&self) -> Vec<(Action, Resource<'_>)> {
        vec![(Action::Delete, Resource::topic(&self.topic))]
    }

    async fn plan(&mut self, admin: &Administration) -> ChangePlan {
        let topic = admin.replicas.topic(TopicRef::Name(&self.topic)).ok();
        self.describe(|index| Some(topic.as_ref()?.leader_partition(index).ok()?.log_start()))
    }

    /// Trims all partitions first, and then waits for their followers together.
    async fn apply_all(
        trims: Vec<DeleteRecords>,
        admin: &Administration,
        mode: &SubmitMode,
    ) -> Vec<Result<Self::Output, PartitionError>> {
        let (replicas, drivers) = (admin.replicas.clone(), admin.drivers.clone());
        let mode = mode.clone();
        // Each partition costs a write to the disk and perhaps a sync.
        let trimming = env::blocking(move || {
            Vec::from_iter(
                trims
                    .into_iter()
                    .map(|trim| trim.trim_here(&replicas, &drivers, &mode)),
            )
        });
        let trimmed = match trimming.await {
            Ok(results) => results,
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        };

        let deadline = Deadline::after(REPLICATION_TIMEOUT);
        let confirm_topic = async |partitions: Result<Vec<TrimResult>, PartitionError>| {
            let confirmations = partitions?
                .into_iter()
                .map(|trimmed| replicated_log_start(trimmed, deadline));
            Ok(join_all(Vec::from_iter(confirmations)).await)
        };
        join_all(Vec::from_iter(trimmed.into_iter().map(confirm_topic))).await
    }

    fn audit_result(results: &Self::Output) -> Option<String> {
        let errors = Vec::from_iter(results.iter().filter_map(|result| result.as_ref().err()));
        Some(match errors.first() {
            None => DONE.to_owned(),
            Some(first) => format!("{first} ({} of {} partitions)", errors.len(), results.len()),
        })
    }
}

/// The log start offset of a partition, once the next leader would have it too.
async fn replicated_log_start(
    trimmed: TrimResult,
    deadline: Deadline,
) -> Result<Offset, OffsetError> {
    let partition = trimmed?;
    let log_start = partition.log_start();
    let waiting = partition.wait_until_log_start_is_replicated();
    match timeout_at(deadline, waiting).await {
        Some(Ok(())) => Ok(log_start),
        Some(Err(LeadershipLost)) => Err(PartitionError::NotLeader.into()),
        None => Err(OffsetError::Unavailable(
            "an in-sync replica has not confirmed the trim".to_owned(),
        )),
    }
}

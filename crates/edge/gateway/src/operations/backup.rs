//! What a backup reads: the metadata with its secrets, and every record as it is stored. Only a
//! super user may.

use std::time::Duration;

use broker::stored::LastBatch;
use broker::{TopicId, TopicRef};
use records::Offset;
use serde::{Deserialize, Serialize};

use crate::agent::Agent;
use crate::error::{Kind, Result, unavailable};

/// How long one request blocks the deletion of old records. This bounds the delay if the backup
/// dies.
const TRIM_BLOCK_TIME: Duration = Duration::from_secs(10);

/// A request of `walser backup create`. The responses are in postcard.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum BackupRequest {
    /// The [`broker::MetadataRecord`]s that build this node's image.
    Metadata,
    /// With `true`, this node refuses trims for some seconds. With `false`, it allows them again.
    /// The response is empty.
    Hold(bool),
    /// [`broker::stored::StoredBatches`] of a partition that this node leads.
    Read {
        /// The topic.
        topic: TopicId,
        /// The partition.
        partition: i32,
        /// The first offset.
        from: i64,
        /// The batch before `from`.
        last: Option<LastBatch>,
        /// Whether `last` comes from an earlier backup.
        is_old: bool,
    },
    /// Stops the high watermarks of this node from advancing. The response is empty.
    Pause {
        /// A random number that names the pause.
        token: u64,
        /// The pause ends by itself after this time.
        time_max: Duration,
    },
    /// Ends the pause with this token. The response has a [`broker::pauses::Paused`] for each
    /// partition that this node leads.
    Resume(u64),
    /// A complete backup has the cluster as it was at this time. The response is empty.
    Complete(i64),
}

impl Agent {
    /// Handles a backup request, and appends the response to `buffer`. Reading the metadata goes to
    /// the audit log.
    #[env::boxed]
    pub async fn handle_backup_request(
        &self,
        request: BackupRequest,
        buffer: Vec<u8>,
    ) -> Result<Vec<u8>> {
        self.require_cluster_permission(broker::access::Action::Alter)?;
        let outcome = self.execute_backup_request(request, buffer).await;
        match request {
            BackupRequest::Metadata => self.audit("Backup", "read the metadata", outcome),
            _ => outcome,
        }
    }

    /// Checks that the caller is a super user, handles the request, and appends its
    /// postcard-encoded response to `buffer`.
    async fn execute_backup_request(
        &self,
        request: BackupRequest,
        buffer: Vec<u8>,
    ) -> Result<Vec<u8>> {
        self.require_super_user(
            "A backup has all records and all keys, so only a super user can make one.",
        )?;
        let broker = &self.gateway.broker;
        match request {
            BackupRequest::Metadata => {
                Kind::Unavailable.ensure(
                    !broker.local_node().is_cut_off_from_quorum(),
                    "This node cannot reach a majority of the cluster.",
                )?;
                let image = broker.image();
                let encoding = broker
                    .cold_reads()
                    .run(move || postcard::serialize_with_flavor(&image.to_records(), buffer));
                encoding.await.map_err(unavailable)?.map_err(unavailable)
            }
            BackupRequest::Pause { token, time_max } => {
                let is_paused = broker
                    .replicas()
                    .pause_high_watermarks(token, time_max)
                    .await;
                Kind::Unavailable
                    .ensure(is_paused, "Another backup pauses this node.")
                    .map(|()| buffer)
            }
            BackupRequest::Resume(token) => {
                let paused = broker
                    .replicas()
                    .resume_high_watermarks(token)
                    .await
                    .filter(|_| !broker.local_node().is_cut_off_from_quorum());
                let paused = paused.ok_or_else(|| unavailable("The pause has ended early."))?;
                postcard::serialize_with_flavor(&paused, buffer).map_err(unavailable)
            }
            BackupRequest::Complete(time_ms) => broker
                .replicas()
                .record_backup(time_ms)
                .await
                .map(|()| buffer)
                .map_err(unavailable),
            BackupRequest::Hold(blocks_trims) => {
                broker.replicas().block_deletions_for(if blocks_trims {
                    TRIM_BLOCK_TIME
                } else {
                    Duration::ZERO
                });
                Ok(buffer)
            }
            BackupRequest::Read {
                topic,
                partition,
                from,
                last: previous_batch,
                is_old: is_from_earlier_backup,
            } => {
                let partition = broker
                    .topic(TopicRef::Id(topic))?
                    .leader_partition(partition)?;
                let stored = broker
                    .replicas()
                    .read_for_backup(
                        &partition,
                        Offset(from),
                        previous_batch,
                        is_from_earlier_backup,
                    )
                    .await?;
                postcard::serialize_with_flavor(&stored, buffer).map_err(unavailable)
            }
        }
    }
}

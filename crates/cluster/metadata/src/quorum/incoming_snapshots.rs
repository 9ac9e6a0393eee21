//! Puts together a snapshot that arrives from the leader in pieces.

use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, AppendError};

use super::error::QuorumError;
use super::handlers::check_history;
use super::messages::{WireLogId, WireVote};
use super::node::{IncomingSnapshot, Node};
use super::types::{RaftSnapshot, Vote};
use crate::files::snapshot;
use crate::limits::SNAPSHOT_BYTES_MAX;

impl IncomingSnapshot {
    /// Receives one chunk of a Raft snapshot from the leader, and installs the snapshot after the
    /// last one. Returns this node's vote, which is higher than the sender's if that no longer
    /// leads.
    pub(super) async fn receive_chunk(
        &self,
        node: &Node,
        vote: WireVote,
        position: u64,
        chunk: &[u8],
        is_last: bool,
    ) -> Result<WireVote, QuorumError> {
        let local_vote = WireVote::from(&node.raft.server_metrics().borrow_watched().vote);
        if local_vote > vote {
            return Ok(local_vote);
        }

        let invalid = |reason: String| QuorumError::Message { reason };
        let content = {
            let mut content = self.0.lock();
            if position == 0 {
                content.clear();
            }

            let len = u64::try_from(content.len()).unwrap_or(u64::MAX);
            if len != position || len > SNAPSHOT_BYTES_MAX {
                return Err(invalid(format!(
                    "a piece of a snapshot begins at {position}, not at {len}"
                )));
            }

            content.extend_from_slice(chunk);
            if !is_last {
                return Ok(vote);
            }
            std::mem::take(&mut *content)
        };

        let meta = snapshot::meta(&content).map_err(invalid)?;
        check_history(
            node,
            vote,
            meta.last_log_id.map(WireLogId::from).into_iter(),
        )?;

        // A heartbeat stores the leader's vote. After a crash, a snapshot of a later term than the
        // vote would count as damage.
        let heartbeat = AppendEntriesRequest {
            vote: Vote::from(vote),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        node.contact.record_append();
        let heartbeat_response = node.raft.append_entries(heartbeat).await;
        let heartbeat_response = heartbeat_response.map_err(|error| invalid(error.to_string()))?;
        if let Err(AppendError::HigherVote(local_vote)) = heartbeat_response {
            return Ok(WireVote::from(&local_vote));
        }

        // openraft drops the log while it still installs the snapshot, so the file has to be there
        // first. On a full disk, the leader sends it again.
        let content = node
            .snapshots
            .store(meta.last_log_id, content)
            .await
            .map_err(|error| invalid(error.to_string()))?;
        let snapshot = RaftSnapshot {
            meta,
            snapshot: content,
        };
        let response = node
            .raft
            .install_full_snapshot(Vote::from(vote), snapshot)
            .await?;
        Ok(WireVote::from(&response.vote))
    }
}

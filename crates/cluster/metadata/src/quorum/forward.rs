//! Forwards operations to the leader.
//!
//! Each operation is a request of its own, with the validity that its caller gave it. The leader
//! commits those that arrive together as one entry. If it dies before it answers, they may have
//! been carried out. Only operations whose [`link::Effect`] allows it are then tried again.

use std::time::Duration;

use futures_util::future::join_all;
use link::Rejection;

use super::contact::LEADER_TIMEOUT;
use super::controller::AttemptError;
use super::error::QuorumError;
use super::messages::{ForwardError, Message, Reply};
use super::node::{Node, Submission};
use super::peers::PeerError;
use crate::ids::NodeId;
use crate::operation::Outcome;

/// How long the committed change may take to arrive here.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a leader may still answer after it counts as lost.
const LATE_RESPONSE_GRACE: Duration = Duration::from_millis(200);

impl Node {
    /// Forwards all `pending` operations to the quorum's leader, and waits until their changes are
    /// replayed here. Those that may be retried stay in `pending`.
    pub(super) async fn forward(
        &self,
        leader: NodeId,
        pending: &mut Vec<Submission>,
    ) -> Result<(), AttemptError> {
        // An operation is forwarded only once. Its sender looks for the leader itself.
        if pending.iter().any(|submission| submission.is_forwarded) {
            return Err(AttemptError::Retriable(format!(
                "node {} does not lead the quorum",
                self.id
            )));
        }

        let requests = pending
            .iter()
            .map(|submission| self.forward_one(leader, submission));
        let results = join_all(Vec::from_iter(requests)).await;

        let newest_version = results
            .iter()
            .flatten()
            .map(|(_, version)| *version)
            .max()
            .unwrap_or(0);
        let is_replayed = env::clock::timeout(
            REPLAY_TIMEOUT,
            self.published.wait_for_version(newest_version),
        )
        .await
        .is_some();
        let mut retry_reason = None;
        for (mut submission, result) in std::mem::take(pending).into_iter().zip(results) {
            let result = match result {
                Err(ForwardError::NotLeader(reason)) => Err(reason),
                Err(ForwardError::Unconfirmed(reason))
                    if submission.operation.effect().may_repeat() =>
                {
                    submission.may_have_effect = !submission.operation.is_dry_run();
                    Err(reason)
                }
                Ok(_) if !is_replayed => Ok(Err(QuorumError::Unconfirmed {
                    reason: "the leader made the change, but it has not arrived at this node"
                        .to_owned(),
                })),
                result => Ok(result.map_err(QuorumError::from)),
            };
            match result {
                Ok(result) => submission.complete(result),
                Err(reason) => {
                    retry_reason = Some(reason);
                    pending.push(submission);
                }
            }
        }
        retry_reason.map_or(Ok(()), |reason| Err(AttemptError::Retriable(reason)))
    }

    /// Sends one operation to the quorum's leader. Returns its outcome, and the metadata version
    /// that includes it.
    async fn forward_one(
        &self,
        leader: NodeId,
        submission: &Submission,
    ) -> Result<(Outcome, u64), ForwardError> {
        let message = Message::Submit(Box::new(submission.operation.clone()));
        let reply = tokio::select! {
            reply = self.peers.call_with(leader, message, submission.validity) => reply,
            () = self.wait_for_leader_change(leader) => {
                Err(PeerError::OutcomeUnknown(format!("node {leader} was lost before it answered")))
            }
        };

        // `Unconfirmed` means that the leader may have carried out the operation.
        match reply {
            Ok(Reply::Submitted(result)) => *result,
            Ok(_) => Err(ForwardError::Unconfirmed("unexpected answer".to_owned())),
            Err(PeerError::OutcomeUnknown(reason)) => Err(ForwardError::Unconfirmed(reason)),
            Err(PeerError::Rejected(
                rejection @ (Rejection::StaleEpoch | Rejection::Unsupported),
            )) => Err(ForwardError::Rejected(rejection)),
            // The operation was certainly not carried out, so it can be retried.
            Err(error) => Err(ForwardError::NotLeader(error.to_string())),
        }
    }

    /// Returns shortly after `leader` is lost or no longer leads the quorum. The delay lets a late
    /// response still arrive.
    async fn wait_for_leader_change(&self, leader: NodeId) {
        while self.leadership().leader == Some(leader)
            && !self.contact.is_leader_lost(LEADER_TIMEOUT)
        {
            env::clock::sleep(LATE_RESPONSE_GRACE / 2).await;
        }
        env::clock::sleep(LATE_RESPONSE_GRACE).await;
    }
}

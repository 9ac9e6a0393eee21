//! Forwards operations to the leader.
//!
//! Each operation is a request of its own, with the validity that its caller gave it. The leader
//! commits those that arrive together as one entry. If it dies before it answers, they may have
//! been carried out. Only operations whose [`link::Effect`] allows it are then tried again.

use std::time::Duration;

use futures_util::future::join_all;
use link::Rejection;

use super::contact::LEADER_SILENCE;
use super::controller::Failure;
use super::error::QuorumError;
use super::messages::{Fault, Message, Reply};
use super::node::{Node, Submission};
use super::peers::AskError;
use crate::ids::NodeId;
use crate::operation::Outcome;

/// How long the committed change may take to arrive here.
const REPLAY_WITHIN: Duration = Duration::from_secs(10);

/// How long a leader may still answer after it counts as lost.
const LAST_CHANCE: Duration = Duration::from_millis(200);

impl Node {
    /// Forwards all waiting operations. Those without an outcome stay in `waiting`, to be tried again.
    pub(super) async fn forward(
        &self,
        leader: NodeId,
        waiting: &mut Vec<Submission>,
    ) -> Result<(), Failure> {
        if waiting.iter().any(|submission| submission.is_forwarded) {
            return Err(Failure::NotTaken(format!("node {} does not lead the quorum", self.id)));
        }

        let forwarding = waiting.iter().map(|submission| self.forward_one(leader, submission));
        let results = join_all(Vec::from_iter(forwarding)).await;

        let newest = results.iter().flatten().map(|(_, version)| *version).max().unwrap_or(0);
        let is_replayed =
            env::clock::timeout(REPLAY_WITHIN, self.published.replayed(newest)).await.is_some();
        let mut again = None;
        for (mut submission, result) in std::mem::take(waiting).into_iter().zip(results) {
            let result = match result {
                Err(Fault::NotLeader(reason)) => Err(reason),
                Err(Fault::Unconfirmed(reason)) if submission.operation.effect().may_repeat() => {
                    submission.may_have_effect = !submission.operation.is_validation();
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
                    again = Some(reason);
                    waiting.push(submission);
                }
            }
        }
        again.map_or(Ok(()), |reason| Err(Failure::NotTaken(reason)))
    }

    /// Sends one operation. Returns its outcome, and the version of the image that has it.
    async fn forward_one(
        &self,
        leader: NodeId,
        submission: &Submission,
    ) -> Result<(Outcome, u64), Fault> {
        let message = Message::Submit(Box::new(submission.operation.clone()));
        let reply = tokio::select! {
            reply = self.peers.ask_with(leader, message, submission.validity) => reply,
            () = self.leader_changed(leader) => {
                Err(AskError::Unanswered(format!("node {leader} was lost before it answered")))
            }
        };

        match reply {
            Ok(Reply::Submitted(result)) => *result,
            Ok(_) => Err(Fault::Unconfirmed("unexpected answer".to_owned())),
            Err(AskError::Unanswered(reason)) => Err(Fault::Unconfirmed(reason)),
            Err(AskError::Rejected(
                rejection @ (Rejection::StaleEpoch | Rejection::Unsupported),
            )) => Err(Fault::Rejected(rejection)),
            Err(not_taken) => Err(Fault::NotLeader(not_taken.to_string())),
        }
    }

    /// Returns when `leader` is lost or no longer leads.
    async fn leader_changed(&self, leader: NodeId) {
        while self.leadership().leader == Some(leader) && !self.contact.leader_lost(LEADER_SILENCE)
        {
            env::clock::sleep(LAST_CHANCE / 2).await;
        }
        env::clock::sleep(LAST_CHANCE).await;
    }
}

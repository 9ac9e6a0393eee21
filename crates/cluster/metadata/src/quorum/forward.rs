//! Forwards operations to the leader.
//!
//! Operations that wait at the same time travel in one message and share one log entry there. If the leader
//! dies before it answers, they may have been carried out. Only operations that do no harm when they are
//! carried out twice are then tried again.

use std::time::Duration;

use super::contact::LEADER_SILENCE;
use super::controller::Failure;
use super::error::QuorumError;
use super::messages::{Fault, Message, Reply};
use super::node::{Node, Submission};
use super::peers::{AskError, Lane};
use crate::ids::NodeId;
use crate::operation::Operation;

/// How long the leader may take. It answers by itself if it loses its majority.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);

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

        let operations = waiting.iter().map(|submission| submission.operation.clone()).collect();
        let message = Message::Submit { operations };
        let asked = tokio::select! {
            asked = self.peers.ask(leader, Lane::Operations, message, ANSWER_WITHIN) => asked,
            () = self.leader_changed(leader) => {
                self.peers.give_up(leader, Lane::Operations);
                Err(AskError::Unanswered(format!("node {leader} was lost before it answered")))
            }
        };

        let results = match asked {
            Ok(Reply::Submitted(results)) if results.len() == waiting.len() => results,
            Ok(_) => vec![Err(Fault::Unconfirmed("unexpected answer".to_owned())); waiting.len()],
            Err(
                AskError::Absent(reason) | AskError::Failed(reason) | AskError::Refused(reason),
            ) => {
                return Err(Failure::NotTaken(reason));
            }
            Err(AskError::Unanswered(reason)) => {
                vec![Err(Fault::Unconfirmed(reason)); waiting.len()]
            }
        };

        let newest = results.iter().flatten().map(|(_, version)| *version).max().unwrap_or(0);
        let is_replayed =
            env::clock::timeout(REPLAY_WITHIN, self.published.replayed(newest)).await.is_some();
        let mut again = None;
        for (submission, result) in std::mem::take(waiting).into_iter().zip(results) {
            let result = match result {
                Err(Fault::NotLeader(reason)) => Err(reason),
                Err(Fault::Unconfirmed(reason)) if may_repeat(&submission.operation) => Err(reason),
                Ok(_) if !is_replayed => Ok(Err(QuorumError::Unconfirmed {
                    reason: "the leader made the change, but it has not arrived at this node"
                        .to_owned(),
                })),
                result => Ok(result.map_err(QuorumError::from)),
            };
            match result {
                Ok(result) => {
                    let _ = submission.reply.send(result);
                }
                Err(reason) => {
                    again = Some(reason);
                    waiting.push(submission);
                }
            }
        }
        again.map_or(Ok(()), |reason| Err(Failure::NotTaken(reason)))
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

/// Whether the outcome is the same if the operation is carried out twice, or the difference does no harm.
fn may_repeat(operation: &Operation) -> bool {
    operation.is_validation()
        || matches!(
            operation,
            Operation::RegisterBroker { .. }
                | Operation::FenceBroker { .. }
                | Operation::UnfenceBroker { .. }
                | Operation::AllocateProducerIds { .. }
                | Operation::Tend
                | Operation::ReportLoss { .. }
                | Operation::Dispute { .. }
                | Operation::Settle(_)
                | Operation::Steer(_)
                | Operation::ChangeTopology { .. }
                | Operation::Declare(..)
                | Operation::ChangeCatalog(_)
        )
}

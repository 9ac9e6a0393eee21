//! The controller task: answers submitted operations.
//!
//! On the leader, it turns them into committed records. It decides all waiting operations together
//! and commits them as one entry, so that one sync serves many operations. Decisions are made
//! against the newest replayed image, and no new decision starts while an entry is being committed.
//! If the leader changes in the meantime, every node finds the entry outdated and skips it, and the
//! operations are decided again. On any other node, it forwards them to the leader together
//! ([`super::forward`]).
//!
//! An operation is tried again only if it was certainly not carried out. A leader that loses its
//! majority while an entry is being committed does not know what becomes of it, and says so.
//!
//! An entry is proposed only if the disk has room for it, because openraft cannot take a proposal
//! back. When space is short, operations are decided one by one, so that those that free space are
//! not refused with the others.
//!
//! One decision depends on more than the image: a leader that has started from a copied data
//! directory adds [`Operation::protect_bucket`] to each registration, until it has registered
//! itself.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ReadPolicy;
use openraft::errors::{ClientWriteError, Fatal, ForwardReason, RaftError};
use openraft::raft::ClientWriteResponse;
use openraft::raft::linearizable_read::LinearizerOption;
use tokio::sync::mpsc;

use super::contact::LEADER_TIMEOUT;
use super::error::QuorumError;
use super::node::{Node, Submission};
use super::types::{Applied, Batch, Types};
use crate::decide::decide;
use crate::files::writer::{Writer, WriterCommand};
use crate::files::{entry, preallocation};
use crate::ids::NodeId;
use crate::image::Image;
use crate::limits::{ENTRY_BYTES_MAX, OPERATIONS_PER_ENTRY_MAX, RECORDS_PER_ENTRY_SOFT_MAX};
use crate::operation::{Operation, Outcome};
use crate::record::MetadataRecord;

pub(super) struct Controller {
    pub(super) node: Arc<Node>,
    pub(super) writer: Writer,
}

/// How often a controller without a leader looks for one.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long an entry may stay undecided after its leader lost the majority.
const MAJORITY_LOSS_TIMEOUT: Duration = Duration::from_millis(500);

/// A new leader's first pause before it proposes an entry again, until a majority has answered it.
const FIRST_ANSWER_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Why operations were not carried out.
pub(super) enum AttemptError {
    /// Nothing was changed, and another attempt may succeed.
    Retriable(String),
    /// The callers get this error.
    Final(QuorumError),
}

impl Controller {
    /// The controller's loop: processes the queued operations in batches, until every sender has
    /// been dropped.
    pub(super) async fn run(self, mut queue: mpsc::Receiver<Submission>) {
        while let Some(first) = queue.recv().await {
            let mut pending = vec![first];
            while pending.len() < OPERATIONS_PER_ENTRY_MAX {
                match queue.try_recv() {
                    Ok(next) => pending.push(next),
                    Err(_) => break,
                }
            }
            self.process(pending).await;
            self.node.snapshot_if_due().await;
        }
    }

    /// Commits the `pending` operations if this node leads the quorum, or else forwards them.
    /// Retries until each has an outcome or has expired.
    async fn process(&self, mut pending: Vec<Submission>) {
        while !pending.is_empty() {
            let attempt = match self.leader() {
                Ok(leader) if leader == self.node.id => self.decide_and_commit(&mut pending).await,
                Ok(leader) => self.node.forward(leader, &mut pending).await,
                Err(failure) => Err(failure),
            };
            match attempt {
                Ok(()) => {}
                Err(AttemptError::Final(error)) => {
                    for submission in pending.drain(..) {
                        submission.complete(Err(error.clone()));
                    }
                }
                Err(AttemptError::Retriable(reason)) => {
                    self.expire(&mut pending, &reason);
                    if !pending.is_empty() {
                        env::clock::sleep(LEADER_POLL_INTERVAL).await;
                    }
                }
            }
        }
    }

    /// The quorum's leader, which can carry out operations. Fails with a retriable error if there
    /// is none, or if it lacks a majority or does not respond.
    fn leader(&self) -> Result<NodeId, AttemptError> {
        let node = &self.node;
        node.check_running().map_err(AttemptError::Final)?;
        let leadership = node.leadership();
        let no_leader = |reason: &str| Err(AttemptError::Retriable(reason.to_owned()));
        match leadership.leader {
            Some(_) if leadership.is_leader && node.contact.is_lost() => {
                no_leader("this node leads, but no majority answers it")
            }
            Some(leader)
                if leadership.is_leader || !node.contact.is_leader_lost(LEADER_TIMEOUT) =>
            {
                Ok(leader)
            }
            Some(leader) => Err(AttemptError::Retriable(format!(
                "node {leader}, which led it last, does not answer"
            ))),
            None => no_leader("no node was elected"),
        }
    }

    /// Fails the operations that may not wait for a quorum leader any longer. Those are the expired
    /// ones, and all if the node is stopping. A forwarded one fails at once, because its sender
    /// looks for the leader itself. `reason` says why there is no leader.
    fn expire(&self, pending: &mut Vec<Submission>, reason: &str) {
        let now = self.node.contact.now();
        let is_stopping = self.node.is_stopping.load(Ordering::Acquire);
        let is_expired = |submission: &mut Submission| {
            is_stopping || submission.is_forwarded || submission.deadline <= now
        };

        for submission in pending.extract_if(.., is_expired) {
            let error = if is_stopping {
                QuorumError::Stopped
            } else {
                QuorumError::NoLeader {
                    reason: reason.to_owned(),
                }
            };
            submission.complete(Err(error));
        }
    }

    /// Decides and commits the first `pending` operations, as many as fit into one log entry. Those
    /// that have to be retried stay in `pending`.
    async fn decide_and_commit(&self, pending: &mut Vec<Submission>) -> Result<(), AttemptError> {
        if let Some(upgrade) = self.legacy_upgrade() {
            return self.commit_upgrade(upgrade).await;
        }

        let (mut batch, mut outcomes) = self.decide_batch(pending);
        let mut has_space = self.has_disk_space(&batch).await;
        // On a nearly full disk, decide one at a time, so that an operation that frees space is not
        // rejected with the others.
        if !has_space && outcomes.len() > 1 {
            let first = pending.get(..1).unwrap_or_default();
            (batch, outcomes) = self.decide_batch(first);
            has_space = self.has_disk_space(&batch).await;
        }

        if !has_space {
            let rejected = pending.drain(..outcomes.len());
            rejected.for_each(|rejected| rejected.complete(Err(QuorumError::Full)));
            return Ok(());
        }

        let applied = if batch.records.is_empty() {
            self.confirm_read(batch.base_version).await
        } else {
            self.commit(batch).await
        };

        match applied {
            // The operations are decided again against the newer image.
            Ok(Applied::Outdated) => Ok(()),
            Ok(Applied::Replayed | Applied::Nothing) => {
                let version = self.node.published.image().version();
                for (submission, outcome) in pending.drain(..outcomes.len()).zip(outcomes) {
                    submission.complete(outcome.map(|outcome| (outcome, version)));
                }
                Ok(())
            }
            Err(AttemptError::Final(error)) => {
                // Only these operations may have been carried out.
                for submission in pending.drain(..outcomes.len()) {
                    submission.complete(Err(error.clone()));
                }
                Ok(())
            }
            Err(retriable) => Err(retriable),
        }
    }

    /// The log entry that upgrades the metadata of an old release, if one is needed. It comes
    /// before any decision.
    fn legacy_upgrade(&self) -> Option<Batch> {
        let image = self.node.published.image();
        if image.cluster_id().is_empty() {
            return None;
        }
        let records = crate::legacy::upgrade_records(&image, &*self.node.env.random);
        (!records.is_empty()).then(|| Batch::new(image.version(), Arc::new(records)))
    }

    /// Commits the log entry that upgrades the metadata of an old release. It is small, and no node
    /// serves without it, so the check for disk space is skipped.
    async fn commit_upgrade(&self, upgrade: Batch) -> Result<(), AttemptError> {
        match self.commit(upgrade).await {
            Ok(_) => Ok(()),
            // The outcome is unknown only for the upgrade. The callers' queued operations were not
            // in this entry, so they can be retried.
            Err(AttemptError::Final(QuorumError::Unconfirmed { reason })) => {
                Err(AttemptError::Retriable(reason))
            }
            Err(failure) => Err(failure),
        }
    }

    /// Whether the disk has space for a metadata log entry with these records; tries to preallocate
    /// more if not. A single-node cluster needs none for the records that every start writes,
    /// because the writer can defer them.
    async fn has_disk_space(&self, batch: &Batch) -> bool {
        let is_alone = self.node.is_alone.load(Ordering::Acquire);
        let is_rewritten_on_start = batch
            .records
            .iter()
            .all(MetadataRecord::is_rewritten_on_start);
        if batch.records.is_empty() || (is_alone && is_rewritten_on_start) {
            return true;
        }

        // Registrations, fencing and leader changes may use the reserve for cleanups too, so that
        // failover works on a full disk.
        let frees_space =
            is_rewritten_on_start || batch.records.iter().any(MetadataRecord::may_free_space);
        let len = u64::try_from(entry::encoded_records(batch).len()).unwrap_or(u64::MAX);
        let reserved_space = &self.writer.reserved_space;
        if !reserved_space.fits(len, frees_space) {
            let bytes = preallocation::required_bytes(len, frees_space);
            // If the log has failed, the write that follows reports it.
            let preallocation = self
                .writer
                .run(|done| WriterCommand::Preallocate { bytes, done })
                .await;
            return preallocation.is_err() || reserved_space.fits(len, frees_space);
        }
        true
    }

    /// Decides as many of the first operations as fit into one log entry, and at least one. Each
    /// sees the effects of those before it. Returns their records, and one outcome for each.
    fn decide_batch(&self, pending: &[Submission]) -> (Batch, Vec<Result<Outcome, QuorumError>>) {
        let base_image = self.node.published.image();
        let mut image = (*base_image).clone();
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut outcomes = Vec::with_capacity(pending.len());
        for submission in pending {
            // Another node stops waiting for a forwarded operation when its caller's time is up.
            let is_abandoned = submission.is_forwarded && submission.reply.is_closed();
            let validation = submission.validity.check(|node| image.node_epoch(node));
            if let Some(rejection) = validation
                .err()
                .or(is_abandoned.then_some(link::Rejection::Expired))
            {
                outcomes.push(Err(QuorumError::Rejected(rejection)));
                continue;
            }

            let (new_records, outcome) = self.decide_one(&image, &submission.operation);
            if let Some(level) = image.missing_level(&new_records) {
                outcomes.push(Err(QuorumError::NotUpgraded { level }));
                continue;
            }

            let added_bytes = entry::records_len(&new_records);
            if added_bytes > ENTRY_BYTES_MAX {
                let error = QuorumError::TooLarge {
                    bytes: added_bytes,
                    bytes_max: ENTRY_BYTES_MAX,
                };
                outcomes.push(Err(error));
                continue;
            }

            bytes += added_bytes;
            if bytes > ENTRY_BYTES_MAX || records.len() > RECORDS_PER_ENTRY_SOFT_MAX {
                // This operation is decided again for the next entry. The first operation never
                // gets here.
                break;
            }

            outcomes.push(Ok(outcome));
            if !new_records.is_empty() {
                // All records end up in one entry, so the version stays the same.
                image = image
                    .apply(&new_records)
                    .0
                    .with_version(base_image.version(), base_image.controller());
                records.extend(new_records);
            }
        }
        (
            Batch::new(base_image.version(), Arc::new(records)),
            outcomes,
        )
    }

    /// Decides one operation, and adds the records that depend on the time.
    ///
    /// A leader that runs from a copied data directory also makes the tiered-storage bucket
    /// read-only, in the entry that registers a broker. The original cluster may still use that
    /// bucket.
    fn decide_one(&self, image: &Image, operation: &Operation) -> (Vec<MetadataRecord>, Outcome) {
        let decide = |operation: &Operation| {
            decide(
                image,
                operation,
                &self.node.defaults,
                &*self.node.env.random,
            )
        };
        let (mut records, outcome) = decide(operation);
        if matches!(outcome, Outcome::BrokerRegistered(Ok(_)))
            && image.bucket_prefix().is_some()
            && self.node.data_dir.is_new_copy()
        {
            tracing::warn!(
                "this data directory is a copy, so the cluster only reads its bucket. If the original is gone for good, run 'walser config set remote.storage.read.only=false'"
            );
            records.extend(decide(&Operation::protect_bucket()).0);
        }

        // While the nodes' clocks disagree, this is the latest of them.
        let now_ms = self.node.env.clock.latest_ms();
        // These record when a queue's message TTL changed, and when a topic's offsets became free
        // for other records.
        records.extend(crate::decide::topology::earlier_ttl_records(
            image, &records, now_ms,
        ));
        records.extend(crate::reused_offsets::offset_reuse_records(
            image, &records, now_ms,
        ));
        (records, outcome)
    }

    /// Confirms a decision that has no records to commit, by a linearizable read. Another node may
    /// have been elected since it was made on the metadata version `base_version`.
    ///
    /// Returns `Nothing` if the decision stands, and `Outdated` if it has to be made again.
    async fn confirm_read(&self, base_version: u64) -> Result<Applied, AttemptError> {
        if self.node.is_only_voter() {
            return Ok(Applied::Nothing);
        }
        // openraft does not repeat a lost heartbeat, and by default waits for its endless lease.
        let read_index =
            LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(LEADER_TIMEOUT);
        let result = tokio::select! {
            result = self.node.raft.ensure_linearizable(read_index) => result,
            () = self.wait_for_majority_loss() => {
                return Err(AttemptError::Retriable("no majority answers the leader".to_owned()));
            }
        };
        match result {
            Ok(_) if self.node.published.image().version() == base_version => Ok(Applied::Nothing),
            Ok(_) => Ok(Applied::Outdated),
            Err(RaftError::APIError(error)) => Err(AttemptError::Retriable(error.to_string())),
            Err(RaftError::Fatal(fatal)) => Err(AttemptError::Final(fatal.into())),
        }
    }

    /// Proposes a batch of records to Raft, and waits until it is committed and replayed. The error
    /// is retriable only if the batch certainly never reached the log.
    async fn commit(&self, batch: Batch) -> Result<Applied, AttemptError> {
        let reached_log = batch.proposed.clone();
        let unconfirmed = |reason: &str| {
            AttemptError::Final(QuorumError::Unconfirmed {
                reason: reason.to_owned(),
            })
        };
        let result = tokio::select! {
            result = self.propose(batch) => result,
            () = self.wait_for_majority_loss() => {
                return Err(unconfirmed("the leader lost the majority of the voters meanwhile"));
            }
        };

        match result {
            Ok(response) => Ok(response.data),
            Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_))) => {
                Err(unconfirmed("another leader was elected meanwhile"))
            }
            // An entry that has reached the log may still commit, so it must not be repeated.
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))
                if reached_log.is_set() =>
            {
                Err(unconfirmed("another leader was elected meanwhile"))
            }
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => Err(
                AttemptError::Retriable("this node no longer leads".to_owned()),
            ),
            Err(RaftError::APIError(
                error @ (ClientWriteError::ChangeMembershipError(_)
                | ClientWriteError::PreconditionFailed(_)),
            )) => Err(AttemptError::Final(QuorumError::Storage {
                reason: error.to_string(),
            })),
            Err(RaftError::Fatal(Fatal::Stopped))
                if reached_log.is_set() && !self.node.is_only_voter() =>
            {
                Err(unconfirmed("the leader stopped meanwhile"))
            }
            Err(RaftError::Fatal(fatal)) => Err(AttemptError::Final(fatal.into())),
        }
    }

    /// Hands a batch to openraft, and waits for its result.
    ///
    /// openraft refuses entries until a majority has answered a new leader's first append. This
    /// waits for that, because a refusal would delay the fencing of the old leader.
    async fn propose(
        &self,
        batch: Batch,
    ) -> Result<ClientWriteResponse<Types>, RaftError<Types, ClientWriteError<Types>>> {
        let mut pause = FIRST_ANSWER_POLL_INTERVAL;
        loop {
            match self.node.raft.client_write(batch.clone()).await {
                Err(RaftError::APIError(ClientWriteError::ForwardToLeader(refusal)))
                    if refusal.reason == ForwardReason::LeaseExpired
                        && !self.node.contact.is_lost() =>
                {
                    env::clock::sleep(pause).await;
                    pause = LEADER_POLL_INTERVAL.min(2 * pause);
                }
                result => return result,
            }
        }
    }

    /// Returns when this node has been without a majority for a while.
    async fn wait_for_majority_loss(&self) {
        while !self.node.contact.is_lost_for(MAJORITY_LOSS_TIMEOUT) {
            env::clock::sleep(MAJORITY_LOSS_TIMEOUT / 5).await;
        }
    }
}

//! The controller task: answers submitted operations.
//!
//! On the leader, it turns them into committed records. It decides all waiting operations together and
//! commits them as one entry, so that one sync serves many operations. Decisions are made against the
//! newest replayed image, and no new decision starts while an entry is being committed. If the leader
//! changes in the meantime, every node finds the entry outdated and skips it, and the operations are
//! decided again. On any other node, it forwards them to the leader together ([`super::forward`]).
//!
//! An operation is tried again only if it was certainly not carried out. A leader that loses its majority
//! while an entry is being committed does not know what becomes of it, and says so.
//!
//! An entry is proposed only if the disk has room for it, because openraft cannot take a proposal
//! back. When space is short, operations are decided one by one, so that those that free space are not
//! refused with the others.
//!
//! One decision depends on more than the image: a leader that has started from a copied data directory adds
//! [`Operation::protect_bucket`] to each registration, until it has registered itself.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::error::{ClientWriteError, Fatal, RaftError};
use tokio::sync::mpsc;

use super::contact::LEADER_SILENCE;
use super::error::QuorumError;
use super::node::{Node, Submission};
use super::types::{Applied, Batch};
use crate::decide::decide;
use crate::files::writer::{Job, Writer};
use crate::files::{ahead, entry};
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
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// How long an entry may stay undecided after its leader lost the majority.
const GIVE_UP_AFTER: Duration = Duration::from_millis(500);

/// Why operations were not carried out.
pub(super) enum Failure {
    /// Nothing was changed, and another attempt may succeed.
    NotTaken(String),
    /// The callers get this error.
    Final(QuorumError),
}

impl Controller {
    /// Runs until every sender has been dropped.
    pub(super) async fn run(self, mut queue: mpsc::Receiver<Submission>) {
        while let Some(first) = queue.recv().await {
            let mut waiting = vec![first];
            while waiting.len() < OPERATIONS_PER_ENTRY_MAX {
                match queue.try_recv() {
                    Ok(next) => waiting.push(next),
                    Err(_) => break,
                }
            }
            self.process(waiting).await;
            self.node.snapshot_if_due().await;
        }
    }

    /// Carries out or forwards the `waiting` operations, and retries until each has an outcome or has expired.
    async fn process(&self, mut waiting: Vec<Submission>) {
        while !waiting.is_empty() {
            let tried = match self.leader() {
                Ok(leader) if leader == self.node.id => self.carry_out(&mut waiting).await,
                Ok(leader) => self.node.forward(leader, &mut waiting).await,
                Err(failure) => Err(failure),
            };
            match tried {
                Ok(()) => {}
                Err(Failure::Final(error)) => {
                    for submission in waiting.drain(..) {
                        submission.complete(Err(error.clone()));
                    }
                }
                Err(Failure::NotTaken(reason)) => {
                    self.expire(&mut waiting, &reason);
                    if !waiting.is_empty() {
                        env::clock::sleep(LOOK_EVERY).await;
                    }
                }
            }
        }
    }

    /// The node that can carry out operations.
    fn leader(&self) -> Result<NodeId, Failure> {
        let node = &self.node;
        node.check_running().map_err(Failure::Final)?;
        let leadership = node.leadership();
        let none = |reason: &str| Err(Failure::NotTaken(reason.to_owned()));
        match leadership.leader {
            Some(_) if leadership.leads && node.contact.is_lost() => {
                none("this node leads, but no majority answers it")
            }
            Some(leader) if leadership.leads || !node.contact.leader_lost(LEADER_SILENCE) => {
                Ok(leader)
            }
            Some(leader) => {
                Err(Failure::NotTaken(format!("node {leader}, which led it last, does not answer")))
            }
            None => none("no node was elected"),
        }
    }

    /// Refuses the operations that may not wait for a leader any longer: expired ones, forwarded ones, and all if the node is
    /// stopping.
    fn expire(&self, waiting: &mut Vec<Submission>, reason: &str) {
        let now = self.node.contact.now();
        let is_stopping = self.node.is_stopping.load(Ordering::Acquire);
        let is_over = |submission: &mut Submission| {
            is_stopping || submission.is_forwarded || submission.deadline <= now
        };

        for submission in waiting.extract_if(.., is_over) {
            let error = if is_stopping {
                QuorumError::Stopped
            } else {
                QuorumError::NoLeader { reason: reason.to_owned() }
            };
            submission.complete(Err(error));
        }
    }

    /// Decides and commits the first operations, as many as fit into one entry.
    async fn carry_out(&self, waiting: &mut Vec<Submission>) -> Result<(), Failure> {
        if let Some(upgrade) = self.legacy_upgrade() {
            return self.commit_upgrade(upgrade).await;
        }

        let (mut batch, mut outcomes) = self.decide(waiting);
        let mut has_room = self.has_room(&batch).await;
        if !has_room && outcomes.len() > 1 {
            let first = waiting.get(..1).unwrap_or_default();
            (batch, outcomes) = self.decide(first);
            has_room = self.has_room(&batch).await;
        }

        if !has_room {
            let refused = waiting.drain(..outcomes.len());
            refused.for_each(|refused| refused.complete(Err(QuorumError::Full)));
            return Ok(());
        }

        let applied = if batch.records.is_empty() {
            self.confirm(batch.base).await
        } else {
            self.commit(batch).await
        };

        match applied {
            // The operations are decided again against the newer image.
            Ok(Applied::Outdated) => Ok(()),
            Ok(Applied::Replayed | Applied::Nothing) => {
                let version = self.node.published.image().version();
                for (submission, outcome) in waiting.drain(..outcomes.len()).zip(outcomes) {
                    submission.complete(outcome.map(|outcome| (outcome, version)));
                }
                Ok(())
            }
            Err(Failure::Final(error)) => {
                // Only these operations may have been carried out.
                for submission in waiting.drain(..outcomes.len()) {
                    submission.complete(Err(error.clone()));
                }
                Ok(())
            }
            Err(not_taken) => Err(not_taken),
        }
    }

    /// The entry that raises the metadata of an old release. It comes before any decision.
    fn legacy_upgrade(&self) -> Option<Batch> {
        let image = self.node.published.image();
        if image.cluster_id().is_empty() {
            return None;
        }
        let records = crate::legacy::upgrade(&image, &*self.node.env.random);
        (!records.is_empty()).then(|| Batch::new(image.version(), Arc::new(records)))
    }

    /// Commits the entry of [`Controller::legacy_upgrade`]. It is small, and no node serves without
    /// it, so it may use the space that is reserved for a full disk.
    async fn commit_upgrade(&self, upgrade: Batch) -> Result<(), Failure> {
        match self.commit(upgrade).await {
            Ok(_) => Ok(()),
            // None of the waiting operations was part of the entry.
            Err(Failure::Final(QuorumError::Unconfirmed { reason })) => {
                Err(Failure::NotTaken(reason))
            }
            Err(failure) => Err(failure),
        }
    }

    /// Whether the disk has room for an entry with these records. Entries that every start of a node that
    /// is alone writes are accepted without (see [`crate::files::writer`]).
    async fn has_room(&self, batch: &Batch) -> bool {
        let is_alone = self.node.alone.load(Ordering::Acquire);
        let is_renewed = batch.records.iter().all(MetadataRecord::is_renewed);
        if batch.records.is_empty() || (is_alone && is_renewed) {
            return true;
        }

        // Other nodes must be able to take over from a lost one on a full disk too.
        let frees_space = is_renewed || batch.records.iter().any(MetadataRecord::may_free_space);
        let len = u64::try_from(entry::records_len(&batch.records)).unwrap_or(u64::MAX);
        let ahead = &self.writer.ahead;
        if !ahead.has_room(len, frees_space) {
            let bytes = ahead::needed(len, frees_space);
            // If the log has failed, the write that follows reports it.
            let set_aside = self.writer.run(|done| Job::SetAside { bytes, done }).await;
            return set_aside.is_err() || ahead.has_room(len, frees_space);
        }
        true
    }

    /// Decides as many of the first operations as fit into one entry, and at least one.
    fn decide(&self, waiting: &[Submission]) -> (Batch, Vec<Result<Outcome, QuorumError>>) {
        let newest = self.node.published.image();
        let mut image = (*newest).clone();
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut outcomes = Vec::with_capacity(waiting.len());
        for submission in waiting {
            // Another node stops waiting for a forwarded operation when its caller's time is up.
            let is_abandoned = submission.is_forwarded && submission.reply.is_closed();
            let checked = submission.validity.check(|node| image.node_epoch(node));
            if let Some(rejection) =
                checked.err().or(is_abandoned.then_some(link::Rejection::Expired))
            {
                outcomes.push(Err(QuorumError::Rejected(rejection)));
                continue;
            }

            let (more, outcome) = self.decide_one(&image, &submission.operation);
            if let Some(level) = image.missing_level(&more) {
                outcomes.push(Err(QuorumError::NotUpgraded { level }));
                continue;
            }

            let added = entry::records_len(&more);
            if added > ENTRY_BYTES_MAX {
                let error = QuorumError::TooLarge { bytes: added, bytes_max: ENTRY_BYTES_MAX };
                outcomes.push(Err(error));
                continue;
            }

            bytes += added;
            if bytes > ENTRY_BYTES_MAX || records.len() > RECORDS_PER_ENTRY_SOFT_MAX {
                // This operation is decided again for the next entry. The first operation never
                // gets here.
                break;
            }

            outcomes.push(Ok(outcome));
            if !more.is_empty() {
                // All records end up in one entry, so the version stays the same.
                image = image.apply(&more).0.at(newest.version(), newest.controller());
                records.extend(more);
            }
        }
        (Batch::new(newest.version(), Arc::new(records)), outcomes)
    }

    /// Decides one operation. A leader that runs from a copied directory also makes the bucket read-only with the first
    /// registration. So no node of a copied cluster ever serves without that setting, whichever leads later.
    fn decide_one(&self, image: &Image, operation: &Operation) -> (Vec<MetadataRecord>, Outcome) {
        let decide =
            |it: &Operation| decide(image, it, &self.node.defaults, &*self.node.env.random);
        let (mut records, outcome) = decide(operation);
        if matches!(outcome, Outcome::BrokerRegistered(Ok(_)))
            && image.bucket_folder().is_some()
            && self.node.folder.is_new_copy()
        {
            tracing::warn!(
                "this data directory is a copy, so the cluster only reads its bucket. If the original is gone for good, run 'walser config set remote.storage.read.only=false'"
            );
            records.extend(decide(&Operation::protect_bucket()).0);
        }

        let now_ms = self.node.env.clock.latest_ms();
        records.extend(crate::decide::topology::keep_ttls(image, &records, now_ms));
        records.extend(crate::reused_offsets::records_after(image, &records, now_ms));
        (records, outcome)
    }

    /// Makes sure that an answer from the image of version `base` is not out of date: another node may
    /// have been elected since.
    async fn confirm(&self, base: u64) -> Result<Applied, Failure> {
        if self.node.is_only_voter() {
            return Ok(Applied::Nothing);
        }
        let confirmed = tokio::select! {
            confirmed = self.node.raft.ensure_linearizable() => confirmed,
            () = self.majority_lost() => {
                return Err(Failure::NotTaken("no majority answers the leader".to_owned()));
            }
        };
        match confirmed {
            Ok(_) if self.node.published.image().version() == base => Ok(Applied::Nothing),
            Ok(_) => Ok(Applied::Outdated),
            Err(RaftError::APIError(error)) => Err(Failure::NotTaken(error.to_string())),
            Err(RaftError::Fatal(fatal)) => Err(Failure::Final(fatal.into())),
        }
    }

    /// Proposes a batch, and waits until it is committed and replayed. Fails with [`Failure::NotTaken`] only if the batch
    /// certainly never reached the log.
    async fn commit(&self, batch: Batch) -> Result<Applied, Failure> {
        let proposed = batch.proposed.clone();
        let unconfirmed =
            |reason: &str| Failure::Final(QuorumError::Unconfirmed { reason: reason.to_owned() });
        let written = tokio::select! {
            written = self.node.raft.client_write(batch) => written,
            () = self.majority_lost() => {
                return Err(unconfirmed("the leader lost the majority of the voters meanwhile"));
            }
        };

        match written {
            Ok(response) => Ok(response.data),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) if proposed.is_set() => {
                Err(unconfirmed("another leader was elected meanwhile"))
            }
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
                Err(Failure::NotTaken("this node no longer leads".to_owned()))
            }
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
                Err(Failure::Final(QuorumError::Storage { reason: error.to_string() }))
            }
            Err(RaftError::Fatal(Fatal::Stopped))
                if proposed.is_set() && !self.node.is_only_voter() =>
            {
                Err(unconfirmed("the leader stopped meanwhile"))
            }
            Err(RaftError::Fatal(fatal)) => Err(Failure::Final(fatal.into())),
        }
    }

    /// Returns when this node has been without a majority for a while.
    async fn majority_lost(&self) {
        while !self.node.contact.is_lost_for(GIVE_UP_AFTER) {
            env::clock::sleep(GIVE_UP_AFTER / 5).await;
        }
    }
}

//! What a node does between opening its files and being ready: lead, listen, join, or return.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::error::QuorumError;
use super::seek::LISTEN_FOR;
use super::types::{Batch, Voter};
use super::{Quorum, StartMode, addresses, join};
use crate::files::incarnation::Trust;
use crate::ids::base64url;
use crate::level::Level;
use crate::operation::Operation;

/// The time a node may take to lead its own quorum, or to get the first entries of a cluster that it joins.
pub(super) const START_WAIT: Duration = Duration::from_secs(60);

/// How long a starting node waits for the leader to find out which other nodes run.
const SETTLE_WITHIN: Duration = Duration::from_secs(3);

/// How often a starting node looks whether it is up to date.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// How often a starting node looks whether it is up to date, once it has waited for [`SETTLE_WITHIN`].
const LOOK_LATER_EVERY: Duration = Duration::from_millis(50);

impl Quorum {
    /// Starts the node as its [`StartMode`] says, and waits until it is ready. Shuts the quorum down if that fails.
    pub(super) async fn get_ready(&self) -> Result<(), QuorumError> {
        let begin = async {
            match self.inner.start_mode {
                StartMode::Lead { is_new, led_before } => self.lead(is_new, led_before).await,
                StartMode::Listen => self.listen().await,
                StartMode::Join => self.join().await,
                StartMode::Return => self.up_to_date().await,
            }
        };

        let ready = tokio::select! {
            ready = begin => ready,
            halted = self.halted() => Err(halted),
        };
        if ready.is_err() {
            // Release the files, so that the caller can try again.
            self.shutdown().await;
        }
        ready
    }

    /// Becomes leader of a quorum that needs nobody else, and waits until the log has been replayed.
    async fn lead(&self, is_new: bool, led_before: bool) -> Result<(), QuorumError> {
        let raft = &self.inner.raft;
        let node = self.inner.node.id;
        let failed = |error: String| QuorumError::Open { reason: error };
        self.inner.node.folder.accept_copy();
        self.inner.node.folder.serve();
        self.inner.node.contact.needs_nobody();
        self.inner.node.clock.stand_alone();

        if raft
            .with_raft_state(|state| state.membership_state.effective().voter_ids().count())
            .await?
            == 0
        {
            let address = self.inner.node.peers.own_address();
            let voter =
                if address.is_empty() { Voter::default() } else { addresses::voter(address) };
            raft.initialize(BTreeMap::from([(node, voter)]))
                .await
                .map_err(|error| failed(error.to_string()))?;
        } else if !led_before {
            raft.trigger().elect().await?;
        }

        raft.wait(Some(START_WAIT))
            .metrics(|now| now.current_leader == Some(node), "this node leads")
            .await
            .map_err(|error| failed(error.to_string()))?;
        if !is_new {
            // Committing an entry in this term also commits and replays everything before it.
            let nothing = Batch::new(u64::MAX, Arc::default());
            raft.client_write(nothing).await.map_err(|error| failed(error.to_string()))?;
        }
        self.bootstrap().await
    }

    /// Waits [`LISTEN_FOR`] for a node to show that this copy of a lone node's directory is old. Leads if none does, and
    /// otherwise catches up with the cluster.
    async fn listen(&self) -> Result<(), QuorumError> {
        let node = &self.inner.node;
        let until = env::clock::Deadline::after(LISTEN_FOR);
        while node.folder.trust() == Trust::Copied && !until.has_passed() {
            env::clock::sleep(LOOK_LATER_EVERY).await;
        }

        if node.folder.trust() != Trust::Lost {
            let is_new = false;
            let led_before = false;
            return self.lead(is_new, led_before).await;
        }

        node.alone.store(false, Ordering::Release);
        node.has_company.notify_one();
        self.up_to_date().await
    }

    /// Writes the cluster id if the cluster has none. Otherwise raises the version of this cluster of one.
    async fn bootstrap(&self) -> Result<(), QuorumError> {
        if self.image().cluster_id().is_empty() {
            let random = &self.inner.node.env.random;
            let drawn = || base64url(uuid::Builder::from_random_bytes(random.id()).into_uuid());
            let cluster_id = self.inner.config.cluster_id.clone().unwrap_or_else(drawn);
            let features = self.inner.config.features.clone();
            self.submit(Operation::Bootstrap { cluster_id, features }).await?;
        } else if self.image().level() < Level::NEWEST {
            match self.submit(Operation::Upgrade(Level::NEWEST)).await {
                // A later start has room for it.
                Ok(_) | Err(QuorumError::Full) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Waits until a joining node is up to date. Fails if the leader has sent no entry at all within [`START_WAIT`].
    async fn join(&self) -> Result<(), QuorumError> {
        if let Some(ready) = env::clock::timeout(START_WAIT, self.up_to_date()).await {
            return ready;
        }
        if self.inner.node.last_entry().is_some() {
            return self.up_to_date().await;
        }

        let members = self.inner.config.join.join(", ");
        Err(QuorumError::Join {
            reason: format!(
                "the leader has not sent the cluster metadata within {} s. Check that this node reaches {members}, and \
                 that they reach it at {}",
                START_WAIT.as_secs(),
                self.inner.node.peers.own_address()
            ),
        })
    }

    /// Waits until this node has what the leader has, and the leader knows who else runs.
    async fn up_to_date(&self) -> Result<(), QuorumError> {
        let node = &self.inner.node;
        let begun = node.contact.now();
        let mut arrived = None;
        loop {
            node.check_running()?;
            let now = node.contact.now();
            if self.image().level() >= Level::OLDEST && join::is_up_to_date(node) {
                // The others wait for a node that has lost its data to say so.
                let is_late = now >= *arrived.get_or_insert(now) + SETTLE_WITHIN;
                if is_late || node.folder.trust() == Trust::Lost || join::is_settled(node) {
                    return Ok(());
                }
            }

            env::clock::sleep(if now < begun + SETTLE_WITHIN {
                LOOK_EVERY
            } else {
                LOOK_LATER_EVERY
            })
            .await;
        }
    }
}

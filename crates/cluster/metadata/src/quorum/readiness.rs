//! What a node does between opening its files and being ready: lead, listen, join, or return.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ReadPolicy;

use super::discovery::LISTEN_DURATION;
use super::error::QuorumError;
use super::types::Voter;
use super::{Quorum, StartMode, addresses, join};
use crate::files::incarnation::DirectoryTrust;
use crate::ids::base64url;
use crate::level::Level;
use crate::operation::Operation;

/// The time a node may take to lead its own quorum, or to get the first entries of a cluster that
/// it joins.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a starting node waits for the leader to find out which other nodes run.
const PEER_DISCOVERY_TIMEOUT: Duration = Duration::from_secs(3);

/// How often a starting node looks whether it is up to date.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How often a starting node looks whether it is up to date, once it has waited for
/// [`PEER_DISCOVERY_TIMEOUT`].
const SLOW_POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Quorum {
    /// Starts the node as its [`StartMode`] says, and waits until it is ready. Shuts the quorum
    /// down if that fails.
    pub(super) async fn become_ready(&self) -> Result<(), QuorumError> {
        let startup = async {
            match self.inner.start_mode {
                StartMode::Lead { .. } => self.lead_alone().await,
                StartMode::Listen => self.listen_for_members().await,
                StartMode::Join => self.join().await,
                StartMode::Rejoin => self.wait_until_caught_up().await,
            }
        };

        let ready = tokio::select! {
            ready = startup => ready,
            error = self.halted() => Err(error),
        };
        if ready.is_err() {
            // Release the files, so that the caller can try again.
            self.shutdown().await;
        }
        ready
    }

    /// Becomes leader of a single-node quorum, initializing Raft if needed, and waits until the log
    /// has been replayed.
    async fn lead_alone(&self) -> Result<(), QuorumError> {
        let raft = &self.inner.raft;
        let node = self.inner.node.id;
        let open_error = |error: String| QuorumError::Open { reason: error };
        // No other node exists that could show the directory to be an old copy, fence this node, or
        // correct its clock.
        self.inner.node.data_dir.accept_copy();
        self.inner.node.data_dir.start_serving();
        self.inner.node.contact.never_expire();
        self.inner.node.clock.reset_to_local();

        if raft
            .with_raft_state(|state| state.membership_state.effective().voter_ids().count())
            .await?
            == 0
        {
            let address = self.inner.node.peers.local_address();
            let voter = if address.is_empty() {
                Voter::default()
            } else {
                addresses::parse_voter(address)
            };
            raft.initialize(BTreeMap::from([(node, voter)]))
                .await
                .map_err(|error| open_error(error.to_string()))?;
        } else {
            raft.trigger().elect(/* pre-vote */ false).await?;
        }

        raft.wait(Some(START_TIMEOUT))
            .metrics(
                |metrics| metrics.current_leader == Some(node),
                "this node leads",
            )
            .await
            .map_err(|error| open_error(error.to_string()))?;
        // This waits for the first entry of the new term, and so for everything before it.
        raft.ensure_linearizable(ReadPolicy::ReadIndex)
            .await
            .map_err(|error| open_error(error.to_string()))?;
        self.bootstrap().await
    }

    /// Starts a node whose data directory is a copy of a single-node cluster. Waits briefly for a
    /// node that joined after the copy was made. Leads alone if none calls, and otherwise catches
    /// up with the cluster.
    async fn listen_for_members(&self) -> Result<(), QuorumError> {
        let node = &self.inner.node;
        let deadline = env::clock::Deadline::after(LISTEN_DURATION);
        while node.data_dir.trust() == DirectoryTrust::Copied && !deadline.has_passed() {
            env::clock::sleep(SLOW_POLL_INTERVAL).await;
        }

        // The directory counts as `Lost` once a caller has shown it to be an old copy.
        if node.data_dir.trust() != DirectoryTrust::Lost {
            return self.lead_alone().await;
        }

        node.is_alone.store(false, Ordering::Release);
        node.found_members.notify_one();
        self.wait_until_caught_up().await
    }

    /// Writes the cluster id if the cluster has none. Otherwise raises the metadata version level
    /// of this single-node cluster.
    async fn bootstrap(&self) -> Result<(), QuorumError> {
        if self.image().cluster_id().is_empty() {
            let random = &self.inner.node.env.random;
            let random_id = || base64url(uuid::Builder::from_random_bytes(random.id()).into_uuid());
            let cluster_id = self
                .inner
                .config
                .cluster_id
                .clone()
                .unwrap_or_else(random_id);
            let features = self.inner.config.features.clone();
            self.submit(Operation::Bootstrap {
                cluster_id,
                features,
            })
            .await?;
        } else if self.image().level() < Level::NEWEST {
            match self.submit(Operation::Upgrade(Level::NEWEST)).await {
                // On a full disk, a later start does the upgrade.
                Ok(_) | Err(QuorumError::Full) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Waits until a joining node is up to date. Fails if the leader has sent no entry at all
    /// within [`START_TIMEOUT`].
    async fn join(&self) -> Result<(), QuorumError> {
        if let Some(ready) = env::clock::timeout(START_TIMEOUT, self.wait_until_caught_up()).await {
            return ready;
        }
        // Some entries have arrived, so the join is only slow.
        if self.inner.node.last_log_id().is_some() {
            return self.wait_until_caught_up().await;
        }

        let members = self.inner.config.join.join(", ");
        Err(QuorumError::Join {
            reason: format!(
                "the leader has not sent the cluster metadata within {} s. Check that this node reaches {members}, and \
                 that they reach it at {}",
                START_TIMEOUT.as_secs(),
                self.inner.node.peers.local_address()
            ),
        })
    }

    /// Waits until this node has the leader's metadata. Then waits a few seconds at most until the
    /// leader knows which other brokers run.
    async fn wait_until_caught_up(&self) -> Result<(), QuorumError> {
        let node = &self.inner.node;
        let started_at = node.contact.now();
        let mut caught_up_at = None;
        loop {
            node.check_running()?;
            let now = node.contact.now();
            if self.image().level() >= Level::OLDEST && join::is_up_to_date(node) {
                // A node that has lost its data does not wait, because the others wait for it to
                // report the loss.
                let has_timed_out =
                    now >= *caught_up_at.get_or_insert(now) + PEER_DISCOVERY_TIMEOUT;
                if has_timed_out
                    || node.data_dir.trust() == DirectoryTrust::Lost
                    || join::has_leader_heard_all_brokers(node)
                {
                    return Ok(());
                }
            }

            env::clock::sleep(if now < started_at + PEER_DISCOVERY_TIMEOUT {
                FAST_POLL_INTERVAL
            } else {
                SLOW_POLL_INTERVAL
            })
            .await;
        }
    }
}

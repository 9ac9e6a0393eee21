//! What every part of a node needs: its id, its settings, and the metadata with the methods that
//! change it.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use config::{BrokerConfig, GroupSettings, GroupSettingsTable};
use env::Env;
use env::clock::Deadline;
use metadata::{Endpoint, Feature, Image, NodeId, Operation, Outcome, Quorum, QuorumStatus};
use records::ProducerId;
use tokio::sync::watch;

use crate::error::QuorumUnavailable;
use crate::producer_ids::ProducerIds;

/// How long an operation waits for this node to apply the metadata change that it made.
const APPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// The time that the other nodes get to apply a topic's deny ACLs to a topic with copies of its
/// messages, before the first copy is written.
const ACL_PROPAGATION_DELAY: Duration = Duration::from_secs(1);

/// This node as a member of its cluster.
#[derive(Debug)]
pub struct Node {
    /// Its id.
    pub id: NodeId,
    /// Its clock, disk, network and random numbers.
    pub env: Env,
    /// The metadata.
    pub quorum: Quorum,
    /// The configuration of this process without changes made at run time.
    pub config_at_start: BrokerConfig,
    /// The settings of each group.
    pub group_settings: Arc<GroupSettingsTable>,
    /// The version of the metadata that this node has applied.
    pub applied_version: watch::Sender<u64>,
    pub(crate) config: ArcSwap<BrokerConfig>,
    producer_ids: ProducerIds,
    /// Until this deadline, other nodes may not know the newest pair of a source topic and a topic
    /// with its copies.
    acl_propagation_deadline: parking_lot::Mutex<Option<Deadline>>,
}

impl Node {
    /// Creates the node's shared state. Its configuration is `config_at_start` with the dynamic
    /// settings that the stored metadata has. No metadata counts as applied yet.
    #[must_use]
    pub fn new(env: Env, quorum: Quorum, config_at_start: BrokerConfig) -> Node {
        // The errors are dropped here, because applying the metadata reports them.
        let config = config_at_start.with_cluster_configs(&quorum.image()).0;
        let applied_version = watch::channel(0).0;
        // After a loss of contact, the node counts as cut off until it has applied what it has
        // missed.
        quorum.track_applied_version(applied_version.subscribe());
        Node {
            id: NodeId(config.node_id),
            env,
            quorum,
            group_settings: Arc::new(GroupSettingsTable::new(&config)),
            applied_version,
            config: ArcSwap::from_pointee(config),
            config_at_start,
            producer_ids: ProducerIds::default(),
            acl_propagation_deadline: parking_lot::Mutex::default(),
        }
    }

    /// The current settings.
    #[must_use]
    pub fn config(&self) -> Arc<BrokerConfig> {
        self.config.load_full()
    }

    /// The newest cluster metadata.
    #[must_use]
    pub fn image(&self) -> Arc<Image> {
        self.quorum.image()
    }

    /// The link to all nodes, including this one.
    #[must_use]
    pub fn link(&self) -> &Arc<link::Link> {
        self.quorum.link()
    }

    /// Whether the metadata quorum cannot be reached, so that another node may lead the partitions
    /// of this one by now.
    #[must_use]
    pub fn is_cut_off_from_quorum(&self) -> bool {
        self.quorum.has_lost_contact()
    }

    /// Whether the node has been cut off from the quorum for so long that clients should look for
    /// another node.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        self.quorum.is_isolated()
    }

    /// The members of the metadata quorum, as this node knows them.
    #[must_use]
    pub fn quorum_status(&self) -> QuorumStatus {
        self.quorum.status()
    }

    /// Whether other nodes may have taken over partitions that this one still believes to lead.
    #[must_use]
    pub fn may_have_lost_leadership(&self) -> bool {
        let is_behind = || *self.applied_version.borrow() < self.image().version();
        !self.quorum.is_alone() && (self.is_cut_off_from_quorum() || is_behind())
    }

    /// Whether this node may apply retention to a partition now. It has to be the leader,
    /// `log.retention.hold` has to be off, and no restore may be writing to the partition.
    pub fn may_apply_retention(&self, partition: &replication::Partition) -> bool {
        let is_on_hold = self.config.load().remote.holds_retention || self.is_restoring(partition);
        self.may_delete_segments(partition) && !is_on_hold
    }

    fn is_restoring(&self, partition: &replication::Partition) -> bool {
        partition.is_mirror() && self.image().is_restoring(partition.id().topic_id)
    }

    /// Whether this node may now delete local segments that tiered storage has.
    /// `log.retention.hold` does not apply to those.
    pub(crate) fn may_delete_segments(&self, partition: &replication::Partition) -> bool {
        // A node that is cut off from the quorum may have been replaced, and may have old settings.
        // A node whose clock is unconfirmed waits for another node to confirm the time, unless its
        // disk is full.
        let may_trust_clock =
            !self.quorum.is_clock_unverified() || partition.storage().dir.is_full();
        partition.is_leader() && !self.is_cut_off_from_quorum() && may_trust_clock
    }

    /// The level of a feature in this cluster.
    #[must_use]
    pub fn feature_level(&self, feature: Feature) -> i16 {
        feature.level(&self.image())
    }

    /// The settings in force for a group, or for one of its keyed queues.
    #[must_use]
    pub fn group_settings(&self, group: &str) -> Arc<GroupSettings> {
        self.group_settings
            .for_group(coordinators::queue::keyed::group_of(group))
    }

    /// Where a node listens for other nodes.
    #[must_use]
    pub fn address_of(&self, node: NodeId) -> Option<String> {
        let image = self.image();
        let endpoints = &image.broker(node)?.endpoints;
        let inter_broker_endpoint = endpoints
            .iter()
            .find(|endpoint| endpoint.name == self.config_at_start.node_listener);
        inter_broker_endpoint
            .or(endpoints.first())
            .map(endpoint_address)
    }

    /// Allocates a producer id that was never used before.
    pub async fn next_producer_id(&self) -> Result<ProducerId, QuorumUnavailable> {
        self.producer_ids.allocate(&self.quorum, self.id).await
    }

    /// Acquires or renews the cluster-wide lease `name` for `holder`, for `duration`. Releases it
    /// if that is `None`. Returns false if another holder has it.
    pub async fn update_lease(
        &self,
        name: &str,
        holder: u64,
        duration: Option<std::time::Duration>,
    ) -> Result<bool, QuorumUnavailable> {
        let now_ms = self.env.clock.wall_ms();
        let duration_ms =
            duration.map(|duration| i64::try_from(duration.as_millis()).unwrap_or(i64::MAX));
        let until_ms = duration_ms.map(|duration_ms| now_ms.saturating_add(duration_ms));
        let lease = Operation::Lease {
            name: name.to_owned(),
            holder,
            now_ms,
            until_ms,
        };
        Ok(self.submit_update(lease).await?.is_ok())
    }

    /// Waits until all live nodes have the metadata that this one has.
    pub async fn wait_for_metadata_on_all_nodes(&self) {
        self.broadcast_to_live_nodes(&AwaitMetadata(self.image().version()))
            .await;
    }

    /// Sends a request to all live nodes, and waits for their responses. Failures are ignored: a
    /// node that is too slow is about to be fenced.
    pub async fn broadcast_to_live_nodes<R: link::Request>(&self, request: &R) {
        let image = self.image();
        let live_nodes = image.brokers().filter(|node| !node.fenced);
        let calls = live_nodes.map(|node| {
            self.link()
                .call(node.id, request, crate::limits::SPREAD_WAIT)
        });
        futures_util::future::join_all(Vec::from_iter(calls)).await;
    }

    /// Submits a metadata change to the controller, and waits until this node has applied it. A dry
    /// run changes nothing, so it does not wait. Also fails if the credentials of the requesting
    /// user have ended meanwhile.
    #[env::boxed]
    pub async fn submit(&self, operation: Operation) -> Result<Outcome, QuorumUnavailable> {
        let is_dry_run = operation.is_dry_run();
        let outcome = self
            .quorum
            .submit(operation)
            .await
            .map_err(|error| QuorumUnavailable(error.to_string()))?;
        if outcome == Outcome::LoginEnded {
            return Err(QuorumUnavailable(
                "the login of this request has ended".into(),
            ));
        }
        if !is_dry_run {
            self.wait_until_applied().await;
        }
        Ok(outcome)
    }

    /// Makes the ACLs that deny reading the topic `source` apply to the topic `target` too, by
    /// recording the pair in the metadata. The broker calls this before it copies a message between
    /// them, such as a dead letter. If there are such ACLs, it waits until the other nodes have had
    /// time to learn of the pair.
    #[env::boxed]
    pub async fn protect_copies(
        &self,
        source: &str,
        target: &str,
    ) -> Result<(), QuorumUnavailable> {
        let image = self.image();
        let has_acls = self.config_at_start.security.enforces_acls || image.policy().is_secured();
        if !has_acls {
            return Ok(());
        }

        let acls = image.policy().acls();
        let is_new_pair = !acls.copy_sources().contains(source, target);
        if is_new_pair {
            *self.acl_propagation_deadline.lock() = Some(Deadline::after(ACL_PROPAGATION_DELAY));
            let change = access::PolicyChange::AddCopy {
                source: source.to_owned(),
                target: target.to_owned(),
            };
            self.submit(Operation::ChangePolicy(vec![change])).await?;
        }

        let is_propagating = is_new_pair
            || self
                .acl_propagation_deadline
                .lock()
                .is_some_and(|deadline| !deadline.has_passed());
        let has_deny_acl = |topic: &str| {
            acls.covering(access::Resource::topic(topic))
                .any(|acl| !acl.allows)
        };
        let is_source_denied = || {
            has_deny_acl(source)
                || acls
                    .copy_sources()
                    .sources_of(source)
                    .into_iter()
                    .any(has_deny_acl)
        };
        if is_propagating && !self.quorum.is_alone() && is_source_denied() {
            env::clock::sleep(ACL_PROPAGATION_DELAY).await;
        }
        Ok(())
    }

    /// Registers the request/reply service with this subject pattern in the metadata, or deletes
    /// its registration if `mode` is `None`. The inner error is the controller's rejection.
    pub async fn declare_service(
        &self,
        pattern: &str,
        mode: Option<metadata::Mode>,
        submit_mode: &SubmitMode,
    ) -> Result<Result<(), metadata::ControllerError>, QuorumUnavailable> {
        self.submit_update(submit_mode.wrap(Operation::DeclareService(pattern.to_owned(), mode)))
            .await
    }

    /// Changes an application or a template of the notification service in the metadata. The inner
    /// error is the controller's rejection.
    pub async fn change_notification_catalog(
        &self,
        request: metadata::CatalogRequest,
        mode: &SubmitMode,
    ) -> Result<Result<(), metadata::ControllerError>, QuorumUnavailable> {
        self.submit_update(mode.wrap(Operation::ChangeCatalog(Box::new(request))))
            .await
    }

    /// Submits a metadata change that returns no value, and waits until this node has applied it.
    /// The outer error says that the quorum is unavailable, and the inner one that the controller
    /// has rejected the change.
    pub async fn submit_update(
        &self,
        operation: Operation,
    ) -> Result<Result<(), metadata::ControllerError>, QuorumUnavailable> {
        match self.submit(operation).await? {
            Outcome::Noted(outcome) => Ok(outcome),
            other => Err(QuorumUnavailable(format!("answered {other:?}"))),
        }
    }

    /// Waits until this node's partitions and settings reflect the newest metadata that it has
    /// received. Gives up with a warning after `APPLY_TIMEOUT`.
    #[env::boxed]
    pub async fn wait_until_applied(&self) {
        let version = self.quorum.image().version();
        let mut applied = self.applied_version.subscribe();
        let caught_up = applied.wait_for(|applied| *applied >= version);
        if env::clock::timeout(APPLY_TIMEOUT, caught_up)
            .await
            .is_none()
        {
            tracing::warn!(version, "still applying a metadata change");
        }
    }
}

/// Formats an endpoint as `host:port`, with brackets around an IPv6 address.
#[must_use]
pub fn endpoint_address(endpoint: &Endpoint) -> String {
    if endpoint.host.contains(':') {
        format!("[{}]:{}", endpoint.host, endpoint.port)
    } else {
        format!("{}:{}", endpoint.host, endpoint.port)
    }
}

/// What a caller wants of an operation on the metadata.
#[derive(Clone, Debug)]
pub enum SubmitMode {
    /// Only to learn whether it would succeed.
    ValidateOnly,
    /// To carry it out for the broker itself.
    Apply,
    /// To carry it out for a user, unless its credentials have ended when the controller decides.
    ApplyAs(access::Login),
}

impl SubmitMode {
    /// The mode that carries out an operation for the user with `login`, or without one for the
    /// broker itself.
    #[must_use]
    pub fn apply_for(login: Option<&access::Login>) -> SubmitMode {
        login
            .cloned()
            .map_or(SubmitMode::Apply, SubmitMode::ApplyAs)
    }

    /// Wraps an operation so that the controller handles it in this mode.
    #[must_use]
    pub fn wrap(&self, operation: Operation) -> Operation {
        match self {
            SubmitMode::ApplyAs(login) => Operation::AsUser(login.clone(), Box::new(operation)),
            SubmitMode::ValidateOnly => Operation::DryRun(Box::new(operation)),
            SubmitMode::Apply => operation,
        }
    }
}

/// A request whose response comes once the node has applied this version of the metadata.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct AwaitMetadata(pub u64);

link::request!(AwaitMetadata, "node.await_metadata", Read, Data => ());

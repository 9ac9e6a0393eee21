//! What every part of a node needs: its id, its settings, and the metadata with the methods that change it.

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
const APPLY_WAIT: Duration = Duration::from_secs(30);

/// The time that the other nodes get to apply a topic's deny ACLs to a topic with copies of its messages, before the first copy is
/// written.
const DENIAL_SPREADS_WITHIN: Duration = Duration::from_secs(1);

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
    pub applied: watch::Sender<u64>,
    pub(crate) config: ArcSwap<BrokerConfig>,
    producer_ids: ProducerIds,
    /// Until this deadline, other nodes may not know the newest pair of a source topic and a topic with its copies.
    spreading_until: parking_lot::Mutex<Option<Deadline>>,
}

impl Node {
    /// A node that has applied no metadata yet.
    #[must_use]
    pub fn new(env: Env, quorum: Quorum, config_at_start: BrokerConfig) -> Node {
        // The applier reports settings that cannot be used.
        let config = config_at_start.in_cluster(&quorum.image()).0;
        let applied = watch::channel(0).0;
        quorum.wait_for_roles(applied.subscribe());
        Node {
            id: NodeId(config.node_id),
            env,
            quorum,
            group_settings: Arc::new(GroupSettingsTable::new(&config)),
            applied,
            config: ArcSwap::from_pointee(config),
            config_at_start,
            producer_ids: ProducerIds::default(),
            spreading_until: parking_lot::Mutex::default(),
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

    /// Whether the metadata quorum cannot be reached, so that another node may lead the partitions of this
    /// one by now.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        self.quorum.is_cut_off()
    }

    /// Whether the node has been cut off from the quorum for so long that clients should look for another node.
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
    pub fn may_be_deposed(&self) -> bool {
        let is_behind = || *self.applied.borrow() < self.image().version();
        !self.quorum.is_alone() && (self.is_cut_off() || is_behind())
    }

    /// Whether this node decides now what retention deletes of a partition.
    pub fn may_apply_retention(&self, partition: &replication::Partition) -> bool {
        let is_held = self.config.load().remote.holds_retention || self.is_restoring(partition);
        self.may_delete_segments(partition) && !is_held
    }

    fn is_restoring(&self, partition: &replication::Partition) -> bool {
        partition.is_mirror() && self.image().is_restoring(partition.id().topic_id)
    }

    /// Whether this node may now delete local segments that the bucket has. `log.retention.hold` does not apply to those.
    pub(crate) fn may_delete_segments(&self, partition: &replication::Partition) -> bool {
        // A node that is cut off may have been replaced, and may have old settings. A node that doubts its clock waits for another node
        // to confirm the time, unless its disk is full.
        let knows_time = !self.quorum.doubts_time() || partition.storage().dir.is_full();
        partition.is_leader() && !self.is_cut_off() && knows_time
    }

    /// The level of a feature in this cluster.
    #[must_use]
    pub fn feature(&self, feature: Feature) -> i16 {
        feature.level(&self.image())
    }

    /// The settings in force for a group, or for one of its keyed queues.
    #[must_use]
    pub fn group_settings(&self, group: &str) -> Arc<GroupSettings> {
        self.group_settings.of(coordinators::queue::keyed::group_of(group))
    }

    /// Where a node listens for other nodes.
    #[must_use]
    pub fn address_of(&self, node: NodeId) -> Option<String> {
        let image = self.image();
        let endpoints = &image.broker(node)?.endpoints;
        let named = endpoints.iter().find(|it| it.name == self.config_at_start.node_listener);
        named.or(endpoints.first()).map(address)
    }

    /// Allocates a producer id that was never used before.
    pub async fn next_producer_id(&self) -> Result<ProducerId, QuorumUnavailable> {
        self.producer_ids.next(&self.quorum, self.id).await
    }

    /// Takes or renews the lease `name` for some `time`, or ends it. Returns false if another holder has it.
    pub async fn lease(
        &self,
        name: &str,
        holder: u64,
        time: Option<std::time::Duration>,
    ) -> Result<bool, QuorumUnavailable> {
        let now_ms = self.env.clock.wall_ms();
        let ms = time.map(|time| i64::try_from(time.as_millis()).unwrap_or(i64::MAX));
        let until_ms = ms.map(|ms| now_ms.saturating_add(ms));
        let lease = Operation::Lease { name: name.to_owned(), holder, now_ms, until_ms };
        Ok(self.note(lease).await?.is_ok())
    }

    /// Waits until all live nodes have the metadata that this one has.
    pub async fn spread_metadata(&self) {
        self.tell_live_nodes(&AwaitMetadata(self.image().version())).await;
    }

    /// Sends a request to all live nodes, and waits for their answers. A node that is too slow is about to be fenced.
    pub async fn tell_live_nodes<R: link::Request>(&self, request: &R) {
        let image = self.image();
        let live = image.brokers().filter(|node| !node.fenced);
        let calls = live.map(|node| self.link().call(node.id, request, crate::limits::SPREAD_WAIT));
        futures_util::future::join_all(Vec::from_iter(calls)).await;
    }

    /// Submits a metadata change and waits until this node has applied it.
    #[env::boxed]
    pub async fn submit(&self, operation: Operation) -> Result<Outcome, QuorumUnavailable> {
        let is_question = operation.is_validation();
        let outcome = self
            .quorum
            .submit(operation)
            .await
            .map_err(|error| QuorumUnavailable(error.to_string()))?;
        if outcome == Outcome::LoginEnded {
            return Err(QuorumUnavailable("the login of this request has ended".into()));
        }
        if !is_question {
            self.catch_up().await;
        }
        Ok(outcome)
    }

    /// Makes the ACLs that deny reading the topic `source` apply to the topic `target` too. The broker calls this before it copies a
    /// message between them. If there are such ACLs, it waits until the other nodes have had time to learn of the pair.
    #[env::boxed]
    pub async fn protect_copies(
        &self,
        source: &str,
        target: &str,
    ) -> Result<(), QuorumUnavailable> {
        let image = self.image();
        let has_acls = self.config_at_start.security.is_enforced || image.policy().is_secured();
        if !has_acls {
            return Ok(());
        }

        let acls = image.policy().acls();
        let is_new = !acls.copies().contains(source, target);
        if is_new {
            *self.spreading_until.lock() = Some(Deadline::after(DENIAL_SPREADS_WITHIN));
            let change =
                access::Change::AddCopy { source: source.to_owned(), target: target.to_owned() };
            self.submit(Operation::ChangePolicy(vec![change])).await?;
        }

        let is_spreading =
            is_new || self.spreading_until.lock().is_some_and(|until| !until.has_passed());
        let has_denial =
            |topic: &str| acls.covering(access::Resource::topic(topic)).any(|acl| !acl.allows);
        let is_denied =
            || has_denial(source) || acls.copies().sources_of(source).into_iter().any(has_denial);
        if is_spreading && !self.quorum.is_alone() && is_denied() {
            env::clock::sleep(DENIAL_SPREADS_WITHIN).await;
        }
        Ok(())
    }

    /// Declares the service with this subject pattern, or deletes its declaration if `mode` is `None`.
    pub async fn declare(
        &self,
        pattern: &str,
        mode: Option<metadata::Mode>,
    ) -> Result<Result<(), metadata::Refusal>, QuorumUnavailable> {
        self.note(Operation::Declare(pattern.to_owned(), mode)).await
    }

    /// Changes an application or a template of notices.
    pub async fn change_catalog(
        &self,
        request: metadata::CatalogRequest,
    ) -> Result<Result<(), metadata::Refusal>, QuorumUnavailable> {
        self.note(Operation::ChangeCatalog(Box::new(request))).await
    }

    /// Submits a change whose outcome has no value.
    pub async fn note(
        &self,
        operation: Operation,
    ) -> Result<Result<(), metadata::Refusal>, QuorumUnavailable> {
        match self.submit(operation).await? {
            Outcome::Noted(outcome) => Ok(outcome),
            other => Err(QuorumUnavailable(format!("answered {other:?}"))),
        }
    }

    /// Waits until this node has applied the newest metadata that it has.
    #[env::boxed]
    pub async fn catch_up(&self) {
        let version = self.quorum.image().version();
        let mut applied = self.applied.subscribe();
        let reacted = applied.wait_for(|applied| *applied >= version);
        if env::clock::timeout(APPLY_WAIT, reacted).await.is_none() {
            tracing::warn!(version, "still applying a metadata change");
        }
    }
}

/// `host:port`, as a resolver takes it.
#[must_use]
pub fn address(endpoint: &Endpoint) -> String {
    if endpoint.host.contains(':') {
        format!("[{}]:{}", endpoint.host, endpoint.port)
    } else {
        format!("{}:{}", endpoint.host, endpoint.port)
    }
}

/// What a caller wants of an operation on the metadata.
#[derive(Clone, Debug)]
pub enum Intent {
    /// Only to learn whether it would succeed.
    Validate,
    /// To carry it out for the broker itself.
    Apply,
    /// To carry it out for a user, unless that login has ended when the controller decides.
    ApplyAs(access::Login),
}

impl Intent {
    /// The intent to carry out an operation for `login`, or for the broker itself.
    #[must_use]
    pub fn applying(login: Option<&access::Login>) -> Intent {
        login.cloned().map_or(Intent::Apply, Intent::ApplyAs)
    }

    /// The operation that the controller has to get for this intent.
    #[must_use]
    pub fn wrap(&self, operation: Operation) -> Operation {
        match self {
            Intent::ApplyAs(login) => Operation::As(login.clone(), Box::new(operation)),
            Intent::Validate => Operation::DryRun(Box::new(operation)),
            Intent::Apply => operation,
        }
    }
}

/// Ends once the node has applied this version of the metadata.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct AwaitMetadata(pub u64);

link::request!(AwaitMetadata, "node.await_metadata", Read, Data => ());

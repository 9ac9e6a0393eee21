//! Acts on behalf of one caller: checks its permissions, enforces its quotas and writes its audit
//! log entries. The operations are in `operations`.

use std::sync::Arc;
use std::time::Duration;

use broker::access::{Action, QuotaKind, RETRY_PREFIX, Resource, ResourceKind};
use broker::activity;
use broker::admin::{AdminOperation, DONE, ExecutionMode, QuotaEnforcement, Requester};
use broker::budget::DeliveryReservation;
use broker::security::{Caller, ClientQuota, ClientThrottle, LogoutWatcher};
use broker::{TopicId, is_internal};

use crate::error::{Error, Kind, Result, incomplete_response};
use crate::flow::WriteFlow;
use crate::gateway::Gateway;
use crate::kafka_writes::WriteConditions;

/// A client of the cluster that acts on behalf of one caller, subject to that caller's ACLs and
/// quotas.
#[derive(Clone)]
pub struct Agent {
    pub(crate) gateway: Arc<Gateway>,
    caller: Caller,
    pub(crate) client_id: Arc<str>,
    /// The node's epoch when the caller's request arrived.
    pub(crate) epoch: link::NodeEpoch,
}

impl Agent {
    /// Creates an agent, and records its user and client id on the current task's connection, where
    /// operators see them. Quotas and traces use the client id `client_id`.
    #[must_use]
    pub fn new(gateway: Arc<Gateway>, caller: Caller, client_id: Arc<str>) -> Agent {
        if let Some(user) = caller.user() {
            activity::record_user(user);
        }
        activity::record_client_id(&client_id);
        Agent {
            epoch: gateway.router.link().epoch(),
            gateway,
            caller,
            client_id,
        }
    }

    /// This agent for a request that has just arrived on a connection which outlasts a fencing.
    #[must_use]
    pub fn for_new_request(&self) -> Agent {
        Agent {
            epoch: self.gateway.router.link().epoch(),
            ..self.clone()
        }
    }

    /// A Kafka client whose requests are void once this node has been fenced, or `topic` deleted.
    pub(crate) async fn kafka_writer(&self, topic: Option<TopicId>) -> Result<client::Cluster> {
        let epoch = self.epoch;
        let clients = &self.gateway.kafka_clients;
        clients
            .connect_for_writes(WriteConditions { epoch, topic })
            .await
    }

    /// The gateway.
    #[must_use]
    pub fn gateway(&self) -> &Arc<Gateway> {
        &self.gateway
    }

    /// How to submit a change of the metadata for the caller. The controller then rejects it if the
    /// caller's login has ended meanwhile.
    #[must_use]
    pub fn submit_mode(&self) -> broker::SubmitMode {
        broker::SubmitMode::apply_for(self.caller().login())
    }

    /// The caller for whom the agent acts.
    #[must_use]
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// The caller's client id.
    #[must_use]
    pub fn client_id(&self) -> &Arc<str> {
        &self.client_id
    }

    /// The caller, or `None` if the broker requires no authentication.
    #[must_use]
    pub fn authenticated_caller(&self) -> Option<&Caller> {
        if self.gateway.guard().is_auth_disabled() {
            None
        } else {
            Some(&self.caller)
        }
    }

    /// Creates the backpressure state for the caller's writes.
    #[must_use]
    pub fn new_write_flow(&self) -> WriteFlow {
        WriteFlow::new(self.gateway.router.clone())
    }

    /// Returns a watch that fires when the caller's authenticated session ends.
    #[must_use]
    pub fn watch_logout(&self) -> LogoutWatcher {
        LogoutWatcher::for_caller(self.gateway.guard(), &self.caller)
    }

    /// Creates an empty memory reservation for messages of `topic` that are being delivered to the
    /// caller.
    #[must_use]
    pub fn new_delivery_reservation(&self, topic: &str) -> DeliveryReservation {
        self.gateway
            .budget()
            .deliveries()
            .new_reservation_for(self.caller().principal(), topic)
    }

    /// Fails unless the ACLs allow the caller `action` on `resource`. A denial goes to the audit
    /// log.
    ///
    /// A permitted read or write of a topic is recorded in the activity of the caller's connection.
    pub fn require(&self, action: Action, resource: Resource<'_>) -> Result<()> {
        let user = self.caller.principal();
        let permission = action.name();
        let is_allowed = self
            .gateway
            .guard()
            .authorize(&self.caller, action, resource);
        Kind::Denied.ensure(
            is_allowed,
            format_args!("{user} lacks the permission '{permission}' on {resource}."),
        )?;

        match (action, resource.kind) {
            (Action::Read, ResourceKind::Topic) => activity::record_topic_read(resource.name),
            (Action::Write, ResourceKind::Topic) => activity::record_topic_write(resource.name),
            _ => {}
        }
        Ok(())
    }

    /// Fails if an ACL denies the caller an action on a topic that the broker uses on the caller's
    /// behalf. Such an action needs no ACL that allows it.
    pub fn require_not_denied(&self, action: Action, topic: &str) -> Result<()> {
        match self
            .gateway
            .guard()
            .denying_acl(self.caller.principal_and_address(), action, topic)
        {
            Some(_) => self.require(action, Resource::topic(topic)),
            None => Ok(()),
        }
    }

    /// Fails if an ACL denies the caller writes to the dead-letter topic of a group that uses
    /// leases.
    pub fn require_dead_lettering(&self, group: &str) -> Result<()> {
        self.require_not_denied(Action::Write, &self.dead_letter_topic_of(group))
    }

    /// Whether the caller may send a group's messages to its dead-letter topic. That needs no ACL
    /// that allows it, so only a denial prevents it. Writes nothing to the audit log.
    #[must_use]
    pub fn may_dead_letter(&self, group: &str) -> bool {
        let guard = self.gateway.guard();
        !guard.has_denials(self.caller.principal())
            || guard
                .denying_acl(
                    self.caller.principal_and_address(),
                    Action::Write,
                    &self.dead_letter_topic_of(group),
                )
                .is_none()
    }

    /// The dead-letter topic of a group: the configured one, or else the broker's default name for
    /// it.
    fn dead_letter_topic_of(&self, group: &str) -> Arc<str> {
        let group = broker::groups::queue::keyed::group_of(group);
        let configured = self
            .gateway
            .group_settings(group)
            .leases
            .dead_letter_topic
            .clone();
        configured.unwrap_or_else(|| self.gateway.config().dead_letter_topic_of(group).into())
    }

    /// Whether the caller has the permission. Listings use this to omit resources silently.
    #[must_use]
    pub fn is_allowed(&self, action: Action, resource: Resource<'_>) -> bool {
        self.gateway.guard().permits(&self.caller, action, resource)
    }

    /// Fails unless the caller may read, delete or describe a resource.
    ///
    /// This guards the look-ups that other operations need. An ACL that denies only Describe must
    /// not break those operations.
    pub fn require_visible(&self, resource: Resource<'_>) -> Result<()> {
        if self.is_allowed(Action::Read, resource) || self.is_allowed(Action::Delete, resource) {
            return Ok(());
        }
        self.require(Action::Describe, resource)
    }

    /// Fails unless the caller may read, delete or describe a topic. For a group's retry topic,
    /// checks the group instead.
    pub fn require_topic_visible(&self, topic: &str) -> Result<()> {
        let resource = match topic.strip_prefix(RETRY_PREFIX) {
            Some(group) => Resource::group(group),
            None => Resource::topic(topic),
        };
        self.require_visible(resource)
    }

    /// Fails unless the caller has the permission to change a topic. Nobody may change an internal
    /// topic.
    pub fn require_topic_change(&self, action: Action, topic: &str) -> Result<()> {
        self.require(action, Resource::topic(topic))?;
        reject_internal_topic(topic)
    }

    /// Fails unless the caller has a permission on the cluster resource, and this node can serve
    /// clients.
    pub fn require_cluster_permission(&self, action: Action) -> Result<()> {
        self.require(action, Resource::CLUSTER)?;
        self.require_node_available()
    }

    /// Fails with `reason`, unless the caller is a super user or the cluster requires no
    /// authentication.
    pub fn require_super_user(&self, reason: &str) -> Result<()> {
        let config = self.gateway.config();
        let is_super_user = config
            .security
            .super_users
            .iter()
            .any(|user| user == self.caller.principal());
        Kind::Denied.ensure(
            is_super_user || self.gateway.guard().is_auth_disabled(),
            reason,
        )
    }

    /// Fails at once if this node cannot serve clients, because their requests would otherwise time
    /// out.
    pub fn require_node_available(&self) -> Result<()> {
        match self.gateway.unavailable_reason() {
            Some(reason) => Err(Kind::Unavailable.error(reason)),
            None => Ok(()),
        }
    }

    /// Counts `amount` against the caller's quota. Returns the throttle time, which is zero if the
    /// quota is not exceeded.
    #[expect(clippy::must_use_candidate, reason = "a later call may take the pause")]
    pub fn charge_quota(&self, kind: QuotaKind, amount: usize) -> Duration {
        self.gateway
            .guard()
            .charge(&self.caller, &self.client_id, kind, amount as f64)
    }

    /// Counts `amount` against the caller's quota. If the quota is exceeded, returns a future that
    /// waits for the throttle time.
    #[must_use]
    pub fn charge_quota_and_get_pause(
        &self,
        kind: QuotaKind,
        amount: usize,
    ) -> Option<ClientThrottle> {
        let throttle_time = self.charge_quota(kind, amount);
        if throttle_time.is_zero() {
            return None;
        }
        let guard = self.gateway.guard().clone();
        Some(ClientThrottle::new(
            ClientQuota {
                guard,
                caller: self.caller.clone(),
                client_id: self.client_id.clone(),
                kind,
            },
            throttle_time,
        ))
    }

    /// Counts `amount` against the caller's quota, and sleeps if the quota is exceeded.
    pub async fn charge_quota_and_wait(&self, kind: QuotaKind, amount: usize) {
        if let Some(pause) = self.charge_quota_and_get_pause(kind, amount) {
            pause.await;
        }
    }

    /// Sleeps for the caller's current throttle time, and returns the remainder of `timeout`.
    ///
    /// Fails without sleeping if the throttle time is half of `timeout` or more.
    pub async fn wait_for_quota(&self, kind: QuotaKind, timeout: Duration) -> Result<Duration> {
        // Charging nothing reads the present throttle time.
        let throttle_time = self.charge_quota(kind, 0);
        if !throttle_time.is_zero() {
            Kind::Busy.ensure(
                throttle_time < timeout / 2,
                "the quota of this client is used up",
            )?;
            env::clock::sleep(throttle_time).await;
        }
        Ok(timeout - throttle_time)
    }

    /// Executes an admin operation as the caller, and sleeps afterwards if it has exceeded the
    /// caller's mutation quota.
    pub async fn execute<O>(&self, operation: O, mode: ExecutionMode) -> Result<O::Output>
    where
        O: AdminOperation<Error: Into<Error>>,
    {
        let mut outputs = self.execute_all(vec![operation], mode).await?;
        outputs.pop().ok_or_else(incomplete_response)
    }

    /// Like [`Agent::execute`], for several operations. Fails with the first error, which does not
    /// stop the other operations.
    pub(crate) async fn execute_all<O>(
        &self,
        operations: Vec<O>,
        mode: ExecutionMode,
    ) -> Result<Vec<O::Output>>
    where
        O: AdminOperation<Error: Into<Error>>,
    {
        let requester = Requester {
            caller: self.caller.clone(),
            client_id: self.client_id.clone(),
            throttling: QuotaEnforcement::Pause,
        };
        let administration = self.gateway.broker.administration();
        let outcomes = administration.execute(requester, operations, mode).await;
        if O::IS_CHARGED {
            // The operations have charged the quota themselves, so this only waits.
            self.charge_quota_and_wait(QuotaKind::Mutations, 0).await;
        }
        outcomes.into_iter().map(|outcome| Ok(outcome?)).collect()
    }

    /// Writes a change that is no [`AdminOperation`] to the audit log, and returns `outcome`
    /// unchanged.
    pub fn audit<T>(&self, change: &str, subject: &str, outcome: Result<T>) -> Result<T> {
        let result = outcome
            .as_ref()
            .map_or_else(|error| error.message.as_str(), |_| DONE);
        self.gateway
            .guard()
            .audit_change(&self.caller, change, subject, result);
        outcome
    }
}

/// Fails if `name` is an internal topic of the broker.
pub fn reject_internal_topic(name: &str) -> Result<()> {
    Kind::Invalid.ensure(
        !is_internal(name),
        format_args!("The topic '{name}' belongs to the broker."),
    )
}

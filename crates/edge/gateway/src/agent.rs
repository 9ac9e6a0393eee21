//! Acts on behalf of one caller: checks its permissions, enforces its quotas and writes its audit log entries.
//! The operations are in `operations`.

use std::sync::Arc;
use std::time::Duration;

use broker::access::{Action, QuotaKind, RETRY_PREFIX, Resource, ResourceKind};
use broker::activity;
use broker::admin::{AdminError, AdminOperation, Author, Mode, Throttling};
use broker::budget::DeliveryReservation;
use broker::is_internal;
use broker::security::{Allowance, Caller, Logout, Pause};

use crate::error::{Error, Kind, Result, incomplete};
use crate::flow::Flow;
use crate::gateway::Gateway;

/// A client of the cluster that acts on behalf of one caller, subject to that caller's ACLs and quotas.
#[derive(Clone)]
pub struct Agent {
    pub(crate) gateway: Arc<Gateway>,
    caller: Caller,
    pub(crate) client_id: Arc<str>,
}

impl Agent {
    /// Creates an agent, and records its user and client id on the current task's connection, where operators see them.
    /// Quotas and traces use the client id `client_id`.
    #[must_use]
    pub fn new(gateway: Arc<Gateway>, caller: Caller, client_id: Arc<str>) -> Agent {
        if let Some(user) = caller.user() {
            activity::note_user(user);
        }
        activity::note_client(&client_id);
        Agent { gateway, caller, client_id }
    }

    /// The gateway.
    #[must_use]
    pub fn gateway(&self) -> &Arc<Gateway> {
        &self.gateway
    }

    /// The caller for whom the agent acts.
    #[must_use]
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// The caller's client id.
    #[must_use]
    #[deprecated = "RN:pub:7141889:client:client_id"]
    pub fn client(&self) -> &Arc<str> {
        &self.client_id
    }

    /// The caller, or `None` if the broker requires no authentication.
    #[must_use]
    #[deprecated = "RN:pub:2085921:sender:authenticated_caller"]
    pub fn sender(&self) -> Option<&Caller> {
        if self.gateway.guard().is_open() { None } else { Some(&self.caller) }
    }

    /// Creates the backpressure state for the caller's writes.
    #[must_use]
    #[deprecated = "RN:pub:8537955:flow:new_write_flow"]
    pub fn flow(&self) -> Flow {
        Flow::new(self.gateway.router.clone())
    }

    /// Returns a watch that fires when the caller's authenticated session ends.
    #[must_use]
    #[deprecated = "RN:pub:9852655:logout:watch_logout"]
    pub fn logout(&self) -> Logout {
        Logout::of(self.gateway.guard(), &self.caller)
    }

    /// Creates an empty memory reservation for messages of `topic` that are being delivered to the caller.
    #[must_use]
    #[deprecated = "RN:pub:9775956:room:new_delivery_reservation"]
    pub fn room(&self, topic: &str) -> DeliveryReservation {
        self.gateway.budget().deliveries().room_for(self.caller().principal(), topic)
    }

    /// Fails unless the ACLs allow the caller `action` on `resource`. A denial goes to the audit log.
    ///
    /// A permitted read or write of a topic is recorded in the activity of the caller's connection.
    pub fn require(&self, action: Action, resource: Resource<'_>) -> Result<()> {
        let user = self.caller.principal();
        let permission = action.name();
        let is_allowed = self.gateway.guard().allows(&self.caller, action, resource);
        Kind::Denied.unless(
            is_allowed,
            format_args!("{user} lacks the permission '{permission}' on {resource}."),
        )?;

        match (action, resource.kind) {
            (Action::Read, ResourceKind::Topic) => activity::note_topic(resource.name),
            (Action::Write, ResourceKind::Topic) => activity::note_write(resource.name),
            _ => {}
        }
        Ok(())
    }

    /// Fails if an ACL denies the caller an action on a topic that the broker uses on the caller's behalf.
    /// Such an action needs no ACL that allows it.
    pub fn require_not_denied(&self, action: Action, topic: &str) -> Result<()> {
        match self.gateway.guard().denial(self.caller.who(), action, topic) {
            Some(_) => self.require(action, Resource::topic(topic)),
            None => Ok(()),
        }
    }

    /// Fails if an ACL denies the caller writes to the dead-letter topic of a group that uses leases.
    pub fn require_dead_lettering(&self, group: &str) -> Result<()> {
        self.require_not_denied(Action::Write, &self.dead_letter_topic_of(group))
    }

    /// Whether [`Agent::require_dead_lettering`] would succeed. Writes nothing to the audit log.
    #[must_use]
    pub fn may_dead_letter(&self, group: &str) -> bool {
        let guard = self.gateway.guard();
        !guard.has_denials(self.caller.principal())
            || guard
                .denial(self.caller.who(), Action::Write, &self.dead_letter_topic_of(group))
                .is_none()
    }

    /// The dead-letter topic of a group: the configured one, or else the broker's default name for it.
    fn dead_letter_topic_of(&self, group: &str) -> Arc<str> {
        let group = broker::groups::queue::keyed::group_of(group);
        let configured = self.gateway.group_settings(group).leases.dead_letter_topic.clone();
        configured.unwrap_or_else(|| self.gateway.config().dead_letter_topic_of(group).into())
    }

    /// Whether the caller has the permission. Listings use this to omit resources silently.
    #[must_use]
    #[deprecated = "RN:pub:5985566:may:is_allowed"]
    pub fn may(&self, action: Action, resource: Resource<'_>) -> bool {
        self.gateway.guard().permits(&self.caller, action, resource)
    }

    /// Fails unless the caller may read, delete or describe a resource.
    ///
    /// This guards the look-ups that other operations need. An ACL that denies only Describe must not break those operations.
    #[deprecated = "RN:pub:1420257:require_sight:require_visible"]
    pub fn require_sight(&self, resource: Resource<'_>) -> Result<()> {
        if self.may(Action::Read, resource) || self.may(Action::Delete, resource) {
            return Ok(());
        }
        self.require(Action::Describe, resource)
    }

    /// Fails unless the caller may read, delete or describe a topic. For a group's retry topic, checks the group instead.
    #[deprecated = "RN:pub:5534264:require_sight_of_queue:require_topic_visible"]
    pub fn require_sight_of_queue(&self, topic: &str) -> Result<()> {
        let resource = match topic.strip_prefix(RETRY_PREFIX) {
            Some(group) => Resource::group(group),
            None => Resource::topic(topic),
        };
        self.require_sight(resource)
    }

    /// Fails unless the caller has the permission to change a topic. Nobody may change an internal topic.
    #[deprecated = "RN:pub:4814616:require_change:require_topic_change"]
    pub fn require_change(&self, action: Action, topic: &str) -> Result<()> {
        self.require(action, Resource::topic(topic))?;
        refuse_internal(topic)
    }

    /// Fails unless the caller has a permission on the cluster resource, and this node can serve clients.
    #[deprecated = "RN:pub:8157845:require_for_cluster:require_cluster_permission"]
    pub fn require_for_cluster(&self, action: Action) -> Result<()> {
        self.require(action, Resource::CLUSTER)?;
        self.require_service()
    }

    /// Fails with `reason`, unless the caller is a super user or the cluster requires no authentication.
    pub fn require_super_user(&self, reason: &str) -> Result<()> {
        let config = self.gateway.config();
        let is_super_user =
            config.security.super_users.iter().any(|user| user == self.caller.principal());
        Kind::Denied.unless(is_super_user || self.gateway.guard().is_open(), reason)
    }

    /// Fails at once if this node cannot serve clients, because their requests would otherwise time out.
    #[deprecated = "RN:pub:8131931:require_service:require_node_available"]
    pub fn require_service(&self) -> Result<()> {
        match self.gateway.obstacle() {
            Some(reason) => Err(Kind::Unavailable.because(reason)),
            None => Ok(()),
        }
    }

    /// Counts `amount` against the caller's quota. Returns the throttle time, which is zero if the quota is not exceeded.
    #[expect(clippy::must_use_candidate, reason = "a later call may take the pause")]
    #[deprecated = "RN:pub:7496228:charge:charge_quota"]
    pub fn charge(&self, kind: QuotaKind, amount: usize) -> Duration {
        self.gateway.guard().charge(&self.caller, &self.client_id, kind, amount as f64)
    }

    /// Counts `amount` against the caller's quota. If the quota is exceeded, returns a future that waits for the throttle time.
    #[must_use]
    #[deprecated = "RN:pub:6952598:pause_for:charge_quota_and_get_pause"]
    pub fn pause_for(&self, kind: QuotaKind, amount: usize) -> Option<Pause> {
        let throttle_time = self.charge(kind, amount);
        if throttle_time.is_zero() {
            return None;
        }
        let guard = self.gateway.guard().clone();
        Some(Pause::new(
            Allowance { guard, caller: self.caller.clone(), client: self.client_id.clone(), kind },
            throttle_time,
        ))
    }

    /// Counts `amount` against the caller's quota, and sleeps if the quota is exceeded.
    #[deprecated = "RN:pub:4049218:pay:charge_quota_and_wait"]
    pub async fn pay(&self, kind: QuotaKind, amount: usize) {
        if let Some(pause) = self.pause_for(kind, amount) {
            pause.await;
        }
    }

    /// Sleeps for the caller's current throttle time, and returns the remainder of `timeout`.
    ///
    /// Fails without sleeping if the throttle time is half of `timeout` or more.
    #[deprecated = "RN:pub:910290:throttle:wait_for_quota"]
    pub async fn throttle(&self, kind: QuotaKind, timeout: Duration) -> Result<Duration> {
        let throttle_time = self.charge(kind, 0);
        if !throttle_time.is_zero() {
            Kind::Busy
                .unless(throttle_time < timeout / 2, "the quota of this client is used up")?;
            env::clock::sleep(throttle_time).await;
        }
        Ok(timeout - throttle_time)
    }

    /// Executes an admin operation as the caller, and sleeps afterwards if it has exceeded the caller's mutation quota.
    pub async fn execute<O>(&self, operation: O, mode: Mode) -> Result<O::Output>
    where
        O: AdminOperation<Refusal: Into<Error>>,
    {
        let (caller, client) = (self.caller.clone(), self.client_id.clone());
        let author = Author { caller, client, throttling: Throttling::Pause };
        let outcome =
            self.gateway.broker.administration().execute(author, vec![operation], mode).await.pop();
        self.pay(QuotaKind::Mutations, 0).await;
        outcome.ok_or_else(incomplete)?.map_err(|error| match error {
            AdminError::Denied { message, .. } => Kind::Denied.because(message),
            AdminError::Throttled => Kind::Busy.because(error),
            AdminError::Refused(rejection) => rejection.into(),
        })
    }

    /// Writes a change and its result to the audit log, and returns `outcome` unchanged.
    pub fn audit<T>(&self, change: &str, subject: &str, outcome: Result<T>) -> Result<T> {
        let result = outcome.as_ref().map_or_else(|error| error.message.as_str(), |_| "ok");
        self.gateway.guard().changed(&self.caller, change, subject, result);
        outcome
    }
}

/// Fails if `name` is an internal topic of the broker.
#[deprecated = "RN:pub:4130629:refuse_internal:reject_internal_topic"]
pub fn refuse_internal(name: &str) -> Result<()> {
    Kind::Invalid
        .unless(!is_internal(name), format_args!("The topic '{name}' belongs to the broker."))
}

//! Acts for one caller: its permissions, its quotas and its lines in the audit log. The operations are in `operations`.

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

/// The cluster as one caller may use it.
#[derive(Clone)]
pub struct Agent {
    pub(crate) gateway: Arc<Gateway>,
    caller: Caller,
    pub(crate) client: Arc<str>,
}

impl Agent {
    /// Creates an agent, and records its user and client id on the current task's connection, where operators see them.
    /// Quotas and traces use the client id `client`.
    #[must_use]
    pub fn new(gateway: Arc<Gateway>, caller: Caller, client: Arc<str>) -> Agent {
        if let Some(user) = caller.user() {
            activity::note_user(user);
        }
        activity::note_client(&client);
        Agent { gateway, caller, client }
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
    pub fn client(&self) -> &Arc<str> {
        &self.client
    }

    /// The caller, or `None` if the broker requires no authentication.
    #[must_use]
    pub fn sender(&self) -> Option<&Caller> {
        if self.gateway.guard().is_open() { None } else { Some(&self.caller) }
    }

    /// A flow for the caller's messages.
    #[must_use]
    pub fn flow(&self) -> Flow {
        Flow::new(self.gateway.router.clone())
    }

    /// Returns a watch that tells when the caller's login has ended.
    #[must_use]
    pub fn logout(&self) -> Logout {
        Logout::of(self.gateway.guard(), &self.caller)
    }

    /// An empty memory reservation for messages of `topic` that are on their way to the caller.
    #[must_use]
    pub fn room(&self, topic: &str) -> DeliveryReservation {
        self.gateway.budget().deliveries().room_for(self.caller().principal(), topic)
    }

    /// Fails unless the caller has the permission. A refusal goes to the audit log.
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

    fn dead_letter_topic_of(&self, group: &str) -> Arc<str> {
        let group = broker::groups::queue::keyed::group_of(group);
        let configured = self.gateway.group_settings(group).leases.dead_letter_topic.clone();
        configured.unwrap_or_else(|| self.gateway.config().dead_letter_topic_of(group).into())
    }

    /// Whether the caller has the permission. Listings use this to omit resources silently.
    #[must_use]
    pub fn may(&self, action: Action, resource: Resource<'_>) -> bool {
        self.gateway.guard().permits(&self.caller, action, resource)
    }

    /// Fails unless the caller may read, delete or describe a resource.
    ///
    /// This guards the look-ups that other operations need. An ACL that denies only Describe must not break those operations.
    pub fn require_sight(&self, resource: Resource<'_>) -> Result<()> {
        if self.may(Action::Read, resource) || self.may(Action::Delete, resource) {
            return Ok(());
        }
        self.require(Action::Describe, resource)
    }

    /// Fails unless the caller may see a topic. The permission on a group covers the group's retry topic.
    pub fn require_sight_of_queue(&self, topic: &str) -> Result<()> {
        let resource = match topic.strip_prefix(RETRY_PREFIX) {
            Some(group) => Resource::group(group),
            None => Resource::topic(topic),
        };
        self.require_sight(resource)
    }

    /// Fails unless the caller has the permission to change a topic. Nobody may change an internal topic.
    pub fn require_change(&self, action: Action, topic: &str) -> Result<()> {
        self.require(action, Resource::topic(topic))?;
        refuse_internal(topic)
    }

    /// For administration: fails unless the caller has a permission on the cluster, and the node can serve.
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
    pub fn require_service(&self) -> Result<()> {
        match self.gateway.obstacle() {
            Some(reason) => Err(Kind::Unavailable.because(reason)),
            None => Ok(()),
        }
    }

    /// Counts `amount` against the caller's quota. Returns how long the caller has to pause.
    #[expect(clippy::must_use_candidate, reason = "a later call may take the pause")]
    pub fn charge(&self, kind: QuotaKind, amount: usize) -> Duration {
        self.gateway.guard().charge(&self.caller, &self.client, kind, amount as f64)
    }

    /// Counts `amount` against the caller's quota. Returns the pause that it has to make, if the quota is exceeded.
    #[must_use]
    pub fn pause_for(&self, kind: QuotaKind, amount: usize) -> Option<Pause> {
        let length = Some(self.charge(kind, amount)).filter(|it| !it.is_zero())?;
        let guard = self.gateway.guard().clone();
        Some(Pause::new(
            Allowance { guard, caller: self.caller.clone(), client: self.client.clone(), kind },
            length,
        ))
    }

    /// Counts `amount` against the caller's quota, and sleeps if the quota is exceeded.
    pub async fn pay(&self, kind: QuotaKind, amount: usize) {
        if let Some(pause) = self.pause_for(kind, amount) {
            pause.await;
        }
    }

    /// Waits until the caller is within its quota. Fails if that would take half of `within` or more.
    /// Returns what is left of `within`.
    pub async fn throttle(&self, kind: QuotaKind, within: Duration) -> Result<Duration> {
        let pause = self.charge(kind, 0);
        if !pause.is_zero() {
            Kind::Busy.unless(pause < within / 2, "the quota of this client is used up")?;
            env::clock::sleep(pause).await;
        }
        Ok(within - pause)
    }

    /// Carries out an administrative operation, and sleeps if that has exceeded the caller's quota.
    pub async fn execute<O>(&self, operation: O, mode: Mode) -> Result<O::Output>
    where
        O: AdminOperation<Refusal: Into<Error>>,
    {
        let (caller, client) = (self.caller.clone(), self.client.clone());
        let author = Author { caller, client, throttling: Throttling::Pause };
        let outcome =
            self.gateway.broker.administration().execute(author, vec![operation], mode).await.pop();
        self.pay(QuotaKind::Mutations, 0).await;
        outcome.ok_or_else(incomplete)?.map_err(|error| match error {
            AdminError::Denied { message, .. } => Kind::Denied.because(message),
            AdminError::Throttled => Kind::Busy.because(error),
            AdminError::Refused(refusal) => refusal.into(),
        })
    }

    /// Writes a change to the audit log, and passes its outcome on.
    pub fn audit<T>(&self, change: &str, subject: &str, outcome: Result<T>) -> Result<T> {
        let result = outcome.as_ref().map_or_else(|error| error.message.as_str(), |_| "ok");
        self.gateway.guard().changed(&self.caller, change, subject, result);
        outcome
    }
}

/// Fails if `name` is an internal topic of the broker.
pub fn refuse_internal(name: &str) -> Result<()> {
    Kind::Invalid
        .unless(!is_internal(name), format_args!("The topic '{name}' belongs to the broker."))
}

//! Acts for one caller: its permissions, its quotas and its lines in the audit log. The operations are in `operations`.

use crate::flow::Flow;
use broker::access::RETRY_PREFIX;
use std::sync::Arc;
use std::time::Duration;

use broker::access::{Action, QuotaKind, Resource, ResourceKind};
use broker::activity;
use broker::budget::Room;
use broker::is_internal;
use broker::security::{Caller, Logout};

use crate::error::{Kind, Result};
use crate::gateway::Gateway;

/// The cluster as one caller may use it.
#[derive(Clone)]
pub struct Agent {
    pub(crate) gateway: Arc<Gateway>,
    caller: Caller,
    pub(crate) client: Arc<str>,
}

impl Agent {
    /// `client` is the client id, for quotas and traces. Operators see both at the connection of this task.
    #[must_use]
    pub fn new(gateway: Arc<Gateway>, caller: Caller, client: Arc<str>) -> Agent {
        caller.user().into_iter().for_each(activity::note_user);
        activity::note_client(&client);
        Agent { gateway, caller, client }
    }

    /// The gateway.
    #[must_use]
    pub fn gateway(&self) -> &Arc<Gateway> {
        &self.gateway
    }

    /// For whom it acts.
    #[must_use]
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Its client id.
    #[must_use]
    pub fn client(&self) -> &Arc<str> {
        &self.client
    }

    /// The caller, on a broker with a login.
    #[must_use]
    pub fn sender(&self) -> Option<&Caller> {
        Some(&self.caller).filter(|_| !self.gateway.guard().is_open())
    }

    /// A flow for the caller's messages.
    #[must_use]
    pub fn flow(&self) -> Flow {
        Flow::new(self.gateway.router.clone())
    }

    /// Tells when the caller's login has ended.
    #[must_use]
    pub fn logout(&self) -> Logout {
        Logout::of(self.gateway.guard(), &self.caller)
    }

    /// Room for messages on their way to the caller.
    #[must_use]
    pub fn room(&self, topic: &str) -> Room {
        self.gateway.budget().deliveries().room_for(self.caller().principal(), topic)
    }

    /// Fails unless the caller has the permission. A refusal goes to the audit log.
    pub fn require(&self, action: Action, resource: Resource<'_>) -> Result<()> {
        let user = self.caller.principal();
        let name = action.name();
        Kind::Denied.unless(
            self.gateway.guard().allows(&self.caller, action, resource),
            format_args!("{user} lacks the permission '{name}' on {resource}."),
        )?;

        match (action, resource.kind) {
            (Action::Read, ResourceKind::Topic) => activity::note_topic(resource.name),
            (Action::Write, ResourceKind::Topic) => activity::note_write(resource.name),
            _ => {}
        }
        Ok(())
    }

    /// Fails if a rule denies the caller an action on a topic that the broker uses for it. No rule has to allow that.
    pub fn require_not_denied(&self, action: Action, topic: &str) -> Result<()> {
        match self.gateway.guard().denial(self.caller.who(), action, topic) {
            Some(_) => self.require(action, Resource::topic(topic)),
            None => Ok(()),
        }
    }

    /// Fails if the caller is denied the topic that gets the dead letters of a group with leases.
    pub fn require_dead_lettering(&self, group: &str) -> Result<()> {
        let group = broker::groups::queue::keyed::group_of(group);
        let own = self.gateway.group_settings(group).leases.dead_letter_topic.clone();
        let topic = own.unwrap_or_else(|| self.gateway.config().dead_letter_topic_of(group).into());
        self.require_not_denied(Action::Write, &topic)
    }

    /// Whether the caller has the permission. For lists, which leave out the rest silently.
    #[must_use]
    pub fn may(&self, action: Action, resource: Resource<'_>) -> bool {
        self.gateway.guard().permits(&self.caller, action, resource)
    }

    /// For looking up what another operation needs. A rule that denies only Describe must not break that one.
    pub fn require_sight(&self, resource: Resource<'_>) -> Result<()> {
        match [Action::Read, Action::Delete].into_iter().any(|it| self.may(it, resource)) {
            true => Ok(()),
            false => self.require(Action::Describe, resource),
        }
    }

    /// Fails unless the caller may see a topic. The right to a group covers its retry topic.
    pub fn require_sight_of_queue(&self, topic: &str) -> Result<()> {
        self.require_sight(
            topic.strip_prefix(RETRY_PREFIX).map_or(Resource::topic(topic), Resource::group),
        )
    }

    /// Like [`Agent::require`], for changing a topic. Nobody may change those of the broker.
    pub fn require_change(&self, action: Action, topic: &str) -> Result<()> {
        self.require(action, Resource::topic(topic))?;
        refuse_internal(topic)
    }

    /// For administration: fails unless the caller has a permission on the cluster, and the node can serve.
    pub fn require_for_cluster(&self, action: Action) -> Result<()> {
        self.require(action, Resource::CLUSTER)?;
        self.require_service()
    }

    /// Fails with this reason, unless the caller is a super user or the cluster has no logins.
    pub fn require_super_user(&self, reason: &str) -> Result<()> {
        let config = self.gateway.config();
        let is_named = config.security.super_users.iter().any(|it| it == self.caller.principal());
        Kind::Denied.unless(is_named || self.gateway.guard().is_open(), reason)
    }

    /// Fails at once where a request would otherwise end in a timeout.
    pub fn require_service(&self) -> Result<()> {
        self.gateway.obstacle().map_or(Ok(()), |it| Err(Kind::Unavailable.because(it)))
    }

    /// Counts against the caller's quota. Returns how long the caller has to pause.
    #[expect(clippy::must_use_candidate, reason = "a later call may take the pause")]
    pub fn charge(&self, kind: QuotaKind, amount: usize) -> Duration {
        self.gateway.guard().charge(&self.caller, &self.client, kind, amount as f64)
    }

    /// Counts against the caller's quota, and waits if it is used up.
    pub async fn pay(&self, kind: QuotaKind, amount: usize) {
        let pause = self.charge(kind, amount);
        if !pause.is_zero() {
            env::clock::sleep(pause).await;
        }
    }

    /// Waits until the caller is within its quota. Fails if that takes half of its time. Returns the time that is left.
    pub async fn throttle(&self, kind: QuotaKind, within: Duration) -> Result<Duration> {
        let pause = self.charge(kind, 0);
        if !pause.is_zero() {
            Kind::Busy.unless(pause < within / 2, "the quota of this client is used up")?;
            env::clock::sleep(pause).await;
        }
        Ok(within - pause)
    }

    /// Writes a change to the audit log, and passes its outcome on.
    pub fn audit<T>(&self, change: &str, subject: &str, outcome: Result<T>) -> Result<T> {
        let result = outcome.as_ref().map_or_else(|error| error.message.as_str(), |_| "ok");
        self.gateway.guard().changed(&self.caller, change, subject, result);
        outcome
    }
}

/// Fails for a topic of the broker.
pub fn refuse_internal(name: &str) -> Result<()> {
    Kind::Invalid
        .unless(!is_internal(name), format_args!("The topic '{name}' belongs to the broker."))
}

//! The permissions and quotas of one request's sender. Turns the guard's decisions into Kafka's error codes.
//!
//! A request that is allowed to create, delete or alter something is a change. It goes to the audit log when its
//! [`Rights`] are dropped, so also if the client leaves before the answer.

use std::any::Any;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use broker::access::{Action, Policy, QuotaKind, Resource, ResourceKind};
use broker::admin::{Author, Throttling};
use broker::security::{Caller, Guard, SourceFilter};
use broker::{Broker, TopicId};
use parking_lot::Mutex;
use uuid::Uuid;
use wire::messages::fetch::FetchResponse;
use wire::messages::share_fetch::ShareFetchResponse;
use wire::{ApiKey, ErrorCode, Response, Str};

use crate::session::{LoginState, Peer, Session};

/// The outcome of a permission check: allowed, or the error for the client.
pub(crate) type Allowed = Result<(), ErrorCode>;

/// Changes a handler's response, which it gets as `Any`.
pub(crate) type Amendment = Box<dyn Fn(&Rights, &mut dyn Any) + Send + Sync>;

/// The prefixes of the client ids of nodes. A broker without authentication has no better way to exempt them from quotas.
const NODE_CLIENT_IDS: [&str; 3] = ["walser-node", "walser-broker-", "walser-replica-"];

/// Checks permissions and charges quotas for one request.
pub(crate) struct Rights {
    pub(crate) peer: Arc<Peer>,
    pub(crate) caller: Caller,
    pub(crate) version: i16,
    pub(crate) amendment: OnceLock<Amendment>,
    key: ApiKey,
    /// For a fetch: the access policy at its start, to notice a change while it waits.
    policy: Option<Arc<Policy>>,
    client_id: Str,
    /// When a thread began to work on the request, until that time is charged.
    began: Mutex<Option<Duration>>,
    changes: Mutex<Changes>,
}

/// What a request changes, for the audit log.
#[derive(Default)]
struct Changes {
    resources: Vec<String>,
    /// The first error of the response. `None` until there is a response.
    result: Option<ErrorCode>,
}

impl Rights {
    /// The rights of the sender of a request, or `None` if nothing limits the request. `Err` says why the connection has to end.
    pub(crate) fn of(
        broker: &Arc<Broker>,
        session: &mut Session,
        key: ApiKey,
        version: i16,
        client_id: Option<&Str>,
    ) -> Result<Option<Arc<Rights>>, String> {
        let guard = broker.guard();
        let client_id = client_id.cloned().unwrap_or_default();
        if guard.is_open() && NODE_CLIENT_IDS.iter().any(|it| client_id.starts_with(it)) {
            return Ok(None);
        }

        let peer = session.peer(broker).clone();
        session.is_changing_users =
            matches!(key, ApiKey::AlterUserScramCredentials | ApiKey::Envelope);

        let is_login = matches!(key, ApiKey::SaslHandshake | ApiKey::SaslAuthenticate);
        let login_state = peer.login_state.lock().clone();
        let caller = match login_state {
            LoginState::Known(caller) if is_login || guard.is_valid(&caller) => caller,
            LoginState::Stranger if is_login => guard.anonymous(session.address.ip()),
            LoginState::Known(caller) => {
                return Err(deny_connection(guard, &caller, key, "the login has expired"));
            }
            LoginState::Stranger | LoginState::Refused => {
                let stranger = guard.anonymous(session.address.ip());
                return Err(deny_connection(guard, &stranger, key, "the client has not logged in"));
            }
        };

        let began = (guard.has_quotas() && !is_login).then(|| broker.env().clock.monotonic());
        Ok(Some(Arc::new(Rights {
            peer,
            caller,
            version,
            amendment: OnceLock::new(),
            key,
            policy: matches!(key, ApiKey::Fetch | ApiKey::ShareFetch).then(|| guard.policy()),
            client_id,
            began: Mutex::new(began),
            changes: Mutex::default(),
        })))
    }

    pub(crate) fn broker(&self) -> &Broker {
        &self.peer.broker
    }

    pub(crate) fn guard(&self) -> &Guard {
        self.peer.broker.guard()
    }

    /// Checks that the caller may do `action` on `resource`. If that is an allowed change, notes it for the audit log.
    pub(crate) fn on(&self, action: Action, resource: Resource<'_>) -> Allowed {
        if !self.guard().allows(&self.caller, action, resource) {
            return Err(denial_code(resource.kind));
        }
        if matches!(action, Action::Create | Action::Delete | Action::Alter | Action::AlterConfigs)
        {
            self.note_change(resource);
        }
        Ok(())
    }

    pub(crate) fn topic(&self, action: Action, name: &str) -> Allowed {
        self.on(action, Resource::topic(name))
    }

    /// Checks a permission on the topic with this `id`, or on the one called `name` if the id is nil.
    pub(crate) fn topic_or_id(&self, action: Action, name: &str, id: Uuid) -> Allowed {
        if id.is_nil() || self.guard().is_open() {
            return self.topic(action, name);
        }
        let image = self.broker().image();
        self.topic(action, &image.topic_by_id(TopicId(id)).ok_or(ErrorCode::UnknownTopicId)?.name)
    }

    /// Checks that the caller may read a topic, or at least the dead letters of some of its sources.
    /// In that case, returns the filter that its records have to pass.
    pub(crate) fn read_filtered(
        &self,
        name: &str,
        id: Uuid,
    ) -> Result<Option<SourceFilter>, ErrorCode> {
        if self.guard().has_denials(self.caller.principal()) {
            let image = self.broker().image();
            let topic =
                if id.is_nil() { image.topic(name) } else { image.topic_by_id(TopicId(id)) };
            let filter =
                topic.and_then(|topic| self.guard().source_filter(&self.caller, &topic.name));
            if filter.is_some() {
                return Ok(filter);
            }
        }
        self.topic_or_id(Action::Read, name, id).map(|()| None)
    }

    /// Checks that the caller may create a topic. `Create` on the cluster covers every topic.
    pub(crate) fn create(&self, name: &str) -> Allowed {
        self.topic(Action::Create, name)
    }

    pub(crate) fn group(&self, action: Action, name: &str) -> Allowed {
        self.on(action, Resource::group(name))
    }

    pub(crate) fn transaction(&self, action: Action, id: &str) -> Allowed {
        self.on(action, Resource::transactional_id(id))
    }

    pub(crate) fn cluster(&self, action: Action) -> Allowed {
        self.on(action, Resource::CLUSTER)
    }

    /// Checks that the caller is a node of the cluster. No ACL gives this permission, and super users do not have it.
    pub(crate) fn act_as_node(&self) -> Allowed {
        if self.guard().is_open() || self.caller.is_node() {
            return Ok(());
        }
        self.guard().denied(
            &self.caller,
            self.key.name(),
            "the cluster",
            "only nodes may send this",
        );
        Err(ErrorCode::ClusterAuthorizationFailed)
    }

    /// Whether the caller has a permission that the request did not ask for, such as to filter a list. Writes nothing to the
    /// audit log.
    pub(crate) fn has(&self, action: Action, resource: Resource<'_>) -> bool {
        self.guard().permits(&self.caller, action, resource)
    }

    /// Whether a response may mention a topic.
    pub(crate) fn see(&self, topic: &str) -> bool {
        self.has(Action::Describe, Resource::topic(topic))
    }

    /// Like [`Rights::see`], for a topic that is named by its id, unless that is nil.
    pub(crate) fn see_id(&self, name: &str, id: Uuid) -> bool {
        self.see(self.broker().image().topic_by_id(TopicId(id)).map_or(name, |topic| &topic.name))
    }

    /// Removes what the client may not do from a set of authorized operations (KIP-430).
    pub(crate) fn narrow(&self, operations: &mut i32, resource: Resource<'_>) {
        for action in Action::ALL {
            let bit = 1 << action.number();
            if *operations & bit != 0 && !self.has(*action, resource) {
                *operations &= !bit;
            }
        }
    }

    fn note_change(&self, resource: Resource<'_>) {
        if !self.caller.is_node() {
            self.changes.lock().resources.push(resource.to_string());
        }
    }

    /// Keeps a request out of the audit log, for example because it only asks whether it would succeed.
    pub(crate) fn forget_changes(&self) {
        self.changes.lock().resources.clear();
    }

    /// Limits the bytes that a fetch has `asked` for to one second of the client's quota, so that its pause is about a second.
    pub(crate) fn fetch_bytes(&self, asked: i32) -> i32 {
        let rate = self.guard().rate(&self.caller, &self.client_id, QuotaKind::Fetch);
        rate.map_or(asked, |rate| asked.min(rate.ceil() as i32))
    }

    /// Charges `amount` to the client's quota of this kind, and pauses the connection if that is exceeded. Returns the pause.
    pub(crate) fn charge(&self, kind: QuotaKind, amount: f64) -> Duration {
        let pause = self.guard().charge(&self.caller, &self.client_id, kind, amount);
        if !pause.is_zero() {
            let guard = self.peer.broker.guard().clone();
            let client = self.client_id.as_str().into();
            self.peer.pause(
                pause,
                broker::security::Allowance { guard, caller: self.caller.clone(), client, kind },
            );
        }
        pause
    }

    /// The sender, as the author of administrative operations.
    pub(crate) fn author(&self, throttling: Throttling) -> Author {
        Author { caller: self.caller.clone(), client: self.client_id.as_str().into(), throttling }
    }

    /// Charges the request-time quota for the time up to the answer, or up to the moment at which the request is parked.
    pub(crate) fn stop_clock(&self) {
        if let Some(began) = self.began.lock().take() {
            let spent = self.broker().env().clock.monotonic().saturating_sub(began);
            self.charge(QuotaKind::RequestTime, spent.as_secs_f64() * 100.0);
        }
    }

    /// Whether a fetch has lost the permission to read a topic of its response while it waited.
    pub(crate) fn has_lost(&self, response: &dyn Any) -> bool {
        if self.policy.as_ref().is_none_or(|it| Arc::ptr_eq(it, &self.guard().policy())) {
            return false;
        }
        let fetched =
            response.downcast_ref::<FetchResponse>().into_iter().flat_map(|it| &it.responses);
        let shared =
            response.downcast_ref::<ShareFetchResponse>().into_iter().flat_map(|it| &it.responses);
        let mut topics =
            fetched.map(|it| (&*it.topic, it.topic_id)).chain(shared.map(|it| ("", it.topic_id)));
        topics.any(|(name, id)| self.topic_or_id(Action::Read, name, id).is_err())
    }

    /// Charges the quotas for a response, and notes its result for the audit log. Returns a copy with the authorization table's
    /// amendment and the throttle time, or `None` if neither applies.
    pub(crate) fn finish<R: Response>(&self, response: &R) -> Option<R> {
        self.stop_clock();
        if matches!(R::KEY, ApiKey::Fetch | ApiKey::ShareFetch) && self.guard().has_quotas() {
            let bytes = response.measure(self.version).map_or(0, |size| size.total());
            self.charge(QuotaKind::Fetch, bytes as f64);
        }

        if let Changes { resources, result } = &mut *self.changes.lock()
            && !resources.is_empty()
        {
            *result = Some(ErrorCode::from_wire(response.first_error().unwrap_or(0)));
        }

        let pause = self.peer.pause_left();
        if self.amendment.get().is_none() && pause.is_zero() {
            return None;
        }

        let mut response = response.clone();
        if let Some(amend) = self.amendment.get() {
            amend(self, &mut response);
        }
        response.set_throttle(self.version, pause.as_millis().try_into().unwrap_or(i32::MAX));
        Some(response)
    }
}

impl Drop for Rights {
    fn drop(&mut self) {
        let Changes { resources, result } = std::mem::take(self.changes.get_mut());
        for resource in &resources {
            let result = match result {
                None => "unknown".to_owned(),
                Some(ErrorCode::None) => "done".to_owned(),
                Some(error) if resources.len() == 1 => error.name().to_owned(),
                Some(error) => format!("{} for some part of the request", error.name()),
            };
            self.guard().changed(&self.caller, self.key.name(), resource, &result);
        }
    }
}

/// Kafka's error for a missing permission on this kind of resource.
pub(crate) fn denial_code(kind: ResourceKind) -> ErrorCode {
    match kind {
        ResourceKind::Topic => ErrorCode::TopicAuthorizationFailed,
        ResourceKind::Group => ErrorCode::GroupAuthorizationFailed,
        ResourceKind::Cluster => ErrorCode::ClusterAuthorizationFailed,
        ResourceKind::TransactionalId => ErrorCode::TransactionalIdAuthorizationFailed,
        ResourceKind::DelegationToken | ResourceKind::User => {
            ErrorCode::DelegationTokenAuthorizationFailed
        }
    }
}

/// Writes the denial to the audit log, and returns the reason.
fn deny_connection(guard: &Guard, caller: &Caller, key: ApiKey, reason: &str) -> String {
    guard.denied(caller, key.name(), "the connection", reason);
    reason.to_owned()
}

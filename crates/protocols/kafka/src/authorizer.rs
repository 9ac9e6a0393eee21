//! Authorization and quotas for one request. Turns the guard's decisions into Kafka's error codes.
//!
//! A request that is allowed to create, delete or alter something is a change. It goes to the audit
//! log when its [`RequestAuthorizer`] is dropped, so also if the client leaves before the response.

use std::any::Any;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use broker::access::{Action, Policy, QuotaKind, Resource, ResourceKind};
use broker::admin::{QuotaEnforcement, Requester};
use broker::security::{Caller, DeadLetterFilter, SecurityGuard};
use broker::{Broker, TopicId};
use parking_lot::Mutex;
use uuid::Uuid;
use wire::messages::fetch::FetchResponse;
use wire::messages::share_fetch::ShareFetchResponse;
use wire::{ApiKey, ErrorCode, Response, Str};

use crate::session::{AuthState, PeerState, Session};

/// The outcome of a permission check: allowed, or the error for the client.
pub(crate) type AuthResult = Result<(), ErrorCode>;

/// Changes a handler's response, which it gets as `Any`.
pub(crate) type Amendment = Box<dyn Fn(&RequestAuthorizer, &mut dyn Any) + Send + Sync>;

/// The prefixes of the client ids of nodes. A broker without authentication has no better way to
/// exempt them from quotas.
const NODE_CLIENT_IDS: [&str; 3] = ["walser-node", "walser-broker-", "walser-replica-"];

/// Checks permissions and charges quotas for one request.
pub(crate) struct RequestAuthorizer {
    pub(crate) peer: Arc<PeerState>,
    pub(crate) caller: Caller,
    pub(crate) version: i16,
    pub(crate) response_amendment: OnceLock<Amendment>,
    api_key: ApiKey,
    /// For a fetch: the access policy at its start, to notice a change while it waits.
    initial_policy: Option<Arc<Policy>>,
    client_id: Str,
    /// When a thread began to work on the request, until that time is charged.
    started_at: Mutex<Option<Duration>>,
    audit: Mutex<AuditedChanges>,
}

/// What a request changes, for the audit log.
#[derive(Default)]
struct AuditedChanges {
    resources: Vec<String>,
    /// The first error of the response. `None` until there is a response.
    result: Option<ErrorCode>,
}

impl RequestAuthorizer {
    /// Creates the authorizer for a request from the connection's authentication state. `None` for
    /// another node's request to a broker without authentication, which is exempt from quotas.
    /// `Err` says why the connection has to close.
    pub(crate) fn for_request(
        broker: &Arc<Broker>,
        session: &mut Session,
        api_key: ApiKey,
        version: i16,
        client_id: Option<&Str>,
    ) -> Result<Option<Arc<RequestAuthorizer>>, String> {
        let guard = broker.guard();
        let client_id = client_id.cloned().unwrap_or_default();
        if guard.is_auth_disabled()
            && NODE_CLIENT_IDS
                .iter()
                .any(|prefix| client_id.starts_with(prefix))
        {
            return Ok(None);
        }

        let peer = session.peer(broker).clone();
        session.is_changing_users = matches!(
            api_key,
            ApiKey::AlterUserScramCredentials | ApiKey::Envelope
        );

        let is_sasl = matches!(api_key, ApiKey::SaslHandshake | ApiKey::SaslAuthenticate);
        let login_state = peer.auth_state.lock().clone();
        let caller = match login_state {
            AuthState::Authenticated(caller) if is_sasl || guard.is_valid(&caller) => caller,
            AuthState::Unauthenticated if is_sasl => guard.anonymous(session.address.ip()),
            AuthState::Authenticated(caller) => {
                return Err(audit_denied_connection(
                    guard,
                    &caller,
                    api_key,
                    "the login has expired",
                ));
            }
            AuthState::Unauthenticated | AuthState::Failed => {
                let anonymous = guard.anonymous(session.address.ip());
                return Err(audit_denied_connection(
                    guard,
                    &anonymous,
                    api_key,
                    "the client has not logged in",
                ));
            }
        };

        let started_at = (guard.has_quotas() && !is_sasl).then(|| broker.env().clock.monotonic());
        Ok(Some(Arc::new(RequestAuthorizer {
            peer,
            caller,
            version,
            response_amendment: OnceLock::new(),
            api_key,
            initial_policy: matches!(api_key, ApiKey::Fetch | ApiKey::ShareFetch)
                .then(|| guard.policy()),
            client_id,
            started_at: Mutex::new(started_at),
            audit: Mutex::default(),
        })))
    }

    pub(crate) fn broker(&self) -> &Broker {
        &self.peer.broker
    }

    pub(crate) fn guard(&self) -> &SecurityGuard {
        self.peer.broker.guard()
    }

    /// Checks that the caller may do `action` on `resource`. If that is an allowed change, records
    /// it for the audit log.
    pub(crate) fn check(&self, action: Action, resource: Resource<'_>) -> AuthResult {
        if !self.guard().authorize(&self.caller, action, resource) {
            return Err(authorization_error_code(resource.kind));
        }
        if matches!(
            action,
            Action::Create | Action::Delete | Action::Alter | Action::AlterConfigs
        ) {
            self.record_change(resource);
        }
        Ok(())
    }

    pub(crate) fn check_topic(&self, action: Action, name: &str) -> AuthResult {
        self.check(action, Resource::topic(name))
    }

    /// Checks a permission on the topic with this `id`, or on the one called `name` if the id is
    /// nil.
    pub(crate) fn check_topic_or_id(&self, action: Action, name: &str, id: Uuid) -> AuthResult {
        if id.is_nil() || self.guard().is_auth_disabled() {
            return self.check_topic(action, name);
        }
        let image = self.broker().image();
        self.check_topic(
            action,
            &image
                .topic_by_id(TopicId(id))
                .ok_or(ErrorCode::UnknownTopicId)?
                .name,
        )
    }

    /// Checks that the caller may read the topic with this `id`, or called `name` if the id is nil.
    ///
    /// A dead-letter topic has records from several source topics, and deny ACLs may hide some of
    /// those from the caller. Then this succeeds, and returns the filter to apply to the records.
    pub(crate) fn check_read_filtered(
        &self,
        name: &str,
        id: Uuid,
    ) -> Result<Option<DeadLetterFilter>, ErrorCode> {
        if self.guard().has_denials(self.caller.principal()) {
            let image = self.broker().image();
            let topic = if id.is_nil() {
                image.topic(name)
            } else {
                image.topic_by_id(TopicId(id))
            };
            let filter =
                topic.and_then(|topic| self.guard().dead_letter_filter(&self.caller, &topic.name));
            if filter.is_some() {
                return Ok(filter);
            }
        }
        self.check_topic_or_id(Action::Read, name, id)
            .map(|()| None)
    }

    /// Checks that the caller may create a topic. `Create` on the cluster covers every topic.
    pub(crate) fn check_create_topic(&self, name: &str) -> AuthResult {
        self.check_topic(Action::Create, name)
    }

    pub(crate) fn check_group(&self, action: Action, name: &str) -> AuthResult {
        self.check(action, Resource::group(name))
    }

    pub(crate) fn check_transactional_id(&self, action: Action, id: &str) -> AuthResult {
        self.check(action, Resource::transactional_id(id))
    }

    pub(crate) fn check_cluster(&self, action: Action) -> AuthResult {
        self.check(action, Resource::CLUSTER)
    }

    /// Checks that the caller is a node of the cluster. No ACL gives this permission, and super
    /// users do not have it.
    pub(crate) fn check_is_node(&self) -> AuthResult {
        if self.guard().is_auth_disabled() || self.caller.is_node() {
            return Ok(());
        }
        self.guard().audit_denial(
            &self.caller,
            self.api_key.name(),
            "the cluster",
            "only nodes may send this",
        );
        Err(ErrorCode::ClusterAuthorizationFailed)
    }

    /// Whether the caller has a permission that the request did not ask for, such as to filter a
    /// list. Writes nothing to the audit log.
    pub(crate) fn is_permitted(&self, action: Action, resource: Resource<'_>) -> bool {
        self.guard().permits(&self.caller, action, resource)
    }

    /// Whether a response may mention a topic.
    pub(crate) fn can_describe_topic(&self, topic: &str) -> bool {
        self.is_permitted(Action::Describe, Resource::topic(topic))
    }

    /// Like [`RequestAuthorizer::can_describe_topic`], for a topic that is named by its id, unless
    /// that is nil.
    pub(crate) fn can_describe_topic_or_id(&self, name: &str, id: Uuid) -> bool {
        self.can_describe_topic(
            self.broker()
                .image()
                .topic_by_id(TopicId(id))
                .map_or(name, |topic| &topic.name),
        )
    }

    /// Removes what the client may not do from a set of authorized operations (KIP-430).
    pub(crate) fn retain_authorized_operations(
        &self,
        operations: &mut i32,
        resource: Resource<'_>,
    ) {
        for action in Action::ALL {
            let bit = 1 << action.number();
            if *operations & bit != 0 && !self.is_permitted(*action, resource) {
                *operations &= !bit;
            }
        }
    }

    fn record_change(&self, resource: Resource<'_>) {
        if !self.caller.is_node() {
            self.audit.lock().resources.push(resource.to_string());
        }
    }

    /// Keeps a request out of the audit log, for example because it only asks whether it would
    /// succeed.
    pub(crate) fn skip_audit(&self) {
        self.audit.lock().resources.clear();
    }

    /// Caps the `max_bytes` of a fetch at one second of the client's quota, so that it is throttled
    /// for about a second at most.
    pub(crate) fn cap_fetch_bytes(&self, max_bytes: i32) -> i32 {
        let rate = self
            .guard()
            .quota_rate(&self.caller, &self.client_id, QuotaKind::Fetch);
        rate.map_or(max_bytes, |rate| max_bytes.min(rate.ceil() as i32))
    }

    /// Charges `amount` to the client's quota of this kind, and throttles the connection if that is
    /// exceeded. Returns the throttle time.
    pub(crate) fn charge_quota(&self, kind: QuotaKind, amount: f64) -> Duration {
        let throttle_time = self
            .guard()
            .charge(&self.caller, &self.client_id, kind, amount);
        if !throttle_time.is_zero() {
            let guard = self.peer.broker.guard().clone();
            let client = self.client_id.as_str().into();
            self.peer.throttle_for(
                throttle_time,
                broker::security::ClientQuota {
                    guard,
                    caller: self.caller.clone(),
                    client_id: client,
                    kind,
                },
            );
        }
        throttle_time
    }

    /// Describes the request's sender for admin operations, which check its permissions and charge
    /// its quota.
    pub(crate) fn admin_requester(&self, throttling: QuotaEnforcement) -> Requester {
        Requester {
            caller: self.caller.clone(),
            client_id: self.client_id.as_str().into(),
            throttling,
        }
    }

    /// Charges the request-time quota for the time up to the response, or up to the moment at which
    /// the request is parked.
    pub(crate) fn charge_request_time(&self) {
        if let Some(started_at) = self.started_at.lock().take() {
            let spent = self
                .broker()
                .env()
                .clock
                .monotonic()
                .saturating_sub(started_at);
            // The quota is a percentage of one thread's time.
            self.charge_quota(QuotaKind::RequestTime, spent.as_secs_f64() * 100.0);
        }
    }

    /// Whether the caller has lost the permission to read a topic of a Fetch or ShareFetch response
    /// while the request waited. It checks again only if the access policy has changed since the
    /// request arrived.
    pub(crate) fn has_lost_read_permission(&self, response: &dyn Any) -> bool {
        if self
            .initial_policy
            .as_ref()
            .is_none_or(|initial_policy| Arc::ptr_eq(initial_policy, &self.guard().policy()))
        {
            return false;
        }
        let fetch_topics = response
            .downcast_ref::<FetchResponse>()
            .into_iter()
            .flat_map(|fetch| &fetch.responses);
        let share_fetch_topics = response
            .downcast_ref::<ShareFetchResponse>()
            .into_iter()
            .flat_map(|share_fetch| &share_fetch.responses);
        let mut topics = fetch_topics
            .map(|topic| (&*topic.topic, topic.topic_id))
            .chain(share_fetch_topics.map(|topic| ("", topic.topic_id)));
        topics.any(|(name, id)| self.check_topic_or_id(Action::Read, name, id).is_err())
    }

    /// Charges the quotas for a response, and records its first error for the audit log.
    ///
    /// Returns a copy of the response if it has to change: to carry a throttle time, or errors that
    /// authorization adds, such as for denied topics. `None` if the response can be sent as it is.
    pub(crate) fn finish_response<R: Response>(&self, response: &R) -> Option<R> {
        self.charge_request_time();
        if matches!(R::KEY, ApiKey::Fetch | ApiKey::ShareFetch) && self.guard().has_quotas() {
            let bytes = response
                .measure(self.version)
                .map_or(0, |size| size.total());
            self.charge_quota(QuotaKind::Fetch, bytes as f64);
        }

        if let AuditedChanges { resources, result } = &mut *self.audit.lock()
            && !resources.is_empty()
        {
            *result = Some(ErrorCode::from_wire(response.first_error().unwrap_or(0)));
        }

        let throttle_time = self.peer.remaining_throttle_time();
        if self.response_amendment.get().is_none() && throttle_time.is_zero() {
            return None;
        }

        let mut response = response.clone();
        if let Some(amend) = self.response_amendment.get() {
            amend(self, &mut response);
        }
        response.set_throttle(
            self.version,
            throttle_time.as_millis().try_into().unwrap_or(i32::MAX),
        );
        Some(response)
    }
}

impl Drop for RequestAuthorizer {
    /// Writes the request's changes to the audit log. Doing this on drop also covers a client that
    /// leaves before the response.
    fn drop(&mut self) {
        let AuditedChanges { resources, result } = std::mem::take(self.audit.get_mut());
        for resource in &resources {
            let result = match result {
                None => "unknown".to_owned(),
                Some(ErrorCode::None) => "done".to_owned(),
                Some(error) if resources.len() == 1 => error.name().to_owned(),
                Some(error) => format!("{} for some part of the request", error.name()),
            };
            self.guard()
                .audit_change(&self.caller, self.api_key.name(), resource, &result);
        }
    }
}

/// Kafka's error for a missing permission on this kind of resource.
pub(crate) fn authorization_error_code(kind: ResourceKind) -> ErrorCode {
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
fn audit_denied_connection(
    guard: &SecurityGuard,
    caller: &Caller,
    key: ApiKey,
    reason: &str,
) -> String {
    guard.audit_denial(caller, key.name(), "the connection", reason);
    reason.to_owned()
}

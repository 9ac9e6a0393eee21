//! What the sender of one request may do and use. It turns the guard's decisions into Kafka's error codes.
//!
//! A request that is allowed to create, delete or alter something is a change. It goes to the audit log when its
//! [`Rights`] are dropped, so also if the client leaves before the answer.

use std::any::Any;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use broker::access::{Action, Policy, QuotaKind, Resource, ResourceKind};
use broker::security::{Caller, Guard};
use broker::{Broker, TopicId};
use parking_lot::Mutex;
use uuid::Uuid;
use wire::messages::fetch::FetchResponse;
use wire::messages::share_fetch::ShareFetchResponse;
use wire::{ApiKey, ErrorCode, Response, Str};

use crate::session::{Peer, Session, Standing};

/// Yes, or the error for the client.
pub(crate) type Allowed = Result<(), ErrorCode>;

/// Changes a handler's response, which it gets as `Any`.
pub(crate) type Amendment = Box<dyn Fn(&Rights, &mut dyn Any) + Send + Sync>;

/// How nodes name themselves. An open broker has no better way to keep quotas from slowing them down.
const NODE_CLIENT_IDS: [&str; 3] = ["walser-node", "walser-broker-", "walser-replica-"];

/// The rights of one request.
pub(crate) struct Rights {
    pub(crate) peer: Arc<Peer>,
    pub(crate) caller: Caller,
    pub(crate) version: i16,
    pub(crate) amendment: OnceLock<Amendment>,
    key: ApiKey,
    /// For a fetch: the policy that has allowed it.
    policy: Option<Arc<Policy>>,
    client_id: Str,
    /// When a thread began to work on the request, until that time is charged.
    began: Mutex<Option<Duration>>,
    /// What the request changes, and how that ended.
    changes: Mutex<(Vec<String>, Option<ErrorCode>)>,
}

impl Rights {
    /// `None` if nothing limits the request. `Err` says why the connection has to end.
    pub(crate) fn of(
        broker: &Arc<Broker>,
        session: &mut Session,
        (key, version): (ApiKey, i16),
        (address, client_id): (SocketAddr, Option<&Str>),
    ) -> Result<Option<Arc<Rights>>, String> {
        let guard = broker.guard();
        let client_id = client_id.cloned().unwrap_or_default();
        if guard.is_open() && NODE_CLIENT_IDS.iter().any(|it| client_id.starts_with(it)) {
            return Ok(None);
        }

        let peer = session.peer(broker).clone();
        session.is_changing_users = key == ApiKey::AlterUserScramCredentials;
        let is_login = matches!(key, ApiKey::SaslHandshake | ApiKey::SaslAuthenticate);
        let standing = peer.standing.lock().clone();
        let caller = match standing {
            Standing::Known(caller) if is_login || guard.is_valid(&caller) => caller,
            Standing::Stranger if is_login => guard.anonymous(address.ip()),
            Standing::Known(caller) => {
                return Err(end(guard, &caller, key, "the login has expired"));
            }
            Standing::Stranger | Standing::Refused => {
                return Err(end(
                    guard,
                    &guard.anonymous(address.ip()),
                    key,
                    "the client has not logged in",
                ));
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

    /// Checks something that the client asked for.
    pub(crate) fn on(&self, action: Action, resource: Resource<'_>) -> Allowed {
        if !self.guard().allows(&self.caller, action, resource) {
            return Err(match resource.kind {
                ResourceKind::Topic => ErrorCode::TopicAuthorizationFailed,
                ResourceKind::Group => ErrorCode::GroupAuthorizationFailed,
                ResourceKind::Cluster => ErrorCode::ClusterAuthorizationFailed,
                ResourceKind::TransactionalId => ErrorCode::TransactionalIdAuthorizationFailed,
                ResourceKind::DelegationToken | ResourceKind::User => {
                    ErrorCode::DelegationTokenAuthorizationFailed
                }
            });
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

    /// For a topic that is named by its id, unless that is nil.
    pub(crate) fn topic_or_id(&self, action: Action, name: &str, id: Uuid) -> Allowed {
        if id.is_nil() || self.guard().is_open() {
            return self.topic(action, name);
        }
        let image = self.broker().image();
        self.topic(action, &image.topic_by_id(TopicId(id)).ok_or(ErrorCode::UnknownTopicId)?.name)
    }

    /// A right on the cluster covers the creation of every topic.
    pub(crate) fn create(&self, name: &str) -> Allowed {
        if !self.has(Action::Create, Resource::CLUSTER) {
            return self.topic(Action::Create, name);
        }
        self.note_change(Resource::topic(name));
        Ok(())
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

    /// No ACL gives this right, and super users do not have it.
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

    /// Checks something that the client did not ask for, without a trace in the audit log.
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
            self.changes.lock().0.push(resource.to_string());
        }
    }

    /// The request only asks whether it would succeed.
    pub(crate) fn forget_changes(&self) {
        self.changes.lock().0.clear();
    }

    /// The most bytes for one fetch, so that its pause is about a second.
    pub(crate) fn fetch_bytes(&self, asked: i32) -> i32 {
        let rate = self.guard().rate(&self.caller, &self.client_id, QuotaKind::Fetch);
        rate.map_or(asked, |rate| asked.min(rate.ceil() as i32))
    }

    /// Counts what the client uses, and makes it pause for as long as the result says.
    pub(crate) fn charge(&self, kind: QuotaKind, amount: f64) -> Duration {
        let pause = self.guard().charge(&self.caller, &self.client_id, kind, amount);
        self.peer.pause(pause);
        pause
    }

    /// Counts partitions that are created or deleted. Versions that know the error are refused while earlier
    /// changes are not paid off (KIP-599).
    pub(crate) fn mutate(&self, partitions: usize, refused_since: i16) -> Allowed {
        if self.version >= refused_since && !self.charge(QuotaKind::Mutations, 0.0).is_zero() {
            return Err(ErrorCode::ThrottlingQuotaExceeded);
        }
        self.charge(QuotaKind::Mutations, partitions as f64);
        Ok(())
    }

    /// Charges the time up to the answer, or up to the moment at which the request is parked.
    pub(crate) fn stop_clock(&self) {
        if let Some(began) = self.began.lock().take() {
            let spent = self.broker().env().clock.monotonic().saturating_sub(began);
            self.charge(QuotaKind::RequestTime, spent.as_secs_f64() * 100.0);
        }
    }

    /// Whether a fetch has lost the right to a topic of its response while it waited.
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

    /// The response as this client gets it, if that differs from the handler's.
    pub(crate) fn finish<R: Response>(&self, response: &R) -> Option<R> {
        self.stop_clock();
        if matches!(R::KEY, ApiKey::Fetch | ApiKey::ShareFetch) && self.guard().has_quotas() {
            self.charge(
                QuotaKind::Fetch,
                response.measure(self.version).map_or(0, |size| size.total()) as f64,
            );
        }

        if let (subjects, result) = &mut *self.changes.lock()
            && !subjects.is_empty()
        {
            *result = Some(ErrorCode::from_wire(response.first_error().unwrap_or(0)));
        }

        let pause = self.peer.pause_left();
        (self.amendment.get().is_some() || !pause.is_zero()).then(|| {
            let mut response = response.clone();
            self.amendment.get().inspect(|amend| amend(self, &mut response));
            response.set_throttle(self.version, pause.as_millis().try_into().unwrap_or(i32::MAX));
            response
        })
    }
}

impl Drop for Rights {
    fn drop(&mut self) {
        let (subjects, result) = std::mem::take(self.changes.get_mut());
        for subject in &subjects {
            let result = match result {
                None => "unknown".to_owned(),
                Some(ErrorCode::None) => "done".to_owned(),
                Some(error) if subjects.len() == 1 => error.name().to_owned(),
                Some(error) => format!("{} for some part of the request", error.name()),
            };
            self.guard().changed(&self.caller, self.key.name(), subject, &result);
        }
    }
}

fn end(guard: &Guard, caller: &Caller, key: ApiKey, reason: &str) -> String {
    guard.denied(caller, key.name(), "the connection", reason);
    reason.to_owned()
}

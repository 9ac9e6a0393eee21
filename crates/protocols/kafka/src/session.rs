//! What a connection knows about its peer: its address, its client id, its login, and how long it
//! has to pause.
//!
//! On an open broker without quotas there is no [`PeerState`], and a request pays one comparison
//! for all of this.

use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use broker::Broker;
use broker::security::ClientQuota;
use broker::security::{Caller, LogoutWatcher, SaslExchange};
use parking_lot::Mutex;
use wire::Str;

/// A client id up to this size is kept instead of copied for each request.
const CACHED_CLIENT_ID_BYTES_MAX: usize = 256;

/// The state of one connection.
pub(crate) struct Session {
    pub(crate) address: SocketAddr,
    client_id: Option<Str>,
    peer: Option<Arc<PeerState>>,
    throttle: Option<broker::security::ClientThrottle>,
    logout: LogoutWatcher,
    /// The last request may change users. It gets its response even if it ends the connection's own
    /// authentication.
    pub(crate) is_changing_users: bool,
}

/// The part of a session that parked requests can change.
#[derive(Debug)]
pub(crate) struct PeerState {
    pub(crate) broker: Arc<Broker>,
    pub(crate) auth_state: Mutex<AuthState>,
    /// A SASL exchange that is under way.
    pub(crate) sasl_exchange: Mutex<Option<Box<SaslExchange>>>,
    /// The end of the longest pause, and the quota that demands it.
    throttled_until: Mutex<Option<(Duration, ClientQuota)>>,
}

/// Whether a peer has authenticated.
#[derive(Clone, Debug)]
pub(crate) enum AuthState {
    /// It has to log in.
    Unauthenticated,
    /// It may send requests.
    Authenticated(Caller),
    /// Its authentication has failed. The connection closes after that response.
    Failed,
}

impl Session {
    pub(crate) fn new(address: SocketAddr) -> Session {
        Session {
            address,
            client_id: None,
            peer: None,
            throttle: None,
            logout: LogoutWatcher::default(),
            is_changing_users: false,
        }
    }

    /// Returns a copy of a request's client id that does not keep the frame in memory while the
    /// request is parked. The copy is cached, as clients repeat the same id, unless it is very
    /// long.
    pub(crate) fn intern_client_id(&mut self, client_id: Option<Str>) -> Option<Str> {
        if client_id != self.client_id {
            let detached = client_id.map(|name| name.deep_copy());
            if detached
                .as_ref()
                .is_some_and(|name| name.len() > CACHED_CLIENT_ID_BYTES_MAX)
            {
                return detached;
            }
            if let Some(name) = &detached {
                broker::activity::record_client_id(name);
            }
            self.client_id = detached;
        }
        self.client_id.clone()
    }

    /// The shared state of the peer, created on first use. The peer has to log in, unless the
    /// broker has no authentication.
    pub(crate) fn peer(&mut self, broker: &Arc<Broker>) -> &Arc<PeerState> {
        self.peer.get_or_insert_with(|| {
            let login_state = if broker.guard().is_auth_disabled() {
                AuthState::Authenticated(broker.guard().anonymous(self.address.ip()))
            } else {
                AuthState::Unauthenticated
            };
            Arc::new(PeerState {
                broker: broker.clone(),
                auth_state: Mutex::new(login_state),
                sasl_exchange: Mutex::default(),
                throttled_until: Mutex::default(),
            })
        })
    }

    pub(crate) fn caller(&self) -> Option<Caller> {
        match &*self.peer.as_ref()?.auth_state.lock() {
            AuthState::Authenticated(caller) => Some(caller.clone()),
            AuthState::Unauthenticated | AuthState::Failed => None,
        }
    }

    /// Whether the connection's authentication has ended. Otherwise the task is woken when it does.
    #[inline]
    pub(crate) fn is_logged_out(&mut self, context: &mut Context<'_>) -> bool {
        let Some(peer) = &self.peer else { return false };
        if let AuthState::Authenticated(caller) = &*peer.auth_state.lock()
            && !self.logout.covers(caller)
        {
            // The client has authenticated again, so watch the new authentication.
            self.logout = LogoutWatcher::for_caller(peer.broker.guard(), caller);
        }
        self.logout.poll(context).is_ready()
    }

    /// Ready once the client's quota throttle is over, so that its next request may run. Most
    /// clients back off by themselves (KIP-219); this holds back those that do not.
    #[inline]
    pub(crate) fn poll_throttle(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(peer) = &self.peer else {
            return Poll::Ready(());
        };
        if self.throttle.is_none() {
            self.throttle = peer.start_throttle();
        }
        if let Some(pause) = &mut self.throttle {
            ready!(pause.poll(context));
            self.throttle = None;
            // The wait ends early if the quota was raised, so update the stored end of the throttle
            // too.
            peer.shorten_throttle();
        }
        Poll::Ready(())
    }
}

impl PeerState {
    /// Holds back further requests for at least `duration`. `quota` is the one that was exceeded.
    pub(crate) fn throttle_for(&self, duration: Duration, quota: ClientQuota) {
        let end = self.broker.env().clock.monotonic() + duration;
        let mut until = self.throttled_until.lock();
        if until
            .as_ref()
            .is_none_or(|(current_end, _)| *current_end < end)
        {
            *until = Some((end, quota));
        }
    }

    /// What is left of the pause, if anything.
    fn start_throttle(&self) -> Option<broker::security::ClientThrottle> {
        let length = Some(self.remaining_throttle_time()).filter(|length| !length.is_zero())?;
        let (_, quota) = self.throttled_until.lock().clone()?;
        Some(broker::security::ClientThrottle::new(quota, length))
    }

    /// Ends the pause earlier if its quota was raised or removed.
    fn shorten_throttle(&self) {
        if let Some((end, quota)) = &mut *self.throttled_until.lock() {
            *end = (self.broker.env().clock.monotonic() + quota.throttle_time()).min(*end);
        }
    }

    pub(crate) fn remaining_throttle_time(&self) -> Duration {
        let until = self.throttled_until.lock().as_ref().map(|(end, _)| *end);
        until.map_or(Duration::ZERO, |until| {
            until.saturating_sub(self.broker.env().clock.monotonic())
        })
    }
}

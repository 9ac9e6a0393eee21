//! What a connection knows about its peer: its address, its client id, its login, and how long it has to pause.
//!
//! On an open broker without quotas there is no [`Peer`], and a request pays one comparison for all of this.

use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use broker::Broker;
use broker::security::Allowance;
use broker::security::{Caller, Login, Logout};
use parking_lot::Mutex;
use wire::Str;

/// A client id up to this size is kept instead of copied for each request.
const CLIENT_ID_BYTES_KEPT: usize = 256;

/// The state of one connection.
pub(crate) struct Session {
    pub(crate) address: SocketAddr,
    client_id: Option<Str>,
    peer: Option<Arc<Peer>>,
    pause: Option<broker::security::Pause>,
    logout: Logout,
    /// The last request may change users. It gets its answer even if it ends the connection's own login.
    pub(crate) is_changing_users: bool,
}

/// The part of a session that parked requests can change.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) broker: Arc<Broker>,
    pub(crate) login_state: Mutex<LoginState>,
    /// A login that is under way.
    pub(crate) login: Mutex<Option<Box<Login>>>,
    /// The end of the longest pause, and the quota that demands it.
    paused_until: Mutex<Option<(Duration, Allowance)>>,
}

/// Whether a peer has logged in.
#[derive(Clone, Debug)]
pub(crate) enum LoginState {
    /// It has to log in.
    Stranger,
    /// It may send requests.
    Known(Caller),
    /// Its login failed. The connection ends after that answer.
    Refused,
}

impl Session {
    pub(crate) fn new(address: SocketAddr) -> Session {
        Session {
            address,
            client_id: None,
            peer: None,
            pause: None,
            logout: Logout::default(),
            is_changing_users: false,
        }
    }

    /// Detaches the client id from the frame, which a parked request would otherwise keep in memory.
    pub(crate) fn client_id(&mut self, sent: Option<Str>) -> Option<Str> {
        if sent != self.client_id {
            let detached = sent.map(|name| name.detach());
            if detached.as_ref().is_some_and(|name| name.len() > CLIENT_ID_BYTES_KEPT) {
                return detached;
            }
            if let Some(name) = &detached {
                broker::activity::note_client(name);
            }
            self.client_id = detached;
        }
        self.client_id.clone()
    }

    /// The shared state of the peer, created on first use. The peer has to log in, unless the broker has no authentication.
    pub(crate) fn peer(&mut self, broker: &Arc<Broker>) -> &Arc<Peer> {
        self.peer.get_or_insert_with(|| {
            let login_state = if broker.guard().is_open() {
                LoginState::Known(broker.guard().anonymous(self.address.ip()))
            } else {
                LoginState::Stranger
            };
            Arc::new(Peer {
                broker: broker.clone(),
                login_state: Mutex::new(login_state),
                login: Mutex::default(),
                paused_until: Mutex::default(),
            })
        })
    }

    pub(crate) fn caller(&self) -> Option<Caller> {
        match &*self.peer.as_ref()?.login_state.lock() {
            LoginState::Known(caller) => Some(caller.clone()),
            LoginState::Stranger | LoginState::Refused => None,
        }
    }

    /// Whether the connection's latest login has ended. Otherwise the task is woken when it does.
    #[inline]
    pub(crate) fn is_logged_out(&mut self, context: &mut Context<'_>) -> bool {
        let Some(peer) = &self.peer else { return false };
        if let LoginState::Known(caller) = &*peer.login_state.lock()
            && !self.logout.covers(caller)
        {
            self.logout = Logout::of(peer.broker.guard(), caller);
        }
        self.logout.poll(context).is_ready()
    }

    /// Ready once quotas let the next request pass. Most clients pause by themselves (KIP-219); this holds back those that do
    /// not.
    #[inline]
    pub(crate) fn poll_turn(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(peer) = &self.peer else { return Poll::Ready(()) };
        if self.pause.is_none() {
            self.pause = peer.begin_pause();
        }
        if let Some(pause) = &mut self.pause {
            ready!(pause.poll(context));
            self.pause = None;
            peer.shorten_pause();
        }
        Poll::Ready(())
    }
}

impl Peer {
    /// Holds back further requests for at least this long.
    pub(crate) fn pause(&self, pause: Duration, allowance: Allowance) {
        let end = self.broker.env().clock.monotonic() + pause;
        let mut until = self.paused_until.lock();
        if until.as_ref().is_none_or(|(known_end, _)| *known_end < end) {
            *until = Some((end, allowance));
        }
    }

    /// What is left of the pause, if anything.
    fn begin_pause(&self) -> Option<broker::security::Pause> {
        let length = Some(self.pause_left()).filter(|length| !length.is_zero())?;
        let (_, allowance) = self.paused_until.lock().clone()?;
        Some(broker::security::Pause::new(allowance, length))
    }

    /// Ends the pause earlier if its quota was raised or removed.
    fn shorten_pause(&self) {
        if let Some((end, allowance)) = &mut *self.paused_until.lock() {
            *end = (self.broker.env().clock.monotonic() + allowance.debt()).min(*end);
        }
    }

    pub(crate) fn pause_left(&self) -> Duration {
        let until = self.paused_until.lock().as_ref().map(|(end, _)| *end);
        until.map_or(Duration::ZERO, |until| {
            until.saturating_sub(self.broker.env().clock.monotonic())
        })
    }
}

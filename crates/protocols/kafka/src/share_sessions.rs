//! Share sessions (KIP-932): one [`Consumer`] for each member of a share group that reads from this broker.
//!
//! A session ends when its member closes it, or with the connection that used it last. Its records are
//! released then. The lock is held for the table only.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use broker::Broker;
use broker::queues::{Consumer, NAME_BYTES_MAX, keyed};
use broker::security::{Pool, Portion};
use parking_lot::Mutex;
use wire::ErrorCode;

use crate::call::Call;
use crate::errors::Fault;

/// The epochs that open and close a session.
pub(crate) const OPENING: i32 = 0;
pub(crate) const CLOSING: i32 = -1;

/// The group id and the member id.
type Key = (Arc<str>, Arc<str>);

/// All sessions.
#[derive(Default)]
pub(crate) struct ShareSessions {
    table: Mutex<HashMap<Key, Session>>,
    users: Pool,
}

struct Session {
    consumer: Arc<Consumer>,
    /// The epoch of the next request.
    epoch: i32,
    peer: SocketAddr,
    _share: Portion,
}

impl ShareSessions {
    /// Opens, continues or removes the session of a request. A member that opens its session again keeps its
    /// records.
    pub(crate) fn advance(
        &self,
        broker: &Arc<Broker>,
        group: Option<&str>,
        member: Option<&str>,
        epoch: i32,
        call: &Call,
    ) -> Result<Arc<Consumer>, Fault> {
        let key = (name("group", group)?, name("member", member)?);
        if !keyed::may_name_group(&key.0) {
            return Err(Fault::new(
                ErrorCode::InvalidGroupId,
                "The group id cannot have the byte 0x1F.",
            ));
        }

        let mut sessions = self.table.lock();
        let peer = call.peer;
        if epoch == OPENING && !sessions.contains_key(&key) {
            let user = call.user().cloned();
            let Some(portion) = self.users.take_for(user, 1, broker.config().share_sessions_max)
            else {
                let message = "The broker has reached group.share.max.share.sessions, or the user has its share.";
                broker::refusals::note("kafka", &message);
                return Err(Fault::new(ErrorCode::ShareSessionLimitReached, message));
            };
            let consumer =
                Arc::new(Consumer::new(broker.queues().clone(), key.0.clone(), key.1.clone()));
            sessions.insert(key.clone(), Session { consumer, epoch, peer, _share: portion });
        }

        let Some(session) = sessions.get_mut(&key) else {
            return Err(Fault::new(
                ErrorCode::ShareSessionNotFound,
                "The member has no share session.",
            ));
        };

        if ![OPENING, CLOSING, session.epoch].contains(&epoch) {
            let message = format!("The share session expects the epoch {}.", session.epoch);
            return Err(Fault::new(ErrorCode::InvalidShareSessionEpoch, message));
        }

        session.epoch = epoch.checked_add(1).unwrap_or(1);
        session.peer = peer;
        let consumer = session.consumer.clone();
        if epoch == CLOSING {
            sessions.remove(&key);
        }
        Ok(consumer)
    }

    /// Ends the sessions of a connection.
    pub(crate) fn disconnected(&self, peer: SocketAddr) {
        let ended: Vec<_> =
            self.table.lock().extract_if(|_, session| session.peer == peer).collect();
        for (_, session) in &ended {
            session.consumer.close();
        }
    }
}

fn name(what: &str, name: Option<&str>) -> Result<Arc<str>, Fault> {
    let valid = name.filter(|name| (1..=NAME_BYTES_MAX).contains(&name.len()));
    let fault =
        || Fault::invalid_request(format!("The {what} id needs 1 to {NAME_BYTES_MAX} bytes."));
    valid.map(Arc::from).ok_or_else(fault)
}

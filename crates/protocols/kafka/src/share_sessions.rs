//! Share sessions (KIP-932): one [`QueueConsumer`] for each member of a share group that reads from
//! this broker.
//!
//! A session ends when its member closes it, or with the connection that used it last. Its records
//! are released then. The lock is held for the table only.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use broker::Broker;
use broker::queues::{NAME_BYTES_MAX, QueueConsumer, keyed};
use broker::security::{PoolReservation, ResourcePool};
use parking_lot::Mutex;
use wire::ErrorCode;

use crate::errors::ApiError;
use crate::request_context::RequestContext;

/// The epochs that open and close a session.
pub(crate) const OPENING_EPOCH: i32 = 0;
pub(crate) const CLOSING_EPOCH: i32 = -1;

/// The group id and the member id.
type Key = (Arc<str>, Arc<str>);

/// All sessions.
#[derive(Default)]
pub(crate) struct ShareSessions {
    sessions: Mutex<HashMap<Key, ShareSession>>,
    session_permits: ResourcePool,
}

struct ShareSession {
    consumer: Arc<QueueConsumer>,
    /// The epoch of the next request.
    next_epoch: i32,
    peer: SocketAddr,
    _permit: PoolReservation,
}

impl ShareSessions {
    /// Opens, continues or removes the share session of a request (KIP-932), depending on its
    /// `epoch`, and returns the session's consumer. A member that opens its session again keeps its
    /// acquired records.
    pub(crate) fn advance(
        &self,
        broker: &Arc<Broker>,
        group: Option<&str>,
        member: Option<&str>,
        epoch: i32,
        context: &RequestContext,
    ) -> Result<Arc<QueueConsumer>, ApiError> {
        let key = (validate_id("group", group)?, validate_id("member", member)?);
        if !keyed::is_valid_group_id(&key.0) {
            return Err(ApiError::new(
                ErrorCode::InvalidGroupId,
                "The group id cannot have the byte 0x1F.",
            ));
        }

        let mut sessions = self.sessions.lock();
        let peer = context.peer_address;
        if epoch == OPENING_EPOCH && !sessions.contains_key(&key) {
            let user = context.user().cloned();
            let Some(permit) =
                self.session_permits
                    .take_for(user, 1, broker.config().share_sessions_max)
            else {
                let message = "The broker has reached group.share.max.share.sessions, or the user has its share.";
                broker::refusals::record_limit_hit("kafka", &message);
                return Err(ApiError::new(ErrorCode::ShareSessionLimitReached, message));
            };
            let consumer = Arc::new(QueueConsumer::new(
                broker.queues().clone(),
                key.0.clone(),
                key.1.clone(),
            ));
            sessions.insert(
                key.clone(),
                ShareSession {
                    consumer,
                    next_epoch: epoch,
                    peer,
                    _permit: permit,
                },
            );
        }

        let Some(session) = sessions.get_mut(&key) else {
            return Err(ApiError::new(
                ErrorCode::ShareSessionNotFound,
                "The member has no share session.",
            ));
        };

        if ![OPENING_EPOCH, CLOSING_EPOCH, session.next_epoch].contains(&epoch) {
            let message = format!(
                "The share session expects the epoch {}.",
                session.next_epoch
            );
            return Err(ApiError::new(ErrorCode::InvalidShareSessionEpoch, message));
        }

        session.next_epoch = epoch.checked_add(1).unwrap_or(1);
        session.peer = peer;
        let consumer = session.consumer.clone();
        if epoch == CLOSING_EPOCH {
            sessions.remove(&key);
        }
        Ok(consumer)
    }

    /// Closes the share sessions that were last used on the connection from `peer`, which releases
    /// their records.
    pub(crate) fn close_sessions_of(&self, peer: SocketAddr) {
        let ended: Vec<_> = self
            .sessions
            .lock()
            .extract_if(|_, session| session.peer == peer)
            .collect();
        for (_, session) in &ended {
            session.consumer.close();
        }
    }
}

fn validate_id(kind: &str, name: Option<&str>) -> Result<Arc<str>, ApiError> {
    let valid = name.filter(|name| (1..=NAME_BYTES_MAX).contains(&name.len()));
    let api_error =
        || ApiError::invalid_request(format!("The {kind} id needs 1 to {NAME_BYTES_MAX} bytes."));
    valid.map(Arc::from).ok_or_else(api_error)
}

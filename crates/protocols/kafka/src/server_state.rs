//! What the connections of a listener share.

use std::sync::Arc;

use broker::Broker;

use crate::fetch_sessions::FetchSessions;
use crate::new_producers::NewProducerLimiter;
use crate::share_sessions::ShareSessions;

/// The state shared by all connections of a listener. Listeners share everything except
/// `listener_name`.
#[derive(Clone)]
pub(crate) struct ServerState {
    pub(crate) broker: Arc<Broker>,
    pub(crate) fetch_sessions: Arc<FetchSessions>,
    pub(crate) share_sessions: Arc<ShareSessions>,
    pub(crate) new_producers: Arc<NewProducerLimiter>,
    /// The listener's name. Clients are told to connect to the endpoints with this name.
    pub(crate) listener_name: Arc<str>,
}

//! The connections of this node to virtual hosts, with their channels.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};

use broker::topology::Limit;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// One connection.
pub(crate) struct Client {
    pub vhost: Arc<str>,
    /// Its number among the connections of its node.
    pub connection_number: Option<u64>,
    /// Set after the handshake. An operator's request has no handshake, so it is neither listed nor
    /// counted against limits.
    pub handshake: OnceLock<HandshakeInfo>,
    channels: Mutex<Vec<Weak<dyn ChannelProbe>>>,
}

/// What a client has said in its handshake.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct HandshakeInfo {
    /// Such as `AMQP 0-9-1`.
    pub protocol: String,
    /// On a broker without authentication, the name that the client has given.
    pub user: Arc<str>,
    /// The client properties, as an encoded field table.
    pub properties: Vec<u8>,
    /// Only AMQP 0-9-1 has this.
    pub tuning: Option<Tuning>,
}

/// The connection parameters that an AMQP 0-9-1 handshake has negotiated.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Tuning {
    /// The address of its listener.
    pub listener: Option<SocketAddr>,
    pub has_tls: bool,
    pub mechanism: Box<str>,
    pub channels_max: u16,
    pub frame_bytes_max: u32,
    pub heartbeat_seconds: u16,
}

/// Reads the state of a channel for monitoring, for as long as the channel is open.
pub(crate) trait ChannelProbe: Send + Sync {
    fn view(&self) -> ChannelView;
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ChannelView {
    pub channel_number: u16,
    /// The prefetch count for new consumers.
    pub prefetch: u16,
    pub shared_prefetch: u32,
    pub has_confirms: bool,
    pub is_transactional: bool,
    pub unacknowledged: usize,
    pub consumers: Vec<ChannelConsumer>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ChannelConsumer {
    pub tag: String,
    pub is_exclusive: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ClientView {
    /// Its id in the list of connections.
    pub id: String,
    pub peer: SocketAddr,
    pub vhost: Arc<str>,
    pub handshake: HandshakeInfo,
    pub channels: Vec<ChannelView>,
}

impl HandshakeInfo {
    pub(crate) fn new(protocol: &str, user: &str) -> HandshakeInfo {
        HandshakeInfo {
            protocol: protocol.to_owned(),
            user: user.into(),
            ..HandshakeInfo::default()
        }
    }
}

impl Client {
    pub(crate) fn new(vhost: Arc<str>, connection_number: Option<u64>) -> Client {
        Client {
            vhost,
            connection_number,
            handshake: OnceLock::new(),
            channels: Mutex::default(),
        }
    }

    pub(crate) fn add_channel(&self, probe: Weak<dyn ChannelProbe>) {
        let mut channels = self.channels.lock();
        channels.retain(|channel| channel.strong_count() > 0);
        channels.push(probe);
    }

    pub(crate) fn channel_views(&self) -> Vec<ChannelView> {
        let open_channels = Vec::from_iter(self.channels.lock().iter().filter_map(Weak::upgrade));
        open_channels.iter().map(|probe| probe.view()).collect()
    }

    /// Returns how much this connection counts against a limit: 1 for a connection limit that
    /// applies to it, or the number of its open channels for a channel limit. It counts nothing
    /// before its handshake is complete.
    pub(crate) fn limit_usage(&self, limit: &Limit) -> usize {
        let Some(HandshakeInfo { user, .. }) = self.handshake.get() else {
            return 0;
        };
        match limit {
            Limit::HostConnections(vhost) => usize::from(*vhost == self.vhost),
            Limit::UserConnections(name) => usize::from(name == user),
            Limit::UserChannels(name) if name == user => self
                .channels
                .lock()
                .iter()
                .filter(|channel| channel.strong_count() > 0)
                .count(),
            Limit::UserChannels(_) | Limit::HostQueues(_) => 0,
        }
    }
}

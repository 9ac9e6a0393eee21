//! Why a connection ends.

/// Why a connection ended.
#[derive(Debug)]
pub(crate) enum CloseCause {
    /// The peer closed it.
    ByPeer,
    /// The socket failed.
    Io(std::io::Error),
    /// A frame declared an invalid length.
    BadLength(i32),
    /// A request could not be decoded or answered, so later replies would be out of order.
    Malformed(String),
    /// A request had a version that is no longer served. [`broker::refusals`] has logged it.
    OutdatedVersion,
    /// There was no request for `connections.max.idle.ms`.
    Idle,
    /// A partial frame did not progress.
    Stalled,
    /// The peer did not read its replies.
    SlowReader,
    /// The node cannot reach its cluster.
    Isolated,
    /// The login has ended, or a waiting request has lost a permission that it needs.
    LoggedOut,
    /// The cluster has fenced the node while requests waited, so their client may have moved on.
    Fenced,
    /// Another node has turned the connection into a link or a replication stream.
    Upgraded(Box<crate::reply::NodeProtocol>),
}

//! What a handler returns: a reply now, a reply later, or none.

use std::pin::Pin;

use broker::Broker;
use smallvec::SmallVec;

use crate::output::{Chunk, FileChunk};

/// A complete response frame, as chunks for the send queue.
#[derive(Debug, Default)]
pub(crate) struct EncodedResponse {
    pub(crate) chunks: SmallVec<Chunk, 1>,
    pub(crate) close_after: Option<CloseAfter>,
}

/// Why the connection closes after a response.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CloseAfter {
    /// The request cannot be answered.
    EncodingFailed,
    /// The node cannot reach its cluster.
    Isolated,
    /// The client has lost a permission while its request waited.
    PermissionRevoked,
}

/// A request that has to wait for its reply.
pub(crate) struct ParkedRequest {
    pub(crate) future: Pin<Box<dyn Future<Output = EncodedResponse> + Send>>,
    /// Whether later Produce requests may be dispatched before this request has its response.
    pub(crate) allows_produce_pipelining: bool,
}

/// The reply to a request.
pub(crate) enum Reply {
    /// The reply is ready.
    Now(EncodedResponse),
    /// The request is parked.
    Later(ParkedRequest),
    /// The client expects no reply (acks=0).
    Nothing,
    /// After this reply, the connection carries a protocol between nodes.
    Upgrade(Box<Upgrade>),
}

/// The last reply on a connection, and the protocol that takes the connection over.
pub(crate) struct Upgrade {
    pub(crate) response: EncodedResponse,
    pub(crate) protocol: NodeProtocol,
}

/// What another node turns its connection into.
#[derive(Debug)]
pub(crate) enum NodeProtocol {
    Link(broker::link::Hello),
    Replication(broker::FollowerStream),
}

impl EncodedResponse {
    /// Converts an encoded frame into chunks for the send queue. The encoder leaves a placeholder
    /// for records that stay in their segment file, whose token is an index into `file_chunks`.
    pub(crate) fn new(encoded: wire::Encoded, file_chunks: &[FileChunk]) -> EncodedResponse {
        let mut chunks = SmallVec::new();
        for piece in encoded.into_pieces() {
            match piece {
                wire::Piece::Bytes(bytes) => chunks.push(Chunk::Bytes(bytes)),
                wire::Piece::External { token, .. } => {
                    let file_chunk = usize::try_from(token)
                        .ok()
                        .and_then(|token| file_chunks.get(token));
                    chunks.extend(file_chunk.cloned().map(Chunk::File));
                }
            }
        }
        EncodedResponse {
            chunks,
            close_after: None,
        }
    }

    /// The memory that the reply takes, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.chunks.iter().map(Chunk::memory_bytes).sum()
    }

    /// An empty response that closes the connection.
    pub(crate) fn close_connection() -> EncodedResponse {
        EncodedResponse {
            chunks: SmallVec::new(),
            close_after: Some(CloseAfter::EncodingFailed),
        }
    }

    /// Closes the connection after this response if the node cannot reach its cluster. A client
    /// that stays connected asks only this node for the leaders, and would never learn of the new
    /// ones.
    pub(crate) fn close_if_isolated(mut self, broker: &Broker) -> EncodedResponse {
        if broker.local_node().is_isolated() && self.close_after.is_none() {
            self.close_after = Some(CloseAfter::Isolated);
        }
        self
    }
}

impl Reply {
    /// Parks a request. Later requests wait until it is answered, as in Kafka.
    pub(crate) fn later(future: impl Future<Output = EncodedResponse> + Send + 'static) -> Reply {
        Reply::Later(ParkedRequest {
            future: Box::pin(future),
            allows_produce_pipelining: false,
        })
    }

    /// Parks a request that has taken effect already. Later Produce requests may be dispatched
    /// meanwhile.
    pub(crate) fn later_pipelined(
        future: impl Future<Output = EncodedResponse> + Send + 'static,
    ) -> Reply {
        Reply::Later(ParkedRequest {
            future: Box::pin(future),
            allows_produce_pipelining: true,
        })
    }
}

//! What a handler returns: a reply now, a reply later, or none.

use std::pin::Pin;

use broker::Broker;
use smallvec::SmallVec;

use crate::output::{FilePiece, Piece};

/// A complete response frame, in pieces.
#[derive(Debug, Default)]
pub(crate) struct Answer {
    pub(crate) pieces: SmallVec<[Piece; 1]>,
    pub(crate) closing: Option<Closing>,
}

/// Why the connection ends after an answer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Closing {
    /// The request cannot be answered.
    Broken,
    /// The node cannot reach its cluster.
    Isolated,
    /// The client has lost a permission while its request waited.
    Denied,
}

/// A request that has to wait for its reply.
pub(crate) struct Parked {
    pub(crate) future: Pin<Box<dyn Future<Output = Answer> + Send>>,
    /// Whether later produces may be dispatched before it is answered.
    pub(crate) lets_produces_pass: bool,
}

/// The reply to a request.
pub(crate) enum Reply {
    /// The reply is ready.
    Now(Answer),
    /// The request is parked.
    Later(Parked),
    /// The client expects no reply (acks=0).
    Nothing,
    /// After this reply, the connection carries a protocol between nodes.
    Upgrade(Box<Upgrade>),
}

/// The last reply on a connection, and the protocol that takes the connection over.
pub(crate) struct Upgrade {
    pub(crate) answer: Answer,
    pub(crate) protocol: NodeProtocol,
}

/// What another node turns its connection into.
#[derive(Debug)]
pub(crate) enum NodeProtocol {
    Link(broker::link::Hello),
    Replication(broker::FollowerStream),
}

impl Answer {
    /// An encoded frame. `regions` replace its external pieces.
    pub(crate) fn new(encoded: wire::Encoded, regions: &[FilePiece]) -> Answer {
        let mut pieces = SmallVec::new();
        for piece in encoded.into_pieces() {
            match piece {
                wire::Piece::Bytes(bytes) => pieces.push(Piece::Bytes(bytes)),
                wire::Piece::External { token, .. } => {
                    let region = usize::try_from(token).ok().and_then(|token| regions.get(token));
                    pieces.extend(region.cloned().map(Piece::File));
                }
            }
        }
        Answer { pieces, closing: None }
    }

    /// The memory that the reply takes, in bytes.
    pub(crate) fn cost(&self) -> usize {
        self.pieces.iter().map(Piece::cost).sum()
    }

    /// Ends the connection instead of answering.
    pub(crate) fn broken() -> Answer {
        Answer { pieces: SmallVec::new(), closing: Some(Closing::Broken) }
    }

    /// Makes this the last answer if the node is isolated. A client that stays connected asks only this node for the leaders,
    /// and would never learn of the new ones.
    pub(crate) fn last_if_isolated(mut self, broker: &Broker) -> Answer {
        if broker.member().is_isolated() && self.closing.is_none() {
            self.closing = Some(Closing::Isolated);
        }
        self
    }
}

impl Reply {
    /// Parks a request. Later requests wait until it is answered, as in Kafka.
    pub(crate) fn later(future: impl Future<Output = Answer> + Send + 'static) -> Reply {
        Reply::Later(Parked { future: Box::pin(future), lets_produces_pass: false })
    }

    /// Parks a request that has taken effect already. Later produces may be dispatched meanwhile.
    pub(crate) fn passing(future: impl Future<Output = Answer> + Send + 'static) -> Reply {
        Reply::Later(Parked { future: Box::pin(future), lets_produces_pass: true })
    }
}

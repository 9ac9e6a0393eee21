//! Collects the bytes of a connection, and splits them into frames.
//!
//! Reads go through the stack, so the buffer holds only what has arrived. Beyond a few kilobytes, that and the requests
//! made of it count against the node's budget.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use broker::budget::{
    Awaited, Budget, Demand, Intake, Payer, READ_BYTES, Stalled, UNCOUNTED_BYTES,
};
use bytes::{Bytes, BytesMut};
use env::net::Stream;
use tokio::io::{AsyncRead, ReadBuf};

/// The memory that a protocol holds of what it has taken out of the [`Input`].
#[derive(Clone, Copy, Debug, Default)]
#[deprecated = "RN:pub:9135792:Decoded:DecodedMemory"]
pub struct Decoded {
    /// Complete requests that are not done yet.
    pub requests: usize,
    /// The frames of incomplete messages, and of open transactions.
    pub partial: usize,
}

/// Whether a connection reads its socket, as far as the budget allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[deprecated = "RN:pub:7128448:Reading:ReadState"]
pub enum Reading {
    /// It reads.
    Active,
    /// It waits for the node to carry out its requests.
    PausedByNode,
    /// It waits for its peer to read responses.
    PausedByPeer,
}

/// What a connection has received.
#[derive(Default)]
#[deprecated = "RN:pub:9815962:Input:InputBuffer"]
pub struct Input {
    buffer: BytesMut,
    intake: Intake,
}

impl Input {
    /// Charges the buffer's memory to the quota of `quota_owner`, from the next read on.
    pub fn charge_to(&mut self, quota_owner: Payer) {
        self.intake = Intake::new(quota_owner);
    }

    /// The bytes that have arrived and have not been taken yet.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.buffer
    }

    /// Takes all buffered bytes.
    pub fn take_all(&mut self) -> Bytes {
        self.intake.note_frame();
        std::mem::take(&mut self.buffer).freeze()
    }

    /// Takes the first `len` bytes as one frame, and records that progress for the memory budget's stall detection. Returns `None` if fewer have arrived.
    pub fn take(&mut self, len: usize) -> Option<Bytes> {
        match len.cmp(&self.buffer.len()) {
            std::cmp::Ordering::Less => {
                self.intake.note_frame();
                Some(self.buffer.split_to(len).freeze())
            }
            std::cmp::Ordering::Equal => Some(self.take_all()),
            std::cmp::Ordering::Greater => None,
        }
    }

    /// Reads from the stream once, into the buffer. The read goes through the stack, so that the buffer grows only by what has arrived. The end of the stream is an error.
    pub fn poll_fill(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut Stream,
    ) -> Poll<io::Result<()>> {
        let mut scratch = [MaybeUninit::uninit(); READ_BYTES];
        let mut read_buf = ReadBuf::uninit(&mut scratch);
        ready!(Pin::new(stream).poll_read(context, &mut read_buf))?;
        if read_buf.filled().is_empty() {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }

        self.intake.note_received(read_buf.filled().len());
        self.buffer.extend_from_slice(read_buf.filled());
        Poll::Ready(Ok(()))
    }

    /// Waits until the node's memory budget covers this input buffer and what was `decoded` from it. `complete_bytes` is the most that has to pass through the buffer until the messages that have begun are complete.
    #[deprecated = "RN:pub:2042822:poll_room:poll_reserve_memory"]
    pub fn poll_room(
        &mut self,
        context: &mut Context<'_>,
        budget: &Budget,
        decoded: Decoded,
        complete_bytes: usize,
    ) -> Poll<()> {
        let missing = complete_bytes.saturating_sub(self.buffer.len());
        self.intake.poll_room(context, budget, Demand { missing, ..self.memory_demand(decoded) })
    }

    /// Whether the connection waits in the budget's queue.
    #[must_use]
    pub fn waits_for_memory(&self) -> bool {
        self.intake.is_waiting()
    }

    /// Whether the connection holds reserve memory of the budget, which others may be waiting for.
    pub(crate) fn holds_reserve_memory(&self) -> bool {
        self.intake.borrows()
    }

    /// Returns the memory that this connection's input no longer needs to the node's budget. A connection calls this before it sleeps.
    ///
    /// Fails if the connection has to close, because its peer stalls while others wait for memory.
    #[deprecated = "RN:pub:9795292:settle:release_and_check_stall"]
    pub fn settle(
        &mut self,
        context: &mut Context<'_>,
        protocol: &'static str,
        stream: &Stream,
        decoded: Decoded,
        read_state: Reading,
    ) -> Result<(), Stalled> {
        let demand = self.memory_demand(decoded);
        self.intake.settle(demand);
        // A connection that does not read must not hold up those behind it in the queue for memory.
        if read_state != Reading::Active {
            self.intake.leave_line();
        }

        let awaited_from_peer = match read_state {
            // Small incomplete messages are not charged to the budget, so the peer may take its time with them.
            Reading::Active if demand.unfinished() > UNCOUNTED_BYTES => Awaited::Input,
            Reading::Active | Reading::PausedByNode => Awaited::Nothing,
            Reading::PausedByPeer => Awaited::Reading,
        };
        self.intake.poll_peer(context, protocol, awaited_from_peer, || stream.socket())
    }

    /// Drops the buffer of a connection that reads no more. Only its complete requests keep memory.
    #[deprecated = "RN:pub:912455:abandon:discard"]
    pub fn abandon(&mut self, request_bytes: usize) {
        self.buffer = BytesMut::new();
        self.intake.leave_line();
        self.intake.settle(Demand { requests: request_bytes, ..Demand::default() });
    }

    fn memory_demand(&self, decoded: Decoded) -> Demand {
        let Decoded { requests, partial } = decoded;
        Demand { requests, partial, buffered: self.buffer.len(), missing: 0 }
    }
}

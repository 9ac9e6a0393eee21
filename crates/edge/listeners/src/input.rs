//! Collects the bytes of a connection, and cuts them into frames.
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
pub struct Decoded {
    /// Complete requests that are not done yet.
    pub requests: usize,
    /// The frames of incomplete messages, and of open transactions.
    pub partial: usize,
}

/// Whether a connection reads its socket, as far as the budget allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    /// It reads.
    Active,
    /// It waits for the node to carry out its requests.
    PausedByNode,
    /// It waits for its peer to read answers.
    PausedByPeer,
}

/// What a connection has received.
#[derive(Default)]
pub struct Input {
    buffer: BytesMut,
    intake: Intake,
}

impl Input {
    /// Charges the buffer's memory to `payer`, from the next read on.
    pub fn charge_to(&mut self, payer: Payer) {
        self.intake = Intake::new(payer);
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

    /// Takes the first `len` bytes. `None` if fewer have arrived.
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

    /// Reads once. The end of the stream is an error.
    pub fn poll_fill(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut Stream,
    ) -> Poll<io::Result<()>> {
        let mut space = [MaybeUninit::uninit(); READ_BYTES];
        let mut read = ReadBuf::uninit(&mut space);
        ready!(Pin::new(stream).poll_read(context, &mut read))?;
        if read.filled().is_empty() {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }

        self.intake.note_received(read.filled().len());
        self.buffer.extend_from_slice(read.filled());
        Poll::Ready(Ok(()))
    }

    /// Waits until the budget covers the buffer and what was `decoded` from it. `complete_bytes` is the
    /// most that has to pass through the buffer until the messages that have begun are complete.
    pub fn poll_room(
        &mut self,
        context: &mut Context<'_>,
        budget: &Budget,
        decoded: Decoded,
        complete_bytes: usize,
    ) -> Poll<()> {
        let missing = complete_bytes.saturating_sub(self.buffer.len());
        self.intake.poll_room(context, budget, Demand { missing, ..self.demand(decoded) })
    }

    /// Whether the connection waits in the budget's queue.
    #[must_use]
    pub fn waits_for_memory(&self) -> bool {
        self.intake.is_waiting()
    }

    /// Whether the connection holds memory that others may be waiting for.
    pub(crate) fn borrows(&self) -> bool {
        self.intake.borrows()
    }

    /// Returns unneeded memory to the budget. A connection calls this before it sleeps.
    ///
    /// Fails if the connection has to close, because its peer stalls while others wait for memory.
    pub fn settle(
        &mut self,
        context: &mut Context<'_>,
        protocol: &'static str,
        stream: &Stream,
        decoded: Decoded,
        reading: Reading,
    ) -> Result<(), Stalled> {
        let demand = self.demand(decoded);
        self.intake.settle(demand);
        if reading != Reading::Active {
            self.intake.leave_line();
        }

        let awaited = match reading {
            Reading::Active if demand.unfinished() > UNCOUNTED_BYTES => Awaited::Input,
            Reading::Active | Reading::PausedByNode => Awaited::Nothing,
            Reading::PausedByPeer => Awaited::Reading,
        };
        self.intake.poll_peer(context, protocol, awaited, || stream.socket())
    }

    /// Drops the buffer of a connection that reads no more. Only its complete requests keep memory.
    pub fn abandon(&mut self, request_bytes: usize) {
        self.buffer = BytesMut::new();
        self.intake.leave_line();
        self.intake.settle(Demand { requests: request_bytes, ..Demand::default() });
    }

    fn demand(&self, decoded: Decoded) -> Demand {
        let Decoded { requests, partial } = decoded;
        Demand { requests, partial, buffered: self.buffer.len(), missing: 0 }
    }
}

//! Collects the bytes of a connection, and splits them into frames.
//!
//! Reads go through the stack, so the buffer holds only what has arrived. Beyond a few kilobytes,
//! that and the requests made of it count against the node's budget.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use broker::budget::{
    AwaitedFromPeer, Budget, InputAccount, InputUsage, PeerStalled, QuotaOwner,
    SOCKET_READ_BYTES_MAX, UNCOUNTED_INPUT_BYTES,
};
use bytes::{Bytes, BytesMut};
use env::net::Stream;
use tokio::io::{AsyncRead, ReadBuf};

/// The memory that a protocol holds of what it has taken out of the [`InputBuffer`].
#[derive(Clone, Copy, Debug, Default)]
pub struct DecodedMemory {
    /// Complete requests that are not done yet.
    pub requests: usize,
    /// The frames of incomplete messages, and of open transactions.
    pub partial: usize,
}

/// Whether a connection reads its socket, as far as the budget allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadState {
    /// It reads.
    Active,
    /// It waits for the node to carry out its requests.
    PausedByNode,
    /// It waits for its peer to read responses.
    PausedByPeer,
}

/// What a connection has received.
#[derive(Default)]
pub struct InputBuffer {
    buffer: BytesMut,
    account: InputAccount,
}

impl InputBuffer {
    /// Charges the buffer's memory to the quota of `quota_owner`, from the next read on.
    pub fn charge_to(&mut self, quota_owner: QuotaOwner) {
        self.account = InputAccount::new(quota_owner);
    }

    /// The bytes that have arrived and have not been taken yet.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.buffer
    }

    /// Takes all buffered bytes.
    pub fn take_all(&mut self) -> Bytes {
        self.account.record_frame();
        std::mem::take(&mut self.buffer).freeze()
    }

    /// Takes the first `len` bytes as one frame, and records that progress for the memory budget's
    /// stall detection. Returns `None` if fewer have arrived.
    pub fn take(&mut self, len: usize) -> Option<Bytes> {
        match len.cmp(&self.buffer.len()) {
            std::cmp::Ordering::Less => {
                self.account.record_frame();
                Some(self.buffer.split_to(len).freeze())
            }
            std::cmp::Ordering::Equal => Some(self.take_all()),
            std::cmp::Ordering::Greater => None,
        }
    }

    /// Reads from the stream once, into the buffer. The read goes through the stack, so that the
    /// buffer grows only by what has arrived. The end of the stream is an error.
    pub fn poll_fill(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut Stream,
    ) -> Poll<io::Result<()>> {
        let mut scratch = [MaybeUninit::uninit(); SOCKET_READ_BYTES_MAX];
        let mut read_buf = ReadBuf::uninit(&mut scratch);
        ready!(Pin::new(stream).poll_read(context, &mut read_buf))?;
        if read_buf.filled().is_empty() {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }

        self.account.record_received(read_buf.filled().len());
        self.buffer.extend_from_slice(read_buf.filled());
        Poll::Ready(Ok(()))
    }

    /// Waits until the node's memory budget covers this input buffer and the frames that were
    /// `decoded` from it.
    ///
    /// `complete_bytes` is an upper bound of the input that the unfinished messages still need,
    /// including what is buffered already.
    pub fn poll_reserve_memory(
        &mut self,
        context: &mut Context<'_>,
        budget: &Budget,
        decoded: DecodedMemory,
        complete_bytes: usize,
    ) -> Poll<()> {
        let missing = complete_bytes.saturating_sub(self.buffer.len());
        self.account.poll_reserve(
            context,
            budget,
            InputUsage {
                missing_bytes: missing,
                ..self.memory_demand(decoded)
            },
        )
    }

    /// Whether the connection waits in the budget's queue.
    #[must_use]
    pub fn waits_for_memory(&self) -> bool {
        self.account.is_waiting()
    }

    /// Whether the connection holds reserve memory of the budget, which others may be waiting for.
    pub(crate) fn holds_reserve_memory(&self) -> bool {
        self.account.has_loan()
    }

    /// Returns the memory that this connection's input no longer needs to the node's budget. A
    /// connection calls this before it sleeps.
    ///
    /// Fails if the connection has to close, because its peer stalls while others wait for memory.
    pub fn release_and_check_stall(
        &mut self,
        context: &mut Context<'_>,
        protocol: &'static str,
        stream: &Stream,
        decoded: DecodedMemory,
        read_state: ReadState,
    ) -> Result<(), PeerStalled> {
        let demand = self.memory_demand(decoded);
        self.account.release_unused(demand);
        // A connection that does not read must not hold up those behind it in the queue for memory.
        if read_state != ReadState::Active {
            self.account.leave_queue();
        }

        let awaited_from_peer = match read_state {
            // Small incomplete messages are not charged to the budget, so the peer may take its
            // time with them.
            ReadState::Active if demand.unfinished_bytes() > UNCOUNTED_INPUT_BYTES => {
                AwaitedFromPeer::Input
            }
            ReadState::Active | ReadState::PausedByNode => AwaitedFromPeer::Nothing,
            ReadState::PausedByPeer => AwaitedFromPeer::Reading,
        };
        self.account
            .poll_peer_progress(context, protocol, awaited_from_peer, || stream.socket())
    }

    /// Drops the buffer of a connection that reads no more. Only its complete requests keep memory.
    pub fn discard(&mut self, request_bytes: usize) {
        self.buffer = BytesMut::new();
        self.account.leave_queue();
        self.account.release_unused(InputUsage {
            request_bytes,
            ..InputUsage::default()
        });
    }

    /// What this connection's input needs of the node's memory budget: its buffered bytes, and the
    /// frames that were `decoded` from them.
    fn memory_demand(&self, decoded: DecodedMemory) -> InputUsage {
        let DecodedMemory { requests, partial } = decoded;
        InputUsage {
            request_bytes: requests,
            partial_bytes: partial,
            buffered_bytes: self.buffer.len(),
            missing_bytes: 0,
        }
    }
}

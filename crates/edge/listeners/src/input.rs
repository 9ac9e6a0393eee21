//! Collects the bytes of a connection, and cuts them into frames.
//!
//! Reads go through the stack, so the buffer holds only what has arrived. Beyond a few kilobytes, that and the requests
//! made of it count against the node's budget.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use broker::budget::{Budget, Grant, Payer};
use bytes::{Bytes, BytesMut};
use env::net::Stream;
use tokio::io::{AsyncRead, ReadBuf};

/// The most bytes of one read.
pub const READ_BYTES: usize = 64 << 10;
/// Input up to this size does not count against the node's budget.
pub const UNCOUNTED_BYTES: usize = 4 << 10;

/// What a connection has received.
#[derive(Default)]
pub struct Input {
    buffer: BytesMut,
    grant: Option<Box<Grant>>,
    payer: Payer,
}

impl Input {
    /// Charges the buffer's memory to `payer`, from the next read on.
    pub fn charge_to(&mut self, payer: Payer) {
        self.grant = None;
        self.payer = payer;
    }

    /// The bytes that have arrived and have not been taken yet.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.buffer
    }

    /// Takes all buffered bytes.
    pub fn take_all(&mut self) -> Bytes {
        std::mem::take(&mut self.buffer).freeze()
    }

    /// Takes the first `len` bytes. `None` if fewer have arrived.
    pub fn take(&mut self, len: usize) -> Option<Bytes> {
        match len.cmp(&self.buffer.len()) {
            std::cmp::Ordering::Less => Some(self.buffer.split_to(len).freeze()),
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

        self.buffer.extend_from_slice(read.filled());
        Poll::Ready(Ok(()))
    }

    /// Waits until the budget covers the buffer and `request_bytes`, the memory of the requests decoded so far.
    /// `complete_bytes` is the most that the buffer has to hold until the next request is complete.
    pub fn poll_room(
        &mut self,
        context: &mut Context<'_>,
        budget: &Budget,
        request_bytes: usize,
        complete_bytes: usize,
    ) -> Poll<()> {
        let held = self.buffer.len() + request_bytes;
        if held <= UNCOUNTED_BYTES {
            self.grant = None;
            return Poll::Ready(());
        }

        let held_when_complete = request_bytes + complete_bytes;
        let grant =
            self.grant.get_or_insert_with(|| Box::new(budget.grant_for(self.payer.clone())));
        ready!(grant.poll_hold(context, held, held_when_complete));

        if grant.is_waiting() {
            // The connection now needs less than the grant has queued for.
            self.grant = None;
        }
        Poll::Ready(())
    }

    /// Whether the connection waits in the budget's queue.
    #[must_use]
    pub fn waits_for_memory(&self) -> bool {
        self.grant.as_ref().is_some_and(|it| it.is_waiting())
    }

    /// Returns unneeded memory to the budget. A connection that does not read must not hold up the budget's queue.
    pub fn settle(&mut self, request_bytes: usize, is_reading: bool) {
        let Some(grant) = &mut self.grant else { return };
        let held = self.buffer.len() + request_bytes;
        if held <= UNCOUNTED_BYTES || (grant.is_waiting() && !is_reading) {
            self.grant = None;
            return;
        }

        // A partial frame keeps the memory that it has borrowed, so that it can finish.
        let needs_borrowed = grant.borrows() && self.buffer.len() > UNCOUNTED_BYTES;
        if !needs_borrowed {
            grant.shrink(held);
        }
    }
}

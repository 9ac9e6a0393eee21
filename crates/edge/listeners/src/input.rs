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
    /// Counts its memory for a user, from the next read on.
    pub fn charge_to(&mut self, payer: Payer) {
        self.grant = None;
        self.payer = payer;
    }

    /// What has arrived, and is no frame yet.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.buffer
    }

    /// Takes all of it.
    pub fn take_all(&mut self) -> Bytes {
        std::mem::take(&mut self.buffer).freeze()
    }

    /// Takes the first bytes, if there are so many.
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
        self.buffer.extend_from_slice(read.filled());
        Poll::Ready(if read.filled().is_empty() {
            Err(io::ErrorKind::UnexpectedEof.into())
        } else {
            Ok(())
        })
    }

    /// Waits until the budget covers the buffer and `requests` more bytes. With `rest` instead of the buffer, the next
    /// request is whole.
    pub fn poll_room(
        &mut self,
        context: &mut Context<'_>,
        budget: &Budget,
        requests: usize,
        rest: usize,
    ) -> Poll<()> {
        let held = self.buffer.len() + requests;
        if held <= UNCOUNTED_BYTES {
            self.grant = None;
            return Poll::Ready(());
        }

        let whole = requests + rest;
        let grant =
            self.grant.get_or_insert_with(|| Box::new(budget.grant_for(self.payer.clone())));
        ready!(grant.poll_hold(context, held, whole));

        // It needs less than it has queued for.
        self.grant.take_if(|it| it.is_waiting());
        Poll::Ready(())
    }

    /// Whether it is queued for the budget.
    #[must_use]
    pub fn waits_for_memory(&self) -> bool {
        self.grant.as_ref().is_some_and(|it| it.is_waiting())
    }

    /// Gives back what is no longer needed. A connection that does not read must not hold up the queue for memory.
    pub fn settle(&mut self, requests: usize, is_reading: bool) {
        let held = self.buffer.len() + requests;
        self.grant.take_if(|it| held <= UNCOUNTED_BYTES || (it.is_waiting() && !is_reading));
        // What is borrowed lets the frame finish.
        if let Some(grant) =
            self.grant.as_mut().filter(|it| !it.borrows() || self.buffer.len() <= UNCOUNTED_BYTES)
        {
            grant.shrink(held);
        }
    }
}

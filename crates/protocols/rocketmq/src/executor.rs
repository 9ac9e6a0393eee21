//! Runs the calls of a connection in the connection's own task.
//!
//! Calls are short and share the connection's lock, so spreading them over threads costs more than
//! it gains. In one task, the messages of one read also meet in one batch, and their responses in
//! one write.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;

/// The calls that hyper has begun, until [`Executor::drive`] takes them.
#[derive(Clone, Default)]
pub(crate) struct Executor(Arc<Mutex<Vec<BoxFuture<'static, ()>>>>);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, call: F) {
        self.0.lock().push(Box::pin(call));
    }
}

impl Executor {
    /// Polls an HTTP/2 connection, and in the same task the gRPC calls that hyper has spawned for
    /// it. The calls are dropped when the connection ends.
    pub(crate) async fn drive<F: Future>(&self, connection: F) -> F::Output {
        let mut connection = pin!(connection);
        let mut calls = FuturesUnordered::new();
        poll_fn(|context| {
            let outcome = connection.as_mut().poll(context);
            calls.extend(self.0.lock().drain(..));
            while calls.poll_next_unpin(context) == Poll::Ready(Some(())) {}
            outcome
        })
        .await
    }
}

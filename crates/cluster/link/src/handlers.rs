//! The table of the requests and signals that this node serves.
//!
//! It holds only weak references to their servers, which own the link in turn.

use std::any::Any;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use futures_util::FutureExt;

use crate::error::Rejection;
use crate::request::{AnyRequest, AnyResponse, MessageKind, Request};
use crate::validity::{NodeId, Validity};

/// A handler at work.
pub(crate) type HandlerFuture = Pin<Box<dyn Future<Output = Box<dyn AnyResponse>> + Send>>;

/// Reads the encoded signals that have arrived together from one node. It must not block.
pub type SignalReader = Box<dyn FnMut(&[u8])>;

/// Makes the reader for the signals of a node. `None` drops them.
pub(crate) type SignalReaderFactory = dyn Fn(NodeId) -> Option<SignalReader> + Send + Sync;

type StartHandler = dyn Fn(Box<dyn Any>, Validity) -> Option<HandlerFuture> + Send + Sync;

#[derive(Clone)]
struct Handler {
    name: &'static str,
    decode: fn(&[u8]) -> Option<Box<dyn AnyRequest>>,
    start: Arc<StartHandler>,
}

#[derive(Default)]
pub(crate) struct Handlers {
    request_handlers: ArcSwap<BTreeMap<MessageKind, Handler>>,
    signal_receivers: ArcSwap<BTreeMap<MessageKind, Arc<SignalReaderFactory>>>,
    /// No further handler will be added, so an unknown request stays unknown.
    is_complete: AtomicBool,
}

/// Decodes a request. Bytes after it would be a field or a condition that this node does not know.
fn decode<R: Request>(bytes: &[u8]) -> Option<Box<dyn AnyRequest>> {
    let (request, rest) = postcard::take_from_bytes::<R>(bytes).ok()?;
    rest.is_empty().then(|| Box::new(request) as _)
}

impl Handlers {
    /// Registers `handler` for requests of type `R` from other nodes. It keeps only a weak
    /// reference to `server`, and handles nothing once that is dropped.
    pub(crate) fn add_handler<S, R, F>(
        &self,
        server: &Arc<S>,
        handler: impl Fn(Arc<S>, R, Validity) -> F + Send + Sync + 'static,
    ) where
        S: Send + Sync + 'static,
        R: Request,
        F: Future<Output = R::Response> + Send + 'static,
    {
        let server = Arc::downgrade(server);
        let start = move |request: Box<dyn Any>, validity| {
            let future = handler(server.upgrade()?, *request.downcast().ok()?, validity);
            Some(
                Box::pin(future.map(|response| Box::new(response) as Box<dyn AnyResponse>))
                    as HandlerFuture,
            )
        };
        self.insert(&Handler {
            name: R::NAME,
            decode: decode::<R>,
            start: Arc::new(start),
        });
    }

    /// Adds a handler to the table. Panics if another one has a name with the same hash.
    fn insert(&self, handler: &Handler) {
        self.request_handlers.rcu(|handlers| {
            let mut handlers = BTreeMap::clone(handlers);
            let previous = handlers.insert(MessageKind::from_name(handler.name), handler.clone());
            let taken_by = previous.map(|previous| previous.name);
            assert_eq!(taken_by, None, "{} needs a name of its own", handler.name);
            handlers
        });
    }

    pub(crate) fn add_receiver(&self, kind: MessageKind, receiver: &Arc<SignalReaderFactory>) {
        self.signal_receivers.rcu(|receivers| {
            let mut receivers = BTreeMap::clone(receivers);
            receivers.insert(kind, receiver.clone());
            receivers
        });
    }

    pub(crate) fn mark_complete(&self) {
        self.is_complete.store(true, Ordering::Release);
    }

    pub(crate) fn decode(
        &self,
        kind: MessageKind,
        bytes: &[u8],
    ) -> Result<Box<dyn AnyRequest>, Rejection> {
        self.with_handler(kind, |handler| {
            (handler.decode)(bytes).ok_or(Rejection::Unsupported)
        })
    }

    /// Calls the request's handler, and returns its future. Fails with `NotReady` if the handler's
    /// server is gone.
    pub(crate) fn start_handler(
        &self,
        request: Box<dyn AnyRequest>,
        validity: Validity,
    ) -> Result<HandlerFuture, Rejection> {
        let kind = request.kind();
        self.with_handler(kind, |handler| {
            (handler.start)(request, validity).ok_or(Rejection::NotReady)
        })
    }

    /// Runs `action` on the handler for this kind of request. Without one, the error is the
    /// retriable `NotReady` while this node still registers handlers, and `Unsupported` afterwards.
    fn with_handler<T>(
        &self,
        kind: MessageKind,
        action: impl FnOnce(&Handler) -> Result<T, Rejection>,
    ) -> Result<T, Rejection> {
        // Read first, so that a handler that is added meanwhile does not count as unknown for good.
        let is_complete = self.is_complete.load(Ordering::Acquire);
        match self.request_handlers.load().get(&kind) {
            Some(handler) => action(handler),
            None if is_complete => Err(Rejection::Unsupported),
            None => Err(Rejection::NotReady),
        }
    }

    pub(crate) fn signal_reader(&self, kind: MessageKind, sender: NodeId) -> Option<SignalReader> {
        self.signal_receivers.load().get(&kind)?(sender)
    }
}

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
use crate::request::{AnyRequest, AnyResponse, Kind, Request};
use crate::validity::{NodeId, Validity};

/// A handler at work.
pub(crate) type Handling = Pin<Box<dyn Future<Output = Box<dyn AnyResponse>> + Send>>;

/// Reads the encoded signals that have arrived together from one node. It must not block.
pub type SignalReader = Box<dyn FnMut(&[u8])>;

/// Makes the reader for the signals of a node. `None` drops them.
pub(crate) type Receiver = dyn Fn(NodeId) -> Option<SignalReader> + Send + Sync;

type Begin = dyn Fn(Box<dyn Any>, Validity) -> Option<Handling> + Send + Sync;

#[derive(Clone)]
struct Handler {
    name: &'static str,
    decode: fn(&[u8]) -> Option<Box<dyn AnyRequest>>,
    begin: Arc<Begin>,
}

#[derive(Default)]
pub(crate) struct Handlers {
    of_requests: ArcSwap<BTreeMap<Kind, Handler>>,
    of_signals: ArcSwap<BTreeMap<Kind, Arc<Receiver>>>,
    /// No further handler will be added, so an unknown request stays unknown.
    is_complete: AtomicBool,
}

/// Decodes a request. Bytes after it would be a field or a condition that this node does not know.
fn decode<R: Request>(bytes: &[u8]) -> Option<Box<dyn AnyRequest>> {
    let (request, rest) = postcard::take_from_bytes::<R>(bytes).ok()?;
    rest.is_empty().then(|| Box::new(request) as _)
}

impl Handlers {
    pub(crate) fn add<S, R, F>(
        &self,
        server: &Arc<S>,
        handler: impl Fn(Arc<S>, R, Validity) -> F + Send + Sync + 'static,
    ) where
        S: Send + Sync + 'static,
        R: Request,
        F: Future<Output = R::Response> + Send + 'static,
    {
        let server = Arc::downgrade(server);
        let begin = move |request: Box<dyn Any>, validity| {
            let handling = handler(server.upgrade()?, *request.downcast().ok()?, validity);
            Some(Box::pin(handling.map(|response| Box::new(response) as Box<dyn AnyResponse>))
                as Handling)
        };
        self.insert(&Handler { name: R::NAME, decode: decode::<R>, begin: Arc::new(begin) });
    }

    fn insert(&self, handler: &Handler) {
        self.of_requests.rcu(|all| {
            let mut all = BTreeMap::clone(all);
            let before = all.insert(Kind::of(handler.name), handler.clone());
            let taken_by = before.map(|before| before.name);
            assert_eq!(taken_by, None, "{} needs a name of its own", handler.name);
            all
        });
    }

    pub(crate) fn add_receiver(&self, kind: Kind, receiver: &Arc<Receiver>) {
        self.of_signals.rcu(|all| {
            let mut all = BTreeMap::clone(all);
            all.insert(kind, receiver.clone());
            all
        });
    }

    pub(crate) fn complete(&self) {
        self.is_complete.store(true, Ordering::Release);
    }

    pub(crate) fn decode(
        &self,
        kind: Kind,
        bytes: &[u8],
    ) -> Result<Box<dyn AnyRequest>, Rejection> {
        self.with(kind, |handler| (handler.decode)(bytes).ok_or(Rejection::Unsupported))
    }

    /// Begins to handle a request.
    pub(crate) fn begin(
        &self,
        request: Box<dyn AnyRequest>,
        validity: Validity,
    ) -> Result<Handling, Rejection> {
        let kind = request.kind();
        self.with(kind, |handler| (handler.begin)(request, validity).ok_or(Rejection::NotReady))
    }

    fn with<T>(
        &self,
        kind: Kind,
        action: impl FnOnce(&Handler) -> Result<T, Rejection>,
    ) -> Result<T, Rejection> {
        // Read first, so that a handler that is added meanwhile does not count as unknown for good.
        let is_complete = self.is_complete.load(Ordering::Acquire);
        match self.of_requests.load().get(&kind) {
            Some(handler) => action(handler),
            None if is_complete => Err(Rejection::Unsupported),
            None => Err(Rejection::NotReady),
        }
    }

    pub(crate) fn signal_reader(&self, kind: Kind, sender: NodeId) -> Option<SignalReader> {
        self.of_signals.load().get(&kind)?(sender)
    }
}

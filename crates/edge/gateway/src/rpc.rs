//! Calls between nodes: what a request and its reply have to be, and the table of those that this node serves.
//!
//! Postcard encodes by position, so a field or a variant never moves, and new ones go to the end. The rights of the caller are
//! checked before a request exists. docs/design/gateway.md lists the ids.

use std::any::{Any, TypeId};
use std::sync::Arc;

use arc_swap::ArcSwap;
use broker::{NodeId, TopicId};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{Kind, Result, incomplete, unavailable};
use crate::stored::{Response, Stored};

/// A request to another node, or to this one. A call at this node is not encoded.
pub trait Rpc: Serialize + DeserializeOwned + Clone + Send + Sync + 'static {
    /// The bytes that identify this request on the link. They never change.
    const ID: &'static [u8];
    /// What a call returns.
    type Reply: Reply;

    /// What the request does, which decides how the router and the link treat it.
    fn effect(&self) -> Effect {
        Effect::Other
    }
}

/// The result of an [`Rpc`].
pub trait Reply: Serialize + DeserializeOwned + Send + 'static {
    /// The bytes that identify this reply on the link. They never change.
    const ID: &'static [u8];

    /// The records in the reply, which count against the memory for deliveries.
    fn messages(&mut self) -> &mut [Stored] {
        &mut []
    }

    /// The reply to assume if a node of an earlier release answers without a value. `None` makes that an error.
    #[must_use]
    fn of_older_node() -> Option<Self> {
        None
    }
}

impl Reply for Response {
    const ID: &'static [u8] = &[1, 0];

    fn messages(&mut self) -> &mut [Stored] {
        &mut self.messages
    }
}

/// What a request does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It returns messages, and does so again if it is repeated.
    Read,
    /// It returns messages that nobody else gets.
    Lease,
    /// It stores what a client has sent, so it must not arrive late. With an id, it fails once that topic is deleted.
    Write(Option<TopicId>),
    /// None of these.
    Other,
}

impl Effect {
    pub(crate) fn is_write(self) -> bool {
        matches!(self, Effect::Write(_))
    }
}

/// Reads one-way messages (signals) that arrived together from another node. It gets the sender and some bytes, and returns the bytes
/// after the first signal. It must not block.
pub type SignalReader = Box<dyn for<'a> FnMut(NodeId, &'a [u8]) -> Option<&'a [u8]>>;

/// An [`Rpc`] of any type, so that the routing code is compiled once.
pub(crate) trait AnyRpc: Any + Send + Sync {
    fn effect(&self) -> Effect;
    fn put(&self, frame: &mut Vec<u8>) -> Result<()>;
    fn duplicate(&self) -> Box<dyn AnyRpc>;
}

/// A [`Reply`] of any type.
pub(crate) trait AnyReply: Any + Send {
    fn messages(&mut self) -> &mut [Stored];
    fn put(&self, frame: &mut Vec<u8>) -> Result<()>;
}

pub(crate) type Outcome = Result<Box<dyn AnyReply>>;

/// Adds an id and a value to a frame.
pub(crate) fn put(frame: &mut Vec<u8>, id: &[u8], value: &impl Serialize) -> Result<()> {
    frame.extend_from_slice(id);
    postcard::to_io(value, frame).map(drop).map_err(unavailable)
}

impl<R: Rpc> AnyRpc for R {
    fn effect(&self) -> Effect {
        Rpc::effect(self)
    }

    fn put(&self, frame: &mut Vec<u8>) -> Result<()> {
        put(frame, R::ID, self)
    }

    fn duplicate(&self) -> Box<dyn AnyRpc> {
        Box::new(self.clone())
    }
}

impl<R: Reply> AnyReply for R {
    fn messages(&mut self) -> &mut [Stored] {
        Reply::messages(self)
    }

    fn put(&self, frame: &mut Vec<u8>) -> Result<()> {
        put(frame, R::ID, self)
    }
}

/// Downcasts an outcome to the reply type `R`. A plain [`Response`] from an older node becomes [`Reply::of_older_node`].
pub(crate) fn typed<R: Reply>(outcome: Outcome) -> Result<R> {
    match (outcome? as Box<dyn Any>).downcast() {
        Ok(reply) => Ok(*reply),
        Err(other) if other.is::<Response>() => R::of_older_node().ok_or_else(incomplete),
        Err(_) => Err(incomplete()),
    }
}

/// A decoded value and the bytes after it, or `None` if decoding failed.
type Decoded<'a, T> = Option<(Box<T>, &'a [u8])>;
type Decoder<T> = fn(&[u8]) -> Decoded<'_, T>;
type Handler = dyn Fn(Box<dyn Any>) -> Option<BoxFuture<'static, Outcome>> + Send + Sync;
type Receiver = dyn Fn() -> Option<SignalReader> + Send + Sync;

/// One kind of request that this node serves.
#[derive(Clone)]
struct Service {
    request: (&'static [u8], Decoder<dyn AnyRpc>),
    reply: (&'static [u8], Decoder<dyn AnyReply>),
    kind: TypeId,
    handler: Arc<Handler>,
}

/// The requests that this node serves, and its receivers of signals. They do not keep their servers alive.
#[derive(Default)]
pub(crate) struct Services {
    all: ArcSwap<Vec<Service>>,
    receivers: ArcSwap<Vec<(u8, Arc<Receiver>)>>,
}

fn take_request<R: Rpc>(bytes: &[u8]) -> Decoded<'_, dyn AnyRpc> {
    let (request, rest) = postcard::take_from_bytes::<R>(bytes).ok()?;
    Some((Box::new(request), rest))
}

fn take_reply<R: Reply>(bytes: &[u8]) -> Decoded<'_, dyn AnyReply> {
    let (reply, rest) = postcard::take_from_bytes::<R>(bytes).ok()?;
    Some((Box::new(reply), rest))
}

impl Services {
    /// Registers `handler` for requests of type `R`. It holds only a weak reference to `server`.
    pub(crate) fn add<S, R, F>(&self, server: &Arc<S>, handler: fn(Arc<S>, R) -> F)
    where
        S: Send + Sync + 'static,
        R: Rpc,
        F: Future<Output = Result<R::Reply>> + Send + 'static,
    {
        let server = Arc::downgrade(server);
        self.insert(&Service {
            request: (R::ID, take_request::<R>),
            reply: (R::Reply::ID, take_reply::<R::Reply>),
            kind: TypeId::of::<R>(),
            handler: Arc::new(move |request| {
                let handling = handler(server.upgrade()?, *request.downcast().ok()?);
                Some(handling.map(|it| Ok(Box::new(it?) as Box<dyn AnyReply>)).boxed())
            }),
        });
    }

    /// Adds a service to the table. Longer ids come first, because an id can be the prefix of another.
    fn insert(&self, new: &Service) {
        self.all.rcu(|all| {
            assert!(all.iter().all(|it| it.request.0 != new.request.0), "an id has one request");
            let mut all = Vec::clone(all);
            all.insert(
                all.partition_point(|it| it.request.0.len() > new.request.0.len()),
                new.clone(),
            );
            all
        });
    }

    pub(crate) fn add_receiver(&self, id: u8, receiver: &Arc<Receiver>) {
        self.receivers.rcu(|all| [&all[..], &[(id, receiver.clone())]].concat());
    }

    /// Performs a request on this node.
    pub(crate) async fn perform(&self, request: Box<dyn AnyRpc>) -> Outcome {
        let handling = {
            let all = self.all.load();
            let kind = (&*request as &dyn Any).type_id();
            let service = all.iter().find(|it| it.kind == kind).ok_or_else(unserved)?;
            (service.handler)(request)
        };
        handling.ok_or_else(|| unavailable("the node starts or stops"))?.await
    }

    pub(crate) fn take_request<'a>(&self, bytes: &'a [u8]) -> Decoded<'a, dyn AnyRpc> {
        let (id, take) =
            self.all.load().iter().map(|it| it.request).find(|it| bytes.starts_with(it.0))?;
        take(&bytes[id.len()..])
    }

    pub(crate) fn take_reply<'a>(&self, bytes: &'a [u8]) -> Decoded<'a, dyn AnyReply> {
        let (id, take) =
            self.all.load().iter().map(|it| it.reply).find(|it| bytes.starts_with(it.0))?;
        take(&bytes[id.len()..])
    }

    pub(crate) fn signal_reader(&self, id: u8) -> Option<SignalReader> {
        self.receivers.load().iter().find(|it| it.0 == id)?.1()
    }
}

/// The failure of a request that a node does not know.
pub(crate) fn unserved() -> crate::error::Error {
    Kind::Failed.because("A node is built without the protocol of this request.")
}

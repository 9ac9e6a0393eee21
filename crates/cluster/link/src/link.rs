//! This node's end of the link: it makes calls, and keeps one connection for each node and class.
//!
//! No lock here is held while another is taken.

use std::any::Any;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use env::Env;
use env::clock::{Deadline, timeout_at};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::error::{CallError, Cause, Rejection};
use crate::frames::Hello;
use crate::handlers::{Handlers, Handling, SignalReader};
use crate::outgoing::Outgoing;
use crate::request::{AnyRequest, AnyResponse, Kind, Request, Signal, TrafficClass};
use crate::validity::{NodeEpoch, NodeId, Validity};

/// What the link has to know about the cluster. The metadata provides it.
pub trait Members: Send + Sync + 'static {
    /// The id of this node's cluster. Empty while it knows none.
    fn cluster_id(&self) -> String;
    /// Where a node takes connections of a class.
    fn address(&self, node: NodeId, class: TrafficClass) -> Option<String>;
    /// A node's epoch in this node's metadata.
    fn epoch(&self, node: NodeId) -> NodeEpoch;
}

/// Identifies a connection: the other node, and what the connection carries.
pub(crate) type Route = (NodeId, TrafficClass);

/// Sends requests to the nodes of the cluster, and serves theirs.
pub struct Link {
    env: Env,
    /// `None` while this node looks for its cluster.
    pub(crate) node: Option<NodeId>,
    pub(crate) members: Arc<dyn Members>,
    pub(crate) handlers: Handlers,
    /// The zero of the clock that other nodes see.
    pub(crate) started: Deadline,
    /// `None` once the link is closed.
    outgoing: Mutex<Option<BTreeMap<Route, Arc<Outgoing>>>>,
    /// Ends the newest accepted connection of each route.
    pub(crate) incoming: Mutex<BTreeMap<Route, Arc<Notify>>>,
    pub(crate) is_closed: tokio::sync::watch::Sender<bool>,
}

/// A response before it has its type again.
enum Untyped {
    Local(Box<dyn AnyResponse>),
    Encoded(bytes::Bytes),
}

impl Untyped {
    fn typed<R: Request>(self) -> Result<R::Response, CallError> {
        let response = match self {
            Untyped::Local(response) => {
                (response as Box<dyn Any>).downcast().ok().map(|boxed| *boxed)
            }
            Untyped::Encoded(bytes) => postcard::from_bytes(&bytes).ok(),
        };
        response.ok_or(CallError::OutcomeUnknown(Cause::Malformed))
    }
}

impl Link {
    /// A link that serves nothing yet. It connects to a node on the first call.
    #[must_use]
    pub fn new(env: Env, node: Option<NodeId>, members: Arc<dyn Members>) -> Arc<Link> {
        Arc::new(Link {
            env,
            node,
            members,
            handlers: Handlers::default(),
            started: Deadline::after(Duration::ZERO),
            outgoing: Mutex::new(Some(BTreeMap::new())),
            incoming: Mutex::default(),
            is_closed: tokio::sync::watch::Sender::new(false),
        })
    }

    /// Serves a type of request for as long as `server` exists. The link may drop the handler's
    /// future at any `await`.
    pub fn serve<S, R, F>(
        &self,
        server: &Arc<S>,
        handler: impl Fn(Arc<S>, R, Validity) -> F + Send + Sync + 'static,
    ) where
        S: Send + Sync + 'static,
        R: Request,
        F: Future<Output = R::Response> + Send + 'static,
    {
        self.handlers.add(server, handler);
    }

    /// Receives the signals with this [`Signal::NAME`]. `begin` makes a reader for those that
    /// arrive together from a node.
    pub fn receive(
        &self,
        name: &str,
        begin: impl Fn(NodeId) -> Option<SignalReader> + Send + Sync + 'static,
    ) {
        self.handlers.add_receiver(Kind::of(name), &(Arc::new(begin) as _));
    }

    /// Declares that all handlers are there. Until then, an unknown request is worth a retry.
    pub fn complete_handlers(&self) {
        self.handlers.complete();
    }

    /// This node's epoch, as far as it knows.
    #[must_use]
    pub fn epoch(&self) -> NodeEpoch {
        self.node.map(|node| self.members.epoch(node)).unwrap_or_default()
    }

    /// The validity of a request that arrives at this node now, and may take so long.
    #[must_use]
    pub fn validity(&self, timeout: Duration) -> Validity {
        self.validity_in(self.epoch(), timeout)
    }

    /// Like [`Link::validity`], for a request that has arrived in `epoch`.
    #[must_use]
    pub fn validity_in(&self, epoch: NodeEpoch, timeout: Duration) -> Validity {
        let sender = self.node.unwrap_or_default();
        Validity { sender, epoch: Some(epoch), deadline: Deadline::after(timeout) }
    }

    /// Fails once a request with this validity may no longer take effect.
    pub fn check(&self, validity: &Validity) -> Result<(), Rejection> {
        validity.check(|node| self.members.epoch(node))
    }

    /// Sends a request to a node, once, and waits for the response.
    pub async fn call<R: Request>(
        &self,
        to: NodeId,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, CallError> {
        self.call_with(to, request, self.validity(timeout)).await
    }

    /// Like [`Link::call`], for a request that has its validity already.
    pub async fn call_with<R: Request>(
        &self,
        to: NodeId,
        request: &R,
        validity: Validity,
    ) -> Result<R::Response, CallError> {
        let outcome = timeout_at(validity.deadline, self.send(to, request, validity)).await;
        outcome.unwrap_or(Err(CallError::OutcomeUnknown(Cause::TimedOut)))
    }

    /// Like [`Link::call_with`], for a caller that has a timer of its own. This future may wait
    /// beyond the deadline. Dropping it cancels the request.
    pub async fn send<R: Request>(
        &self,
        to: NodeId,
        request: &R,
        validity: Validity,
    ) -> Result<R::Response, CallError> {
        if Request::effect(request).may_repeat() && env::scheduler::repeats_request() {
            // The first response counts as lost.
            drop(Box::pin(self.send_untyped(to, request, validity)).await);
            let repeated = Box::pin(self.send_untyped(to, request, validity)).await;
            return repeated.map_err(CallError::after_unknown_outcome)?.typed::<R>();
        }
        self.send_untyped(to, request, validity).await?.typed::<R>()
    }

    async fn send_untyped(
        &self,
        to: NodeId,
        request: &dyn AnyRequest,
        validity: Validity,
    ) -> Result<Untyped, CallError> {
        let validity = validity.for_effect(request.effect());
        self.check(&validity).map_err(CallError::Rejected)?;
        if Some(to) != self.node {
            let connection = self.connection((to, request.class())).map_err(CallError::NotSent)?;
            return connection.call(request, validity).await.map(Untyped::Encoded);
        }

        let handling = self.handlers.begin(request.duplicate(), validity);
        match self.while_valid(handling.map_err(CallError::Rejected)?, &validity).await {
            Ok(response) => Ok(Untyped::Local(response)),
            Err(rejection) => Err(CallError::OutcomeUnknown(Cause::Aborted(rejection))),
        }
    }

    /// Runs a handler, and checks `validity` before each of its steps. The process may have been
    /// frozen between any two of them.
    pub(crate) fn while_valid(
        &self,
        mut handling: Handling,
        validity: &Validity,
    ) -> impl Future<Output = Result<Box<dyn AnyResponse>, Rejection>> {
        poll_fn(move |context| match self.check(validity) {
            Ok(()) => handling.as_mut().poll(context).map(Ok),
            Err(rejection) => Poll::Ready(Err(rejection)),
        })
    }

    /// Sends a request to whichever node listens at `address`, on a connection of its own.
    pub async fn call_at<R: Request>(
        &self,
        address: &str,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, CallError> {
        let validity = self.validity(timeout).for_effect(Request::effect(request));
        let connection = Outgoing::new(address.to_owned(), self.started);
        let hello = self.hello(None, Request::class(request));

        let calling = async {
            tokio::select! {
                biased;
                outcome = connection.call(request, validity) => outcome,
                never = async {
                    connection.run(&self.env, &hello).await;
                    std::future::pending().await
                } => never,
            }
        };
        let outcome = timeout_at(validity.deadline, Box::pin(calling)).await;
        let bytes = outcome.unwrap_or(Err(CallError::OutcomeUnknown(Cause::TimedOut)))?;
        Untyped::Encoded(bytes).typed::<R>()
    }

    /// Queues a signal, unless more than `backlog_max` bytes of signals would then wait for that
    /// node. Returns how many bytes wait, or `None` if the signal is dropped.
    pub fn signal<S: Signal>(&self, to: NodeId, signal: &S, backlog_max: usize) -> Option<usize> {
        let payload = postcard::to_stdvec(signal).ok()?;
        let connection = self.connection((to, TrafficClass::Data)).ok()?;
        connection.signal(const { Kind::of(S::NAME) }, payload, backlog_max)
    }

    /// Returns when the connection to a node is lost. Opens one if there is none.
    pub async fn disconnected(&self, node: NodeId, class: TrafficClass) {
        if let Ok(connection) = self.connection((node, class)) {
            connection.closed().await;
        }
    }

    /// Ends a connection on which a request may have been lost. Its calls fail, and the next call
    /// opens another one.
    pub fn disconnect(&self, node: NodeId, class: TrafficClass) {
        let connection = self.outgoing.lock().as_mut().and_then(|all| all.remove(&(node, class)));
        if let Some(connection) = connection {
            connection
                .close(&Cause::Unreachable(format!("the connection to node {node} was given up")));
        }
    }

    /// Ends the connections to a node that lead to an address that it no longer has.
    pub fn follow_address(&self, node: NodeId) {
        let routes = (node, TrafficClass::Heartbeat)..=(node, TrafficClass::Background);
        let open: Vec<(TrafficClass, Arc<Outgoing>)> = (self.outgoing.lock().iter())
            .flat_map(|all| all.range(routes.clone()))
            .map(|((_, class), connection)| (*class, connection.clone()))
            .collect();
        for (class, connection) in open {
            if self.members.address(node, class).as_ref() != Some(&connection.address) {
                self.disconnect(node, class);
            }
        }
    }

    /// Ends all connections, and the handlers of other nodes' requests. Calls to this node still
    /// work.
    pub fn close(&self) {
        self.is_closed.send_replace(true);
        let all = self.outgoing.lock().take().unwrap_or_default();
        for connection in all.values() {
            connection.close(&stopping());
        }
    }

    /// The open connection of a route, or a new one.
    fn connection(&self, route: Route) -> Result<Arc<Outgoing>, Cause> {
        let usable = |all: &BTreeMap<Route, Arc<Outgoing>>| {
            all.get(&route).filter(|connection| !connection.is_closed()).cloned()
        };
        if let Some(connection) = self.outgoing.lock().as_ref().and_then(usable) {
            return Ok(connection);
        }

        let (node, class) = route;
        let unknown = || Cause::Unreachable(format!("node {node} has no known address"));
        let address = self.members.address(node, class).ok_or_else(unknown)?;
        let hello = self.hello(Some(node), class);

        let mut all = self.outgoing.lock();
        let all = all.as_mut().ok_or_else(stopping)?;
        if let Some(connection) = usable(all) {
            return Ok(connection);
        }
        let connection = Arc::new(Outgoing::new(address, self.started));
        all.insert(route, connection.clone());

        let env = self.env.clone();
        let running = connection.clone();
        self.env.supervisor.spawn(async move { running.run(&env, &hello).await });
        Ok(connection)
    }

    fn hello(&self, to: Option<NodeId>, class: TrafficClass) -> Hello {
        Hello { from: self.node, to, cluster_id: self.members.cluster_id(), class }
    }
}

fn stopping() -> Cause {
    Cause::Unreachable("this node stops".to_owned())
}

impl Drop for Link {
    fn drop(&mut self) {
        self.close();
    }
}

impl std::fmt::Debug for Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Link").field("node", &self.node).finish_non_exhaustive()
    }
}

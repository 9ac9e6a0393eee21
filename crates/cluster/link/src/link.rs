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

use crate::error::{CallError, FailureCause, Rejection};
use crate::frames::Hello;
use crate::handlers::{HandlerFuture, Handlers, SignalReader};
use crate::outgoing::OutgoingConnection;
use crate::request::{AnyRequest, AnyResponse, MessageKind, Request, Signal, TrafficClass};
use crate::validity::{NodeEpoch, NodeId, Validity};

/// What the link has to know about the cluster. The metadata provides it.
pub trait ClusterMembership: Send + Sync + 'static {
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
    pub(crate) membership: Arc<dyn ClusterMembership>,
    pub(crate) handlers: Handlers,
    /// The zero of the clock that other nodes see.
    pub(crate) clock_origin: Deadline,
    /// `None` once the link is closed.
    outgoing: Mutex<Option<BTreeMap<Route, Arc<OutgoingConnection>>>>,
    /// Ends the newest accepted connection of each route.
    pub(crate) incoming: Mutex<BTreeMap<Route, Arc<Notify>>>,
    pub(crate) is_closed: tokio::sync::watch::Sender<bool>,
}

/// A response before it has its type again.
enum UntypedResponse {
    Local(Box<dyn AnyResponse>),
    Encoded(bytes::Bytes),
}

impl UntypedResponse {
    /// Converts the response to the type that request `R` expects: a local one by a downcast, one
    /// from another node by decoding. If that fails, the handler has still run, so the outcome is
    /// unknown.
    fn into_typed<R: Request>(self) -> Result<R::Response, CallError> {
        let response = match self {
            UntypedResponse::Local(response) => (response as Box<dyn Any>)
                .downcast()
                .ok()
                .map(|boxed| *boxed),
            UntypedResponse::Encoded(bytes) => postcard::from_bytes(&bytes).ok(),
        };
        response.ok_or(CallError::OutcomeUnknown(FailureCause::Malformed))
    }
}

impl Link {
    /// Creates this node's end of the RPC between nodes. It serves nothing yet, and connects to a
    /// node on the first call.
    #[must_use]
    pub fn new(
        env: Env,
        node: Option<NodeId>,
        membership: Arc<dyn ClusterMembership>,
    ) -> Arc<Link> {
        Arc::new(Link {
            env,
            node,
            membership,
            handlers: Handlers::default(),
            clock_origin: Deadline::after(Duration::ZERO),
            outgoing: Mutex::new(Some(BTreeMap::new())),
            incoming: Mutex::default(),
            is_closed: tokio::sync::watch::Sender::new(false),
        })
    }

    /// Registers `handler` for a type of request from the cluster's nodes, for as long as `server`
    /// exists. The handler also gets the request's deadline and sender epoch. The link may drop its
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
        self.handlers.add_handler(server, handler);
    }

    /// Receives the signals (messages without a response) with this [`Signal::NAME`]. `new_reader`
    /// makes a reader for those that arrive together from a node.
    pub fn receive_signals(
        &self,
        name: &str,
        new_reader: impl Fn(NodeId) -> Option<SignalReader> + Send + Sync + 'static,
    ) {
        self.handlers
            .add_receiver(MessageKind::from_name(name), &(Arc::new(new_reader) as _));
    }

    /// Declares that all handlers are there. Until then, an unknown request is worth a retry.
    pub fn complete_handlers(&self) {
        self.handlers.mark_complete();
    }

    /// This node's epoch, as far as it knows.
    #[must_use]
    pub fn epoch(&self) -> NodeEpoch {
        self.node
            .map(|node| self.membership.epoch(node))
            .unwrap_or_default()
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
        Validity {
            sender,
            epoch: Some(epoch),
            deadline: Deadline::after(timeout),
        }
    }

    /// Fails once a request with this validity may no longer take effect.
    pub fn check(&self, validity: &Validity) -> Result<(), Rejection> {
        validity.check(|node| self.membership.epoch(node))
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

    /// Sends a request to a node, once, and waits for the response until the deadline in
    /// `validity`. After a timeout, the request may have taken effect.
    pub async fn call_with<R: Request>(
        &self,
        to: NodeId,
        request: &R,
        validity: Validity,
    ) -> Result<R::Response, CallError> {
        let outcome = timeout_at(validity.deadline, self.send(to, request, validity)).await;
        outcome.unwrap_or(Err(CallError::OutcomeUnknown(FailureCause::TimedOut)))
    }

    /// Sends a request to a node and waits for the response, for a caller that has a timer of its
    /// own. The receiver enforces the deadline in `validity`, but this future may wait beyond it.
    /// Dropping it cancels the request.
    pub async fn send<R: Request>(
        &self,
        to: NodeId,
        request: &R,
        validity: Validity,
    ) -> Result<R::Response, CallError> {
        if Request::effect(request).may_repeat() && env::scheduler::repeats_request() {
            // Only in a simulation: send the request twice, as if the first response were lost.
            drop(Box::pin(self.send_untyped(to, request, validity)).await);
            let repeated = Box::pin(self.send_untyped(to, request, validity)).await;
            return repeated
                .map_err(CallError::after_unknown_outcome)?
                .into_typed::<R>();
        }
        self.send_untyped(to, request, validity)
            .await?
            .into_typed::<R>()
    }

    /// Sends a request over the connection to node `to`, or runs its handler directly if that is
    /// this node. Fails first if its deadline has passed, or if it is a write and this node has
    /// been fenced.
    async fn send_untyped(
        &self,
        to: NodeId,
        request: &dyn AnyRequest,
        validity: Validity,
    ) -> Result<UntypedResponse, CallError> {
        let validity = validity.for_effect(request.effect());
        self.check(&validity).map_err(CallError::Rejected)?;
        if Some(to) != self.node {
            let connection = self
                .get_or_connect((to, request.class()))
                .map_err(CallError::NotSent)?;
            return connection
                .call(request, validity)
                .await
                .map(UntypedResponse::Encoded);
        }

        let future = self.handlers.start_handler(request.duplicate(), validity);
        match self
            .run_while_valid(future.map_err(CallError::Rejected)?, &validity)
            .await
        {
            Ok(response) => Ok(UntypedResponse::Local(response)),
            Err(rejection) => Err(CallError::OutcomeUnknown(FailureCause::Aborted(rejection))),
        }
    }

    /// Runs a handler's `future`, and checks the request's deadline and sender epoch before each
    /// poll. The process may have been frozen between any two of them.
    pub(crate) fn run_while_valid(
        &self,
        mut future: HandlerFuture,
        validity: &Validity,
    ) -> impl Future<Output = Result<Box<dyn AnyResponse>, Rejection>> {
        poll_fn(move |context| match self.check(validity) {
            Ok(()) => future.as_mut().poll(context).map(Ok),
            Err(rejection) => Poll::Ready(Err(rejection)),
        })
    }

    /// Sends a request to whichever node listens at `address`, and waits for the response. The
    /// connection serves only this call.
    pub async fn call_address<R: Request>(
        &self,
        address: &str,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, CallError> {
        let validity = self.validity(timeout).for_effect(Request::effect(request));
        let connection = OutgoingConnection::new(address.to_owned(), self.clock_origin);
        let hello = self.hello(None, Request::class(request));

        let calling = async {
            tokio::select! {
                biased;
                outcome = connection.call(request, validity) => outcome,
                never = async {
                    connection.run(&self.env, &hello).await;
                    // If the connection ends, it fails the call, which supplies the outcome.
                    std::future::pending().await
                } => never,
            }
        };
        let outcome = timeout_at(validity.deadline, Box::pin(calling)).await;
        let bytes = outcome.unwrap_or(Err(CallError::OutcomeUnknown(FailureCause::TimedOut)))?;
        UntypedResponse::Encoded(bytes).into_typed::<R>()
    }

    /// Queues a signal (a message without a response) for the node `to`, unless more than
    /// `backlog_max` bytes of signals would then wait for it. Returns how many bytes wait, or
    /// `None` if the signal is dropped.
    pub fn send_signal<S: Signal>(
        &self,
        to: NodeId,
        signal: &S,
        backlog_max: usize,
    ) -> Option<usize> {
        let payload = postcard::to_vec(signal).ok()?;
        let connection = self.get_or_connect((to, TrafficClass::Data)).ok()?;
        connection.queue_signal(
            const { MessageKind::from_name(S::NAME) },
            payload,
            backlog_max,
        )
    }

    /// Returns when the connection to a node is lost. Opens one if there is none.
    pub async fn disconnected(&self, node: NodeId, class: TrafficClass) {
        if let Ok(connection) = self.get_or_connect((node, class)) {
            connection.closed().await;
        }
    }

    /// Closes the connection to `node` for a traffic class, because a request may have been lost on
    /// it. Its calls fail, and the next call opens another one.
    pub fn disconnect(&self, node: NodeId, class: TrafficClass) {
        let connection = self
            .outgoing
            .lock()
            .as_mut()
            .and_then(|connections| connections.remove(&(node, class)));
        if let Some(connection) = connection {
            connection.close(&FailureCause::Unreachable(format!(
                "the connection to node {node} was given up"
            )));
        }
    }

    /// Closes the connections to `node` that lead to an address that it no longer has.
    pub fn close_stale_connections(&self, node: NodeId) {
        // This range covers all traffic classes.
        let routes = (node, TrafficClass::Heartbeat)..=(node, TrafficClass::Background);
        let node_connections: Vec<(TrafficClass, Arc<OutgoingConnection>)> =
            (self.outgoing.lock().iter())
                .flat_map(|connections| connections.range(routes.clone()))
                .map(|((_, class), connection)| (*class, connection.clone()))
                .collect();
        for (class, connection) in node_connections {
            if self.membership.address(node, class).as_ref() != Some(&connection.address) {
                self.disconnect(node, class);
            }
        }
    }

    /// Ends all connections, and the handlers of other nodes' requests. Calls to this node still
    /// work.
    pub fn close(&self) {
        self.is_closed.send_replace(true);
        let connections = self.outgoing.lock().take().unwrap_or_default();
        for connection in connections.values() {
            connection.close(&node_stopping());
        }
    }

    /// The open connection to a node for a traffic class, or a new one that connects in the
    /// background. Fails if the node has no known address, or if this node is stopping.
    fn get_or_connect(&self, route: Route) -> Result<Arc<OutgoingConnection>, FailureCause> {
        let find_open = |connections: &BTreeMap<Route, Arc<OutgoingConnection>>| {
            connections
                .get(&route)
                .filter(|connection| !connection.is_closed())
                .cloned()
        };
        if let Some(connection) = self.outgoing.lock().as_ref().and_then(find_open) {
            return Ok(connection);
        }

        let (node, class) = route;
        let no_address = || FailureCause::Unreachable(format!("node {node} has no known address"));
        let address = self
            .membership
            .address(node, class)
            .ok_or_else(no_address)?;
        let hello = self.hello(Some(node), class);

        let mut connections = self.outgoing.lock();
        let connections = connections.as_mut().ok_or_else(node_stopping)?;
        // Another caller may have connected while the lock was released.
        if let Some(connection) = find_open(connections) {
            return Ok(connection);
        }
        let connection = Arc::new(OutgoingConnection::new(address, self.clock_origin));
        connections.insert(route, connection.clone());

        let env = self.env.clone();
        let running = connection.clone();
        self.env
            .supervisor
            .spawn(async move { running.run(&env, &hello).await });
        Ok(connection)
    }

    fn hello(&self, to: Option<NodeId>, class: TrafficClass) -> Hello {
        Hello {
            from: self.node,
            to,
            cluster_id: self.membership.cluster_id(),
            class,
        }
    }
}

fn node_stopping() -> FailureCause {
    FailureCause::Unreachable("this node stops".to_owned())
}

impl Drop for Link {
    fn drop(&mut self) {
        self.close();
    }
}

impl std::fmt::Debug for Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Link")
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}

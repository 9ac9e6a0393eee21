//! One connection: splits frames, authenticates their callers, and drives all its requests in one
//! task.
//!
//! When the peer has gone, the requests that it has sent are still carried out. One-way requests
//! rely on that.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use broker::budget::QuotaOwner;
use broker::groups::member_list::RENEWAL_PERIOD;
use broker::security::{
    Caller, ConnectionInfo, LogoutWatcher, PoolReservation, UnauthenticatedConnection,
};
use bytes::Bytes;
use env::clock::{Timer, timeout};
use env::net::Stream;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use gateway::Agent;
use listeners::{
    ConnectionWriter, DuplexConnection, DuplexProtocol, InputBuffer, RequestMemory, has_lasted,
};
use tokio::sync::mpsc;

use super::call::Call;
use super::client::{BrokerRequest, Client, ClientRegistry, Endpoint};
use super::dispatch::RunningRequests;
use super::error::{Result, client_misreads_errors};
use super::frame::{self, Request};
use super::handlers::{members, offsets};
use super::limits::{
    CALL_TIME, FRAME_BYTES_MAX, SILENCE_MAX, STRANGER_FRAME_BYTES_MAX, STRANGER_TIME,
};
use super::signature;
use crate::agent::RocketAgent;

/// About what a request takes beside its frame.
const REQUEST_OVERHEAD_BYTES: usize = 1 << 10;

/// The offsets that come with pulls are stored after this time.
const OFFSET_FLUSH_DELAY: Duration = Duration::from_secs(1);

/// A frame that waits to be decoded.
struct ReceivedFrame {
    bytes: Bytes,
    /// The memory that the frame counts for.
    memory: RequestMemory,
    /// The deadline of its request.
    deadline: Duration,
}

/// A decoded request whose signature has been checked.
struct AuthenticatedRequest {
    request: Request,
    memory: RequestMemory,
    deadline: Duration,
    caller: Result<Caller>,
}

/// Why a connection is closed, for the log.
type CloseReason = &'static str;

struct ClientConnection {
    client: Arc<Client>,
    writer: ConnectionWriter,
    info: ConnectionInfo,
    /// Counts the connection as unauthenticated until its first valid request.
    unauthenticated_slot: Option<UnauthenticatedConnection>,
    /// Counts the connection against the limit of its first user.
    user_slot: Option<PoolReservation>,
    /// The first user, until the memory of the input is charged to that user.
    quota_owner: Option<QuotaOwner>,
    revocation: LogoutWatcher,
    /// The agent of the last request.
    agent: Option<Arc<RocketAgent>>,
    received_frames: VecDeque<ReceivedFrame>,
    /// The check of a signature. A wrong one is rejected after a pause, and holds up the requests
    /// behind it.
    pending_authentication: Option<BoxFuture<'static, AuthenticatedRequest>>,
    running_requests: RunningRequests,
    broker_requests: mpsc::UnboundedReceiver<BrokerRequest>,
    authentication_timer: Option<Timer>,
    renewal_timer: Option<Timer>,
    flush_timer: Option<Timer>,
}

/// Serves a connection of RocketMQ's Remoting protocol until it ends. Then finishes its requests,
/// flushes its committed offsets and leaves its groups.
pub(crate) async fn serve(
    registry: Arc<ClientRegistry>,
    listener_address: Arc<Endpoint>,
    stream: Stream,
    peer: SocketAddr,
    connection_info: ConnectionInfo,
    unauthenticated_slot: UnauthenticatedConnection,
) {
    let mut duplex = DuplexConnection::new(stream, InputBuffer::default());
    // The broker sends no heartbeats, but closes a connection that stays silent.
    duplex.enable_heartbeats(&[], Duration::ZERO, SILENCE_MAX);
    let writer = duplex.writer().clone();
    let (client, broker_requests) =
        Client::new(registry.clone(), listener_address, peer, writer.clone());
    let mut connection = ClientConnection {
        client: client.clone(),
        writer,
        info: connection_info,
        unauthenticated_slot: Some(unauthenticated_slot),
        user_slot: None,
        quota_owner: None,
        revocation: LogoutWatcher::default(),
        agent: None,
        received_frames: VecDeque::new(),
        pending_authentication: None,
        running_requests: RunningRequests::default(),
        broker_requests,
        authentication_timer: None,
        renewal_timer: None,
        flush_timer: None,
    };

    if let Some(reason) = duplex.run(registry.gateway.budget(), &mut connection).await {
        tracing::debug!(%peer, reason, "RocketMQ connection closed");
    }

    let cleanup = Box::pin(async {
        timeout(CALL_TIME, poll_fn(|context| connection.poll_drain(context))).await;
        // The next consumer of the queues needs their offsets.
        offsets::flush_commits(&client, CALL_TIME).await;
        members::leave_all_groups(&client).await;
    });
    duplex.finish(cleanup).await;
    drop(connection);
    duplex.close().await;
}

impl DuplexProtocol for ClientConnection {
    type CloseReason = CloseReason;
    const NAME: &'static str = "remoting";
    const HAS_BUSY_CLIENTS: bool = false;
    const SEND_TIMEOUT: Duration = broker::limits::READER_STALL_MAX;

    fn check_login(&mut self, context: &mut Context<'_>) -> std::result::Result<(), CloseReason> {
        if self.revocation.poll(context).is_ready() {
            Err("the authentication has ended")
        } else {
            Ok(())
        }
    }

    /// Moves the next complete frame from the input to the queue of received frames. Returns
    /// whether there was one. An error closes the connection.
    fn take_frame(&mut self, input: &mut InputBuffer) -> std::result::Result<bool, CloseReason> {
        // Once a user has authenticated, the input buffer counts against that user's memory quota.
        if let Some(quota_owner) = self.quota_owner.take() {
            input.charge_to(quota_owner);
        }

        let Some(len) = frame::frame_len(input.bytes()) else {
            return Ok(false);
        };
        // A client asks its next name server only when a connection fails.
        if self.client.registry.gateway.is_isolated() {
            return Err("the node cannot reach a majority of the cluster");
        }

        // A connection that has yet to authenticate gets a lower limit.
        let is_trusted = self.unauthenticated_slot.is_none()
            || self.client.registry.gateway.guard().is_auth_disabled();
        let len_max = if is_trusted {
            FRAME_BYTES_MAX
        } else {
            STRANGER_FRAME_BYTES_MAX
        };
        if len > len_max {
            broker::refusals::record_limit_hit(
                Self::NAME,
                &"a frame has at most 16 MiB, and 5 MiB before authentication",
            );
            return Err("a frame is too large");
        }

        let Some(bytes) = input.take(len) else {
            return Ok(false);
        };
        self.received_frames.push_back(ReceivedFrame {
            bytes,
            memory: self
                .writer
                .track_request_memory(len + REQUEST_OVERHEAD_BYTES),
            deadline: self.client.registry.now() + CALL_TIME,
        });
        Ok(true)
    }

    fn partial_message_bytes(&self, input: &InputBuffer) -> (usize, usize) {
        (
            0,
            frame::frame_len(input.bytes())
                .unwrap_or(0)
                .min(FRAME_BYTES_MAX),
        )
    }

    /// Drives the connection's requests, writes the broker's own requests to the client, and runs
    /// the timers. An error closes the connection.
    fn poll_work(&mut self, context: &mut Context<'_>) -> std::result::Result<(), CloseReason> {
        self.drive_requests(context)?;
        self.check_login(context)?;

        while self.writer.has_send_capacity(context)
            && let Poll::Ready(Some(request)) = self.broker_requests.poll_recv(context)
        {
            self.writer.write(|out| out.put_payload(&request.frame));
        }

        if has_lasted(
            &mut self.authentication_timer,
            self.unauthenticated_slot.is_some(),
            STRANGER_TIME,
            context,
        ) {
            return Err("it has sent no valid request");
        }

        self.run_timers(context);
        Ok(())
    }
}

impl ClientConnection {
    /// Starts the received requests while there is memory for them, and polls the running ones.
    /// Repeats if that has freed memory.
    fn drive_requests(
        &mut self,
        context: &mut Context<'_>,
    ) -> std::result::Result<(), CloseReason> {
        loop {
            while self.running_requests.has_capacity()
                && let Some(request) = self.next_request(context)?
            {
                self.start_request(request)?;
            }

            let was_full = !self.running_requests.has_capacity();
            self.running_requests.poll(context);
            let has_regained_capacity = was_full && self.running_requests.has_capacity();
            if !has_regained_capacity {
                return Ok(());
            }
        }
    }

    /// Starts a request, or rejects it if its signature was wrong. Fails if the user has too many
    /// connections.
    fn start_request(
        &mut self,
        authenticated: AuthenticatedRequest,
    ) -> std::result::Result<(), CloseReason> {
        let AuthenticatedRequest {
            request,
            memory,
            deadline,
            caller,
        } = authenticated;
        let caller = match caller {
            Ok(caller) => caller,
            Err(error) => {
                self.client.respond(request.head, Err(error));
                return Ok(());
            }
        };

        // The connection and its memory count against the limits of its first user.
        if self.unauthenticated_slot.is_some() && caller.is_user() {
            let registry = &self.client.registry;
            let user_slot = registry
                .connection_counts
                .acquire_user_permit(&caller)
                .ok_or("its user has too many")?;
            self.user_slot = Some(user_slot);
            self.quota_owner = Some(registry.gateway.budget().quota_owner(&caller, Self::NAME));
        }

        let client = self.client.clone();
        let agent = self.agent_for_caller(caller);
        self.running_requests.start(
            Call {
                client,
                agent,
                request,
                deadline,
            },
            memory,
        );
        Ok(())
    }

    /// Decodes the next frame and authenticates it by its signature. `None` if no frame waits, or
    /// while a signature is being checked.
    fn next_request(
        &mut self,
        context: &mut Context<'_>,
    ) -> std::result::Result<Option<AuthenticatedRequest>, CloseReason> {
        loop {
            if let Some(authentication) = &mut self.pending_authentication {
                let Poll::Ready(authenticated) = authentication.poll_unpin(context) else {
                    return Ok(None);
                };
                self.pending_authentication = None;
                return Ok(Some(authenticated));
            }

            let Some(ReceivedFrame {
                bytes,
                memory,
                deadline,
            }) = self.received_frames.pop_front()
            else {
                // Give back the capacity that a burst of frames has left.
                self.received_frames.shrink_to(16);
                return Ok(None);
            };

            let mut request = frame::decode(bytes).ok_or("a frame is malformed")?;
            request.head.suppresses_errors = client_misreads_errors(&request);
            // The broker's own requests need no response, but Go's client sends some.
            if request.head.is_response() {
                continue;
            }

            let auth = self.client.registry.gateway.guard();
            let connection_info = self.info;
            // No listener requires authentication.
            if auth.is_auth_disabled() {
                let caller = Ok(auth.anonymous(connection_info.address));
                return Ok(Some(AuthenticatedRequest {
                    request,
                    memory,
                    deadline,
                    caller,
                }));
            }

            let auth = auth.clone();
            self.pending_authentication = Some(Box::pin(async move {
                let caller = signature::authenticate(&auth, connection_info, &request).await;
                AuthenticatedRequest {
                    request,
                    memory,
                    deadline,
                    caller,
                }
            }));
        }
    }

    /// Marks the connection as authenticated, and returns the agent that runs operations with the
    /// caller's permissions. Reuses the last agent if it belongs to the same user and is still
    /// valid.
    ///
    /// The agent's client id is the client's address, because a send names no other.
    fn agent_for_caller(&mut self, caller: Caller) -> Arc<RocketAgent> {
        let gateway = &self.client.registry.gateway;
        let host = &self.client.host;
        self.unauthenticated_slot = None;
        self.revocation.watch(gateway.guard(), &caller);

        self.agent.take_if(|agent| {
            let is_other_user = agent.caller().principal() != caller.principal();
            is_other_user || !gateway.guard().is_login_current(agent.caller())
        });
        let agent = self.agent.get_or_insert_with(|| {
            let agent = Agent::new(gateway.clone(), caller, host.as_str().into());
            Arc::new(RocketAgent::new(agent))
        });
        agent.clone()
    }

    /// Flushes the client's committed offsets and renews its group memberships, each when its timer
    /// is due.
    fn run_timers(&mut self, context: &mut Context<'_>) {
        let state = self.client.state.lock();
        let has_unflushed_offsets = state.has_unflushed_offsets;
        let has_state = !state.groups.is_empty()
            || !state.producers.is_empty()
            || !state.reader_entries.is_empty();
        drop(state);

        // A flush is a request about groups, and those run one at a time. So its timer runs only
        // while none is queued.
        let can_flush = has_unflushed_offsets && self.running_requests.has_no_group_requests();
        if has_lasted(
            &mut self.flush_timer,
            can_flush,
            OFFSET_FLUSH_DELAY,
            context,
        ) {
            let client = self.client.clone();
            self.flush_timer = None;
            self.running_requests.queue_group_request(async move {
                // Offsets that fail with a transient error stay marked for the next flush.
                drop(offsets::flush_commits(&client, OFFSET_FLUSH_DELAY).await);
            });
            // Poll again, to start the queued request and to rearm the timer.
            context.waker().wake_by_ref();
        }

        if has_lasted(&mut self.renewal_timer, has_state, RENEWAL_PERIOD, context) {
            self.renewal_timer = None;
            self.running_requests
                .queue_group_request(members::renew_memberships(self.client.clone()));
            context.waker().wake_by_ref();
        }
    }

    /// Drives the remaining requests after the peer has gone, because one-way requests such as
    /// commits still have to take effect. Drops its pulls, whose messages nobody would get. Ready
    /// once all requests have ended.
    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<()> {
        // Nothing behind a malformed frame counts.
        if self.drive_requests(context).is_err() {
            self.received_frames.clear();
        }
        self.running_requests.drop_pulls();
        self.running_requests.poll(context);
        if self.received_frames.is_empty()
            && self.pending_authentication.is_none()
            && self.running_requests.is_idle()
        {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }
}

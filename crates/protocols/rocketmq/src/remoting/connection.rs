//! One connection: cuts frames, identifies their callers, and drives all its requests in one task.
//!
//! When the peer has gone, the requests that it has sent are still carried out. One-way requests rely on that.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use broker::budget::Payer;
use broker::groups::member_list::RENEWAL_PERIOD;
use broker::security::{Caller, Entrance, Logout, Portion, Stranger};
use bytes::Bytes;
use env::clock::{Timer, timeout};
use env::net::Stream;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use gateway::Agent;
use listeners::{Duplex, Input, Load, Outlet, Protocol, is_due};
use tokio::sync::mpsc;

use super::call::Call;
use super::client::{Client, Directory, Endpoint, Notice};
use super::dispatch::RunningRequests;
use super::frame::{self, Request};
use super::handlers::{members, offsets};
use super::limits::{
    CALL_TIME, FRAME_BYTES_MAX, SILENCE_MAX, STRANGER_FRAME_BYTES_MAX, STRANGER_TIME,
};
use super::refusal::{Result, misreads_refusals};
use super::signature;
use crate::agent::RocketAgent;

/// About what a request takes beside its frame.
const REQUEST_BYTES: usize = 1 << 10;

/// The offsets that come with pulls are stored after this time.
const COMMIT_PAUSE: Duration = Duration::from_secs(1);

/// A frame that waits to be decoded.
struct ReceivedFrame {
    bytes: Bytes,
    /// The memory that the frame counts for.
    load: Load,
    /// The deadline of its request.
    until: Duration,
}

/// A decoded request whose signature has been checked.
struct AuthenticatedRequest {
    request: Request,
    load: Load,
    until: Duration,
    caller: Result<Caller>,
}

/// Why a connection is closed, for the log.
type CloseReason = &'static str;

struct ClientConnection {
    client: Arc<Client>,
    outlet: Outlet,
    entrance: Entrance,
    /// Counts the connection as unauthenticated until its first valid request.
    stranger: Option<Stranger>,
    /// Counts the connection against the limit of its first user.
    user_slot: Option<Portion>,
    /// The first user, until the memory of the input is charged to that user.
    payer: Option<Payer>,
    logout: Logout,
    /// The agent of the last request.
    agent: Option<Arc<RocketAgent>>,
    arrivals: VecDeque<ReceivedFrame>,
    /// The check of a signature. A wrong one is answered after a pause, and holds up the requests behind it.
    login: Option<BoxFuture<'static, AuthenticatedRequest>>,
    work: RunningRequests,
    notices: mpsc::UnboundedReceiver<Notice>,
    stranger_timer: Option<Timer>,
    renewal_timer: Option<Timer>,
    commit_timer: Option<Timer>,
}

/// Serves a connection until it ends. Then finishes its requests, stores its offsets and leaves its groups.
pub(crate) async fn serve(
    directory: Arc<Directory>,
    endpoint: Arc<Endpoint>,
    stream: Stream,
    peer: SocketAddr,
    entrance: Entrance,
    stranger: Stranger,
) {
    let mut duplex = Duplex::new(stream, Input::default());
    duplex.beat(&[], Duration::ZERO, SILENCE_MAX);
    let outlet = duplex.outlet().clone();
    let (client, notices) = Client::new(directory.clone(), endpoint, peer, outlet.clone());
    let mut connection = ClientConnection {
        client: client.clone(),
        outlet,
        entrance,
        stranger: Some(stranger),
        user_slot: None,
        payer: None,
        logout: Logout::default(),
        agent: None,
        arrivals: VecDeque::new(),
        login: None,
        work: RunningRequests::default(),
        notices,
        stranger_timer: None,
        renewal_timer: None,
        commit_timer: None,
    };

    if let Some(reason) = duplex.run(directory.gateway.budget(), &mut connection).await {
        tracing::debug!(%peer, reason, "RocketMQ connection closed");
    }

    let finishing = Box::pin(async {
        timeout(CALL_TIME, poll_fn(|context| connection.finish(context))).await;
        // The next consumer of the queues needs their offsets.
        offsets::store(&client, CALL_TIME).await;
        members::leave_all(&client).await;
    });
    duplex.finish(finishing).await;
    drop(connection);
    duplex.close().await;
}

impl Protocol for ClientConnection {
    type End = CloseReason;
    const NAME: &'static str = "remoting";
    const HAS_BUSY_CLIENTS: bool = false;
    const UNREAD_TIME_MAX: Duration = broker::limits::READER_STALL_MAX;

    fn check_login(&mut self, context: &mut Context<'_>) -> std::result::Result<(), CloseReason> {
        if self.logout.poll(context).is_ready() {
            Err("the authentication has ended")
        } else {
            Ok(())
        }
    }

    fn take(&mut self, input: &mut Input) -> std::result::Result<bool, CloseReason> {
        if let Some(payer) = self.payer.take() {
            input.charge_to(payer);
        }

        let Some(len) = frame::frame_len(input.bytes()) else { return Ok(false) };
        // A client asks its next name server only when a connection fails.
        if self.client.directory.gateway.is_isolated() {
            return Err("the node cannot reach a majority of the cluster");
        }

        let is_known = self.stranger.is_none() || self.client.directory.gateway.guard().is_open();
        let len_max = if is_known { FRAME_BYTES_MAX } else { STRANGER_FRAME_BYTES_MAX };
        if len > len_max {
            broker::refusals::note(
                Self::NAME,
                &"a frame has at most 16 MiB, and 5 MiB before authentication",
            );
            return Err("a frame is too large");
        }

        let Some(bytes) = input.take(len) else { return Ok(false) };
        self.arrivals.push_back(ReceivedFrame {
            bytes,
            load: self.outlet.load(len + REQUEST_BYTES),
            until: self.client.directory.now() + CALL_TIME,
        });
        Ok(true)
    }

    fn incomplete(&self, input: &Input) -> (usize, usize) {
        (0, frame::frame_len(input.bytes()).unwrap_or(0).min(FRAME_BYTES_MAX))
    }

    fn work(&mut self, context: &mut Context<'_>) -> std::result::Result<(), CloseReason> {
        self.advance(context)?;
        self.check_login(context)?;

        while self.outlet.has_room(context)
            && let Poll::Ready(Some(notice)) = self.notices.poll_recv(context)
        {
            self.outlet.write(|out| out.put_payload(&notice.frame));
        }

        if is_due(&mut self.stranger_timer, self.stranger.is_some(), STRANGER_TIME, context) {
            return Err("it has sent no valid request");
        }

        self.run_timers(context);
        Ok(())
    }
}

impl ClientConnection {
    /// Starts the requests that have arrived, and drives those that run.
    fn advance(&mut self, context: &mut Context<'_>) -> std::result::Result<(), CloseReason> {
        loop {
            while self.work.has_room()
                && let Some(identified) = self.next_request(context)?
            {
                self.start(identified)?;
            }

            let was_full = !self.work.has_room();
            self.work.poll(context);
            let has_regained_room = was_full && self.work.has_room();
            if !has_regained_room {
                return Ok(());
            }
        }
    }

    /// Starts a request, or refuses it if its signature was wrong.
    fn start(&mut self, identified: AuthenticatedRequest) -> std::result::Result<(), CloseReason> {
        let AuthenticatedRequest { request, load, until, caller } = identified;
        let caller = match caller {
            Ok(caller) => caller,
            Err(refusal) => {
                self.client.answer(request.head, Err(refusal));
                return Ok(());
            }
        };

        // The connection and its memory count against the limits of its first user.
        if self.stranger.is_some() && caller.is_user() {
            let directory = &self.client.directory;
            let user_slot =
                directory.connections.share_of(&caller).ok_or("its user has too many")?;
            self.user_slot = Some(user_slot);
            self.payer = Some(directory.gateway.budget().payer(&caller, Self::NAME));
        }

        let client = self.client.clone();
        let agent = self.agent_of(caller);
        self.work.start(Call { client, agent, request, until }, load);
        Ok(())
    }

    /// Decodes the next frame and identifies its caller. `None` if no frame waits, or while its signature is being checked.
    fn next_request(
        &mut self,
        context: &mut Context<'_>,
    ) -> std::result::Result<Option<AuthenticatedRequest>, CloseReason> {
        loop {
            if let Some(login) = &mut self.login {
                let Poll::Ready(identified) = login.poll_unpin(context) else { return Ok(None) };
                self.login = None;
                return Ok(Some(identified));
            }

            let Some(ReceivedFrame { bytes, load, until }) = self.arrivals.pop_front() else {
                self.arrivals.shrink_to(16);
                return Ok(None);
            };

            let mut request = frame::decode(bytes).ok_or("a frame is malformed")?;
            request.head.hides_refusals = misreads_refusals(&request);
            // The broker's own requests need no answer, but Go's client sends some.
            if request.head.is_response() {
                continue;
            }

            let guard = self.client.directory.gateway.guard();
            let entrance = self.entrance;
            if guard.is_open() {
                let caller = Ok(guard.anonymous(entrance.address));
                return Ok(Some(AuthenticatedRequest { request, load, until, caller }));
            }

            let guard = guard.clone();
            self.login = Some(Box::pin(async move {
                let caller = signature::identify(&guard, entrance, &request).await;
                AuthenticatedRequest { request, load, until, caller }
            }));
        }
    }

    /// Marks the connection as logged in, and returns an agent for the caller. Reuses the last agent if it is still valid.
    ///
    /// The agent's client id is the client's address, because a send names no other.
    fn agent_of(&mut self, caller: Caller) -> Arc<RocketAgent> {
        let gateway = &self.client.directory.gateway;
        let host = &self.client.host;
        self.stranger = None;
        self.logout.watch(gateway.guard(), &caller);

        self.agent.take_if(|agent| {
            let is_other_user = agent.caller().principal() != caller.principal();
            is_other_user || !gateway.guard().is_current(agent.caller())
        });
        let agent = self.agent.get_or_insert_with(|| {
            let agent = Agent::new(gateway.clone(), caller, host.as_str().into());
            Arc::new(RocketAgent::new(agent))
        });
        agent.clone()
    }

    /// Stores the client's offsets and renews its group memberships, each when its timer is due.
    fn run_timers(&mut self, context: &mut Context<'_>) {
        let state = self.client.state.lock();
        let has_unstored = state.has_unstored;
        let has_state =
            !state.groups.is_empty() || !state.producers.is_empty() || !state.as_reader.is_empty();
        drop(state);

        let can_commit = has_unstored && self.work.has_no_group_requests();
        if is_due(&mut self.commit_timer, can_commit, COMMIT_PAUSE, context) {
            let client = self.client.clone();
            self.commit_timer = None;
            self.work.queue_group_request(async move {
                drop(offsets::store(&client, COMMIT_PAUSE).await);
            });
            context.waker().wake_by_ref();
        }

        if is_due(&mut self.renewal_timer, has_state, RENEWAL_PERIOD, context) {
            self.renewal_timer = None;
            self.work.queue_group_request(members::renew(self.client.clone()));
            context.waker().wake_by_ref();
        }
    }

    /// Drives the remaining requests after the peer has gone, and drops its pulls. Ready once all have ended.
    fn finish(&mut self, context: &mut Context<'_>) -> Poll<()> {
        // Nothing behind a malformed frame counts.
        if self.advance(context).is_err() {
            self.arrivals.clear();
        }
        self.work.drop_pulls();
        self.work.poll(context);
        if self.arrivals.is_empty() && self.login.is_none() && self.work.is_idle() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }
}

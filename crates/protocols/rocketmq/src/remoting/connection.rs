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
use super::client::{Client, Directory, Door, Notice};
use super::dispatch::Work;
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

/// A frame, its memory, and when its time ends.
type Arrival = (Bytes, Load, Duration);

/// The same once its signature is checked.
type Identified = (Request, Load, Duration, Result<Caller>);

struct Conversation {
    client: Arc<Client>,
    outlet: Outlet,
    entrance: Entrance,
    /// Counts the connection until its first valid request.
    stranger: Option<Stranger>,
    /// Counts it for its first user.
    share: Option<Portion>,
    /// That user, until the input is charged to it.
    payer: Option<Payer>,
    logout: Logout,
    /// That of the last request.
    agent: Option<Arc<RocketAgent>>,
    arrivals: VecDeque<Arrival>,
    /// A wrong signature is answered after a pause, and holds up the requests behind it.
    login: Option<BoxFuture<'static, Identified>>,
    work: Work,
    notices: mpsc::UnboundedReceiver<Notice>,
    stranger_timer: Option<Timer>,
    renewal_timer: Option<Timer>,
    commit_timer: Option<Timer>,
}

pub(crate) async fn serve(
    (directory, door): (Arc<Directory>, Arc<Door>),
    (stream, peer): (Stream, SocketAddr),
    entrance: Entrance,
    stranger: Stranger,
) {
    let mut duplex = Duplex::new(stream, Input::default());
    duplex.beat(&[], Duration::ZERO, SILENCE_MAX);
    let outlet = duplex.outlet().clone();
    let (client, notices) = Client::new(directory.clone(), door, peer, outlet.clone());
    let mut connection = Conversation {
        client: client.clone(),
        outlet,
        entrance,
        stranger: Some(stranger),
        share: None,
        payer: None,
        logout: Logout::default(),
        agent: None,
        arrivals: VecDeque::new(),
        login: None,
        work: Work::default(),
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

impl Protocol for Conversation {
    type End = &'static str;
    const NAME: &'static str = "remoting";
    const HAS_BUSY_CLIENTS: bool = false;
    const UNREAD_TIME_MAX: Duration = broker::limits::READER_STALL_MAX;

    fn check_login(&mut self, context: &mut Context<'_>) -> std::result::Result<(), &'static str> {
        if self.logout.poll(context).is_ready() { Err("the login has ended") } else { Ok(()) }
    }

    fn take(&mut self, input: &mut Input) -> std::result::Result<bool, &'static str> {
        if let Some(payer) = self.payer.take() {
            input.charge_to(payer);
        }

        let Some(len) = frame::frame_len(input.bytes()) else { return Ok(false) };
        // A client asks its next name server only when a connection fails.
        if self.client.directory.gateway.is_isolated() {
            return Err("the node cannot reach a majority of the cluster");
        }

        let is_known = self.stranger.is_none() || self.client.directory.gateway.guard().is_open();
        if len > if is_known { FRAME_BYTES_MAX } else { STRANGER_FRAME_BYTES_MAX } {
            broker::refusals::note(
                Self::NAME,
                &"a frame has at most 16 MiB, and 5 MiB before the login",
            );
            return Err("a frame is too large");
        }

        let Some(bytes) = input.take(len) else { return Ok(false) };
        self.arrivals.push_back((
            bytes,
            self.outlet.load(len + REQUEST_BYTES),
            self.client.directory.now() + CALL_TIME,
        ));
        Ok(true)
    }

    fn incomplete(&self, input: &Input) -> (usize, usize) {
        (0, frame::frame_len(input.bytes()).unwrap_or(0).min(FRAME_BYTES_MAX))
    }

    fn work(&mut self, context: &mut Context<'_>) -> std::result::Result<(), &'static str> {
        self.advance(context)?;
        self.check_login(context)?;
        while self.outlet.has_room(context)
            && let Poll::Ready(Some((notice, _))) = self.notices.poll_recv(context)
        {
            self.outlet.write(|out| out.put_payload(&notice));
        }

        if is_due(&mut self.stranger_timer, self.stranger.is_some(), STRANGER_TIME, context) {
            return Err("it has sent no valid request");
        }

        self.keep_up(context);
        Ok(())
    }
}

impl Conversation {
    /// Starts the requests that have arrived, and drives those that run.
    fn advance(&mut self, context: &mut Context<'_>) -> std::result::Result<(), &'static str> {
        loop {
            while self.work.has_room()
                && let Some((request, load, until, caller)) = self.next_request(context)?
            {
                match caller {
                    Ok(caller) => {
                        if self.stranger.is_some() && caller.is_user() {
                            self.share = Some(
                                self.client
                                    .directory
                                    .connections
                                    .share_of(&caller)
                                    .ok_or("its user has too many")?,
                            );
                            self.payer = Some(
                                self.client.directory.gateway.budget().payer(&caller, Self::NAME),
                            );
                        }

                        let client = self.client.clone();
                        let agent = self.agent_of(caller);
                        self.work.start(Call { client, agent, request, until }, load);
                    }
                    Err(refusal) => self.client.answer(request.head, Err(refusal)),
                }
            }

            let was_full = !self.work.has_room();
            self.work.poll(context);
            if !(was_full && self.work.has_room()) {
                return Ok(());
            }
        }
    }

    fn next_request(
        &mut self,
        context: &mut Context<'_>,
    ) -> std::result::Result<Option<Identified>, &'static str> {
        loop {
            if let Some(login) = &mut self.login {
                let Poll::Ready(identified) = login.poll_unpin(context) else { return Ok(None) };
                self.login = None;
                return Ok(Some(identified));
            }

            let Some((bytes, load, until)) = self.arrivals.pop_front() else {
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
                return Ok(Some((request, load, until, Ok(guard.anonymous(entrance.address)))));
            }

            let guard = guard.clone();
            self.login = Some(Box::pin(async move {
                let caller = signature::identify(&guard, entrance, &request).await;
                (request, load, until, caller)
            }));
        }
    }

    /// The client id of an agent is the client's address: a send names no other.
    fn agent_of(&mut self, caller: Caller) -> Arc<RocketAgent> {
        let gateway = &self.client.directory.gateway;
        let host = &self.client.host;
        self.stranger = None;
        self.logout.watch(gateway.guard(), &caller);
        self.agent.take_if(|it| {
            it.caller().principal() != caller.principal()
                || !gateway.guard().is_current(it.caller())
        });
        self.agent
            .get_or_insert_with(|| {
                Arc::new(RocketAgent::new(Agent::new(
                    gateway.clone(),
                    caller,
                    host.as_str().into(),
                )))
            })
            .clone()
    }

    /// Stores offsets, and vouches for the client in its groups.
    fn keep_up(&mut self, context: &mut Context<'_>) {
        let (has_unstored, has_state) = {
            let state = self.client.state.lock();
            (
                state.has_unstored,
                state.groups.len() + state.producers.len() + state.as_reader.len() > 0,
            )
        };
        if is_due(
            &mut self.commit_timer,
            has_unstored && self.work.has_no_turns(),
            COMMIT_PAUSE,
            context,
        ) {
            let client = self.client.clone();
            self.commit_timer = None;
            self.work.take_turn(async move { drop(offsets::store(&client, COMMIT_PAUSE).await) });
            context.waker().wake_by_ref();
        }
        if is_due(&mut self.renewal_timer, has_state, RENEWAL_PERIOD, context) {
            self.renewal_timer = None;
            self.work.take_turn(members::renew(self.client.clone()));
            context.waker().wake_by_ref();
        }
    }

    /// Ready once all requests but the pulls have ended.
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

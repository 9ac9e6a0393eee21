//! Finds the handler of a request, and decides how it is scheduled.
//!
//! Requests about groups run one at a time, in the order of their arrival. A commit is one-way, and the unlock or the leave behind it must
//! not overtake it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use listeners::Load;

use super::call::Call;
use super::frame::Frame;
use super::handlers::{
    filters, groups, locks, members, messages, offsets, pending, pull, reply, retry, topics,
};
use super::incoming::{self, Kind};
use super::lanes::{Lanes, MessageMemory};
use super::limits::UNPACKED_BYTES_MAX;
use super::refusal::{Code, Result};

type RequestFuture = BoxFuture<'static, ()>;

/// The requests of a connection that have not ended.
#[derive(Default)]
pub(crate) struct RunningRequests {
    lanes: Lanes,
    /// Requests about groups. Only the first one runs.
    group_requests: VecDeque<RequestFuture>,
    pulls: FuturesUnordered<RequestFuture>,
    others: FuturesUnordered<RequestFuture>,
    /// The bytes of the messages on their way to a log.
    unpacked: Arc<AtomicUsize>,
}

impl RunningRequests {
    pub(crate) fn has_room(&self) -> bool {
        self.unpacked.load(Relaxed) < UNPACKED_BYTES_MAX
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.lanes.is_idle() && self.group_requests.is_empty() && self.others.is_empty()
    }

    pub(crate) fn has_no_group_requests(&self) -> bool {
        self.group_requests.is_empty()
    }

    pub(crate) fn drop_pulls(&mut self) {
        self.pulls.clear();
    }

    /// Queues work behind the earlier requests about groups.
    pub(crate) fn queue_group_request(&mut self, work: impl Future<Output = ()> + Send + 'static) {
        self.group_requests.push_back(work.boxed());
    }

    pub(crate) fn poll(&mut self, context: &mut Context<'_>) {
        self.lanes.poll(context);
        while self.group_requests.pop_front_if(|it| it.poll_unpin(context).is_ready()).is_some() {}
        for running in [&mut self.others, &mut self.pulls] {
            while let Poll::Ready(Some(())) = running.poll_next_unpin(context) {}
        }
    }

    /// Starts a request, and answers it at once if it is refused.
    pub(crate) fn start(&mut self, call: Call, load: Load) {
        let client = call.client.clone();
        let head = call.request.head;
        if let Err(refusal) = self.try_start(call, load) {
            client.answer(head, Err(refusal));
        }
    }

    /// Starts the handler for a request's code: in the lane of a queue, behind the earlier requests about groups, or concurrently.
    fn try_start(&mut self, call: Call, load: Load) -> Result<()> {
        /// Makes a handler a task of the connection, which keeps the memory of its request until it has answered.
        macro_rules! run {
            ($kept:expr, $handler:path $(, $argument:expr)*) => {{
                Box::pin(async move {
                    let _kept = $kept;
                    call.client.answer(call.request.head, $handler(&call $(, $argument)*).await);
                })
            }};
        }
        match call.request.code {
            10 | 310 | 320 => self.send(call, load)?,
            // A pull that waits must not keep the connection from being read.
            11 | 361 => {
                let pulling = pull::begin(&call)?;
                self.pulls.push(run!(None::<Load>, pull::handle, pulling));
            }
            105 => call.client.answer(call.request.head, topics::route(&call)),
            46 => call.client.answer(call.request.head, filters::check(&call)),
            29 => self.others.push(run!(load, offsets::at_time)),
            30 => self.others.push(run!(load, offsets::end)),
            31 => self.others.push(run!(load, offsets::start)),
            37 => self.others.push(run!(load, pending::end_transaction)),
            370 => self.others.push(run!(load, pending::recall)),
            324 | 325 => self.others.push(run!(load, reply::handle)),
            36 => self.others.push(run!(load, retry::send_back)),
            34 => {
                let groups = members::note_heartbeat(&call)?;
                self.group_requests.push_back(run!(load, members::confirm, groups));
            }
            15 => {
                offsets::note_commit(&call)?;
                self.group_requests.push_back(run!(load, offsets::confirm));
            }
            14 => self.group_requests.push_back(run!(load, offsets::committed)),
            35 => self.group_requests.push_back(run!(load, members::leave)),
            38 => self.group_requests.push_back(run!(load, members::list)),
            41 => self.group_requests.push_back(run!(load, locks::lock)),
            42 => self.group_requests.push_back(run!(load, locks::unlock)),
            _ => self.group_requests.push_back(run!(load, administer)),
        }
        Ok(())
    }

    /// Unpacks a send, and queues it in its lane. A half message or a retry is stored by itself instead.
    fn send(&mut self, mut call: Call, mut load: Load) -> Result<()> {
        let message = incoming::read(&call)?;
        call.request.body = bytes::Bytes::new();
        load.set(message.batch.len() + size_of::<Call>());
        let memory = MessageMemory::new(self.unpacked.clone(), message.batch.len(), load);

        if !matches!(message.kind, Kind::Half { .. } | Kind::Retry) {
            self.lanes.push(call, message, memory);
            return Ok(());
        }

        self.others.push(Box::pin(async move {
            let outcome = match message.kind {
                Kind::Half { check_after_ms } => {
                    pending::prepare(&call, &message, check_after_ms).await
                }
                _ => retry::send(&call, &message).await,
            };
            call.client.answer(call.request.head, outcome);
            drop(memory);
        }));
        Ok(())
    }
}

/// The requests of mqadmin.
async fn administer(call: &Call) -> Result<Frame> {
    match call.request.code {
        106 => Ok(topics::cluster(call)),
        28 => Ok(topics::runtime_statistics()),
        206 => topics::list(call).await,
        202 => topics::status(call).await,
        351 => topics::settings(call),
        17 => topics::update(call).await,
        215 => topics::delete(call).await,
        // These delete what a name server has stored about a topic, which is nothing here.
        216 | 102 => Ok(Frame::default()),
        200 => groups::update(call),
        207 => groups::delete(call).await,
        208 => groups::progress(call).await,
        203 => groups::connections(call).await,
        300 => groups::of_topic(call).await,
        222 => groups::reset(call).await,
        12 => messages::find(call).await,
        33 => messages::view(call).await,
        code => Err(Code::Unsupported.because(format_args!("request type {code} not supported"))),
    }
}

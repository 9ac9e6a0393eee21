//! Finds the handler of a request, and decides how it is scheduled.
//!
//! Requests about groups run one at a time, in the order of their arrival. A commit is one-way, and
//! the unlock or the leave behind it must not overtake it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use listeners::RequestMemory;

use super::call::Call;
use super::error::{Code, Result};
use super::frame::Frame;
use super::handlers::{
    filters, groups, locks, members, messages, offsets, pending, pull, reply, retry, topics,
};
use super::incoming::{self, SendKind};
use super::limits::UNPACKED_BYTES_MAX;
use super::request_code as code;
use super::send_queues::{MessageMemory, SendQueues};

type RequestFuture = BoxFuture<'static, ()>;

/// The requests of a connection that have not ended.
#[derive(Default)]
pub(crate) struct RunningRequests {
    send_queues: SendQueues,
    /// Requests about groups. Only the first one runs.
    group_requests: VecDeque<RequestFuture>,
    pulls: FuturesUnordered<RequestFuture>,
    concurrent_requests: FuturesUnordered<RequestFuture>,
    /// The bytes of the messages on their way to a log.
    buffered_send_bytes: Arc<AtomicUsize>,
}

impl RunningRequests {
    pub(crate) fn has_capacity(&self) -> bool {
        self.buffered_send_bytes.load(Relaxed) < UNPACKED_BYTES_MAX
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.send_queues.is_idle()
            && self.group_requests.is_empty()
            && self.concurrent_requests.is_empty()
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

    /// Polls the connection's running requests, and removes those that have finished. Requests
    /// about groups run one at a time, in the order of their arrival.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) {
        self.send_queues.poll(context);
        while self
            .group_requests
            .pop_front_if(|request| request.poll_unpin(context).is_ready())
            .is_some()
        {}
        for running in [&mut self.concurrent_requests, &mut self.pulls] {
            while let Poll::Ready(Some(())) = running.poll_next_unpin(context) {}
        }
    }

    /// Starts a request, and responds at once if it is rejected.
    pub(crate) fn start(&mut self, call: Call, memory: RequestMemory) {
        let client = call.client.clone();
        let head = call.request.head;
        if let Err(error) = self.try_start(call, memory) {
            client.respond(head, Err(error));
        }
    }

    /// Starts the handler for a request's code. Sends keep their order for each partition, requests
    /// about groups run one at a time, and all others run concurrently.
    fn try_start(&mut self, call: Call, memory: RequestMemory) -> Result<()> {
        /// Makes a handler a task of the connection, which holds the memory of its request until it
        /// has responded.
        macro_rules! run {
            ($memory:expr, $handler:path $(, $argument:expr)*) => {{
                Box::pin(async move {
                    let _memory = $memory;
                    call.client.respond(call.request.head, $handler(&call $(, $argument)*).await);
                })
            }};
        }
        match call.request.code {
            code::SEND_MESSAGE | code::SEND_MESSAGE_V2 | code::SEND_BATCH_MESSAGE => {
                self.start_send(call, memory)?;
            }
            // A pull that waits must not keep the connection from being read.
            code::PULL_MESSAGE | code::LITE_PULL_MESSAGE => {
                let validated_pull = pull::validate(&call)?;
                self.pulls
                    .push(run!(None::<RequestMemory>, pull::handle, validated_pull));
            }
            code::GET_ROUTEINFO_BY_TOPIC => {
                call.client
                    .respond(call.request.head, topics::topic_route(&call));
            }
            code::CHECK_CLIENT_CONFIG => {
                call.client
                    .respond(call.request.head, filters::validate_filter(&call));
            }
            code::SEARCH_OFFSET_BY_TIMESTAMP => {
                self.concurrent_requests
                    .push(run!(memory, offsets::offset_for_timestamp));
            }
            code::GET_MAX_OFFSET => {
                self.concurrent_requests
                    .push(run!(memory, offsets::max_offset));
            }
            code::GET_MIN_OFFSET => {
                self.concurrent_requests
                    .push(run!(memory, offsets::min_offset));
            }
            code::END_TRANSACTION => {
                self.concurrent_requests
                    .push(run!(memory, pending::end_transaction));
            }
            code::RECALL_MESSAGE => self.concurrent_requests.push(run!(memory, pending::recall)),
            code::SEND_REPLY_MESSAGE | code::SEND_REPLY_MESSAGE_V2 => {
                self.concurrent_requests.push(run!(memory, reply::handle));
            }
            code::CONSUMER_SEND_MSG_BACK => {
                self.concurrent_requests
                    .push(run!(memory, retry::send_back));
            }
            code::HEART_BEAT => {
                let groups = members::record_heartbeat(&call)?;
                self.group_requests
                    .push_back(run!(memory, members::complete_heartbeat, groups));
            }
            code::UPDATE_CONSUMER_OFFSET => {
                offsets::buffer_commit(&call)?;
                self.group_requests
                    .push_back(run!(memory, offsets::complete_commit));
            }
            code::QUERY_CONSUMER_OFFSET => {
                self.group_requests
                    .push_back(run!(memory, offsets::query_committed_offset));
            }
            code::UNREGISTER_CLIENT => {
                self.group_requests
                    .push_back(run!(memory, members::unregister_client));
            }
            code::GET_CONSUMER_LIST_BY_GROUP => {
                self.group_requests
                    .push_back(run!(memory, members::list_members));
            }
            code::LOCK_BATCH_MQ => self
                .group_requests
                .push_back(run!(memory, locks::lock_queues)),
            code::UNLOCK_BATCH_MQ => {
                self.group_requests
                    .push_back(run!(memory, locks::unlock_queues));
            }
            _ => self
                .group_requests
                .push_back(run!(memory, handle_admin_request)),
        }
        Ok(())
    }

    /// Decodes a send request, and queues it behind the earlier sends to its partition, to be
    /// batched with them. A transactional (half) message or a consumer's retry is stored by itself
    /// instead.
    fn start_send(&mut self, mut call: Call, mut frame_memory: RequestMemory) -> Result<()> {
        let message = incoming::decode_send(&call)?;
        // Only the converted batch is needed from here on, so free the frame and count the batch.
        call.request.body = bytes::Bytes::new();
        frame_memory.set(message.batch.len() + size_of::<Call>());
        let memory = MessageMemory::new(
            self.buffered_send_bytes.clone(),
            message.batch.len(),
            frame_memory,
        );

        if !matches!(
            message.kind,
            SendKind::Transactional { .. } | SendKind::Retry
        ) {
            self.send_queues.push(call, message, memory);
            return Ok(());
        }

        self.concurrent_requests.push(Box::pin(async move {
            let outcome = match message.kind {
                SendKind::Transactional { check_after_ms } => {
                    pending::store_half_message(&call, &message, check_after_ms).await
                }
                _ => retry::handle_resent_message(&call, &message).await,
            };
            call.client.respond(call.request.head, outcome);
            drop(memory);
        }));
        Ok(())
    }
}

/// Handles the requests of `mqadmin`, RocketMQ's admin tool, and rejects unknown request codes.
async fn handle_admin_request(call: &Call) -> Result<Frame> {
    match call.request.code {
        code::GET_BROKER_CLUSTER_INFO => Ok(topics::cluster_info(call)),
        code::GET_BROKER_RUNTIME_INFO => Ok(topics::runtime_statistics()),
        code::GET_ALL_TOPIC_LIST_FROM_NAMESERVER => topics::list_topics(call).await,
        code::GET_TOPIC_STATS_INFO => topics::topic_status(call).await,
        code::GET_TOPIC_CONFIG => topics::topic_config(call),
        code::UPDATE_AND_CREATE_TOPIC => topics::update_topic(call).await,
        code::DELETE_TOPIC_IN_BROKER => topics::delete_topic(call).await,
        // These delete what a name server has stored about a topic, which is nothing here.
        code::DELETE_TOPIC_IN_NAMESRV | code::DELETE_KV_CONFIG => Ok(Frame::default()),
        code::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => groups::update_group(call),
        code::DELETE_SUBSCRIPTIONGROUP => groups::delete_group(call).await,
        code::GET_CONSUME_STATS => groups::consumer_progress(call).await,
        code::GET_CONSUMER_CONNECTION_LIST => groups::consumer_connections(call).await,
        code::QUERY_TOPIC_CONSUME_BY_WHO => groups::groups_of_topic(call).await,
        code::INVOKE_BROKER_TO_RESET_OFFSET => groups::reset_offsets(call).await,
        code::QUERY_MESSAGE => messages::query_messages(call).await,
        code::VIEW_MESSAGE_BY_ID => messages::view_message_by_id(call).await,
        code => {
            Err(Code::Unsupported.with_message(format_args!("request type {code} not supported")))
        }
    }
}

//! ShareFetch (78), versions 1 and 2: acquires records of a share group, and acknowledges earlier ones.
//!
//! The response has whole batches as regions of segment files, and says which of their records the member
//! holds. It lists the partitions that the request named, and those that have records or failed. A request
//! that renews locks, closes the session or asks for no bytes acquires nothing. `batch_size` has no effect, because
//! acknowledging a part of a range costs nothing extra.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use broker::access::Action;
use broker::groups::queue::LastAttempt;
use broker::limits::FETCH_WAIT_MAX;
use broker::queues::{Acquired, Allowance, Consumer, Demand, Fetched};
use records::delivery::QueueId;
use wire::messages::share_fetch::{
    AcquiredRecords, LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareFetchRequest,
    ShareFetchResponse, ShareFetchableTopicResponse,
};
use wire::{ErrorCode, Piece, Records};

use super::brokers::Node;
use super::fetch::regions::copy_max;
use super::new_leaders::NewLeaders;
use super::share_fields::{Acknowledgements, by_topic, lock_timeout_ms, new_leader, queue_id};
use crate::answer::{Answer, Reply};
use crate::call::Call;
use crate::errors::Fault;
use crate::output::FilePiece;
use crate::share_sessions::{CLOSING, OPENING};
use crate::shared::Shared;

/// The acquire modes (KIP-1206).
const BATCH_OPTIMIZED: i8 = 0;
const RECORD_LIMIT: i8 = 1;

/// Applies a share consumer's acknowledgements, and then acquires records for it. A request that closes the session or renews locks
/// acquires none.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: ShareFetchRequest) -> Reply {
    let size = |bytes: i32| usize::try_from(bytes).unwrap_or_default();
    let mut demand = Demand {
        allowance: Allowance::new(
            request.max_records.into(),
            request.share_acquire_mode == RECORD_LIMIT,
        ),
        bytes_min: size(request.min_bytes),
        bytes_max: size(request.max_bytes).min(shared.broker.config().fetch_max_bytes),
        wait: Duration::from_millis(request.max_wait_ms.try_into().unwrap_or(0))
            .min(FETCH_WAIT_MAX),
    };

    let mut acknowledgements = Acknowledgements::default();
    for topic in &request.topics {
        for it in &topic.partitions {
            let batches = it.acknowledgement_batches.iter();
            acknowledgements.add(
                queue_id(topic.topic_id, it.partition_index),
                batches.map(|it| (it.first_offset, it.last_offset, &*it.acknowledge_types)),
            );
        }
    }

    let consumer = match session(shared, &call, &request, &acknowledgements) {
        Ok(consumer) => consumer,
        Err(fault) => return refuse(call, fault, demand.wait),
    };
    if super::share_fields::is_denied_dead_letter_topic(&shared.broker, &call, &consumer) {
        demand.allowance = demand.allowance.with_last_attempt(LastAttempt::Repeats);
    }

    let topics = request.topics.iter().map(|it| broker::TopicRef::Id(broker::TopicId(it.topic_id)));
    super::fetch::note_reads(&shared.broker, topics);

    let stored = acknowledgements.apply(&shared.broker, &call, &consumer, request.is_renew_ack);
    let is_closing = request.share_session_epoch == CLOSING;
    if is_closing {
        consumer.close();
    }

    let acquires = !is_closing && !request.is_renew_ack && request.max_records > 0;
    let shared = shared.clone();
    Reply::later(async move {
        // Wait for the acknowledgements first, so that the locks of new records do not run while the response waits.
        let settled = stored.await;
        let fetched = match (acquires, demand.bytes_max) {
            (false, _) => Fetched::new(),
            (true, 0) => {
                // Wait although there is nothing to fetch, because clients ask again at once.
                env::clock::sleep(demand.wait).await;
                Fetched::new()
            }
            (true, _) => consumer.fetch(demand).await,
        };
        answer(&shared, &call, &consumer, settled, fetched).last_if_isolated(&shared.broker)
    })
}

/// Checks the request, and brings its session up to date.
fn session(
    shared: &Shared,
    call: &Call,
    request: &ShareFetchRequest,
    acknowledgements: &Acknowledgements<'_>,
) -> Result<Arc<Consumer>, Fault> {
    let epoch = request.share_session_epoch;
    if epoch == OPENING && !acknowledgements.is_empty() {
        return Err(Fault::invalid_request("The first request of a session cannot acknowledge."));
    }
    if ![BATCH_OPTIMIZED, RECORD_LIMIT].contains(&request.share_acquire_mode) {
        return Err(Fault::invalid_request("The acquire mode is unknown."));
    }

    let group = request.group_id.as_deref();
    let member = request.member_id.as_deref();
    let consumer = shared.share_sessions.advance(&shared.broker, group, member, epoch, call)?;
    if epoch == OPENING {
        consumer.unsubscribe(|_| true);
    }

    if let Err(error) = acknowledgements.queues().try_for_each(|id| consumer.subscribe(id)) {
        consumer.close();
        let _ = shared.share_sessions.advance(&shared.broker, group, member, CLOSING, call);
        return Err(Fault::new(ErrorCode::ShareSessionLimitReached, error.to_string()));
    }

    let forgotten = request.forgotten_topics_data.iter();
    let forgotten: HashSet<QueueId> = forgotten
        .flat_map(|topic| topic.partitions.iter().map(|number| queue_id(topic.topic_id, *number)))
        .collect();
    if !forgotten.is_empty() {
        consumer.unsubscribe(|id| forgotten.contains(id));
    }

    if let Some(may) = &call.rights {
        // The ACLs may have changed since the session subscribed to these partitions.
        consumer.unsubscribe(|id| {
            may.topic_or_id(Action::Read, "", uuid::Uuid::from_bytes(id.topic)).is_err()
        });
    }
    Ok(consumer)
}

/// Answers the whole request with `fault`. If the limit on sessions is reached, it first waits for `wait`.
fn refuse(call: Call, fault: Fault, wait: Duration) -> Reply {
    Reply::later(async move {
        if fault.code == ErrorCode::ShareSessionLimitReached {
            // Delay the refusal, because clients ask again at once.
            env::clock::sleep(wait).await;
        }
        let (error_code, error_message) = Fault::fields(Err(fault));
        call.answer(&ShareFetchResponse { error_code, error_message, ..Default::default() })
    })
}

/// Encodes the response from the outcomes of the acknowledgements and of the fetch. Names the new leaders of partitions that have
/// moved.
fn answer(
    shared: &Shared,
    call: &Call,
    consumer: &Consumer,
    settled: BTreeMap<QueueId, Result<(), Fault>>,
    fetched: Fetched,
) -> Answer {
    let mut partitions = BTreeMap::<QueueId, PartitionData>::new();
    let mut files = Vec::new();
    for (id, outcome) in settled {
        let data = partitions.entry(id).or_default();
        (data.acknowledge_error_code, data.acknowledge_error_message) = Fault::fields(outcome);
    }

    for (id, outcome) in fetched {
        let data = partitions.entry(id).or_default();
        match outcome.map(|acquired| fill(data, acquired, copy_max(&shared.broker), &mut files)) {
            Ok(Some(())) => {}
            Ok(None) => return Answer::broken(),
            Err(refusal) => {
                (data.error_code, data.error_message) = Fault::fields(Err(Fault::of(&refusal)));
            }
        }
    }

    let mut leaders = NewLeaders::new(shared);
    for (id, data) in &mut partitions {
        let error =
            if data.error_code == 0 { data.acknowledge_error_code } else { data.error_code };
        let (leader_id, leader_epoch) = new_leader(&mut leaders, *id, error);
        data.current_leader = LeaderIdAndEpoch { leader_id, leader_epoch };
        data.partition_index = id.partition;
    }

    let topic = |(topic_id, partitions)| ShareFetchableTopicResponse { topic_id, partitions };
    let endpoint =
        |Node { id, host, port, rack, .. }| NodeEndpoint { node_id: id, host, port, rack };
    let response = ShareFetchResponse {
        acquisition_lock_timeout_ms: lock_timeout_ms(&shared.broker, consumer),
        responses: by_topic(partitions).map(topic).collect(),
        node_endpoints: leaders.into_nodes().into_iter().map(endpoint).collect(),
        ..ShareFetchResponse::default()
    };
    call.answer_with(&response, &files)
}

/// Puts acquired records into a partition's response. Copies small regions that are in memory, and appends the others to `files`:
/// the connection sends those from their files, and ends if it cannot read them. `None` if an index or a length overflows.
fn fill(
    data: &mut PartitionData,
    acquired: Acquired,
    copy_max: usize,
    files: &mut Vec<FilePiece>,
) -> Option<()> {
    let mut pieces = Vec::with_capacity(acquired.regions.len());
    for region in acquired.regions {
        if (region.len <= copy_max || region.is_buffer())
            && let Ok(Some(bytes)) = region.load_in_memory()
        {
            pieces.push(Piece::Bytes(bytes));
            continue;
        }
        let token = files.len().try_into().ok()?;
        let len = region.len.try_into().ok()?;
        pieces.push(Piece::External { token, len });
        files.push(FilePiece::new(region));
    }

    data.records = Records::external(pieces);
    data.acquired_records.extend(acquired.deliveries.iter().map(|delivery| AcquiredRecords {
        first_offset: delivery.offsets.start.0,
        last_offset: delivery.offsets.end.0 - 1,
        delivery_count: delivery.count,
    }));
    Some(())
}

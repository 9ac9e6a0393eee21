//! The rows for producer ids and transactions.

use broker::access::Action::{Alter, Describe, IdempotentWrite, Read, Write};
use broker::access::{Resource, ResourceKind};
use wire::ErrorCode;
use wire::messages::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};

use super::{Verdict, add, refuse, showing, unless};
use crate::rights::Rights;

rows! {
    InitProducerIdRequest(it, may) => whole!(match &it.transactional_id {
        Some(id) => may.transaction(Write, id),
        None if may.guard().permits_some(&may.caller, Write, ResourceKind::Topic) => Ok(()),
        None => may.cluster(IdempotentWrite),
    });
    AddPartitionsToTxnRequest(it, may) => match may.version {
        ..4 => add_partitions(it, may),
        // Kafka keeps these versions for brokers, but @platformatic/kafka sends them.
        4.. => whole!(it.transactions.iter().try_for_each(|one| {
            may.transaction(Write, &one.transactional_id)?;
            one.topics.iter().try_for_each(|topic| may.topic(Write, &topic.name))
        })),
    };
    AddOffsetsToTxnRequest(it, may) =>
        whole!(may.transaction(Write, &it.transactional_id).and_then(|()| may.group(Read, &it.group_id)));
    TxnOffsetCommitRequest(it, may) => each!(
        after may.transaction(Write, &it.transactional_id).and_then(|()| may.group(Read, &it.group_id)),
        it.topics => topics,
        |topic| may.read_filtered(&topic.name, topic.topic_id).map(drop),
        refusal!([name, topic_id], partitions.partition_index => partitions.partition_index)
    );
    EndTxnRequest(it, may) => whole!(may.transaction(Write, &it.transactional_id));
    // Operators use it to abort a transaction that hangs.
    WriteTxnMarkersRequest(it, may) => all!(may.cluster(Alter), it.markers => markers, |marker, entry, code| {
        entry.producer_id = marker.producer_id;
        refuse(
            &mut entry.topics,
            marker.topics.iter(),
            code,
            refusal!([name], partition_indexes => partitions.partition_index),
        );
    });
    DescribeTransactionsRequest(it, may) => showing(
        each!(
            it.transactional_ids => transaction_states,
            |id| may.transaction(Describe, id),
            refusal!(named transactional_id)
        ),
        |may, response| for state in &mut response.transaction_states {
            state.topics.retain(|topic| may.see(&topic.topic));
        },
    );
    ListTransactionsRequest(_, _) => showing(Ok(None), |may, response: &mut Self::Response| {
        let states = &mut response.transaction_states;
        states.retain(|it| may.has(Describe, Resource::transactional_id(&it.transactional_id)));
    });
}

/// The row for AddPartitionsToTxn before version 4. If one topic is denied, no partition is added, and the others get
/// `OperationNotAttempted`.
fn add_partitions(
    request: &AddPartitionsToTxnRequest,
    may: &Rights,
) -> Verdict<AddPartitionsToTxnResponse> {
    let transaction = may.transaction(Write, &request.v3_and_below_transactional_id);
    let topics = &request.v3_and_below_topics;
    let each: Vec<_> = topics
        .iter()
        .map(|topic| transaction.and_then(|()| may.topic(Write, &topic.name)))
        .collect();
    unless(
        transaction.and(each.iter().copied().collect()),
        |response: &mut AddPartitionsToTxnResponse, _| {
            for (topic, allowed) in topics.iter().zip(&each) {
                let entry = add(&mut response.results_by_topic_v3_and_below);
                entry.name = topic.name.detach();
                for number in &topic.partitions {
                    let partition = add(&mut entry.results_by_partition);
                    partition.partition_index = *number;
                    partition.partition_error_code =
                        allowed.err().unwrap_or(ErrorCode::OperationNotAttempted).number();
                }
            }
        },
    )
}

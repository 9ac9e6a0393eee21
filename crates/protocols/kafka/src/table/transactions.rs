//! The rows for producer ids and transactions.

use broker::access::Action::{Alter, Describe, IdempotentWrite, Read, Write};
use broker::access::{Resource, ResourceKind};
use wire::ErrorCode;
use wire::messages::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};

use super::{Authorization, add_error_entries, filter_response, push_default, reject_if_denied};
use crate::authorizer::RequestAuthorizer;

rows! {
    InitProducerIdRequest(request, authorizer) => check_request!(match &request.transactional_id {
        Some(id) => authorizer.check_transactional_id(Write, id),
        None if authorizer.guard().permits_any_resource(&authorizer.caller, Write, ResourceKind::Topic) => Ok(()),
        None => authorizer.check_cluster(IdempotentWrite),
    });
    AddPartitionsToTxnRequest(request, authorizer) => match authorizer.version {
        ..4 => authorize_add_partitions(request, authorizer),
        // Kafka keeps these versions for brokers, but @platformatic/kafka sends them.
        4.. => check_request!(request.transactions.iter().try_for_each(|transaction| {
            authorizer.check_transactional_id(Write, &transaction.transactional_id)?;
            transaction.topics.iter().try_for_each(|topic| authorizer.check_topic(Write, &topic.name))
        })),
    };
    AddOffsetsToTxnRequest(request, authorizer) =>
        check_request!(authorizer.check_transactional_id(Write, &request.transactional_id).and_then(|()| authorizer.check_group(Read, &request.group_id)));
    TxnOffsetCommitRequest(request, authorizer) => check_each_item!(
        after authorizer.check_transactional_id(Write, &request.transactional_id).and_then(|()| authorizer.check_group(Read, &request.group_id)),
        request.topics => topics,
        |topic| authorizer.check_read_filtered(&topic.name, topic.topic_id).map(drop),
        error_entry!([name, topic_id], partitions.partition_index => partitions.partition_index)
    );
    EndTxnRequest(request, authorizer) => check_request!(authorizer.check_transactional_id(Write, &request.transactional_id));
    // Operators use it to abort a transaction that hangs.
    WriteTxnMarkersRequest(request, authorizer) => check_all_items!(authorizer.check_cluster(Alter), request.markers => markers, |marker, entry, code| {
        entry.producer_id = marker.producer_id;
        add_error_entries(
            &mut entry.topics,
            marker.topics.iter(),
            code,
            error_entry!([name], partition_indexes => partitions.partition_index),
        );
    });
    DescribeTransactionsRequest(request, authorizer) => filter_response(
        check_each_item!(
            request.transactional_ids => transaction_states,
            |id| authorizer.check_transactional_id(Describe, id),
            error_entry!(named transactional_id)
        ),
        |authorizer, response| for state in &mut response.transaction_states {
            state.topics.retain(|topic| authorizer.can_describe_topic(&topic.topic));
        },
    );
    ListTransactionsRequest(_, _) => filter_response(Ok(None), |authorizer, response: &mut Self::Response| {
        let states = &mut response.transaction_states;
        states.retain(|state| authorizer.is_permitted(Describe, Resource::transactional_id(&state.transactional_id)));
    });
}

/// Authorizes AddPartitionsToTxn before version 4. If one topic is denied, no partition is added,
/// and the others get `OperationNotAttempted`.
fn authorize_add_partitions(
    request: &AddPartitionsToTxnRequest,
    authorizer: &RequestAuthorizer,
) -> Authorization<AddPartitionsToTxnResponse> {
    let transaction_result =
        authorizer.check_transactional_id(Write, &request.v3_and_below_transactional_id);
    let topics = &request.v3_and_below_topics;
    let topic_results: Vec<_> = topics
        .iter()
        .map(|topic| transaction_result.and_then(|()| authorizer.check_topic(Write, &topic.name)))
        .collect();
    reject_if_denied(
        transaction_result.and(topic_results.iter().copied().collect()),
        |response: &mut AddPartitionsToTxnResponse, _| {
            for (topic, allowed) in topics.iter().zip(&topic_results) {
                let entry = push_default(&mut response.results_by_topic_v3_and_below);
                entry.name = topic.name.deep_copy();
                for index in &topic.partitions {
                    let partition = push_default(&mut entry.results_by_partition);
                    partition.partition_index = *index;
                    partition.partition_error_code = allowed
                        .err()
                        .unwrap_or(ErrorCode::OperationNotAttempted)
                        .number();
                }
            }
        },
    )
}

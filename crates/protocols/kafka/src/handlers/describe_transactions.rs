//! DescribeTransactions (65), version 0: the state of transactional ids that this broker
//! coordinates.

use std::sync::Arc;

use broker::transactions::{TransactionReply, TransactionRequest};
use wire::Str;
use wire::messages::describe_transactions::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, TopicData, TransactionState,
};

use super::transaction_fields::group_by_topic;
use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Asks the coordinator for the state, the producer and the partitions of each requested
/// transactional id.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: DescribeTransactionsRequest,
) -> Reply {
    let broker = server.broker.clone();
    let ids: Vec<Str> = request
        .transactional_ids
        .iter()
        .map(Str::deep_copy)
        .collect();
    Reply::later(async move {
        let mut transaction_states = Vec::with_capacity(ids.len());
        for id in ids {
            let request = TransactionRequest::Describe {
                transactional_id: id.to_string(),
            };
            let described = match broker.transactions().handle_client_request(request).await {
                TransactionReply::Describe(described) => described,
                other => unreachable!("a describe was answered with {other:?}"),
            };
            transaction_states.push(match described {
                Ok(transaction) => TransactionState {
                    transactional_id: id,
                    transaction_state: Str::from_static(transaction.state.as_str()),
                    transaction_timeout_ms: transaction.timeout_ms,
                    transaction_start_time_ms: transaction.started.0,
                    producer_id: transaction.producer.id.0,
                    producer_epoch: transaction.producer.epoch.0,
                    topics: group_by_topic(&transaction.partitions)
                        .into_iter()
                        .map(|(topic, partitions)| TopicData { topic, partitions })
                        .collect(),
                    ..TransactionState::default()
                },
                Err(error) => TransactionState {
                    error_code: error.error_code().number(),
                    transactional_id: id,
                    ..TransactionState::default()
                },
            });
        }
        context.encode_response(&DescribeTransactionsResponse {
            transaction_states,
            ..DescribeTransactionsResponse::default()
        })
    })
}

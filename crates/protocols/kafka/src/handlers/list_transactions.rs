//! ListTransactions (66), versions 0 to 2: the transactional ids that this broker coordinates.
//!
//! Filters by state, producer id, duration (KIP-994) and by a regular expression that has to match
//! the whole transactional id (KIP-1152). Matching takes linear time. Groups, backreferences and
//! lookaround of Java's expressions are rejected, as by Kafka, which uses RE2 here.

use std::sync::Arc;

use broker::transactions::{IdPattern, ListRequest};
use records::ProducerId;
use regex_lite::Regex;
use wire::messages::list_transactions::{
    ListTransactionsRequest, ListTransactionsResponse, TransactionState,
};
use wire::{ErrorCode, Str};

use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Lists the transactions of this node's coordinator that pass the filters. The pattern has to
/// match a whole transactional id.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: ListTransactionsRequest,
) -> Reply {
    let pattern = request
        .transactional_id_pattern
        .as_deref()
        .filter(|text| !text.is_empty());
    let pattern = match pattern
        .map(|text| Regex::new(&format!("^(?:{text})$")))
        .transpose()
    {
        Ok(pattern) => pattern,
        Err(_) => {
            return Reply::Now(context.encode_response(&ListTransactionsResponse {
                error_code: ErrorCode::InvalidRegularExpression.number(),
                ..ListTransactionsResponse::default()
            }));
        }
    };

    let filter = ListRequest {
        states: request
            .state_filters
            .iter()
            .map(|state| state.to_string())
            .collect(),
        producer_ids: request
            .producer_id_filters
            .iter()
            .copied()
            .map(ProducerId)
            .collect(),
        duration_ms: request.duration_filter,
        pattern: pattern.map(|pattern| IdPattern(Arc::new(move |id| pattern.is_match(id)))),
    };

    let transactions = server.broker.transactions().clone();
    Reply::later(async move {
        let listed = transactions.list(&filter).await;
        let error_code = listed.error_code().number();
        let listed = listed.unwrap_or_default();
        let states = listed
            .transactions
            .iter()
            .map(|transaction| TransactionState {
                transactional_id: Str::from(&*transaction.transactional_id),
                producer_id: transaction.producer_id.0,
                transaction_state: Str::from_static(transaction.state.as_str()),
            });
        context.encode_response(&ListTransactionsResponse {
            error_code,
            unknown_state_filters: listed.unknown_states.iter().map(Str::from).collect(),
            transaction_states: states.collect(),
            ..ListTransactionsResponse::default()
        })
    })
}

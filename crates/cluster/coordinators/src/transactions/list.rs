//! Describes and lists transactional ids.

use super::error::TransactionError;
use super::reply::{ListedTransaction, TransactionDescription, TransactionList};
use super::request::ListRequest;
use super::shard::{TransactionEntry, TransactionShard};
use super::state::{Producer, TransactionPhase, TransactionState};
use records::Timestamp;
use std::sync::Arc;

impl TransactionShard {
    /// Describes the transaction of a transactional id. While it is being committed or aborted,
    /// only the partitions that still lack their marker are listed.
    pub(super) fn describe(
        &self,
        transactional_id: &str,
    ) -> Result<TransactionDescription, TransactionError> {
        if transactional_id.is_empty() {
            return Err(TransactionError::InvalidRequest);
        }

        let entry = self
            .entries
            .get(transactional_id)
            .ok_or(TransactionError::TransactionalIdNotFound)?;
        let state = &entry.state;
        let partitions = match &state.phase {
            TransactionPhase::Ongoing { partitions } => partitions.iter().cloned().collect(),
            TransactionPhase::Ending { .. } => {
                entry.partitions_without_marker.iter().cloned().collect()
            }
            TransactionPhase::Empty | TransactionPhase::Ended { .. } => Vec::new(),
        };
        Ok(TransactionDescription {
            state: state.phase.to_state(),
            producer: visible_producer(entry),
            timeout_ms: state.timeout_ms,
            started: if state.phase.is_open() {
                state.started
            } else {
                Timestamp::NONE
            },
            partitions,
        })
    }

    /// Lists the transactional ids that match all filters of the request, and the state names in it
    /// that do not exist.
    pub(super) fn list(&self, wall_time: Timestamp, request: ListRequest) -> TransactionList {
        let mut states = Vec::new();
        let mut unknown_states = Vec::new();
        let matches_any_state = request.states.is_empty();
        for name in request.states {
            match TransactionState::ALL
                .into_iter()
                .find(|state| state.as_str() == name)
            {
                Some(state) => states.push(state),
                None => unknown_states.push(name),
            }
        }

        let matches = |id: &str, entry: &TransactionEntry| {
            let state = &entry.state;
            (matches_any_state || states.contains(&state.phase.to_state()))
                && (request.producer_ids.is_empty()
                    || request.producer_ids.contains(&visible_producer(entry).id))
                && (request.duration_ms < 0
                    || state.phase.is_open()
                        && wall_time.ms_since(state.started) > request.duration_ms)
                && request
                    .pattern
                    .as_ref()
                    .is_none_or(|pattern| (pattern.0)(id))
        };

        let transactions = self
            .entries
            .iter()
            .filter(|(id, entry)| matches(id, entry))
            .map(|(id, entry)| ListedTransaction {
                transactional_id: Arc::clone(id),
                producer_id: visible_producer(entry).id,
                state: entry.state.phase.to_state(),
            })
            .collect();
        TransactionList {
            transactions,
            unknown_states,
        }
    }
}

/// The producer id and epoch to show in DescribeTransactions and ListTransactions. While a
/// transaction is being committed or aborted, they are those of its markers, whose epoch may be
/// bumped.
fn visible_producer(entry: &TransactionEntry) -> Producer {
    match entry.state.phase {
        TransactionPhase::Ending { marker, .. } => marker,
        TransactionPhase::Empty
        | TransactionPhase::Ongoing { .. }
        | TransactionPhase::Ended { .. } => entry.state.producer,
    }
}

//! WriteTxnMarkers (27), versions 1 and 2: writes the markers that end transactions.
//!
//! Coordinators send it to the leaders of partitions. `kafka-transactions abort` sends it too, to
//! end a transaction that hangs.

use std::sync::Arc;

use broker::TransactionMarker;
use broker::transactions::TopicPartition;
use records::{ProducerEpoch, ProducerId};
use wire::Str;
use wire::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerPartitionResult, WritableTxnMarkerResult,
    WritableTxnMarkerTopicResult, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};

use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Writes each commit or abort marker to its partitions, and responds with each partition's result,
/// grouped by topic.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: WriteTxnMarkersRequest,
) -> Reply {
    let broker = server.broker.clone();
    let markers: Vec<(TransactionMarker, Vec<TopicPartition>)> = request
        .markers
        .iter()
        .map(|marker| (to_marker(marker), marker_partitions(marker)))
        .collect();
    Reply::later(async move {
        let mut results = Vec::with_capacity(markers.len());
        for (marker, partitions) in markers {
            let outcomes = broker
                .transactions()
                .write_markers(&marker, &partitions)
                .await;
            let mut topics: Vec<WritableTxnMarkerTopicResult> = Vec::new();
            for ((topic, partition_index), outcome) in partitions.iter().zip(outcomes) {
                let error_code = outcome.error_code().number();
                let result = WritableTxnMarkerPartitionResult {
                    partition_index: *partition_index,
                    error_code,
                };
                match topics.last_mut().filter(|last| *last.name == **topic) {
                    Some(last) => last.partitions.push(result),
                    None => topics.push(WritableTxnMarkerTopicResult {
                        name: Str::from(&**topic),
                        partitions: vec![result],
                    }),
                }
            }
            results.push(WritableTxnMarkerResult {
                producer_id: marker.producer_id.0,
                topics,
            });
        }
        context.encode_response(&WriteTxnMarkersResponse { markers: results })
    })
}

fn to_marker(marker: &WritableTxnMarker) -> TransactionMarker {
    TransactionMarker {
        producer_id: ProducerId(marker.producer_id),
        epoch: ProducerEpoch(marker.producer_epoch),
        committed: marker.transaction_result,
        coordinator_epoch: marker.coordinator_epoch,
        version: marker.transaction_version,
    }
}

fn marker_partitions(marker: &WritableTxnMarker) -> Vec<TopicPartition> {
    let topics = marker.topics.iter();
    topics
        .flat_map(|topic| {
            topic
                .partition_indexes
                .iter()
                .map(|index| ((&*topic.name).into(), *index))
        })
        .collect()
}

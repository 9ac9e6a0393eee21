//! Serves the requests of the views at one node.

use std::cmp::Reverse;
use std::sync::Arc;

use broker::NodeId;
use broker::activity::{self, ClientDetails, Connection};
use env::clock::sleep;
use gateway::{Result, unavailable};
use records::Offset;
use records::delivery::QueueId;

use crate::inspector::{Inspector, ReaderScope};
use crate::limits::RATE_TIME;
use crate::nodes::{
    ConnectionFilter, ConnectionReport, Dropped, NodeRequest, NodeResponse, user_name_of,
};
use crate::protocol::{DeliveryState, DeliveryStatus, ReaderBacklog};

/// Returns this node's part of a view for operators (connections, backlogs, traces or health) to
/// the node that assembles the view. That node checks the caller's permissions.
#[env::boxed]
pub(crate) async fn handle_node_request(
    inspector: Arc<Inspector>,
    request: NodeRequest,
) -> Result<NodeResponse> {
    Ok(match request {
        NodeRequest::Connections(filter) => report_connections(&inspector, &filter).await,
        NodeRequest::CloseConnection(connection_id) => NodeResponse::Closed(
            inspector
                .connections
                .close_gracefully(connection_id)
                .map(|connection| format!("{} from {}", connection.protocol, connection.peer)),
        ),
        NodeRequest::Backlogs => NodeResponse::Backlogs(
            inspector
                .cached_backlogs(ReaderScope::All)
                .await
                .ok_or_else(|| unavailable("the node stops"))?
                .to_vec(),
        ),
        NodeRequest::DeliveryStatuses(location) => {
            NodeResponse::DeliveryStatuses(inspector.delivery_statuses(&location).await)
        }
        NodeRequest::Drops => NodeResponse::Drops(
            activity::drops::all()
                .into_iter()
                .map(|entry| to_drop_row(&inspector, entry))
                .collect(),
        ),
        NodeRequest::DelayedCounts => {
            NodeResponse::DelayedCounts(crate::delays::count_in_leader_partitions(&inspector).await)
        }
        NodeRequest::BacklogsOfUser(principal) => {
            let readers = inspector
                .cached_backlogs(ReaderScope::All)
                .await
                .ok_or_else(|| unavailable("the node stops"))?;
            NodeResponse::Backlogs(
                readers
                    .iter()
                    .filter(|reader| reader.owner.as_ref() == Some(&principal))
                    .cloned()
                    .collect(),
            )
        }
        NodeRequest::Health => NodeResponse::Health(Box::new(
            crate::health::local::build_node_report(&inspector).await,
        )),
        NodeRequest::Lags(positions) => NodeResponse::Lags(inspector.measure_lags(positions).await),
        NodeRequest::ReaderProgress(name) => {
            let protocols = inspector.protocols.read().clone();
            let queries = Vec::from_iter(
                protocols
                    .iter()
                    .map(|protocol| protocol.reader_progress(&inspector, &name)),
            );
            NodeResponse::ReaderProgress(futures_util::future::join_all(queries).await.concat())
        }
        NodeRequest::ScanBacklog(progress, message_limit) => NodeResponse::Scanned(
            crate::scan::scan_backlog(&inspector, &progress, message_limit).await?,
        ),
        NodeRequest::StatusInQueue(name, id, offset) => {
            let queue = QueueId {
                topic: id.topic,
                partition: id.number,
            };
            let offset = Offset(offset);
            let excerpt = inspector
                .internal_client
                .drivers
                .queues
                .describe_in_flight(&name, queue, offset, 1)
                .await?;
            NodeResponse::DeliveryStatuses(vec![match excerpt {
                // The requesting node replaces the empty reader.
                Some(excerpt) => DeliveryStatus::from_queue_state(
                    ReaderBacklog::default(),
                    excerpt.delivery_state(offset),
                ),
                None => DeliveryStatus::new(
                    ReaderBacklog::default(),
                    DeliveryState::Unknown,
                    "it has not begun with this partition",
                ),
            }])
        }
    })
}

/// Lists the connections of this node that match `filter`. Sleeps for `RATE_TIME` to measure their
/// traffic rates.
async fn report_connections(inspector: &Inspector, filter: &ConnectionFilter) -> NodeResponse {
    let mut connections = inspector.connections.all();
    connections
        .retain(|connection| filter.matches(inspector.internal_client.node().id, connection));
    let total = connections.len();
    // To find the busiest, all have to be measured.
    if !filter.sorts_by_rate {
        connections.truncate(filter.limit);
    }

    let started_at = inspector.internal_client.router.now();
    let mut measured = Vec::from_iter(
        connections
            .iter()
            .map(|connection| (connection, connection.traffic())),
    );
    if !connections.is_empty() {
        sleep(RATE_TIME).await;
    }

    let elapsed_ms =
        u64::try_from((inspector.internal_client.router.now() - started_at).as_millis())
            .unwrap_or(u64::MAX)
            .max(1);
    // Turns the earlier counts of bytes received and sent into rates per second.
    for (connection, bytes) in &mut measured {
        let current_bytes = connection.traffic();
        *bytes = [0, 1].map(|direction| {
            current_bytes[direction].saturating_sub(bytes[direction]) * 1000 / elapsed_ms
        });
    }

    if filter.sorts_by_rate {
        measured.sort_by_key(|(_, [received, sent])| Reverse(received + sent));
    }

    let rows = measured
        .into_iter()
        .take(filter.limit)
        .map(|(connection, rates)| {
            let ClientDetails {
                user,
                client_id: client,
                vhost: host,
                reads,
                writes,
            } = connection.client_details();
            let [reads, writes] = [reads, writes].map(|resources| {
                resources
                    .into_iter()
                    .map(|resource| (resource.name.into(), resource.is_topic))
                    .collect()
            });
            ConnectionReport {
                connection_id: connection.id,
                protocol: connection.protocol.to_owned(),
                peer: connection.peer,
                since_ms: connection.opened_ms,
                principal: user.as_deref().map(str::to_owned),
                client_id: client.as_deref().map(str::to_owned),
                vhost: host.as_deref().map(str::to_owned),
                traffic: connection.traffic(),
                rates,
                reads,
                writes,
            }
        });

    // A proxy's connection may have got another user during the sleep, so the principal is checked
    // again.
    let has_requested_user = |report: &ConnectionReport| {
        filter.principal.is_none() || report.principal == filter.principal
    };
    NodeResponse::Connections(rows.filter(has_requested_user).collect(), total)
}

impl ConnectionFilter {
    /// Whether a connection of `node` has the requested protocol and user, and contains the search
    /// text in its client id or address, or has it as its id.
    fn matches(&self, node: NodeId, connection: &Connection) -> bool {
        if self
            .protocol
            .as_ref()
            .is_some_and(|protocol| protocol != connection.protocol)
        {
            return false;
        }
        if self.principal.is_none() && self.search_text.is_empty() {
            return true;
        }

        let ClientDetails {
            user,
            client_id: client,
            ..
        } = connection.client_details();
        self.principal
            .as_deref()
            .is_none_or(|principal| user.as_deref() == Some(principal))
            && (client
                .is_some_and(|client_id| client_id.to_lowercase().contains(&self.search_text))
                || connection.peer.to_string().contains(&self.search_text)
                || self.search_text == format!("{node}-{}", connection.id))
    }
}

/// Converts an entry of this node's list of dropped messages and rejected requests into a row for
/// operators.
fn to_drop_row(inspector: &Inspector, entry: activity::drops::DropEntry) -> Dropped {
    let age_ms = i64::try_from(entry.last_at.elapsed().as_millis()).unwrap_or(0);
    Dropped {
        time: inspector.internal_client.now_ms() - age_ms,
        node: inspector.internal_client.node().id.0,
        protocol: Some(entry.protocol.to_owned()).filter(|protocol| !protocol.is_empty()),
        reason: entry.reason.to_owned(),
        count: entry.count,
        topic: entry.topic.map(Into::into),
        partition: entry
            .partition_offsets
            .as_ref()
            .map(|(partition, _)| *partition),
        offsets: entry
            .partition_offsets
            .map(|(_, offsets)| [offsets.start, offsets.end - 1]),
        user: entry.user.as_deref().map(user_name_of),
        client: entry.client_id.as_deref().map(str::to_owned),
        address: entry.peer.map(|peer| peer.to_string()),
        detail: entry.detail.into(),
    }
}

//! Answers the questions of the views at one node.

use std::cmp::Reverse;
use std::sync::Arc;

use broker::NodeId;
use broker::activity::{self, Connection, Notes};
use env::clock::sleep;
use gateway::{Result, unavailable};
use records::Offset;
use records::delivery::QueueId;

use crate::inspector::Inspector;
use crate::limits::RATE_TIME;
use crate::nodes::{ConnectionFilter, ConnectionReport, Dropped, NodeReply, NodeRequest, user_of};
use crate::protocol::{DeliveryStatus, Reader, State};

/// Answers a request that a view has sent to this node.
#[env::boxed]
pub(crate) async fn answer(here: Arc<Inspector>, ask: NodeRequest) -> Result<NodeReply> {
    Ok(match ask {
        NodeRequest::Connections(selection) => connections(&here, &selection).await,
        NodeRequest::Close(number) => NodeReply::Closed(
            here.connections
                .close_with_notice(number)
                .map(|it| format!("{} from {}", it.protocol, it.peer)),
        ),
        NodeRequest::Readers => NodeReply::Readers(
            here.readers(true).await.ok_or_else(|| unavailable("the node stops"))?.to_vec(),
        ),
        NodeRequest::Standings(location) => NodeReply::Standings(here.standings(&location).await),
        NodeRequest::Drops => NodeReply::Drops(
            activity::drops::all().into_iter().map(|it| dropped(&here, it)).collect(),
        ),
        NodeRequest::Delayed => NodeReply::Delayed(crate::delays::led(&here).await),
        NodeRequest::ReadersOf(principal) => {
            let all = here.readers(true).await.ok_or_else(|| unavailable("the node stops"))?;
            NodeReply::Readers(
                all.iter().filter(|it| it.owner.as_ref() == Some(&principal)).cloned().collect(),
            )
        }
        NodeRequest::Health => {
            NodeReply::Health(Box::new(crate::health::local::report(&here).await))
        }
        NodeRequest::Heads(places) => NodeReply::Heads(here.led_heads(places).await),
        NodeRequest::Pending(name) => {
            let protocols = here.protocols.read().clone();
            let asking = Vec::from_iter(protocols.iter().map(|it| it.pending(&here, &name)));
            NodeReply::Pending(futures_util::future::join_all(asking).await.concat())
        }
        NodeRequest::Scan(pending, count) => {
            NodeReply::Scanned(crate::scan::scan(&here, &pending, count).await?)
        }
        NodeRequest::InQueue(name, id, offset) => {
            let queue = QueueId { topic: id.topic, partition: id.number };
            let offset = Offset(offset);
            let excerpt = here.remote.drivers.queues.excerpt(&name, queue, offset, 1).await?;
            NodeReply::Standings(vec![match excerpt {
                Some(it) => DeliveryStatus::in_queue(Reader::default(), it.standing(offset)),
                None => DeliveryStatus::new(
                    Reader::default(),
                    State::Unknown,
                    "it has not begun with this partition",
                ),
            }])
        }
    })
}

/// Lists the connections of this node that match `selection`. Sleeps for `RATE_TIME` to measure their traffic rates.
async fn connections(here: &Inspector, selection: &ConnectionFilter) -> NodeReply {
    let mut all = here.connections.all();
    all.retain(|it| selection.matches(here.remote.node().id, it));
    let total = all.len();
    all.truncate(if selection.is_by_rate { total } else { selection.count });

    let began = here.remote.router.now();
    let mut measured = Vec::from_iter(all.iter().map(|it| (it, it.traffic())));
    if !all.is_empty() {
        sleep(RATE_TIME).await;
    }

    let ms =
        u64::try_from((here.remote.router.now() - began).as_millis()).unwrap_or(u64::MAX).max(1);
    for (connection, bytes) in &mut measured {
        let now = connection.traffic();
        *bytes = [0, 1].map(|it| now[it].saturating_sub(bytes[it]) * 1000 / ms);
    }

    if selection.is_by_rate {
        measured.sort_by_key(|(_, [received, sent])| Reverse(received + sent));
    }

    let rows = measured.into_iter().take(selection.count).map(|(it, rates)| {
        let Notes { user, client, host, reads, writes } = it.notes();
        let [reads, writes] = [reads, writes]
            .map(|all| all.into_iter().map(|it| (it.name.into(), it.is_topic)).collect());
        ConnectionReport {
            number: it.number,
            protocol: it.protocol.to_owned(),
            peer: it.peer,
            since_ms: it.since_ms,
            principal: user.as_deref().map(str::to_owned),
            client: client.as_deref().map(str::to_owned),
            host: host.as_deref().map(str::to_owned),
            traffic: it.traffic(),
            rates,
            reads,
            writes,
        }
    });

    // A proxy's connection may have got another user meanwhile.
    let is_own = |it: &ConnectionReport| {
        selection.principal.is_none() || it.principal == selection.principal
    };
    NodeReply::Connections(rows.filter(is_own).collect(), total)
}

impl ConnectionFilter {
    /// Whether a connection of `node` has the selected protocol and user, and the text in its client id, address or id.
    fn matches(&self, node: NodeId, connection: &Connection) -> bool {
        if self.protocol.as_ref().is_some_and(|it| it != connection.protocol) {
            return false;
        }
        if self.principal.is_none() && self.text.is_empty() {
            return true;
        }

        let Notes { user, client, .. } = connection.notes();
        self.principal.as_deref().is_none_or(|it| user.as_deref() == Some(it))
            && (client.is_some_and(|it| it.to_lowercase().contains(&self.text))
                || connection.peer.to_string().contains(&self.text)
                || self.text == format!("{node}-{}", connection.number))
    }
}

/// Converts an entry of this node's list of drops into a row of the view.
fn dropped(here: &Inspector, entry: activity::drops::Entry) -> Dropped {
    let age_ms = i64::try_from(entry.at.elapsed().as_millis()).unwrap_or(0);
    Dropped {
        time: here.remote.now_ms() - age_ms,
        node: here.remote.node().id.0,
        protocol: Some(entry.protocol.to_owned()).filter(|it| !it.is_empty()),
        reason: entry.reason.to_owned(),
        count: entry.count,
        topic: entry.topic.map(Into::into),
        partition: entry.place.as_ref().map(|it| it.0),
        offsets: entry.place.map(|(_, it)| [it.start, it.end - 1]),
        user: entry.user.as_deref().map(user_of),
        client: entry.client.as_deref().map(str::to_owned),
        address: entry.peer.map(|it| it.to_string()),
        detail: entry.detail.into(),
    }
}

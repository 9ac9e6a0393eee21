//! The usual metrics of RabbitMQ's Prometheus plugin, under its names and paths. They have a
//! listener of their own.
//!
//! As in RabbitMQ, each node reports its own clients and the queues that it leads, so a dashboard
//! sums over the nodes.

use std::fmt::Display;
use std::fmt::Write as _;
use std::sync::Arc;

use axum::response::Response;
use broker::access::Action;
use broker::topology::Queue;
use futures_util::{StreamExt, stream};
use http::call::Call;
use http::error::{Code, Error, Result};
use http::response::response_with_type;
use http::routes::{Additions, RequiredAccess, Route};

use crate::admin::LISTED_QUEUES_MAX;
use crate::agent::AmqpAgent;
use crate::driver::node_stats::{self, ProcessStats};
use crate::driver::rpc::Depth;
use crate::driver::traffic::{MessageEvent, MessageStats, StatsSubject};
use crate::naming::{RABBITMQ_VERSION, node_name};

/// A metric of queues: its name, the family that selects it under `detailed`, and its value.
type QueueMetric = (&'static str, &'static str, fn(&Depth) -> i64);

const QUEUE_METRICS: [QueueMetric; 4] = [
    ("queue_messages_ready", "queue_coarse_metrics", |depth| {
        depth.ready
    }),
    ("queue_messages_unacked", "queue_coarse_metrics", |depth| {
        depth.unacknowledged
    }),
    ("queue_messages", "queue_coarse_metrics", |depth| {
        depth.ready + depth.unacknowledged
    }),
    ("queue_consumers", "queue_consumer_count", |depth| {
        depth.consumers.len().try_into().unwrap_or(i64::MAX)
    }),
];

/// The counters `rabbitmq_global_messages_*_total`, and the events that each adds up.
const MESSAGE_COUNTERS: [(&str, &[MessageEvent]); 11] = [
    ("received", &[MessageEvent::Published]),
    ("confirmed", &[MessageEvent::Confirmed]),
    ("unroutable_returned", &[MessageEvent::Returned]),
    (
        "delivered",
        &[
            MessageEvent::Delivered,
            MessageEvent::DeliveredWithoutAck,
            MessageEvent::Fetched,
            MessageEvent::FetchedWithoutAck,
        ],
    ),
    ("delivered_consume_manual_ack", &[MessageEvent::Delivered]),
    (
        "delivered_consume_auto_ack",
        &[MessageEvent::DeliveredWithoutAck],
    ),
    ("delivered_get_manual_ack", &[MessageEvent::Fetched]),
    ("delivered_get_auto_ack", &[MessageEvent::FetchedWithoutAck]),
    ("get_empty", &[MessageEvent::FetchedNothing]),
    ("redelivered", &[MessageEvent::Redelivered]),
    ("acknowledged", &[MessageEvent::Acknowledged]),
];

/// The path of a scrape.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Endpoint {
    Aggregated,
    PerObject,
    Detailed,
}

/// Returns what an HTTP server needs to serve only RabbitMQ's Prometheus metrics: their routes, and
/// their format of errors.
#[must_use]
pub fn additions() -> Additions {
    Additions {
        compat_routes: vec![routes],
        standalone_error_formatter: Some(error_response),
        ..Additions::default()
    }
}

/// Returns the routes of RabbitMQ's three Prometheus endpoints.
fn routes() -> Vec<Route> {
    let route = |(path, endpoint)| {
        let handler = Box::new(move |call, _| Box::pin(scrape(call, endpoint)) as _);
        Route::new(
            &format!("GET /metrics{path}"),
            RequiredAccess::Cluster(Action::Describe),
            "",
            |_| {},
            handler,
        )
    };
    [
        ("", Endpoint::Aggregated),
        ("/per-object", Endpoint::PerObject),
        ("/detailed", Endpoint::Detailed),
    ]
    .map(route)
    .into()
}

fn error_response(Error { code, message, .. }: Error) -> Response {
    let mut response = response_with_type("text/plain; charset=utf-8", message.into());
    *response.status_mut() = code.status();
    response
}

/// A page in the text format of Prometheus.
#[derive(Default)]
struct MetricsPage(String);

impl MetricsPage {
    /// Writes a metric with the prefix `rabbitmq_`. Each sample has its formatted labels and its
    /// value.
    fn write_family<V: Display>(
        &mut self,
        name: &str,
        samples: impl IntoIterator<Item = (String, V)>,
    ) {
        let kind = if name.ends_with("_total") {
            "counter"
        } else {
            "gauge"
        };
        _ = writeln!(self.0, "# TYPE rabbitmq_{name} {kind}");
        for (labels, value) in samples {
            _ = writeln!(self.0, "rabbitmq_{name}{labels} {value}");
        }
    }

    /// A metric without labels. An unknown value has no sample.
    fn write_unlabeled(&mut self, name: &str, value: Option<impl Display>) {
        self.write_family(name, value.map(|value| (String::new(), value)));
    }
}

/// Formats label names and values as `{name="value",...}`, with Prometheus's escapes.
fn format_labels(pairs: &[(&str, &str)]) -> String {
    let escape = |value: &str| {
        value
            .replace('\\', "\\\\")
            .replace('"', "\\\"")
            .replace('\n', "\\n")
    };
    format!(
        "{{{}}}",
        Vec::from_iter(
            pairs
                .iter()
                .map(|(name, value)| format!("{name}=\"{}\"", escape(value)))
        )
        .join(",")
    )
}

/// Renders the metrics of this node for one of RabbitMQ's Prometheus endpoints. `Detailed` has only
/// the queue metrics that the query selects by `vhost` and `family`.
async fn scrape(call: Call, endpoint: Endpoint) -> Result<Response> {
    let agent = AmqpAgent::new(call.agent.clone());
    let query: Vec<(String, String)> = http::exchange::parse_query(&call.head)?;
    let query_values = |name: &str| {
        Vec::from_iter(
            query
                .iter()
                .filter(|(key, _)| key == name)
                .map(|(_, value_of)| value_of.as_str()),
        )
    };

    let mut page = MetricsPage::default();
    write_identity_metrics(&mut page, &agent, endpoint);
    let mut queues = locally_led_queues(&agent);
    if endpoint == Endpoint::Detailed {
        let vhosts = query_values("vhost");
        queues.retain(|queue| vhosts.is_empty() || vhosts.contains(&&*queue.declaration.name.host));
        let queue_depths = count_queues(&agent, queues).await;
        for (name, _, value_of) in QUEUE_METRICS
            .into_iter()
            .filter(|(_, family, _)| query_values("family").contains(family))
        {
            page.write_family(
                &format!("detailed_{name}"),
                queue_depths
                    .iter()
                    .map(|(labels, depth)| (labels.clone(), value_of(depth))),
            );
        }
    } else {
        write_node_metrics(&mut page, &agent).await?;
        write_traffic_metrics(&mut page, &agent);
        let queue_count = queues.len();
        page.write_unlabeled("queues", Some(queue_count));
        let queue_depths = count_queues(&agent, queues).await;
        for (name, _, value_of) in QUEUE_METRICS {
            if endpoint == Endpoint::PerObject {
                page.write_family(
                    name,
                    queue_depths
                        .iter()
                        .map(|(labels, depth)| (labels.clone(), value_of(depth))),
                );
            } else {
                // A sum that lacks a queue would look like a drop.
                let sum = queue_depths
                    .iter()
                    .map(|(_, depth)| value_of(depth))
                    .sum::<i64>();
                page.write_unlabeled(name, (queue_depths.len() == queue_count).then_some(sum));
            }
        }
    }
    Ok(response_with_type(
        "text/plain; version=0.0.4; charset=utf-8",
        page.0.into(),
    ))
}

/// Writes RabbitMQ's `identity_info` and `build_info`. Dashboards join every other metric with
/// these.
fn write_identity_metrics(page: &mut MetricsPage, agent: &AmqpAgent, endpoint: Endpoint) {
    let image = agent.gateway().image();
    let cluster = image.cluster_id().to_string();
    let endpoint = match endpoint {
        Endpoint::Aggregated => "aggregated",
        Endpoint::PerObject => "per-object",
        Endpoint::Detailed => "detailed",
    };
    let identity = format_labels(&[
        ("rabbitmq_node", &node_name(agent.gateway().node_id())),
        ("rabbitmq_cluster", &cluster),
        ("rabbitmq_cluster_permanent_id", &cluster),
        ("rabbitmq_endpoint", endpoint),
    ]);
    page.write_family("identity_info", [(identity, 1)]);
    let build = format_labels(&[
        ("rabbitmq_version", RABBITMQ_VERSION),
        ("product_name", "Walser"),
        ("product_version", env!("CARGO_PKG_VERSION")),
    ]);
    page.write_family("build_info", [(build, 1)]);
}

/// Writes this node's process, disk and cluster metrics under RabbitMQ's names.
async fn write_node_metrics(page: &mut MetricsPage, agent: &AmqpAgent) -> Result<()> {
    let queue_manager = agent.queue_manager.clone();
    let process: ProcessStats =
        env::blocking(move || node_stats::read_process_stats(&queue_manager))
            .await
            .map_err(|error| Code::Unavailable.with_message(error))?;
    page.write_unlabeled("erlang_uptime_seconds", Some(process.uptime.as_secs()));
    page.write_unlabeled("process_resident_memory_bytes", process.resident_bytes);
    page.write_unlabeled("resident_memory_limit_bytes", process.memory_bytes_max);
    page.write_unlabeled("process_open_fds", process.open_files);
    page.write_unlabeled("process_max_fds", process.open_files_max);
    page.write_unlabeled(
        "disk_space_available_limit_bytes",
        process.disk_reserve_bytes,
    );
    page.write_unlabeled(
        "alarms_memory_used_watermark",
        Some(u8::from(process.is_low_on_memory)),
    );

    let gateway = agent.gateway();
    let cluster_stats = gateway.stats_collector().cluster_stats().await;
    let disks = cluster_stats
        .nodes
        .get(&gateway.node_id())
        .map_or(&[][..], |node| &node.disks);
    page.write_unlabeled(
        "disk_space_available_bytes",
        disks.iter().filter_map(|disk| disk.free_bytes).min(),
    );
    page.write_unlabeled(
        "alarms_free_disk_space_watermark",
        Some(u8::from(disks.iter().any(|disk| disk.is_full))),
    );

    let image = gateway.image();
    let peers = image
        .brokers()
        .filter(|broker| broker.id != gateway.node_id());
    let is_cut_off = agent.queue_manager.node().is_cut_off_from_quorum();
    page.write_unlabeled(
        "unreachable_cluster_peers_count",
        Some(peers.filter(|broker| broker.fenced || is_cut_off).count()),
    );
    Ok(())
}

/// Writes the numbers of this node's connections, channels and consumers, and its message counters
/// over all virtual hosts.
fn write_traffic_metrics(page: &mut MetricsPage, agent: &AmqpAgent) {
    let clients = node_stats::local_clients(&agent.queue_manager);
    let channels = || clients.iter().flat_map(|client| &client.channels);
    page.write_unlabeled("connections", Some(clients.len()));
    page.write_unlabeled("channels", Some(channels().count()));
    page.write_unlabeled(
        "consumers",
        Some(
            channels()
                .map(|channel| channel.consumers.len())
                .sum::<usize>(),
        ),
    );

    let mut totals = MessageStats::default();
    for vhost in agent.list_vhosts() {
        totals.add(
            &agent
                .queue_manager
                .traffic
                .stats_of(&StatsSubject::Vhost(vhost))
                .unwrap_or_default(),
        );
    }
    let mut counter = |name: &str, count: u64| {
        page.write_unlabeled(&format!("global_messages_{name}_total"), Some(count));
    };
    for (name, events) in MESSAGE_COUNTERS {
        counter(name, events.iter().map(|event| totals.count(*event)).sum());
    }
    let unroutable = totals.count(MessageEvent::Unroutable);
    counter(
        "routed",
        totals
            .count(MessageEvent::Published)
            .saturating_sub(unroutable),
    );
    counter(
        "unroutable_dropped",
        unroutable.saturating_sub(totals.count(MessageEvent::Returned)),
    );
}

/// Returns the queues whose first partition this node leads, as far as the caller may describe
/// them.
fn locally_led_queues(agent: &AmqpAgent) -> Vec<Arc<Queue>> {
    let image = agent.gateway().image();
    let leader = |queue: &Queue| image.topic_by_id(queue.topic)?.partition(0)?.leader;
    let local_queues = image
        .topology()
        .queues()
        .filter(|queue| leader(queue) == Some(agent.gateway().node_id()));
    local_queues
        .filter(|queue| {
            agent.can_describe_queue(&queue.declaration.name.host, &queue.declaration.name.local)
        })
        .cloned()
        .collect()
}

/// Returns the Prometheus labels and the message counts of each queue whose leaders respond.
async fn count_queues(agent: &AmqpAgent, queues: Vec<Arc<Queue>>) -> Vec<(String, Depth)> {
    let pending_views = Vec::from_iter(
        queues
            .into_iter()
            .map(|queue| agent.build_queue_view(queue)),
    );
    let views: Vec<_> = stream::iter(pending_views)
        .buffered(LISTED_QUEUES_MAX)
        .collect()
        .await;
    let samples = views.into_iter().filter_map(|view| {
        Some((
            format_labels(&[
                ("vhost", &view.definition.vhost),
                ("queue", &view.definition.name),
            ]),
            view.depth?,
        ))
    });
    samples.collect()
}

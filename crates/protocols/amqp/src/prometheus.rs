//! The usual metrics of RabbitMQ's Prometheus plugin, under its names and paths. They have a listener of their own.
//!
//! As in RabbitMQ, each node reports its own clients and the queues that it leads, so a dashboard sums over the nodes.

use std::fmt::Display;
use std::fmt::Write as _;
use std::sync::Arc;

use axum::response::Response;
use broker::access::Action;
use broker::topology::Queue;
use futures_util::{StreamExt, stream};
use http::call::Call;
use http::error::{Code, Error, Result};
use http::response::typed;
use http::routes::{Additions, Need, Route};

use crate::admin::LISTED_MAX;
use crate::agent::AmqpAgent;
use crate::driver::census::{self, Process};
use crate::driver::rpc::Depth;
use crate::driver::traffic::{Event, Subject, Totals};
use crate::naming::{RABBITMQ_VERSION, node_name};

/// A metric of queues: its name, the family that selects it under `detailed`, and its value.
type QueueMetric = (&'static str, &'static str, fn(&Depth) -> i64);

const OF_QUEUES: [QueueMetric; 4] = [
    ("queue_messages_ready", "queue_coarse_metrics", |it| it.ready),
    ("queue_messages_unacked", "queue_coarse_metrics", |it| it.unacknowledged),
    ("queue_messages", "queue_coarse_metrics", |it| it.ready + it.unacknowledged),
    ("queue_consumers", "queue_consumer_count", |it| {
        it.consumers.len().try_into().unwrap_or(i64::MAX)
    }),
];

/// The counters `rabbitmq_global_messages_*_total`, and the events that each adds up.
const OF_MESSAGES: [(&str, &[Event]); 11] = [
    ("received", &[Event::Published]),
    ("confirmed", &[Event::Confirmed]),
    ("unroutable_returned", &[Event::Returned]),
    (
        "delivered",
        &[Event::Delivered, Event::DeliveredWithoutAck, Event::Fetched, Event::FetchedWithoutAck],
    ),
    ("delivered_consume_manual_ack", &[Event::Delivered]),
    ("delivered_consume_auto_ack", &[Event::DeliveredWithoutAck]),
    ("delivered_get_manual_ack", &[Event::Fetched]),
    ("delivered_get_auto_ack", &[Event::FetchedWithoutAck]),
    ("get_empty", &[Event::FetchedNothing]),
    ("redelivered", &[Event::Redelivered]),
    ("acknowledged", &[Event::Acknowledged]),
];

/// The path of a scrape.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Endpoint {
    Aggregated,
    PerObject,
    Detailed,
}

/// What a server needs to serve these metrics alone.
#[must_use]
pub fn additions() -> Additions {
    Additions { foreign_routes: vec![routes], alone: Some(failure), ..Additions::default() }
}

fn routes() -> Vec<Route> {
    let route = |(path, endpoint)| {
        let handler = Box::new(move |call, _| Box::pin(scrape(call, endpoint)) as _);
        Route::new(
            &format!("GET /metrics{path}"),
            Need::Cluster(Action::Describe),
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

fn failure(Error { code, message, .. }: Error) -> Response {
    let mut response = typed("text/plain; charset=utf-8", message.into());
    *response.status_mut() = code.status();
    response
}

/// A page in the text format of Prometheus.
#[derive(Default)]
struct Page(String);

impl Page {
    fn family<V: Display>(&mut self, name: &str, samples: impl IntoIterator<Item = (String, V)>) {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        _ = writeln!(self.0, "# TYPE rabbitmq_{name} {kind}");
        for (labels, value) in samples {
            _ = writeln!(self.0, "rabbitmq_{name}{labels} {value}");
        }
    }

    /// A metric without labels. An unknown value has no sample.
    fn single(&mut self, name: &str, value: Option<impl Display>) {
        self.family(name, value.map(|it| (String::new(), it)));
    }
}

fn labels(pairs: &[(&str, &str)]) -> String {
    let escape =
        |value: &str| value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    format!(
        "{{{}}}",
        Vec::from_iter(pairs.iter().map(|(name, value)| format!("{name}=\"{}\"", escape(value))))
            .join(",")
    )
}

async fn scrape(call: Call, endpoint: Endpoint) -> Result<Response> {
    let agent = AmqpAgent::new(call.agent.clone());
    let query: Vec<(String, String)> = http::exchange::query(&call.head)?;
    let asked =
        |name: &str| Vec::from_iter(query.iter().filter(|it| it.0 == name).map(|it| it.1.as_str()));

    let mut page = Page::default();
    add_identity(&mut page, &agent, endpoint);
    let mut queues = led_queues(&agent);
    if endpoint == Endpoint::Detailed {
        let hosts = asked("vhost");
        queues.retain(|it| hosts.is_empty() || hosts.contains(&&*it.declared.name.host));
        let depths = depths(&agent, queues).await;
        for (name, _, value) in
            OF_QUEUES.into_iter().filter(|(_, family, _)| asked("family").contains(family))
        {
            page.family(
                &format!("detailed_{name}"),
                depths.iter().map(|(labels, depth)| (labels.clone(), value(depth))),
            );
        }
    } else {
        add_node(&mut page, &agent).await?;
        add_traffic(&mut page, &agent);
        let queue_count = queues.len();
        page.single("queues", Some(queue_count));
        let depths = depths(&agent, queues).await;
        for (name, _, value) in OF_QUEUES {
            if endpoint == Endpoint::PerObject {
                page.family(
                    name,
                    depths.iter().map(|(labels, depth)| (labels.clone(), value(depth))),
                );
            } else {
                // A sum that lacks a queue would look like a drop.
                let sum = depths.iter().map(|(_, depth)| value(depth)).sum::<i64>();
                page.single(name, (depths.len() == queue_count).then_some(sum));
            }
        }
    }
    Ok(typed("text/plain; version=0.0.4; charset=utf-8", page.0.into()))
}

/// Dashboards join every other metric with these.
fn add_identity(page: &mut Page, agent: &AmqpAgent, endpoint: Endpoint) {
    let image = agent.gateway().image();
    let cluster = image.cluster_id().to_string();
    let endpoint = match endpoint {
        Endpoint::Aggregated => "aggregated",
        Endpoint::PerObject => "per-object",
        Endpoint::Detailed => "detailed",
    };
    let identity = labels(&[
        ("rabbitmq_node", &node_name(agent.gateway().node())),
        ("rabbitmq_cluster", &cluster),
        ("rabbitmq_cluster_permanent_id", &cluster),
        ("rabbitmq_endpoint", endpoint),
    ]);
    page.family("identity_info", [(identity, 1)]);
    let build = labels(&[
        ("rabbitmq_version", RABBITMQ_VERSION),
        ("product_name", "Walser"),
        ("product_version", env!("CARGO_PKG_VERSION")),
    ]);
    page.family("build_info", [(build, 1)]);
}

async fn add_node(page: &mut Page, agent: &AmqpAgent) -> Result<()> {
    let routing = agent.routing.clone();
    let process: Process = env::blocking(move || census::process(&routing))
        .await
        .map_err(|it| Code::Unavailable.says(it))?;
    page.single("erlang_uptime_seconds", Some(process.uptime.as_secs()));
    page.single("process_resident_memory_bytes", process.resident_bytes);
    page.single("resident_memory_limit_bytes", process.memory_bytes_max);
    page.single("process_open_fds", process.open_files);
    page.single("process_max_fds", process.open_files_max);
    page.single("disk_space_available_limit_bytes", process.disk_reserve_bytes);
    page.single("alarms_memory_used_watermark", Some(u8::from(process.lacks_memory)));

    let gateway = agent.gateway();
    let survey = gateway.surveyor().survey().await;
    let disks = survey.nodes.get(&gateway.node()).map_or(&[][..], |node| &node.disks);
    page.single(
        "disk_space_available_bytes",
        disks.iter().filter_map(|disk| disk.free_bytes).min(),
    );
    page.single(
        "alarms_free_disk_space_watermark",
        Some(u8::from(disks.iter().any(|disk| disk.is_full))),
    );

    let image = gateway.image();
    let others = image.brokers().filter(|it| it.id != gateway.node());
    let is_cut_off = agent.routing.node().is_cut_off();
    page.single(
        "unreachable_cluster_peers_count",
        Some(others.filter(|it| it.fenced || is_cut_off).count()),
    );
    Ok(())
}

fn add_traffic(page: &mut Page, agent: &AmqpAgent) {
    let clients = census::local_clients(&agent.routing);
    let channels = || clients.iter().flat_map(|client| &client.channels);
    page.single("connections", Some(clients.len()));
    page.single("channels", Some(channels().count()));
    page.single(
        "consumers",
        Some(channels().map(|channel| channel.consumers.len()).sum::<usize>()),
    );

    let mut totals = Totals::default();
    for host in agent.hosts() {
        totals.add(&agent.routing.traffic.totals(&Subject::Host(host)).unwrap_or_default());
    }
    let mut counter =
        |name: &str, count: u64| page.single(&format!("global_messages_{name}_total"), Some(count));
    for (name, events) in OF_MESSAGES {
        counter(name, events.iter().map(|event| totals.count(*event)).sum());
    }
    let unroutable = totals.count(Event::Unroutable);
    counter("routed", totals.count(Event::Published).saturating_sub(unroutable));
    counter("unroutable_dropped", unroutable.saturating_sub(totals.count(Event::Returned)));
}

/// The queues whose first partition this node leads, as far as the caller may see them.
fn led_queues(agent: &AmqpAgent) -> Vec<Arc<Queue>> {
    let image = agent.gateway().image();
    let leader = |queue: &Queue| image.topic_by_id(queue.topic)?.partition(0)?.leader;
    let led = image.topology().queues().filter(|it| leader(it) == Some(agent.gateway().node()));
    led.filter(|it| agent.sees_queue(&it.declared.name.host, &it.declared.name.local))
        .cloned()
        .collect()
}

/// The labels and the depth of each queue that can be counted.
async fn depths(agent: &AmqpAgent, queues: Vec<Arc<Queue>>) -> Vec<(String, Depth)> {
    let counting = Vec::from_iter(queues.into_iter().map(|queue| agent.view(queue)));
    let views: Vec<_> = stream::iter(counting).buffered(LISTED_MAX).collect().await;
    let counted = views.into_iter().filter_map(|view| {
        Some((
            labels(&[("vhost", &view.definition.vhost), ("queue", &view.definition.name)]),
            view.depth?,
        ))
    });
    counted.collect()
}

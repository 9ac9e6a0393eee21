//! Turns what a client wants of the topology into records.

use crate::ids::TopicId;
use crate::image::Image;
use crate::image::settings::ConfigResource;
use crate::new_topic::NewTopic;
use crate::record::MetadataRecord;
use crate::topology::arguments::QueueArguments;
use crate::topology::error::TopologyError;
use crate::topology::model::Author;
use crate::topology::naming::queue_topic_name;
use crate::topology::request::TopologyRequest;
use crate::topology::state::{Change, PROVISIONAL_END_MIN, Queue};

/// The record that carries out a request about AMQP virtual hosts, exchanges, queues, bindings or
/// policies. `None` if it changes nothing. `create_topic` adds the topic that stores a new queue,
/// and returns its id.
pub(crate) fn decide_topology_request(
    image: &Image,
    request: &TopologyRequest,
    create_topic: impl FnOnce(&NewTopic) -> Result<TopicId, crate::controller_error::ControllerError>,
) -> Result<Option<MetadataRecord>, TopologyError> {
    let topology = image.topology();
    if !topology.is_changed_by(request)? {
        return Ok(None);
    }

    let change = match request.clone() {
        TopologyRequest::AddHost(host) => Change::AddHost(host),
        TopologyRequest::DeleteHost(host) => Change::RemoveHost(host),
        TopologyRequest::DeclareExchange(exchange) => Change::AddExchange(exchange),
        TopologyRequest::DeleteExchange { name, .. } => Change::RemoveExchange(name),
        TopologyRequest::DeclareQueue {
            declaration,
            id,
            topic,
            may_adopt,
        } => {
            let (topic, owns_topic) = match image.topic(&topic.name) {
                None => (
                    create_topic(&topic)
                        .map_err(|error| TopologyError::PreconditionFailed(error.to_string()))?,
                    true,
                ),
                Some(existing) if may_adopt && topology.queue_of(existing.id).is_none() => {
                    // A stream's own retention would delete what the topic was kept for.
                    let is_stream = QueueArguments::read(&declaration)
                        .is_ok_and(|arguments| arguments.is_stream());
                    (
                        existing.id,
                        topology.queue_starts(existing.id).is_some() && !is_stream,
                    )
                }
                Some(existing) => {
                    return Err(TopologyError::Forbidden(format!(
                        "access to topic '{}' refused",
                        existing.name
                    )));
                }
            };
            Change::SetQueue(Queue {
                declaration: topology.with_default_type(declaration).into_stored(),
                id,
                topic,
                owns_topic,
                was_consumed: false,
                arguments: QueueArguments::default(),
                policy: None,
                operator_policy: None,
            })
        }
        TopologyRequest::DeleteQueue(topic, _) => return Ok(Some(remove_queue(image, topic))),
        TopologyRequest::DeleteUnusedQueue(topic, _, epochs) => {
            let partitions = image
                .topic_by_id(topic)
                .into_iter()
                .flat_map(|topic| &topic.partitions);
            let is_current = partitions
                .map(|partition| partition.leader_epoch.0)
                .eq(epochs);
            return Ok(is_current.then(|| remove_queue(image, topic)));
        }
        TopologyRequest::KeepTopic { deletion, .. } => {
            let is_due = decide_topology_request(image, &deletion, create_topic)?.is_some();
            let Some(topic) = deletion.deleted_queue().filter(|_| is_due) else {
                return Ok(None);
            };
            Change::RemoveQueue(topic)
        }
        TopologyRequest::MarkConsumed(topic, _) | TopologyRequest::ClearConsumed(topic, _) => {
            let Some(queue) = topology.queue_of(topic) else {
                return Ok(None);
            };
            let was_consumed = matches!(request, TopologyRequest::MarkConsumed(..));
            Change::SetQueue(Queue {
                was_consumed,
                ..(**queue).clone()
            })
        }
        TopologyRequest::RetainDeadLetters {
            topic,
            partition,
            end,
            ..
        } => Change::RetainDeadLetters(topic, partition, end),
        TopologyRequest::Bind(binding) => Change::Bind(binding),
        TopologyRequest::Unbind(binding) => Change::Unbind(binding),
        TopologyRequest::SetPolicy(policy) => Change::SetPolicy(policy),
        TopologyRequest::DeletePolicy(name) => Change::RemovePolicy(name),
        TopologyRequest::SetQuorumDefault(host, is_quorum) => {
            Change::SetQuorumDefault(host, is_quorum)
        }
        TopologyRequest::SetOperatorPolicy(policy) => Change::SetOperatorPolicy(policy),
        TopologyRequest::DeleteOperatorPolicy(name) => Change::RemoveOperatorPolicy(name),
        TopologyRequest::SetParameter(parameter) => Change::SetParameter(parameter),
    };
    Ok(Some(MetadataRecord::Topology(Box::new(change))))
}

/// The record that removes the queue on a topic, and the topic too if the queue owns it.
fn remove_queue(image: &Image, topic: TopicId) -> MetadataRecord {
    if image
        .topology()
        .queue_of(topic)
        .is_some_and(|queue| queue.owns_topic)
    {
        MetadataRecord::RemoveTopic { id: topic }
    } else {
        MetadataRecord::Topology(Box::new(Change::RemoveQueue(topic)))
    }
}

/// The records that change a topic's retention when it passes between an AMQP queue and Kafka
/// consumers. `decided` is the record that deletes the queue and keeps its topic, or that declares
/// a queue on such a topic again.
///
/// A queue deletes its records itself, so its topic has unlimited retention. Without the queue, the
/// topic gets the broker's default. The end offsets of the deleted queue are where the next queue
/// starts.
pub(crate) fn topic_handover_records(
    image: &Image,
    request: &TopologyRequest,
    decided: Option<&MetadataRecord>,
) -> Vec<MetadataRecord> {
    const RETENTION_KEYS: [&str; 2] = ["retention.ms", "retention.bytes"];
    const UNLIMITED: &str = "-1";

    let Some(MetadataRecord::Topology(change)) = decided else {
        return Vec::new();
    };
    let (topic, end_offsets) = match (request, &**change) {
        (
            TopologyRequest::KeepTopic {
                ends: end_offsets, ..
            },
            Change::RemoveQueue(topic),
        ) => (*topic, Some(end_offsets)),
        (TopologyRequest::DeclareQueue { .. }, Change::SetQueue(queue)) if queue.owns_topic => {
            (queue.topic, None)
        }
        _ => return Vec::new(),
    };
    // The topic of any other new queue is not in the image yet.
    let Some(existing) = image.topic_by_id(topic) else {
        return Vec::new();
    };
    let resource = ConfigResource::Topic(existing.name.to_string());

    let settings = RETENTION_KEYS.into_iter().filter_map(|key| {
        let value = image
            .config(&resource)
            .and_then(|overrides| overrides.get(key));
        let resource = resource.clone();
        let key = key.to_owned();
        match (end_offsets, value.map(|value| &**value)) {
            (Some(_), Some(UNLIMITED)) => Some(MetadataRecord::RemoveConfig { resource, key }),
            (None, None) => Some(MetadataRecord::SetConfig {
                resource,
                key,
                value: UNLIMITED.to_owned(),
            }),
            _ => None,
        }
    });
    let starts = end_offsets.map(|end_offsets| Change::SetQueueStarts(topic, end_offsets.clone()));
    settings
        .chain(starts.map(|change| MetadataRecord::Topology(Box::new(change))))
        .collect()
}

/// The record that names the user who set up an AMQP route (a binding, dead-letter or alternate
/// exchange), whose deny ACLs then apply to it.
///
/// Repeating a declaration keeps the author, unless a super user (`author` is `None`) repeats it.
pub(crate) fn route_author_record(
    image: &Image,
    request: &TopologyRequest,
    author: Option<&Author>,
) -> Option<MetadataRecord> {
    let topology = image.topology();
    let route = request.route()?;
    let takes_over = author.is_none() || topology.is_changed_by(request) == Ok(true);

    (takes_over && topology.author(&route) != author)
        .then(|| MetadataRecord::Topology(Box::new(Change::SetAuthor(route, author.cloned()))))
}

/// The records that retain the waiting messages of each AMQP queue for which a policy change ends
/// at-least-once dead-lettering. Messages below the recorded end offset keep the old guarantee.
///
/// The queue may have no leader at the moment to report its end offset. So the recorded one is
/// provisional, above all real offsets, until the leader lowers it.
pub(crate) fn dead_letter_retention_records(
    image: &Image,
    request: &TopologyRequest,
) -> Vec<MetadataRecord> {
    let change = match request {
        TopologyRequest::SetPolicy(policy) => Change::SetPolicy(policy.clone()),
        TopologyRequest::DeletePolicy(name) => Change::RemovePolicy(name.clone()),
        _ => return Vec::new(),
    };
    let mut after = image.topology().clone();
    after.apply(&change);

    // Adding the metadata version makes the value differ for each policy change.
    let provisional_end = PROVISIONAL_END_MIN.saturating_add_unsigned(image.version());
    let mut records = Vec::new();
    for queue in image
        .topology()
        .queues()
        .filter(|queue| queue.arguments.is_at_least_once())
    {
        if after
            .queue_of(queue.topic)
            .is_some_and(|queue| !queue.arguments.is_at_least_once())
        {
            let count = image
                .topic_by_id(queue.topic)
                .map_or(0, |topic| topic.partitions.len());
            let changes = (0..).take(count).map(|partition| {
                Change::RetainDeadLetters(queue.topic, partition, provisional_end)
            });
            records.extend(changes.map(Box::new).map(MetadataRecord::Topology));
        }
    }
    records
}

/// The records to append to a controller `decision` that changes AMQP policies. For each queue
/// whose message TTL changes, they store the old TTL and the time of the change. So waiting
/// messages keep the TTL that they arrived with.
pub(crate) fn earlier_ttl_records(
    image: &Image,
    decision: &[MetadataRecord],
    now_ms: i64,
) -> Vec<MetadataRecord> {
    /// Messages that are older than so many changes get the oldest TTL that is left.
    const EARLIER_TTLS_MAX: usize = 16;

    let mut after = None;
    for record in decision {
        if let MetadataRecord::Topology(change) = record
            && let Change::SetPolicy(_)
            | Change::RemovePolicy(_)
            | Change::SetOperatorPolicy(_)
            | Change::RemoveOperatorPolicy(_) = **change
        {
            after
                .get_or_insert_with(|| image.topology().clone())
                .apply(change);
        }
    }

    let mut records = Vec::new();
    for queue in after.iter().flat_map(|after| after.queues()) {
        let Some(before) = image.topology().queue_of(queue.topic) else {
            continue;
        };
        let ttl_ms = before.arguments.message_ttl_ms;
        if ttl_ms != queue.arguments.message_ttl_ms {
            let mut ttls = image.topology().earlier_ttls(queue.topic).to_vec();
            ttls.push(crate::topology::EarlierTtl {
                until_ms: now_ms,
                ttl_ms,
            });
            ttls.drain(..ttls.len().saturating_sub(EARLIER_TTLS_MAX));
            records.push(MetadataRecord::Topology(Box::new(Change::SetEarlierTtls(
                queue.topic,
                ttls,
            ))));
        }
    }
    records
}

/// The records that give the topics of AMQP stream queues their retention configs, for a new queue
/// or a policy change. A config that the change does not affect keeps the value that an operator
/// may have given it.
pub(crate) fn stream_retention_records(
    image: &Image,
    record: Option<&MetadataRecord>,
) -> Vec<MetadataRecord> {
    let Some(MetadataRecord::Topology(change)) = record else {
        return Vec::new();
    };
    match &**change {
        Change::SetQueue(queue) if queue.declaration.is_stream() => {}
        Change::SetPolicy(_)
        | Change::RemovePolicy(_)
        | Change::SetOperatorPolicy(_)
        | Change::RemoveOperatorPolicy(_) => {}
        _ => return Vec::new(),
    }
    let mut after = image.topology().clone();
    after.apply(change);

    let mut records = Vec::new();
    for queue in after
        .queues()
        .filter(|queue| queue.owns_topic && queue.arguments.is_stream())
    {
        let name = &queue.declaration.name;
        let before = image
            .topology()
            .queue_of(queue.topic)
            .map(|queue| queue.arguments.retention);
        let old_settings = before.unwrap_or_default().settings();
        let changed_settings = queue
            .arguments
            .retention
            .settings()
            .into_iter()
            .filter(|setting| !old_settings.contains(setting));
        records.extend(
            changed_settings.map(|(key, value)| MetadataRecord::SetConfig {
                resource: ConfigResource::Topic(queue_topic_name(&name.host, &name.local)),
                key: key.to_owned(),
                value: value.to_string(),
            }),
        );
    }
    records
}

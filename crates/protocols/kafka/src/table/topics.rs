//! The rows for records, topics and settings.

use broker::access::Action::{
    self, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write,
};
use broker::access::{QuotaKind, Resource};
use wire::messages::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseTopic,
};
use wire::{ErrorCode, Str};

use super::{Verdict, for_operation, showing, take_denied};
use crate::handlers::resources::{GROUP, TOPIC};
use crate::rights::{Allowed, Rights};

rows! {
    ProduceRequest(it, may) => {
        let batches = it.topic_data.iter().flat_map(|topic| &topic.partition_data);
        let bytes: usize = batches.filter_map(|batch| Some(batch.records.as_ref()?.len())).sum();
        may.charge(QuotaKind::Produce, bytes as f64);
        let verdict = each!(
            after it.transactional_id.iter().try_for_each(|id| may.transaction(Write, id)),
            it.topic_data => responses,
            |topic| may.topic_or_id(Write, &topic.name, topic.topic_id),
            refusal!([name, topic_id], partition_data.index => partition_responses.index { base_offset: -1 })
        );
        if it.acks == 0 && verdict.is_err() {
            // The client expects no response, and the handler sends none.
            it.topic_data.clear();
            return Ok(None);
        }
        verdict
    };
    // The handler checks Read for each topic of the session.
    FetchRequest(it, may) => {
        it.max_bytes = may.fetch_bytes(it.max_bytes);
        Ok(None) };
    ListOffsetsRequest(it, may) => each!(
        it.topics => topics,
        |topic| may.topic(Describe, &topic.name),
        refusal!([name], partitions.partition_index => partitions.partition_index)
    );
    OffsetForLeaderEpochRequest(it, may) => each!(
        it.topics => topics,
        |topic| may.topic(Describe, &topic.topic),
        refusal!([topic], partitions.partition => partitions.partition)
    );
    DescribeProducersRequest(it, may) => each!(
        it.topics => topics,
        |topic| may.topic(Read, &topic.name),
        refusal!([name], partition_indexes => partitions.partition_index)
    );
    DeleteRecordsRequest(it, may) => each!(
        it.topics => topics,
        |topic| may.topic(Delete, &topic.name),
        refusal!([name], partitions.partition_index => partitions.partition_index { low_watermark: -1 })
    );
    MetadataRequest(it, may) => metadata(it, may);
    // The handler lists only topics with Describe.
    DescribeTopicPartitionsRequest(it, may) => showing(
        each!(it.topics => topics, |topic| may.topic(Describe, &topic.name), refusal!([name])),
        |may, response| for topic in &mut response.topics {
            may.narrow(&mut topic.topic_authorized_operations, Resource::topic(text(&topic.name)));
        },
    );
    CreateTopicsRequest(it, may) => {
        let verdict = each!(it.topics => topics, |topic| may.create(&topic.name), refusal!([name]));
        showing(for_operation(verdict, may), |may, response| {
            for topic in response.topics.iter_mut().filter(|topic| topic.error_code == 0) {
                if !may.has(DescribeConfigs, Resource::topic(&topic.name)) {
                    topic.topic_config_error_code = ErrorCode::TopicAuthorizationFailed.number();
                    (topic.num_partitions, topic.replication_factor) = (-1, -1);
                    topic.configs = Some(Vec::new());
                }
            }
        })
    };
    CreatePartitionsRequest(it, may) => {
        for_operation(each!(it.topics => results, |topic| may.topic(Alter, &topic.name), refusal!([name])), may)
    };
    DeleteTopicsRequest(it, may) => for_operation(match may.version {
        ..6 => each!(it.topic_names => responses, |name| may.topic(Delete, name), refusal!(named name)),
        6.. => each!(
            it.topics => responses,
            |topic| may.topic_or_id(Delete, text(&topic.name), topic.topic_id),
            refusal!([name, topic_id])
        ),
    }, may);
    AlterConfigsRequest(it, may) => for_operation(each!(
        it.resources => responses,
        |of| settings(may, AlterConfigs, of.resource_type, &of.resource_name),
        refusal!([resource_type, resource_name])
    ), may);
    IncrementalAlterConfigsRequest(it, may) => for_operation(each!(
        it.resources => responses,
        |of| settings(may, AlterConfigs, of.resource_type, &of.resource_name),
        refusal!([resource_type, resource_name])
    ), may);
    DescribeConfigsRequest(it, may) => each!(
        it.resources => results,
        |of| settings(may, DescribeConfigs, of.resource_type, &of.resource_name),
        refusal!([resource_type, resource_name])
    );
}

/// The row for Metadata. A topic needs Describe, whether it exists or not, and Create if asking for it would create it.
fn metadata(request: &mut MetadataRequest, may: &Rights) -> Verdict<MetadataResponse> {
    let image = may.broker().image();
    let creates =
        request.allow_auto_topic_creation && may.broker().config().auto_create_topics_enable;
    let is_new = |topic: &MetadataRequestTopic| {
        creates && topic.topic_id.is_nil() && image.topic(text(&topic.name)).is_none()
    };

    let mut refused = Vec::new();
    if let Some(topics) = &mut request.topics {
        let allowed = |topic: &MetadataRequestTopic| {
            may.topic_or_id(Describe, text(&topic.name), topic.topic_id)?;
            if is_new(topic) { may.create(text(&topic.name)) } else { Ok(()) }
        };
        refused =
            take_denied::<_, MetadataResponseTopic>(topics, allowed, refusal!([name, topic_id]));
        request.allow_auto_topic_creation = topics.iter().any(is_new);
    }

    if may.version < 12 {
        for topic in &mut refused {
            topic.name.get_or_insert_default();
        }
    }

    // The handler runs even if all topics are refused, because the client needs the brokers. But in version 0 it would read the
    // empty list as all topics.
    let is_all_refused = !refused.is_empty() && request.topics.as_ref().is_some_and(Vec::is_empty);
    let is_listing = request.topics.as_ref().is_none_or(Vec::is_empty);
    showing(Ok(None), move |may, response: &mut MetadataResponse| {
        // A consumer with a pattern would fail on a queue that no ACL can open for it.
        let is_hidden =
            |name: &str| is_listing && may.guard().is_closed_queue(may.caller.principal(), name);
        response.topics.retain(|topic| {
            let name = text(&topic.name);
            !is_all_refused && may.see(name) && !is_hidden(name)
        });
        for topic in &mut response.topics {
            may.narrow(&mut topic.topic_authorized_operations, Resource::topic(text(&topic.name)));
        }
        may.narrow(&mut response.cluster_authorized_operations, Resource::CLUSTER);
        response.topics.extend_from_slice(&refused);
    })
}

fn settings(may: &Rights, action: Action, resource_type: i8, name: &str) -> Allowed {
    match resource_type {
        TOPIC => may.topic(action, name),
        GROUP => may.group(action, name),
        _ => may.cluster(action),
    }
}

pub(super) fn text(name: &Option<Str>) -> &str {
    name.as_deref().unwrap_or_default()
}

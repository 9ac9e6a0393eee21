//! The rows for records, topics and settings.

use broker::access::Action::{
    self, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write,
};
use broker::access::{QuotaKind, Resource};
use wire::messages::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseTopic,
};
use wire::{ErrorCode, Str};

use super::{Authorization, audited_by_operation, filter_response, take_denied};
use crate::authorizer::{AuthResult, RequestAuthorizer};
use crate::handlers::resources::{GROUP, TOPIC};

rows! {
    ProduceRequest(request, authorizer) => {
        let batches = request.topic_data.iter().flat_map(|topic| &topic.partition_data);
        let bytes: usize = batches.filter_map(|batch| Some(batch.records.as_ref()?.len())).sum();
        authorizer.charge_quota(QuotaKind::Produce, bytes as f64);
        let authorization = check_each_item!(
            after request.transactional_id.iter().try_for_each(|id| authorizer.check_transactional_id(Write, id)),
            request.topic_data => responses,
            |topic| authorizer.check_topic_or_id(Write, &topic.name, topic.topic_id),
            error_entry!([name, topic_id], partition_data.index => partition_responses.index { base_offset: -1 })
        );
        if request.acks == 0 && authorization.is_err() {
            // The client expects no response, and the handler sends none.
            request.topic_data.clear();
            return Ok(None);
        }
        authorization
    };
    // The handler checks Read for each topic of the session.
    FetchRequest(request, authorizer) => {
        request.max_bytes = authorizer.cap_fetch_bytes(request.max_bytes);
        Ok(None) };
    ListOffsetsRequest(request, authorizer) => check_each_item!(
        request.topics => topics,
        |topic| authorizer.check_topic(Describe, &topic.name),
        error_entry!([name], partitions.partition_index => partitions.partition_index)
    );
    OffsetForLeaderEpochRequest(request, authorizer) => check_each_item!(
        request.topics => topics,
        |topic| authorizer.check_topic(Describe, &topic.topic),
        error_entry!([topic], partitions.partition => partitions.partition)
    );
    DescribeProducersRequest(request, authorizer) => check_each_item!(
        request.topics => topics,
        |topic| authorizer.check_topic(Read, &topic.name),
        error_entry!([name], partition_indexes => partitions.partition_index)
    );
    DeleteRecordsRequest(request, authorizer) => audited_by_operation(check_each_item!(
        request.topics => topics,
        |topic| authorizer.check_topic(Delete, &topic.name),
        error_entry!([name], partitions.partition_index => partitions.partition_index { low_watermark: -1 })
    ), authorizer);
    MetadataRequest(request, authorizer) => authorize_metadata(request, authorizer);
    // The handler lists only topics with Describe.
    DescribeTopicPartitionsRequest(request, authorizer) => filter_response(
        check_each_item!(request.topics => topics, |topic| authorizer.check_topic(Describe, &topic.name), error_entry!([name])),
        |authorizer, response| for topic in &mut response.topics {
            authorizer.retain_authorized_operations(&mut topic.topic_authorized_operations, Resource::topic(name_or_empty(&topic.name)));
        },
    );
    CreateTopicsRequest(request, authorizer) => {
        let authorization = check_each_item!(request.topics => topics, |topic| authorizer.check_create_topic(&topic.name), error_entry!([name]));
        filter_response(audited_by_operation(authorization, authorizer), |authorizer, response| {
            for topic in response.topics.iter_mut().filter(|topic| topic.error_code == 0) {
                if !authorizer.is_permitted(DescribeConfigs, Resource::topic(&topic.name)) {
                    topic.topic_config_error_code = ErrorCode::TopicAuthorizationFailed.number();
                    (topic.num_partitions, topic.replication_factor) = (-1, -1);
                    topic.configs = Some(Vec::new());
                }
            }
        })
    };
    CreatePartitionsRequest(request, authorizer) => {
        audited_by_operation(check_each_item!(request.topics => results, |topic| authorizer.check_topic(Alter, &topic.name), error_entry!([name])), authorizer)
    };
    DeleteTopicsRequest(request, authorizer) => audited_by_operation(match authorizer.version {
        ..6 => check_each_item!(request.topic_names => responses, |name| authorizer.check_topic(Delete, name), error_entry!(named name)),
        6.. => check_each_item!(
            request.topics => responses,
            |topic| authorizer.check_topic_or_id(Delete, name_or_empty(&topic.name), topic.topic_id),
            error_entry!([name, topic_id])
        ),
    }, authorizer);
    AlterConfigsRequest(request, authorizer) => audited_by_operation(check_each_item!(
        request.resources => responses,
        |resource| check_config_resource(authorizer, AlterConfigs, resource.resource_type, &resource.resource_name),
        error_entry!([resource_type, resource_name])
    ), authorizer);
    IncrementalAlterConfigsRequest(request, authorizer) => audited_by_operation(check_each_item!(
        request.resources => responses,
        |resource| check_config_resource(authorizer, AlterConfigs, resource.resource_type, &resource.resource_name),
        error_entry!([resource_type, resource_name])
    ), authorizer);
    DescribeConfigsRequest(request, authorizer) => check_each_item!(
        request.resources => results,
        |resource| check_config_resource(authorizer, DescribeConfigs, resource.resource_type, &resource.resource_name),
        error_entry!([resource_type, resource_name])
    );
}

/// Authorizes Metadata. A topic needs Describe, whether it exists or not, and Create if asking for
/// it would auto-create it. Denied topics get an error, and a listing of all topics leaves them
/// out.
fn authorize_metadata(
    request: &mut MetadataRequest,
    authorizer: &RequestAuthorizer,
) -> Authorization<MetadataResponse> {
    let image = authorizer.broker().image();
    let can_auto_create =
        request.allow_auto_topic_creation && authorizer.broker().config().auto_create_topics_enable;
    let would_create = |topic: &MetadataRequestTopic| {
        can_auto_create
            && topic.topic_id.is_nil()
            && image.topic(name_or_empty(&topic.name)).is_none()
    };

    let mut denied = Vec::new();
    if let Some(topics) = &mut request.topics {
        let allowed = |topic: &MetadataRequestTopic| {
            authorizer.check_topic_or_id(Describe, name_or_empty(&topic.name), topic.topic_id)?;
            if would_create(topic) {
                authorizer.check_create_topic(name_or_empty(&topic.name))
            } else {
                Ok(())
            }
        };
        denied = take_denied::<_, MetadataResponseTopic>(
            topics,
            allowed,
            error_entry!([name, topic_id]),
        );
        request.allow_auto_topic_creation = topics.iter().any(would_create);
    }

    // The name can be null only from version 12.
    if authorizer.version < 12 {
        for topic in &mut denied {
            topic.name.get_or_insert_default();
        }
    }

    // The handler runs even if all topics are denied, because the client needs the brokers. But in
    // version 0 it would read the empty list as all topics.
    let is_all_denied = !denied.is_empty() && request.topics.as_ref().is_some_and(Vec::is_empty);
    let is_listing = request.topics.as_ref().is_none_or(Vec::is_empty);
    filter_response(
        Ok(None),
        move |authorizer, response: &mut MetadataResponse| {
            // A consumer with a pattern would fail on a queue that no ACL can open for it.
            let is_hidden = |name: &str| {
                is_listing
                    && authorizer
                        .guard()
                        .is_reserved_for_queue(authorizer.caller.principal(), name)
            };
            response.topics.retain(|topic| {
                let name = name_or_empty(&topic.name);
                !is_all_denied && authorizer.can_describe_topic(name) && !is_hidden(name)
            });
            for topic in &mut response.topics {
                authorizer.retain_authorized_operations(
                    &mut topic.topic_authorized_operations,
                    Resource::topic(name_or_empty(&topic.name)),
                );
            }
            authorizer.retain_authorized_operations(
                &mut response.cluster_authorized_operations,
                Resource::CLUSTER,
            );
            response.topics.extend_from_slice(&denied);
        },
    )
}

/// Checks `action` on the resource of a config request. Topics and groups have their own ACLs. All
/// other types, such as brokers, need the permission on the cluster.
fn check_config_resource(
    authorizer: &RequestAuthorizer,
    action: Action,
    resource_type: i8,
    name: &str,
) -> AuthResult {
    match resource_type {
        TOPIC => authorizer.check_topic(action, name),
        GROUP => authorizer.check_group(action, name),
        _ => authorizer.check_cluster(action),
    }
}

pub(super) fn name_or_empty(name: &Option<Str>) -> &str {
    name.as_deref().unwrap_or_default()
}

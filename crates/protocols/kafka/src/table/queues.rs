//! The rows for the records, offsets and state of share groups.

use broker::access::Action::{Delete, Describe, Read};
use wire::messages::describe_share_group_offsets::DescribeShareGroupOffsetsResponseTopic;
use wire::messages::share_acknowledge::ShareAcknowledgeTopicResponse;
use wire::messages::share_fetch::ShareFetchableTopicResponse;

use super::topics::name_or_empty;
use super::{append_to_response, audited_by_operation, filter_response, take_denied};

rows! {
    // These two handlers run even if no topic is left, because the session's epoch has to advance.
    ShareFetchRequest(request, authorizer) => {
        check_request!(authorizer.check_group(Read, name_or_empty(&request.group_id)))?;
        request.max_bytes = authorizer.cap_fetch_bytes(request.max_bytes);
        let mut denied = take_denied::<_, ShareFetchableTopicResponse>(
            &mut request.topics,
            |topic| authorizer.check_topic_or_id(Read, "", topic.topic_id),
            error_entry!([topic_id], partitions.partition_index => partitions.partition_index),
        );
        for partition in denied.iter_mut().flat_map(|topic| &mut topic.partitions) {
            partition.acknowledge_error_code = partition.error_code;
        }
        append_to_response(|response: &mut Self::Response| &mut response.responses, denied)
    };
    ShareAcknowledgeRequest(request, authorizer) => {
        check_request!(authorizer.check_group(Read, name_or_empty(&request.group_id)))?;
        let denied = take_denied::<_, ShareAcknowledgeTopicResponse>(
            &mut request.topics,
            |topic| authorizer.check_topic_or_id(Read, "", topic.topic_id),
            error_entry!([topic_id], partitions.partition_index => partitions.partition_index),
        );
        append_to_response(|response: &mut Self::Response| &mut response.responses, denied)
    };
    DescribeShareGroupOffsetsRequest(request, authorizer) => {
        let authorization = check_each_item!(request.groups => groups, |group| authorizer.check_group(Describe, &group.group_id), error_entry!([group_id]));
        let denied = Vec::from_iter(request.groups.iter_mut().map(|group| {
            take_denied::<_, DescribeShareGroupOffsetsResponseTopic>(
                group.topics.as_mut().unwrap_or(&mut Vec::new()),
                |topic| authorizer.check_topic(Describe, &topic.topic_name),
                error_entry!([topic_name], partitions => partitions.partition_index { start_offset: -1 }),
            )
        }));
        filter_response(authorization, move |authorizer, response| for (group, denied) in response.groups.iter_mut().zip(&denied) {
            group.topics.retain(|topic| authorizer.can_describe_topic(&topic.topic_name));
            group.topics.extend_from_slice(denied);
        })
    };
    AlterShareGroupOffsetsRequest(request, authorizer) => check_request!(authorizer.check_group(Read, &request.group_id)).and_then(|_| check_each_item!(
        request.topics => responses,
        |topic| authorizer.check_topic(Read, &topic.topic_name),
        error_entry!([topic_name], partitions.partition_index => partitions.partition_index)
    ));
    DeleteShareGroupOffsetsRequest(request, authorizer) => audited_by_operation(check_request!(authorizer.check_group(Delete, &request.group_id)).and_then(|_| {
        check_each_item!(request.topics => responses, |topic| authorizer.check_topic(Read, &topic.topic_name), error_entry!([topic_name]))
    }), authorizer);
}

/// Only nodes read and write the state.
macro_rules! share_state_rows {
    ($($request:ident),+) => {rows! {$(
        $request(request, authorizer) => check_all_items!(
            authorizer.check_is_node(),
            request.topics => results,
            error_entry!([topic_id], partitions.partition => partitions.partition)
        );
    )+}};
}

share_state_rows!(
    InitializeShareGroupStateRequest,
    ReadShareGroupStateRequest,
    ReadShareGroupStateSummaryRequest,
    WriteShareGroupStateRequest,
    DeleteShareGroupStateRequest
);

//! The rows for the records, offsets and state of share groups.

use broker::access::Action::{Delete, Describe, Read};
use wire::messages::describe_share_group_offsets::DescribeShareGroupOffsetsResponseTopic;
use wire::messages::share_acknowledge::ShareAcknowledgeTopicResponse;
use wire::messages::share_fetch::ShareFetchableTopicResponse;

use super::topics::text;
use super::{append, showing, take_denied};

rows! {
    // These two handlers run even if no topic is left, because the session's epoch has to advance.
    ShareFetchRequest(it, may) => {
        whole!(may.group(Read, text(&it.group_id)))?;
        it.max_bytes = may.fetch_bytes(it.max_bytes);
        let mut refused = take_denied::<_, ShareFetchableTopicResponse>(
            &mut it.topics,
            |topic| may.topic_or_id(Read, "", topic.topic_id),
            refusal!([topic_id], partitions.partition_index => partitions.partition_index),
        );
        for partition in refused.iter_mut().flat_map(|topic| &mut topic.partitions) {
            partition.acknowledge_error_code = partition.error_code;
        }
        append(|response: &mut Self::Response| &mut response.responses, refused)
    };
    ShareAcknowledgeRequest(it, may) => {
        whole!(may.group(Read, text(&it.group_id)))?;
        let refused = take_denied::<_, ShareAcknowledgeTopicResponse>(
            &mut it.topics,
            |topic| may.topic_or_id(Read, "", topic.topic_id),
            refusal!([topic_id], partitions.partition_index => partitions.partition_index),
        );
        append(|response: &mut Self::Response| &mut response.responses, refused)
    };
    DescribeShareGroupOffsetsRequest(it, may) => {
        let verdict = each!(it.groups => groups, |group| may.group(Describe, &group.group_id), refusal!([group_id]));
        let refused = Vec::from_iter(it.groups.iter_mut().map(|group| {
            take_denied::<_, DescribeShareGroupOffsetsResponseTopic>(
                group.topics.as_mut().unwrap_or(&mut Vec::new()),
                |topic| may.topic(Describe, &topic.topic_name),
                refusal!([topic_name], partitions => partitions.partition_index { start_offset: -1 }),
            )
        }));
        showing(verdict, move |may, response| for (group, refused) in response.groups.iter_mut().zip(&refused) {
            group.topics.retain(|topic| may.see(&topic.topic_name));
            group.topics.extend_from_slice(refused);
        })
    };
    AlterShareGroupOffsetsRequest(it, may) => whole!(may.group(Read, &it.group_id)).and_then(|_| each!(
        it.topics => responses,
        |topic| may.topic(Read, &topic.topic_name),
        refusal!([topic_name], partitions.partition_index => partitions.partition_index)
    ));
    DeleteShareGroupOffsetsRequest(it, may) => whole!(may.group(Delete, &it.group_id)).and_then(|_| {
        each!(it.topics => responses, |topic| may.topic(Read, &topic.topic_name), refusal!([topic_name]))
    });
}

/// Only nodes read and write the state.
macro_rules! state {
    ($($request:ident),+) => {rows! {$(
        $request(it, may) => all!(
            may.act_as_node(),
            it.topics => results,
            refusal!([topic_id], partitions.partition => partitions.partition)
        );
    )+}};
}

state!(
    InitializeShareGroupStateRequest,
    ReadShareGroupStateRequest,
    ReadShareGroupStateSummaryRequest,
    WriteShareGroupStateRequest,
    DeleteShareGroupStateRequest
);

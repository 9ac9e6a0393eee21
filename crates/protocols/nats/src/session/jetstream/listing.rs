//! Lists the streams that a client may know, and adds up what they use.

use std::collections::BTreeMap;
use std::sync::Arc;

use broker::streams::StreamDeclaration;
use env::clock::timeout;
use futures_util::future::join_all;
use serde::Deserialize;
use serde_json::{Value, json};
use streams::json;
use streams::limits::{INFOS_PER_PAGE, NAMES_PER_PAGE};

use super::request::{ApiRequest, ApiResult};
use crate::driver::jetstream::requests::CountUsage;
use crate::limits::LIST_TIMEOUT;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ListRequest {
    offset: usize,
    /// Only the streams whose subjects overlap this filter.
    subject: Option<String>,
}

impl ApiRequest {
    /// The streams of a list, by name.
    fn listed_streams(&self, filter: Option<&str>) -> Vec<(Arc<str>, Arc<StreamDeclaration>)> {
        let image = self.agent.gateway().image();
        let is_listed = |name: &str, stream: &StreamDeclaration| {
            let overlaps = |filter| {
                stream
                    .subjects
                    .iter()
                    .any(|subject| subjects::overlap(subject, filter))
            };
            filter.is_none_or(overlaps) && self.may_see(name, stream)
        };
        let streams = image
            .streams()
            .iter()
            .filter(|(name, stream)| is_listed(name, stream));
        streams
            .map(|(name, stream)| (name.clone(), stream.clone()))
            .collect()
    }

    pub(super) fn stream_names(&self) -> ApiResult<Value> {
        let ListRequest { offset, subject } = json::parse(&self.message.payload)?;
        let streams = self.listed_streams(subject.as_deref());
        let names = streams
            .iter()
            .skip(offset)
            .take(NAMES_PER_PAGE)
            .map(|(name, _)| json!(name));
        Ok(json::page(
            "streams",
            names.collect(),
            offset,
            streams.len(),
            NAMES_PER_PAGE,
        ))
    }

    /// Describes a page of streams. It names those whose leaders do not answer as missing.
    pub(super) async fn stream_list(&self) -> ApiResult<Value> {
        let ListRequest { offset, subject } = json::parse(&self.message.payload)?;
        let streams = self.listed_streams(subject.as_deref());
        let on_page = Vec::from_iter(streams.iter().skip(offset).take(INFOS_PER_PAGE));
        let calls = Vec::from_iter(
            on_page
                .iter()
                .map(|(name, stream)| timeout(LIST_TIMEOUT, self.stream_info(name, stream.topic))),
        );

        let mut infos = Vec::new();
        let mut missing = Vec::new();
        for ((name, _), outcome) in on_page.iter().zip(join_all(calls).await) {
            match outcome {
                Some(Ok(info)) => infos.push(info),
                Some(Err(_)) | None => missing.push(name),
            }
        }
        let mut page = json::page("streams", infos, offset, streams.len(), INFOS_PER_PAGE);
        if !missing.is_empty() {
            page["missing"] = json!(missing);
        }
        Ok(page)
    }

    /// The totals of the client's streams, as far as their leaders answer.
    pub(super) async fn account_info(&self) -> ApiResult<Value> {
        let image = self.agent.gateway().image();
        let streams = self.listed_streams(None);
        let mut by_leader = BTreeMap::<_, CountUsage>::new();
        for (_, stream) in &streams {
            let leader = image
                .topic_by_id(stream.topic)
                .and_then(|topic| topic.partition(0)?.leader);
            if let Some(leader) = leader {
                by_leader
                    .entry(leader)
                    .or_insert_with(|| CountUsage(Vec::new()))
                    .0
                    .push(stream.topic);
            }
        }

        let link = &self.agent.router.internal_client.router;
        let calls = by_leader
            .iter()
            .map(|(node, request)| link.call_node(*node, request, LIST_TIMEOUT));
        let usages = Vec::from_iter(join_all(Vec::from_iter(calls)).await.into_iter().flatten());
        Ok(json!({
            "memory": usages.iter().map(|usage| usage.memory_bytes).sum::<u64>(),
            "storage": usages.iter().map(|usage| usage.file_bytes).sum::<u64>(),
            "reserved_memory": 0,
            "reserved_storage": 0,
            "streams": streams.len(),
            "consumers": usages.iter().map(|usage| usage.consumers).sum::<usize>(),
            "limits": {
                "max_memory": -1,
                "max_storage": -1,
                "max_streams": -1,
                "max_consumers": -1,
                "max_ack_pending": -1,
                "memory_max_stream_bytes": -1,
                "storage_max_stream_bytes": -1,
                "max_bytes_required": false,
            },
            "api": {"level": streams::limits::API_LEVEL, "total": 0, "errors": 0},
        }))
    }
}

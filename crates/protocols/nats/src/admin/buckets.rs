//! Lists the keys of a key-value bucket over HTTP.

use broker::access::{Action, Resource};
use gateway::not_found;
use http::api::page::page_limit;
use http::call::Call;
use http::error::Result;
use http::exchange::{Json, Query};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::agent::NatsAgent;
use crate::driver::jetstream::keys::{ListLastMessages, Preview};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct KeySelection {
    /// Only the keys that begin with this text.
    #[serde(default)]
    prefix: String,
    /// The `next` of the page before.
    #[serde(default)]
    cursor: String,
    limit: Option<usize>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct BucketKeys {
    items: Vec<BucketKey>,
    /// The cursor of the next page. Null on the last one.
    next: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct BucketKey {
    key: String,
    revision: u64,
    timestamp: i64,
    /// The first 256 bytes of its value. Bytes that are not UTF-8 become U+FFFD.
    preview: String,
    /// The size of its value.
    bytes: usize,
    /// Whether its last revision is a deletion, a purge or an expiry.
    deleted: bool,
}

pub(super) async fn keys(
    call: Call,
    Query(query): Query<KeySelection>,
) -> Result<Json<BucketKeys>> {
    let agent = NatsAgent::new(call.agent.clone());
    let bucket = call.path_param("bucket");
    let stream = format!("KV_{bucket}");
    let root = format!("$KV.{bucket}.");
    agent.require(Action::Read, Resource::topic(&stream))?;

    let image = agent.gateway().image();
    let declaration = image.streams().get(stream.as_str());
    let declaration = declaration.ok_or_else(|| not_found("bucket", bucket))?;
    let request = ListLastMessages {
        topic: declaration.topic,
        prefix: format!("{root}{}", query.prefix),
        first: format!("{root}{}", query.cursor),
        len_max: page_limit(query.limit, 100)?,
    };
    let listed = agent.router.list_last_messages(&stream, &request).await?;

    let key_of = |subject: &str| subject.get(root.len()..).unwrap_or_default().to_owned();
    let describe = |preview: Preview| BucketKey {
        key: key_of(&preview.subject),
        revision: preview.sequence,
        timestamp: preview.time_ms,
        preview: String::from_utf8_lossy(&preview.payload_start).into_owned(),
        bytes: preview.payload_len,
        deleted: preview.is_deletion,
    };
    Ok(Json(BucketKeys {
        items: listed.previews.into_iter().map(describe).collect(),
        next: listed.next.as_deref().map(key_of),
    }))
}

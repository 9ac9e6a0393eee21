//! Lists the subjects of a stream, each with its last message. In a key-value bucket, these are the
//! keys with their values.

use std::sync::Arc;

use broker::TopicId;
use gateway::{Result, link};
use serde::{Deserialize, Serialize};
use streams::{GetRequest, Sequence};
use subjects::headers;

use super::requests::{Get, GetOutcome, StoredMessage};
use crate::driver::router::SubjectRouter;
use crate::limits::API_TIMEOUT;

/// What a listing has of each payload.
const PREVIEW_BYTES_MAX: usize = 256;

/// Lists up to `len_max` of the subjects that begin with `prefix`, from `first` on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ListLastMessages {
    pub topic: TopicId,
    pub prefix: String,
    pub first: String,
    pub len_max: usize,
}

link::request!(ListLastMessages, "jetstream.last_messages", Read, Data => Result<LastMessages>);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LastMessages {
    pub previews: Vec<Preview>,
    /// The first subject that is left out.
    pub next: Option<Arc<str>>,
}

/// The last message of a subject.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Preview {
    pub subject: Arc<str>,
    pub sequence: Sequence,
    pub time_ms: i64,
    pub payload_start: Vec<u8>,
    pub payload_len: usize,
    /// Whether it stands for the deletion, the purge or the expiry of a key.
    pub is_deletion: bool,
}

impl From<StoredMessage> for Preview {
    fn from(message: StoredMessage) -> Preview {
        let has_header = |name| headers::get(&message.headers, name).is_some();
        let payload_len = message.payload.len();
        Preview {
            is_deletion: has_header("KV-Operation") || has_header("Nats-Marker-Reason"),
            subject: message.subject,
            sequence: message.sequence,
            time_ms: message.time_ms,
            payload_start: message.payload[..payload_len.min(PREVIEW_BYTES_MAX)].to_vec(),
            payload_len,
        }
    }
}

impl SubjectRouter {
    /// Asks the leader of a stream. The caller checks the permissions.
    pub(crate) async fn list_last_messages(
        &self,
        stream: &str,
        request: &ListLastMessages,
    ) -> Result<LastMessages> {
        let link = &self.internal_client.router;
        let partition = (stream.into(), 0);
        link.call_leader(&partition, request, link.deadlines_after(API_TIMEOUT))
            .await
    }

    pub(super) async fn serve_last_messages(
        self: Arc<Self>,
        request: ListLastMessages,
    ) -> Result<LastMessages> {
        let hosted = self.loaded_stream(request.topic).await?;
        let (subjects, next) = hosted.update(|state, _| {
            let first = request.first.as_str().max(request.prefix.as_str());
            let later = state.stream.subjects_from(first).cloned();
            let mut listed = later.take_while(|subject| subject.starts_with(&request.prefix));
            (
                Vec::from_iter(listed.by_ref().take(request.len_max)),
                listed.next(),
            )
        })?;

        let mut previews = Vec::new();
        for subject in subjects {
            let get = Get {
                topic: request.topic,
                request: GetRequest::Last(subject.to_string()),
                is_direct: false,
            };
            if let GetOutcome::Found(message) = self.clone().serve_get(get).await? {
                previews.push(message.into());
            }
        }
        Ok(LastMessages { previews, next })
    }
}

//! Stored events without storage: numbers them, drops repetitions, and passes them to the
//! subscribers.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use actors::limits::MESSAGE_ID_BYTES_MAX;
use serde_json::json;
use subjects::Message;
use subjects::headers::{self, HeaderBlockBuilder};

use super::table::{RoutingTable, hash};
use crate::limits::EVENT_IDS_MAX;

#[derive(Default)]
pub(super) struct Topics(HashMap<Arc<str>, Topic>);

#[derive(Default)]
struct Topic {
    end_offset: i64,
    /// The offsets of the latest events that had an id.
    offsets: HashMap<Arc<str>, i64>,
    /// Their ids, oldest first.
    ids: VecDeque<Arc<str>>,
}

impl Topics {
    /// Imitates the broker's storage of an event in the in-process server: gives it the next offset
    /// of the topic `name`, delivers it, and acknowledges it. A duplicate of a recent message id is
    /// only acknowledged again.
    pub(super) fn append(
        &mut self,
        name: &Arc<str>,
        event: &Message<'_>,
        table: &mut RoutingTable,
    ) {
        let id = headers::get(event.headers, headers::MESSAGE_ID).filter(|id| !id.is_empty());
        if id.is_some_and(|id| id.len() > MESSAGE_ID_BYTES_MAX) {
            let error_headers = headers::error_block(400, "A Nats-Msg-Id has at most 256 bytes.");
            return table.reply(event.reply, &error_headers, &[]);
        }

        let topic = self.0.entry(name.clone()).or_default();
        let earlier_offset = id.and_then(|id| topic.offsets.get(id).copied());
        let offset = earlier_offset.unwrap_or_else(|| topic.assign_offset(id));
        if earlier_offset.is_none() {
            let header_block = HeaderBlockBuilder::default().with(headers::PARTITION, "0");
            let header_block = header_block.with(headers::OFFSET, offset.to_string());
            let headers = &header_block
                .with_matching(event.headers, |name| !headers::is_reserved(name))
                .finish();
            // In a queue group, each subject goes to one member.
            table.broadcast(
                None,
                &Message {
                    reply: "",
                    headers,
                    ..*event
                },
                hash(event.subject),
            );
        }

        if !event.reply.is_empty() {
            let ack =
                json!({ "stream": name, "seq": offset + 1, "partition": 0, "offset": offset });
            table.reply(event.reply, &[], ack.to_string().as_bytes());
        }
    }
}

impl Topic {
    /// Assigns the next offset to a new event, and remembers its message id for deduplication.
    fn assign_offset(&mut self, id: Option<&str>) -> i64 {
        if let Some(id) = id.map(Arc::<str>::from) {
            self.offsets.insert(id.clone(), self.end_offset);
            self.ids.push_back(id);
        }
        if self.ids.len() > EVENT_IDS_MAX {
            self.ids
                .pop_front()
                .map(|oldest_id| self.offsets.remove(&oldest_id));
        }
        self.end_offset += 1;
        self.end_offset - 1
    }
}

//! Stored events without storage: numbers them, drops repetitions, and passes them to the subscribers.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use actors::limits::MESSAGE_ID_BYTES_MAX;
use serde_json::json;
use subjects::Message;
use subjects::headers::{self, Block};

use super::table::{Table, hash};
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
    /// Gives an event the next offset of a topic, delivers it, and confirms it. One with a recent id is only confirmed again.
    pub(super) fn append(&mut self, name: &Arc<str>, event: &Message<'_>, table: &mut Table) {
        let id = headers::get(event.headers, headers::MESSAGE_ID).filter(|it| !it.is_empty());
        if id.is_some_and(|it| it.len() > MESSAGE_ID_BYTES_MAX) {
            let refusal = headers::error(400, "A Nats-Msg-Id has at most 256 bytes.");
            return table.reply(event.reply, &refusal, &[]);
        }

        let topic = self.0.entry(name.clone()).or_default();
        let first = id.and_then(|it| topic.offsets.get(it).copied());
        let offset = first.unwrap_or_else(|| topic.add(id));
        if first.is_none() {
            let block = Block::default().with(headers::PARTITION, "0");
            let block = block.with(headers::OFFSET, offset.to_string());
            let headers = &block.with_those(event.headers, |it| !headers::is_reserved(it)).finish();
            // In a queue group, each subject goes to one member.
            table.broadcast(None, &Message { reply: "", headers, ..*event }, hash(event.subject));
        }

        if !event.reply.is_empty() {
            let place =
                json!({ "stream": name, "seq": offset + 1, "partition": 0, "offset": offset });
            table.reply(event.reply, &[], place.to_string().as_bytes());
        }
    }
}

impl Topic {
    /// Returns the offset of a new event.
    fn add(&mut self, id: Option<&str>) -> i64 {
        if let Some(id) = id.map(Arc::<str>::from) {
            self.offsets.insert(id.clone(), self.end_offset);
            self.ids.push_back(id);
        }
        if self.ids.len() > EVENT_IDS_MAX {
            self.ids.pop_front().map(|it| self.offsets.remove(&it));
        }
        self.end_offset += 1;
        self.end_offset - 1
    }
}

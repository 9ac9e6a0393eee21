//! Sends the records of a stream queue. Each member reads the log from its own position, and nothing is stored.

use std::sync::Arc;

use broker::budget::FREE_BYTES;
use broker::entries::{Entry, Window};
use fields::Value;
use gateway::Result;
use records::Offset;

use super::Dispatcher;
use super::dealing::record_of;
use super::members::{KeptRead, Member};
use crate::driver::rpc::{Dealt, StreamFilter};
use crate::message::Message;

impl Dispatcher {
    /// Reads at most once for each member, so that one who replays the log holds up no other. Returns false if there is more to send.
    pub(super) async fn deal_stream(&mut self) -> Result<bool> {
        let start = self.partition.log_start();
        let end = self.partition.last_stable();
        let mut is_complete = true;
        let mut last_read = None::<Arc<KeptRead>>;

        for member in self.members.all_mut() {
            // After an unclean election, the log can end before the records that the member has had.
            if !member.stream.may_wait {
                member.go_back(self.partition.high_watermark().0);
            }
            let position = Offset(member.stream.position).max(start);
            if position >= end || !member.has_room() {
                continue;
            }

            let fits = |read: &Arc<KeptRead>| read.window.offsets.contains(&position);
            let known = member.read.clone().filter(fits).or_else(|| last_read.clone().filter(fits));
            let read = match known {
                Some(read) => read,
                None => {
                    let mut stall = None;
                    match super::read(&self.routing, &self.partition, position, &mut stall).await {
                        Ok(window) => {
                            let permit = self.routing.remote.drivers.leases.keep_read(window.bytes);
                            Arc::new(KeptRead { window, permit })
                        }
                        Err(_) if stall.is_some() => {
                            self.stall = stall;
                            is_complete = false;
                            continue;
                        }
                        Err(error) => return Err(error),
                    }
                }
            };

            let is_through = member.take_from(&read.window);
            is_complete &=
                !is_through || member.stream.position >= end.0 || read.window.offsets.is_empty();
            let may_keep = read.permit.is_some() || read.window.bytes <= FREE_BYTES;
            member.read = (may_keep && !is_through).then(|| read.clone());
            last_read = Some(read);
        }
        Ok(is_complete)
    }
}

impl Member {
    /// Sends the records of a window from the member's position on. Returns false if it has no room for all of them.
    fn take_from(&mut self, window: &Window) -> bool {
        let first = window.entries.partition_point(|entry| entry.offset.0 < self.stream.position);
        for entry in &window.entries[first..] {
            self.stream.position = entry.offset.0;
            if !(self.wants(entry)
                && self.stream.filter.as_ref().is_none_or(|it| passes(it, entry)))
            {
                continue;
            }
            if !(self.has_room() && self.makes_room(entry)) {
                return false;
            }

            self.send(Dealt {
                offset: entry.offset.0,
                timestamp: entry.timestamp.0,
                level: 0,
                failures: 0,
                is_inherited: false,
                is_first: true,
                record: record_of(window, entry),
            });
        }
        self.stream.position = self.stream.position.max(window.offsets.end.0);
        true
    }

    /// The member gets all records from an offset on again, if it is past that.
    pub(super) fn go_back(&mut self, offset: i64) {
        self.stream.position = self.stream.position.min(offset);
    }
}

fn passes(filter: &StreamFilter, entry: &Entry) -> bool {
    let record = entry.record();
    let message = Message::of(&record, entry.timestamp, "");
    match message.parsed().header("x-stream-filter-value").and_then(Value::as_text) {
        Some(value) => filter.values.iter().any(|wanted| wanted == value),
        None => filter.matches_unfiltered,
    }
}

//! Notices in the views of `insight`: the open deliveries of each channel, and the notices that are not due yet.

use futures_util::future::BoxFuture;
use insight::{Inspect, Inspector, Need, Reader};

use crate::driver::shards::HostedLedger;

pub(crate) struct NotifyBacklogs;

impl Inspect for NotifyBacklogs {
    /// Reports the backlogs of this node's notification partitions as consumers: one for each channel's open deliveries, and one for the messages that are not due yet.
    fn readers<'a>(&'a self, inspector: &'a Inspector, _: bool) -> BoxFuture<'a, Vec<Reader>> {
        let mut readers = Vec::new();
        inspector.remote.drivers.look(|HostedLedger { ledger, .. }| {
            let mut add = |name: &str, waiting: usize, delayed: usize| {
                let mut reader = Reader::new("notices", name, None, Need::Cluster);
                reader.backlog.waiting = waiting.try_into().ok();
                reader.backlog.delayed = delayed.try_into().unwrap_or(i64::MAX);
                readers.push(reader);
            };
            ledger.backlogs().for_each(|(channel, open)| add(channel, open, 0));
            if let scheduled @ 1.. = ledger.total().waiting {
                add("(scheduled)", 0, scheduled);
            }
        });
        Box::pin(async { readers })
    }
}

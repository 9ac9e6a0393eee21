//! Notices in the views of `insight`: the open deliveries of each channel, and the notices that are not due yet.

use futures_util::future::BoxFuture;
use insight::{Inspect, Inspector, ReaderBacklog, RequiredPermission};

use crate::driver::shards::HostedLedger;

pub(crate) struct NotifyBacklogs;

impl Inspect for NotifyBacklogs {
    /// Reports the backlogs of this node's notification partitions as consumers: one for each channel's open deliveries, and one for the messages that are not due yet.
    fn reader_backlogs<'a>(
        &'a self,
        inspector: &'a Inspector,
        _: bool,
    ) -> BoxFuture<'a, Vec<ReaderBacklog>> {
        let mut readers = Vec::new();
        inspector.internal_client.drivers.for_each_machine(|HostedLedger { ledger, .. }| {
            let mut add = |name: &str, waiting: usize, delayed: usize| {
                let mut reader =
                    ReaderBacklog::new("notices", name, None, RequiredPermission::Cluster);
                reader.backlog.waiting = waiting.try_into().ok();
                reader.backlog.delayed = delayed.try_into().unwrap_or(i64::MAX);
                readers.push(reader);
            };
            ledger.backlogs().for_each(|(channel, open)| add(channel, open, 0));
            if let scheduled @ 1.. = ledger.total_stats().waiting {
                add("(scheduled)", 0, scheduled);
            }
        });
        Box::pin(async { readers })
    }
}

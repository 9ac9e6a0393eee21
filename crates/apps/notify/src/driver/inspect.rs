//! Notices in the views of `insight`: the open deliveries of each channel, and the notices that are
//! not due yet.

use futures_util::future::BoxFuture;
use insight::{Inspect, Inspector, ReaderBacklog, RequiredPermission};

use crate::driver::shards::HostedLedger;

pub(crate) struct NotifyBacklogs;

impl Inspect for NotifyBacklogs {
    /// Reports the notifications that wait in the partitions which this node leads, in the form of
    /// consumer backlogs. Each delivery channel, such as a webhook, gets one for its unfinished
    /// deliveries. Messages that are not due yet appear as `(scheduled)`.
    fn reader_backlogs<'a>(
        &'a self,
        inspector: &'a Inspector,
        _: bool,
    ) -> BoxFuture<'a, Vec<ReaderBacklog>> {
        let mut backlogs = Vec::new();
        inspector
            .internal_client
            .drivers
            .for_each_machine(|HostedLedger { ledger, .. }| {
                let mut add = |name: &str, waiting: usize, delayed: usize| {
                    let mut entry =
                        ReaderBacklog::new("notices", name, None, RequiredPermission::Cluster);
                    entry.backlog.waiting = waiting.try_into().ok();
                    entry.backlog.delayed = delayed.try_into().unwrap_or(i64::MAX);
                    backlogs.push(entry);
                };
                ledger
                    .backlogs()
                    .for_each(|(channel, unfinished)| add(channel, unfinished, 0));
                if let scheduled @ 1.. = ledger.total_stats().waiting {
                    add("(scheduled)", 0, scheduled);
                }
            });
        Box::pin(async { backlogs })
    }
}

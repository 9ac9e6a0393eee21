//! Passes each of the [`requests`](crate::requests) to the driver that handles it.

use std::sync::Arc;

use crate::claims::{ClaimsReport, FindClaims, NodeClaims};
use crate::drivers::Drivers;
use crate::groups::Groups;
use replicas::counting::CountMessages;

use crate::queues::{CountQueues, Queues};
use crate::requests::{
    AccessQueueState, CountWaiting, ForgetQueues, LogRanges, OpenAtCoordinator, OpenInPartitions,
    UsedBefore, WriteMarkers,
};
use crate::transactions::{JoinTransaction, Transactions};

impl Drivers {
    /// Begins to serve the requests of all nodes' drivers, including these.
    pub fn serve(self: &Arc<Drivers>) {
        self.serve_queues();
        self.serve_transactions();

        let link = self.replicas.node.link();
        link.serve(self, async |drivers: Arc<Drivers>, request: FindClaims, _| {
            let mut report = ClaimsReport::new(drivers.replicas.node.image(), request);
            let reporting = env::blocking(move || {
                drivers.report_claims(&mut report);
                report
            });
            match reporting.await {
                Ok(report) => report.finish().await,
                Err(_) => NodeClaims::default(),
            }
        });
        link.serve(&self.groups, async |groups: Arc<Groups>, request: UsedBefore, _| {
            groups.used_before_here(&request.group, request.topic, request.recovery).await
        });
    }

    fn serve_queues(&self) {
        let link = self.replicas.node.link();
        link.serve(&self.replicas, |replicas, request: CountMessages, _| {
            replicas.count_led(request)
        });
        link.serve(&self.queues, async |queues: Arc<Queues>, request: ForgetQueues, _| {
            queues.forget_queues(&request);
        });
        link.serve(&self.queues, |queues, request: CountQueues, _| {
            queues.count_led_queues(request)
        });
        link.serve(&self.queues, async |queues: Arc<Queues>, request: CountWaiting, _| {
            queues.stored_waiting(request.topic, &request.extents)
        });
        link.serve(&self.queues, async |queues: Arc<Queues>, request: AccessQueueState, _| {
            queues.queue_state_here(&request.group, request.operation, &request.queues).await
        });
        link.serve(&self.queues, async |queues: Arc<Queues>, LogRanges(partitions), _| {
            partitions.iter().map(|partition| queues.led_log_range(partition)).collect()
        });
    }

    fn serve_transactions(&self) {
        let link = self.replicas.node.link();
        let driver = &self.transactions;
        link.serve(driver, async |driver: Arc<Transactions>, request: OpenInPartitions, _| {
            driver.open_in_led(request.producer, &request.partitions).await
        });
        link.serve(driver, async |driver: Arc<Transactions>, request: OpenAtCoordinator, _| {
            driver.open_here(&request.shards, &request.producers).await
        });
        link.serve(driver, async |driver: Arc<Transactions>, request: JoinTransaction, _| {
            driver.join_here(request).await
        });
        link.serve(driver, async |driver: Arc<Transactions>, request: WriteMarkers, _| {
            let outcomes = driver.write_markers(&request.marker, &request.partitions).await;
            outcomes
                .iter()
                .map(|outcome| outcome.as_ref().err().is_none_or(|fault| fault.is_outdated()))
                .collect()
        });
    }
}

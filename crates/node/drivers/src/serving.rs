//! Passes each of the [`requests`](crate::requests) to the driver that handles it.

use std::sync::Arc;

use crate::claims::{ClaimsReport, FindClaims, NodeClaims};
use crate::drivers::Drivers;
use crate::groups::Groups;
use replicas::counting::CountMessages;

use crate::queues::{CountQueues, Queues};
use crate::requests::{
    AccessQueueState, CountStoredBacklogs, FindOpenTransactions, FindTransactionPartitions,
    InvalidateQueues, LogRanges, UsedBeforeRecovery, WriteMarkers,
};
use crate::transactions::{JoinTransaction, MarkerError, Transactions};

impl Drivers {
    /// Registers the handlers for the requests that nodes send each other about queues,
    /// transactions, groups, and claims (the offsets that readers still need). This node's own
    /// requests take the same way.
    pub fn serve(self: &Arc<Drivers>) {
        self.serve_queues();
        self.serve_transactions();

        let link = self.replicas.node.link();
        link.serve(
            self,
            async |drivers: Arc<Drivers>, request: FindClaims, _| {
                let mut report = ClaimsReport::new(drivers.replicas.node.image(), request);
                let reporting = env::blocking(move || {
                    drivers.report_claims(&mut report);
                    report
                });
                match reporting.await {
                    Ok(report) => report.into_response().await,
                    // An empty response covers no coordinator shard, so the leader deletes nothing.
                    Err(_) => NodeClaims::default(),
                }
            },
        );
        link.serve(
            &self.groups,
            async |groups: Arc<Groups>, request: UsedBeforeRecovery, _| {
                groups
                    .used_before_recovery_locally(
                        &request.group,
                        request.topic,
                        request.recovery_epoch,
                    )
                    .await
            },
        );
    }

    /// Registers the handlers for other nodes' requests about queues (share partitions), and about
    /// the offsets and message counts of partitions.
    fn serve_queues(&self) {
        let link = self.replicas.node.link();
        link.serve(&self.replicas, |replicas, request: CountMessages, _| {
            replicas.handle_count_messages(request)
        });
        link.serve(
            &self.queues,
            async |queues: Arc<Queues>, request: InvalidateQueues, _| {
                queues.invalidate_queues(&request);
            },
        );
        link.serve(&self.queues, |queues, request: CountQueues, _| {
            queues.count_leader_queues(request)
        });
        link.serve(
            &self.queues,
            async |queues: Arc<Queues>, request: CountStoredBacklogs, _| {
                queues.stored_backlogs(request.topic, &request.log_ranges)
            },
        );
        link.serve(
            &self.queues,
            async |queues: Arc<Queues>, request: AccessQueueState, _| {
                queues
                    .call_local_coordinator(&request.group, request.operation, &request.queues)
                    .await
            },
        );
        link.serve(
            &self.queues,
            async |queues: Arc<Queues>, LogRanges(partitions), _| {
                partitions
                    .iter()
                    .map(|partition| queues.leader_log_range(partition))
                    .collect()
            },
        );
    }

    /// Registers the handlers for other nodes' requests about transactions: finding open ones,
    /// adding partitions, and writing markers.
    fn serve_transactions(&self) {
        let link = self.replicas.node.link();
        let driver = &self.transactions;
        link.serve(
            driver,
            async |driver: Arc<Transactions>, request: FindOpenTransactions, _| {
                driver
                    .find_open_transactions(request.producer, &request.partitions)
                    .await
            },
        );
        link.serve(
            driver,
            async |driver: Arc<Transactions>, request: FindTransactionPartitions, _| {
                driver
                    .list_coordinated_partitions(&request.shards, &request.producers)
                    .await
            },
        );
        link.serve(
            driver,
            async |driver: Arc<Transactions>, request: JoinTransaction, _| {
                driver.handle_join_request(request).await
            },
        );
        link.serve(
            driver,
            async |driver: Arc<Transactions>, request: WriteMarkers, _| {
                let outcomes = driver
                    .write_markers(&request.marker, &request.partitions)
                    .await;
                // A marker that is outdated (fenced) need not be sent again either.
                let needs_no_retry = |outcome: &Result<(), MarkerError>| match outcome {
                    Ok(()) => true,
                    Err(error) => error.is_outdated(),
                };
                outcomes.iter().map(needs_no_retry).collect()
            },
        );
    }
}

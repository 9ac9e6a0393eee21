//! The coordinator of transactions, with the partitions that get their markers.

use broker::append::TransactionVerification;
use records::{BatchBuilder, Codec, Offset};
use walser_drivers::transactions::{
    EndRequest, InitRequest, Producer, TRANSACTION_STATE_TOPIC, TransactionReply,
    TransactionRequest, TransactionalProducer, VerificationError,
};

use crate::{Site, eventually};

const ID: &str = "billing";

/// The version in which a leader adds its partition to the transaction, and the one in which the
/// client does.
const ADDED_BY_LEADER: i8 = 2;
const ADDED_BY_CLIENT: i8 = 1;

impl Site {
    async fn new_producer(&self) -> Producer {
        // The topic exists already after a restart.
        drop(
            self.broker
                .replicas()
                .auto_create(TRANSACTION_STATE_TOPIC)
                .await,
        );
        let request = TransactionRequest::Init(InitRequest {
            transactional_id: ID.to_owned(),
            timeout_ms: 600_000,
            current_producer: None,
            unused_producer_id: None,
        });
        eventually("the producer has an id", async || {
            match self
                .broker
                .drivers()
                .transactions
                .handle_client_request(request.clone())
                .await
            {
                TransactionReply::Init(producer) => producer.ok(),
                other => panic!("{other:?}"),
            }
        })
        .await
    }

    async fn join(
        &self,
        producer: Producer,
        version: i8,
    ) -> Result<TransactionVerification, VerificationError> {
        let participant = TransactionalProducer {
            transactional_id: ID.to_owned(),
            producer,
            version,
        };
        let transactions = &self.broker.drivers().transactions;
        transactions
            .join_transaction(&participant, &[self.jobs()])
            .await
            .remove(0)
    }

    /// Begins a transaction with one record.
    async fn begin(&self) -> Producer {
        let producer = self.new_producer().await;
        let admission = self.join(producer, ADDED_BY_LEADER).await.expect("added");
        let batch = BatchBuilder::new(Codec::None).producer(producer.id, producer.epoch, 0);
        self.write(batch.transactional(), admission)
            .await
            .expect("taken");
        producer
    }

    async fn until_stable(&self, end: i64) {
        let is_stable = async || {
            let stable = self
                .broker
                .replicas()
                .last_stable_offset(&self.jobs())
                .await;
            (stable.ok()? == Offset(end)).then_some(())
        };
        eventually("the marker is written", is_stable).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_takes_no_record_of_a_transaction_that_it_is_not_in() {
    let site = Site::new().await;
    let first = site.new_producer().await;
    assert_eq!(
        site.join(first, ADDED_BY_CLIENT).await.err(),
        Some(VerificationError::Missing)
    );

    site.new_producer().await;
    assert_eq!(
        site.join(first, ADDED_BY_LEADER).await.err(),
        Some(VerificationError::Fenced)
    );
    site.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_gets_its_marker_although_the_power_fails_after_the_answer() {
    let site = Site::new().await;
    let producer = site.begin().await;
    assert_eq!(
        site.jobs().last_stable_offset(),
        Offset(0),
        "readers wait for the outcome"
    );
    let end = TransactionRequest::End(EndRequest {
        transactional_id: ID.to_owned(),
        producer,
        commit: true,
        version: ADDED_BY_LEADER,
        checked_transaction: Default::default(),
        starts: Default::default(),
        unused_producer_id: None,
    });
    let reply = site
        .broker
        .drivers()
        .transactions
        .handle_client_request(end)
        .await;
    assert!(matches!(reply, TransactionReply::End(Ok(_))), "{reply:?}");

    let site = site.cut_power().await;
    site.until_stable(2).await;
    site.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_producer_ends_what_a_crash_has_left_open() {
    let site = Site::new().await;
    site.begin().await;

    let site = site.cut_power().await;
    site.new_producer().await;
    site.until_stable(2).await;
    site.broker.stop().await;
}

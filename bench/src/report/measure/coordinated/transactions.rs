//! Producers that commit one transaction after the other, in transaction version 2.

use anyhow::Result;
use records::{BatchBuilder, Codec, ProducerEpoch, ProducerId, Timestamp};
use wire::Str;
use wire::messages::end_txn::EndTxnRequest;
use wire::messages::init_producer_id::InitProducerIdRequest;
use wire::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};

use super::{
    Metrics, TRANSACTION_KEY_TYPE, TimeSpent, connect_to_coordinator, retry_transient,
    run_in_parallel,
};
use crate::brokers::BrokerProcess;
use crate::client::Client;
use crate::machine::now;
use crate::scenarios::TOPIC;

const PRODUCERS: u32 = 16;

/// The first versions of transaction version 2.
const PRODUCE: i16 = 12;
const END_TXN: i16 = 5;
const INIT_PRODUCER_ID: i16 = 5;

/// Measures the transactions per second of several producers, and the broker's CPU time for each. A
/// transaction writes one record to each of `partitions` partitions.
pub(super) fn run(
    broker: &BrokerProcess,
    name: &str,
    partitions: u32,
    seconds: f64,
) -> Result<Metrics> {
    let partitions = i32::try_from(partitions)?;
    let start = |index| Producer::start(broker, &format!("{name}-{index}"));
    let mut producers = (0..PRODUCERS).map(start).collect::<Result<Vec<_>>>()?;
    let (counts, time_spent) = TimeSpent::measure(broker, || {
        run_in_parallel(&mut producers, |producer| {
            let started_at = now();
            let mut count = 0_u32;
            while started_at.elapsed().as_secs_f64() < seconds {
                producer.write(partitions)?;
                producer.commit()?;
                count += 1;
            }
            Ok(count)
        })
    })?;
    Ok(time_spent.rates(counts.iter().sum()))
}

struct Producer {
    client: Client,
    transactional_id: Str,
    id: i64,
    epoch: i16,
}

impl Producer {
    /// Connects to the transaction coordinator, and gets a producer id and epoch for the
    /// transactional id `name`.
    fn start(broker: &BrokerProcess, name: &str) -> Result<Producer> {
        let mut client = connect_to_coordinator(broker, TRANSACTION_KEY_TYPE, name)?;
        let request = InitProducerIdRequest {
            transactional_id: Some(name.into()),
            transaction_timeout_ms: 60_000,
            ..Default::default()
        };
        let (id, epoch) = retry_transient("init producer id", || {
            let response = client.call(INIT_PRODUCER_ID, &request)?;
            Ok((
                response.error_code,
                (response.producer_id, response.producer_epoch),
            ))
        })?;
        Ok(Producer {
            client,
            transactional_id: name.into(),
            id,
            epoch,
        })
    }

    /// Writes one transactional record to each partition. In transaction version 2, that also adds
    /// the partitions to the transaction.
    fn write(&mut self, partitions: i32) -> Result<()> {
        // Each transaction has an epoch of its own, so sequences start at 0.
        let mut batch = BatchBuilder::new(Codec::None)
            .producer(ProducerId(self.id), ProducerEpoch(self.epoch), 0)
            .transactional();
        let time = Timestamp(jiff::Timestamp::now().as_millisecond());
        let batch = batch.push(time, None, Some(&[b'a'; 1000]), &[]).build()?;
        let part = |index| PartitionProduceData {
            index,
            records: Some(batch.clone()),
        };
        let request = ProduceRequest {
            transactional_id: Some(self.transactional_id.clone()),
            acks: -1,
            timeout_ms: 30_000,
            topic_data: vec![TopicProduceData {
                name: TOPIC.into(),
                partition_data: (0..partitions).map(part).collect(),
                ..Default::default()
            }],
        };

        retry_transient("produce", || {
            let response = self.client.call(PRODUCE, &request)?;
            let parts = response
                .responses
                .iter()
                .flat_map(|topic| &topic.partition_responses);
            Ok((
                parts
                    .map(|part| part.error_code)
                    .find(|code| *code != 0)
                    .unwrap_or(0),
                (),
            ))
        })
    }

    /// Commits the transaction, and takes the bumped producer epoch from the response.
    fn commit(&mut self) -> Result<()> {
        let request = EndTxnRequest {
            transactional_id: self.transactional_id.clone(),
            producer_id: self.id,
            producer_epoch: self.epoch,
            committed: true,
        };
        (self.id, self.epoch) = retry_transient("commit", || {
            let response = self.client.call(END_TXN, &request)?;
            Ok((
                response.error_code,
                (response.producer_id, response.producer_epoch),
            ))
        })?;
        Ok(())
    }
}

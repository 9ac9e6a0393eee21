//! Producers that commit one transaction after the other, in transaction version 2.

use anyhow::Result;
use records::{BatchBuilder, Codec, ProducerEpoch, ProducerId, Timestamp};
use wire::Str;
use wire::messages::end_txn::EndTxnRequest;
use wire::messages::init_producer_id::InitProducerIdRequest;
use wire::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};

use super::{Figures, TRANSACTION, Took, at_once, coordinator, patiently};
use crate::client::Client;
use crate::machine::now;
use crate::peers::Peer;
use crate::scenarios::TOPIC;

const PRODUCERS: u32 = 16;

/// The first versions of transaction version 2.
const PRODUCE: i16 = 12;
const END_TXN: i16 = 5;
const INIT_PRODUCER_ID: i16 = 5;

pub(super) fn run(peer: &Peer, name: &str, partitions: u32, seconds: f64) -> Result<Figures> {
    let partitions = i32::try_from(partitions)?;
    let start = |number| Producer::start(peer, &format!("{name}-{number}"));
    let mut producers = (0..PRODUCERS).map(start).collect::<Result<Vec<_>>>()?;
    let (counts, took) = Took::of(peer, || {
        at_once(&mut producers, |producer| {
            let began = now();
            let mut count = 0_u32;
            while began.elapsed().as_secs_f64() < seconds {
                producer.write(partitions)?;
                producer.commit()?;
                count += 1;
            }
            Ok(count)
        })
    })?;
    Ok(took.rates(counts.iter().sum()))
}

struct Producer {
    client: Client,
    name: Str,
    id: i64,
    epoch: i16,
}

impl Producer {
    fn start(peer: &Peer, name: &str) -> Result<Producer> {
        let mut client = coordinator(peer, TRANSACTION, name)?;
        let request = InitProducerIdRequest {
            transactional_id: Some(name.into()),
            transaction_timeout_ms: 60_000,
            ..Default::default()
        };
        let (id, epoch) = patiently("init producer id", || {
            let answer = client.ask(INIT_PRODUCER_ID, &request)?;
            Ok((answer.error_code, (answer.producer_id, answer.producer_epoch)))
        })?;
        Ok(Producer { client, name: name.into(), id, epoch })
    }

    fn write(&mut self, partitions: i32) -> Result<()> {
        // Each transaction has an epoch of its own, so sequences start at 0.
        let mut batch = BatchBuilder::new(Codec::None)
            .producer(ProducerId(self.id), ProducerEpoch(self.epoch), 0)
            .transactional();
        let time = Timestamp(jiff::Timestamp::now().as_millisecond());
        let batch = batch.push(time, None, Some(&[b'a'; 1000]), &[]).build()?;
        let part = |index| PartitionProduceData { index, records: Some(batch.clone()) };
        let request = ProduceRequest {
            transactional_id: Some(self.name.clone()),
            acks: -1,
            timeout_ms: 30_000,
            topic_data: vec![TopicProduceData {
                name: TOPIC.into(),
                partition_data: (0..partitions).map(part).collect(),
                ..Default::default()
            }],
        };

        patiently("produce", || {
            let answer = self.client.ask(PRODUCE, &request)?;
            let parts = answer.responses.iter().flat_map(|topic| &topic.partition_responses);
            Ok((parts.map(|part| part.error_code).find(|code| *code != 0).unwrap_or(0), ()))
        })
    }

    fn commit(&mut self) -> Result<()> {
        let request = EndTxnRequest {
            transactional_id: self.name.clone(),
            producer_id: self.id,
            producer_epoch: self.epoch,
            committed: true,
        };
        (self.id, self.epoch) = patiently("commit", || {
            let answer = self.client.ask(END_TXN, &request)?;
            Ok((answer.error_code, (answer.producer_id, answer.producer_epoch)))
        })?;
        Ok(())
    }
}

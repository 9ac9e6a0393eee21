//! Producers with a transactional id. One that has a group has a consumer too.

use std::sync::Mutex;

use lines::{Answer, Call, Failure};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{FutureProducer, Producer};
use serde_json::{Value, json};

use crate::{CALL, failed, read, write};

struct Transactional {
    producer: FutureProducer,
    consumer: Option<BaseConsumer>,
}

impl Transactional {
    fn consume(&self, count: usize) -> Answer {
        let no_group = || Failure::new("BAD_CALL", "the producer has no group");
        let consumer = self.consumer.as_ref().ok_or_else(no_group)?;
        let records = read::records(consumer, count)?;
        let next = consumer.position().map_err(failed)?;
        let membership = consumer.group_metadata().ok_or_else(no_group)?;
        self.producer.send_offsets_to_transaction(&next, &membership, CALL).map_err(failed)?;
        Ok(records)
    }
}

/// The producers by number; a closed one is `None`.
#[derive(Default)]
pub struct Producers(Mutex<Vec<Option<Transactional>>>);

impl Producers {
    /// Opens one, which fences the last one with its transactional id.
    pub fn open(&self, call: &Call) -> Answer {
        let producer: FutureProducer = write::producer_config()
            .set("transactional.id", call.text("name")?)
            .create()
            .map_err(failed)?;
        producer.init_transactions(CALL).map_err(failed)?;
        let consumer = call.value("group").as_str().map(|_| read::subscribed(call)).transpose()?;
        let mut open = self.0.lock().expect("no holder panics");
        open.push(Some(Transactional { producer, consumer }));
        Ok(json!(open.len() - 1))
    }

    /// Answers a call to an open producer.
    pub fn step(&self, op: &str, call: &Call) -> Answer {
        let number = call.count("producer")?;
        let mut open = self.0.lock().expect("no holder panics");
        let Some(Some(one)) = open.get(number) else {
            return Err(Failure::new("NO_SUCH_PRODUCER", ""));
        };
        let producer = &one.producer;
        match op {
            "txn_begin" => producer.begin_transaction().map_err(failed)?,
            "txn_send" => {
                return write::send(producer, call.text("topic")?, Some(0), &call.records()?);
            }
            "txn_consume" => return one.consume(call.count("count")?),
            "txn_end" if call.value("commit") == true => {
                producer.commit_transaction(CALL).map_err(failed)?
            }
            "txn_end" => producer.abort_transaction(CALL).map_err(failed)?,
            "txn_close" => open[number] = None,
            _ => return Err(Failure::new("NO_SUCH_CALL", op)),
        }
        Ok(Value::Null)
    }
}

//! Passes the question of another node to the driver that can answer it.

use std::sync::Arc;

use serde::Serialize;

use crate::asking::{DriverQuestion, Epoch, OpenTransaction, TopicPartition};
use crate::drivers::Drivers;
use crate::positions::ends_of_led_epochs;
use crate::queues::Census;

/// The answer to a [`DriverQuestion`]. Only its content is serialized, without the name of the variant.
#[derive(Debug, Serialize)]
#[serde(untagged)]
enum Answer {
    Nothing,
    Whether(bool),
    Counts(Vec<(TopicPartition, Census)>),
    Waiting(Vec<(Arc<str>, i32, i64)>),
    Ends(Vec<(Epoch, i64)>),
    Transactions(Vec<(i64, TopicPartition)>),
    Open(Vec<Option<OpenTransaction>>),
}

impl Drivers {
    /// Answers another node.
    pub async fn answer(&self, question: DriverQuestion) -> Result<impl Serialize + use<>, String> {
        Ok(match question {
            DriverQuestion::ForgetQueues(outdated) => {
                self.queues.forget_queues(&outdated);
                Answer::Nothing
            }
            DriverQuestion::CountQueues(asked) => {
                Answer::Counts(self.queues.clone().count_led_queues(asked).await)
            }
            DriverQuestion::CountWaiting(topic, extents) => {
                Answer::Waiting(self.queues.stored_waiting(topic, &extents))
            }
            DriverQuestion::EndsOfEpochs(epochs) => {
                Answer::Ends(ends_of_led_epochs(&self.replicas, epochs).await)
            }
            DriverQuestion::UsedBefore(group, topic, recovery) => Answer::Whether(
                Box::pin(self.groups.used_before_here(&group, topic, recovery)).await?,
            ),
            DriverQuestion::Transaction(producer, places) => Answer::Open(
                self.transactions.open_in_led(records::ProducerId(producer), &places).await?,
            ),
            DriverQuestion::OpenTransactions { shards, producers } => Answer::Transactions(
                Box::pin(self.transactions.open_here(&shards, &producers)).await?,
            ),
        })
    }
}

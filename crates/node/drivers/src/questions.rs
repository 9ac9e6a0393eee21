//! What the drivers of one node ask those of another, and how a node answers.

use serde::{Deserialize, Serialize};

use crate::drivers::Drivers;
use crate::queues::{Census, Place, QueueQuestion};

/// A question, with the type of its answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DriverQuestion {
    /// About queues.
    #[serde(untagged)]
    Queues(QueueQuestion),
}

/// An answer. Only its content travels.
#[derive(Debug, Serialize)]
#[serde(untagged)]
enum Answer {
    Nothing,
    Counts(Vec<(Place, Census)>),
}

impl Drivers {
    /// Answers another node.
    pub async fn answer(&self, question: DriverQuestion) -> Result<impl Serialize + use<>, String> {
        Ok(match question {
            DriverQuestion::Queues(QueueQuestion::ForgetQueues(outdated)) => {
                self.queues.forget_queues(&outdated);
                Answer::Nothing
            }
            DriverQuestion::Queues(QueueQuestion::CountQueues(asked)) => {
                Answer::Counts(self.queues.clone().count_led_queues(asked).await)
            }
        })
    }
}

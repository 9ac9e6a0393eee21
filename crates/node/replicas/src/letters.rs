//! Finds or creates dead-letter topics, and appends the dead letters that the node itself writes.

use std::sync::Arc;

use bytes::Bytes;
use metadata::ConfigResource;

use crate::append::{Acks, acknowledged, append};
use crate::node::Node;
use crate::replicas::Replicas;
use crate::topic_table::{Topic, TopicRef};
use crate::topics::CreateTopic;

/// The setting with which a topic accepts dead letters.
const ENABLE: &str = "errors.deadletterqueue.group.enable";

/// `max.message.bytes` of a dead-letter topic that is created because it is required: twice the largest message that a front end with
/// leases accepts.
const LETTER_BYTES_MAX: usize = 8 << 20;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Fails with the reason if the topic `name` takes no dead letters. A missing topic passes, because
/// it can still be created.
pub fn check_dead_letter_topic(node: &Node, name: &str) -> Result<(), String> {
    let config = node.config();
    let prefix = &config.dead_letter_topic_prefix;
    if !name.starts_with(prefix.as_str()) {
        return Err(format!("the name of the dead-letter topic {name} has to begin with {prefix}"));
    }

    let image = node.image();
    let Some(topic) = image.topic(name) else { return Ok(()) };
    let overrides = image.config(&ConfigResource::Topic(name.to_owned()));
    let is_set = |key| overrides.and_then(|all| all.get(key)).is_some_and(|value| value == "true");

    // The user who declared such a queue may lack the permission to read the dead letters.
    let queue = image.topology().queue_of(topic.id);
    if queue.is_some_and(|queue| queue.declared.owner.is_some() || is_set(config::AMQP_ONLY)) {
        return Err(format!(
            "the topic {name} belongs to an AMQP queue alone; choose another name"
        ));
    }
    if !is_set(ENABLE) {
        return Err(format!("set {ENABLE}=true on the topic {name}"));
    }
    Ok(())
}

/// Appends a batch of dead letters at the leader of its partition.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct AppendLetters {
    topic: metadata::TopicId,
    partition: i32,
    batch: Bytes,
}
link::request!(AppendLetters, "letters.append", Write, Data => Result<(), String>);

impl Replicas {
    /// Returns the topic `name` if it accepts dead letters. Creates a missing topic if it `is_required`, or if the settings allow that.
    #[env::boxed]
    pub async fn dead_letter_topic(
        &self,
        name: &str,
        is_required: bool,
    ) -> Result<Arc<Topic>, Failure> {
        let config = self.node.config();
        check_dead_letter_topic(&self.node, name)?;

        if (is_required || config.dead_letter_auto_create)
            && self.node.image().topic(name).is_none()
        {
            let size =
                is_required.then(|| ("max.message.bytes".to_owned(), LETTER_BYTES_MAX.to_string()));
            let configs =
                size.into_iter().chain([(ENABLE.to_owned(), "true".to_owned())]).collect();
            let topic = CreateTopic { name: name.to_owned(), configs, ..CreateTopic::default() };
            self.create_topics(vec![topic], &crate::node::Intent::Apply).await.pop().transpose()?;
        }

        match self.topic(TopicRef::Name(name)) {
            Ok(topic) if topic.config().dead_letter_enabled && !topic.internal => Ok(topic),
            Ok(_) => Err(format!("set {ENABLE}=true on the topic {name}").into()),
            Err(_) => Err(format!("create the topic {name} with {ENABLE}=true").into()),
        }
    }

    /// Appends a batch on whichever broker leads the partition, and waits for all in-sync replicas.
    #[env::boxed]
    pub async fn append_anywhere(
        &self,
        topic: &Topic,
        number: i32,
        batch: Bytes,
    ) -> Result<(), Failure> {
        let leader =
            self.node.image().topic_by_id(topic.id).and_then(|it| it.partition(number)?.leader);
        let leader = leader.ok_or("the partition of the dead-letter topic has no leader")?;
        let request = AppendLetters { topic: topic.id, partition: number, batch };
        let timeout = self.node.config().share_write_timeout;
        Ok(self.node.link().call(leader, &request, timeout).await??)
    }

    /// Appends dead letters to a partition that this node leads, and waits for all in-sync replicas.
    pub(crate) async fn append_letters(
        self: Arc<Self>,
        request: AppendLetters,
    ) -> Result<(), String> {
        let appending = async {
            let partition =
                self.topic(TopicRef::Id(request.topic))?.partition(request.partition)?;
            let appended = append(&partition, &request.batch, Acks::All, None)?;
            Ok::<_, Failure>(
                acknowledged(&partition, appended.acknowledged_at, appended.epoch).await?,
            )
        };
        appending.await.map_err(|failure| failure.to_string())
    }
}

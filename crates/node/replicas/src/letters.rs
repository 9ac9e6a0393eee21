//! Finds or creates dead-letter topics, and appends the dead letters that the node itself writes.

use std::sync::Arc;

use bytes::Bytes;
use metadata::ConfigResource;
use records::{Offset, Record};

use crate::append::acknowledged;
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

/// How many offsets before the end a writer searches for the dead letters that an earlier leader of their queue has written.
const SEARCHED_OFFSETS: i64 = 100_000;

/// Which dead letters of a partition may already have been written.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub enum EarlierLetters {
    /// Those from this offset on.
    Since(i64),
    /// Any of the recent ones, because another node has tried before.
    Recent,
}

/// Asks for the end of a partition of a dead-letter topic.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct FindLettersEnd {
    topic: metadata::TopicId,
    partition: i32,
}

link::request!(FindLettersEnd, "letters.end", Read, Data => Result<i64, String>);

/// Appends those dead letters of a batch that its partition lacks.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct AppendLetters {
    topic: metadata::TopicId,
    partition: i32,
    batch: Bytes,
    earlier: EarlierLetters,
}

link::request!(AppendLetters, "letters.append", IdempotentWrite, Data => Result<(), String>);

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

    /// The offset from which a partition of a dead-letter topic can have the letters that are written after this call.
    #[env::boxed]
    pub async fn letters_end(&self, topic: &Topic, partition: i32) -> Result<i64, Failure> {
        let request = FindLettersEnd { topic: topic.id, partition };
        let timeout = self.node.config().share_write_timeout;
        Ok(self.node.link().call(self.leader_of(topic, partition)?, &request, timeout).await??)
    }

    /// Writes the dead letters of a batch that the partition lacks, at its leader, and waits for all in-sync replicas.
    #[env::boxed]
    pub async fn write_letters(
        &self,
        topic: &Topic,
        partition: i32,
        batch: Bytes,
        earlier: EarlierLetters,
    ) -> Result<(), Failure> {
        let request = AppendLetters { topic: topic.id, partition, batch, earlier };
        let timeout = self.node.config().share_write_timeout;
        Ok(self.node.link().call(self.leader_of(topic, partition)?, &request, timeout).await??)
    }

    fn leader_of(&self, topic: &Topic, partition: i32) -> Result<metadata::NodeId, Failure> {
        let image = self.node.image();
        let leader = image.topic_by_id(topic.id).and_then(|it| it.partition(partition)?.leader);
        Ok(leader.ok_or("the partition of the dead-letter topic has no leader")?)
    }

    /// Answers [`FindLettersEnd`]. Records above the high watermark may be replaced, so later letters can get their offsets.
    pub(crate) fn find_letters_end(&self, request: &FindLettersEnd) -> Result<i64, String> {
        let topic = self.topic(TopicRef::Id(request.topic));
        let partition = topic.and_then(|topic| topic.partition(request.partition));
        partition.map(|partition| partition.high_watermark().0).map_err(|error| error.to_string())
    }

    /// Answers [`AppendLetters`].
    pub(crate) async fn append_letters(
        self: Arc<Self>,
        request: AppendLetters,
    ) -> Result<(), String> {
        let appending = async {
            let partition =
                self.topic(TopicRef::Id(request.topic))?.partition(request.partition)?;
            let from = match request.earlier {
                EarlierLetters::Since(offset) => Offset(offset),
                EarlierLetters::Recent => partition.high_watermark() - SEARCHED_OFFSETS,
            };

            let epoch = partition.leader_epoch();
            let appending = self.append_missing(partition.clone(), request.batch, from, identity);
            let end = appending.await?;
            Ok::<_, Failure>(acknowledged(&partition, end, epoch).await?)
        };
        appending.await.map_err(|failure| failure.to_string())
    }
}

/// What two dead letters for the same record and group have in common. The cause is left out, because a new leader has to guess it.
fn identity(letter: &Record<'_>) -> Vec<u8> {
    const NAMES: [&[u8]; 6] = [
        b"__dlq.errors.group",
        b"__dlq.errors.topic",
        b"__dlq.errors.topic.id",
        b"__dlq.errors.partition",
        b"__dlq.errors.offset",
        records::id::FIRST_ID.as_bytes(),
    ];
    let headers = letter.headers.filter(|(name, _)| NAMES.contains(name));
    Vec::from_iter(headers.map(|(_, value)| value.unwrap_or_default())).join(&0)
}

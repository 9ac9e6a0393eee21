//! The program for async-nats. apps.py describes its arguments and the scenarios.

use std::time::Duration;

use async_nats::ConnectOptions;
use async_nats::jetstream::consumer::{PullConsumer, pull, push};
use async_nats::jetstream::context::PublishErrorKind;
use async_nats::jetstream::kv::{self, CreateErrorKind, Operation, UpdateErrorKind};
use async_nats::jetstream::message::PublishMessage;
use async_nats::jetstream::stream::{self, DirectGetErrorKind, RawMessageErrorKind, Stream};
use async_nats::jetstream::{AckKind, Context, ContextBuilder, Message, object_store};
use futures_util::{StreamExt, TryStreamExt};
use tokio::io::AsyncReadExt;

type Result<T = ()> = std::result::Result<T, async_nats::Error>;

const PATIENCE: Duration = Duration::from_secs(40);

/// The stream's sequence of each delivery.
fn sequences(messages: &[Message]) -> Result<Vec<u64>> {
    messages
        .iter()
        .map(|it| Ok(it.info()?.stream_sequence))
        .collect()
}

async fn fetch(consumer: &PullConsumer, count: usize) -> Result<Vec<Message>> {
    let batch = consumer
        .batch()
        .max_messages(count)
        .expires(PATIENCE)
        .messages()
        .await?;
    batch.try_collect().await
}

struct Scene {
    /// The stream or bucket, and the first token of its subjects.
    name: String,
    replicas: usize,
    js: Context,
}

impl Scene {
    fn subject(&self, token: &str) -> String {
        format!("{}.{token}", self.name)
    }

    fn config(&self) -> stream::Config {
        stream::Config {
            name: self.name.clone(),
            subjects: vec![self.subject(">")],
            num_replicas: self.replicas,
            allow_direct: true,
            ..Default::default()
        }
    }

    /// Publishes a message for each letter, which is its body and the last token of its subject.
    async fn fill(&self, letters: &str) -> Result {
        for letter in letters.chars().map(String::from) {
            self.js
                .publish(self.subject(&letter), letter.into())
                .await?
                .await?;
        }
        Ok(())
    }

    async fn stream_with(&self, letters: &str) -> Result<Stream> {
        let stream = self.js.create_stream(self.config()).await?;
        self.fill(letters).await?;
        Ok(stream)
    }

    async fn durable(&self, stream: &Stream) -> Result<PullConsumer> {
        let config = pull::Config {
            durable_name: Some("worker".into()),
            ..Default::default()
        };
        Ok(stream.create_consumer(config).await?)
    }

    async fn streams(&self) -> Result {
        let stream = self.stream_with("aabbc").await?;
        let config = stream::Config {
            max_messages: 4,
            ..self.config()
        };
        assert_eq!(self.js.update_stream(config).await?.config.max_messages, 4);
        let state = stream.get_info().await?.state;
        assert_eq!(
            (state.messages, state.first_sequence, state.last_sequence),
            (4, 2, 5)
        );

        let listed: Vec<_> = self.js.streams().try_collect().await?;
        assert!(listed.iter().any(|it| it.config.name == self.name));
        assert_eq!(
            self.js.stream_by_subject(self.subject("a")).await?,
            self.name
        );
        assert!(self.js.query_account().await?.streams >= 1);

        assert_eq!(stream.purge().filter(self.subject("b")).await?.purged, 2);
        assert_eq!(stream.purge().await?.purged, 2);

        assert!(self.js.delete_stream(&self.name).await?.success);
        let names: Vec<_> = self.js.stream_names().try_collect().await?;
        assert!(!names.contains(&self.name));
        Ok(())
    }

    async fn publish(&self) -> Result {
        self.stream_with("").await?;
        let send = async |message: PublishMessage| {
            self.js
                .send_publish(self.subject("a"), message)
                .await?
                .await
        };
        let message = PublishMessage::build;

        for is_duplicate in [false, true] {
            let ack = send(message().message_id("first")).await?;
            assert_eq!((ack.sequence, ack.duplicate), (1, is_duplicate));
        }

        let expecting = message()
            .expected_stream(&self.name)
            .expected_last_message_id("first")
            .expected_last_sequence(1)
            .expected_last_subject_sequence(1);
        assert_eq!(send(expecting).await?.sequence, 2);

        for (stale, kind) in [
            (
                message().expected_last_sequence(1),
                PublishErrorKind::WrongLastSequence,
            ),
            (
                message().expected_last_subject_sequence(1),
                PublishErrorKind::WrongLastSequence,
            ),
            (
                message().expected_last_message_id("other"),
                PublishErrorKind::WrongLastMessageId,
            ),
        ] {
            assert_eq!(send(stale).await.map_err(|it| it.kind()).err(), Some(kind));
        }
        Ok(())
    }

    async fn pull(&self) -> Result {
        let stream = self.stream_with("abc").await?;
        let consumer = self.durable(&stream).await?;
        let messages = fetch(&consumer, 3).await?;
        assert_eq!(sequences(&messages)?, [1, 2, 3]);
        messages[0].ack().await?;
        messages[1].ack_with(AckKind::Nak(None)).await?;
        messages[2].double_ack().await?;

        let again = fetch(&consumer, 1).await?;
        assert_eq!(sequences(&again)?, [2]);
        assert_eq!(again[0].info()?.delivered, 2);
        again[0].double_ack().await?;
        assert!(consumer.fetch().messages().await?.next().await.is_none());
        let info = consumer.get_info().await?;
        assert_eq!(
            (info.ack_floor.stream_sequence, info.num_ack_pending),
            (3, 0)
        );

        let names: Vec<_> = stream.consumer_names().try_collect().await?;
        assert_eq!(names, ["worker"]);
        assert!(stream.delete_consumer("worker").await?.success);
        Ok(())
    }

    async fn consume(&self) -> Result {
        let stream = self.stream_with(&"a".repeat(25)).await?;
        let consumer = self.durable(&stream).await?;
        let mut messages = consumer
            .stream()
            .max_messages_per_batch(10)
            .messages()
            .await?;
        for sequence in 1..=30 {
            if sequence > 25 {
                self.fill("b").await?;
            }
            let message = messages
                .try_next()
                .await?
                .ok_or("the messages have ended")?;
            assert_eq!(message.info()?.stream_sequence, sequence);
            message.double_ack().await?;
        }
        Ok(())
    }

    async fn ordered(&self) -> Result {
        let stream = self.stream_with("aba").await?;
        let config = pull::OrderedConfig {
            filter_subject: self.subject("a"),
            ..Default::default()
        };
        let messages = stream.create_consumer(config).await?.messages().await?;
        self.fill("ba").await?;
        let messages: Vec<_> = messages.take(3).try_collect().await?;
        assert_eq!(sequences(&messages)?, [1, 3, 5]);
        Ok(())
    }

    async fn push(&self) -> Result {
        let stream = self.stream_with("ab").await?;
        let config = push::Config {
            durable_name: Some("worker".into()),
            deliver_subject: self.js.client().new_inbox(),
            ..Default::default()
        };
        let consumer = stream.create_consumer(config).await?;
        let messages = consumer.messages().await?;
        self.fill("c").await?;
        let messages: Vec<_> = messages.take(3).try_collect().await?;
        assert_eq!(sequences(&messages)?, [1, 2, 3]);

        for message in messages {
            message.double_ack().await?;
        }
        assert_eq!(consumer.get_info().await?.num_ack_pending, 0);
        Ok(())
    }

    async fn get(&self) -> Result {
        let stream = self.stream_with("aba").await?;
        assert_eq!(stream.get_raw_message(2).await?.payload, "b");
        assert_eq!(
            stream
                .get_last_raw_message_by_subject(&self.subject("a"))
                .await?
                .sequence,
            3
        );

        assert_eq!(
            stream.direct_get(2).await?.subject.as_str(),
            self.subject("b")
        );
        assert_eq!(
            stream
                .direct_get_last_for_subject(self.subject("a"))
                .await?
                .sequence,
            3
        );
        let next = stream
            .direct_get_next_for_subject(self.subject("a"), Some(2))
            .await?;
        assert_eq!(next.sequence, 3);
        let missing = stream.direct_get(4).await.map_err(|it| it.kind());
        assert_eq!(missing.err(), Some(DirectGetErrorKind::NotFound));
        Ok(())
    }

    async fn erase(&self) -> Result {
        let stream = self.stream_with("abc").await?;
        assert!(stream.delete_message(2).await?);
        let missing = stream.get_raw_message(2).await.map_err(|it| it.kind());
        assert_eq!(missing.err(), Some(RawMessageErrorKind::NoMessageFound));
        Ok(())
    }

    async fn key_value(&self) -> Result {
        let config = kv::Config {
            bucket: self.name.clone(),
            history: 5,
            num_replicas: self.replicas,
            ..Default::default()
        };
        let store = self.js.create_key_value(config).await?;
        let watch = store.watch_all().await?;
        let history = async |key: &str| -> Result<Vec<Operation>> {
            Ok(store
                .history(key)
                .await?
                .map_ok(|it| it.operation)
                .try_collect()
                .await?)
        };

        assert_eq!(store.put("mode", "slow".into()).await?, 1);
        assert_eq!(store.update("mode", "fast".into(), 1).await?, 2);
        let stale = store
            .update("mode", "off".into(), 1)
            .await
            .map_err(|it| it.kind());
        assert_eq!(stale, Err(UpdateErrorKind::WrongLastRevision));
        assert_eq!(store.get("mode").await?, Some("fast".into()));

        assert_eq!(store.create("color", "red".into()).await?, 3);
        let taken = store
            .create("color", "blue".into())
            .await
            .map_err(|it| it.kind());
        assert_eq!(taken, Err(CreateErrorKind::AlreadyExists));

        store.delete("mode").await?;
        assert_eq!(store.get("mode").await?, None);
        assert_eq!(
            history("mode").await?,
            [Operation::Put, Operation::Put, Operation::Delete]
        );
        let keys: Vec<_> = store.keys().await?.try_collect().await?;
        assert_eq!(keys, ["color"]);
        let revisions: Vec<_> = watch.take(4).map_ok(|it| it.revision).try_collect().await?;
        assert_eq!(revisions, [1, 2, 3, 4]);

        store.purge("mode").await?;
        assert_eq!(history("mode").await?, [Operation::Purge]);
        assert_eq!(store.create("mode", "new".into()).await?, 6);
        assert!(self.js.delete_key_value(&self.name).await?.success);
        Ok(())
    }

    async fn objects(&self) -> Result {
        let config = object_store::Config {
            bucket: self.name.clone(),
            num_replicas: self.replicas,
            ..Default::default()
        };
        let store = self.js.create_object_store(config).await?;
        let names = async || -> Result<Vec<String>> {
            Ok(store
                .list()
                .await?
                .map_ok(|it| it.name)
                .try_collect()
                .await?)
        };

        let large: Vec<u8> = (0..=250).cycle().take(5_000_000).collect();
        assert_eq!(
            store.put("large", &mut large.as_slice()).await?.size,
            large.len()
        );
        store.put("note", &mut b"hello".as_slice()).await?;
        let mut found = Vec::new();
        store.get("large").await?.read_to_end(&mut found).await?;
        assert!(found == large, "the object has changed");
        assert_eq!(names().await?, ["large", "note"]);

        store.delete("large").await?;
        assert_eq!(names().await?, ["note"]);
        self.js.delete_object_store(&self.name).await?;
        Ok(())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, scenario, name, urls @ ..] = &arguments[..] else {
        return Err("expected a scenario, a name and the URL of each node".into());
    };
    let options = ConnectOptions::new().request_timeout(Some(PATIENCE));
    let client = options.connect(urls).await?;
    let js = ContextBuilder::new().timeout(PATIENCE).build(client);

    let scene = Scene {
        name: name.clone(),
        replicas: urls.len(),
        js,
    };
    match scenario.as_str() {
        "streams" => scene.streams().await,
        "publish" => scene.publish().await,
        "pull" => scene.pull().await,
        "consume" => scene.consume().await,
        "ordered" => scene.ordered().await,
        "push" => scene.push().await,
        "get" => scene.get().await,
        "erase" => scene.erase().await,
        "key_value" => scene.key_value().await,
        "objects" => scene.objects().await,
        other => Err(format!("unknown scenario {other}").into()),
    }
}

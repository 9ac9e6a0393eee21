//! Makes a backup in passes. Their order lets a restored cluster repeat messages, and never skip one.
//!
//! 1. The records. This takes longest, so it comes before the positions, which would be old otherwise.
//! 2. The readers' positions. From here on the nodes refuse trims, so that a message which moves on stays in its first place too.
//! 3. The actors, and then the notices, which hold what those readers have done. Then compacted topics with "offsets" in their
//!    name, because Kafka Connect keeps its positions in one.
//! 4. The transactions. One that has committed a position is then known to be committed.
//! 5. The records that have come since. A reader's position and all that it has written lie before their ends. Compacted topics
//!    come first.
//! 6. The schemas, and then the metadata, which the records may need.
//!
//! If a log has deleted records before they were copied, their effects are newer than some copies. So are those of a
//! deleted topic, unless it is a temporary queue. Steps 3 to 6 then run again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use archive::Folder;
use bucket::{Bucket, BucketError};
use client::Cluster;
use futures_util::{StreamExt, TryStreamExt};
use metadata::internal::{ACTORS_TOPIC, NOTIFY_TOPIC, SCHEMAS_TOPIC, TRANSACTION_STATE_TOPIC};
use metadata::{ConfigResource, Image, TopicId, TopicImage};
use uuid::Uuid;

use crate::copy::Copy;
use crate::error::{BackupError, malformed};
use crate::index::{Backup, Saved};
use crate::secrets;
use crate::source::{HOLD_EVERY, Source};

/// Partitions that are copied at the same time.
const PARTITIONS_AT_ONCE: usize = 4;
/// How often steps 3 to 6 may run. Trims wait meanwhile.
const ROUNDS_MAX: usize = 12;
/// Kafka's default of `delete.retention.ms`.
const TOMBSTONES_MS: i64 = 86_400_000;

/// How to make a backup.
#[derive(Clone, Copy)]
pub struct Options<'a> {
    /// Encrypts the metadata.
    pub password: Option<&'a str>,
    /// Whether to upload all records, also those of earlier backups.
    pub is_full: bool,
    /// Counts the bytes that are uploaded.
    pub new_bytes: &'a AtomicU64,
}

impl std::fmt::Debug for Options<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Options")
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    Records,
    Positions,
    Actors,
    Notices,
    Connectors,
    Transactions,
    Schemas,
}

type Copies = BTreeMap<(Uuid, i32), Saved>;

struct Run<'a> {
    source: &'a Source,
    began_ms: i64,
    bucket: &'a Bucket,
    identity: Uuid,
    new_bytes: &'a AtomicU64,
    earlier: Copies,
    copies: Copies,
}

/// Makes a backup, which shares its objects with the last one of this cluster.
pub async fn create(
    cluster: &Cluster,
    bucket: &Bucket,
    options: Options<'_>,
) -> Result<Backup, BackupError> {
    let (env, source) = (cluster.env(), Source::new(cluster));
    let (began_ms, image) = (env.clock.wall_ms(), source.image().await?);
    secrets::check(&image.to_records(), options.password)?;
    let identity =
        image.identity().ok_or_else(|| malformed("a backup needs this release on all nodes"))?.id;
    let earlier =
        if options.is_full { Copies::new() } else { last_copies(bucket, identity).await? };
    let mut run = Run {
        source: &source,
        began_ms,
        bucket,
        identity,
        new_bytes: options.new_bytes,
        earlier,
        copies: Copies::new(),
    };
    run.pass(Content::Connectors).await?;
    run.pass(Content::Records).await?;
    source.hold_trims(true).await;
    let holding = async {
        loop {
            env::clock::sleep(HOLD_EVERY).await;
            source.hold_trims(true).await;
        }
    };
    let outcome = tokio::select! {
        outcome = run.catch_up() => outcome,
        never = holding => never,
    };
    source.hold_trims(false).await;
    let image = outcome?;
    if image.identity().map(|it| it.id) != Some(identity) {
        return Err(malformed("the cluster was recovered meanwhile; make the backup again"));
    }
    let all = image
        .topics()
        .flat_map(|topic| (0..).zip(&topic.partitions).map(move |(number, _)| (topic, number)));
    let partitions = all.map(|(topic, number)| {
        run.copies.remove(&(topic.id.0, number)).unwrap_or_else(|| empty(topic, number))
    });
    let mut backup = Backup {
        id: String::new(),
        cluster_id: image.cluster_id().to_owned(),
        identity,
        began_ms,
        new_bytes: options.new_bytes.load(Ordering::Relaxed),
        partitions: partitions.collect(),
        encryption: None,
        metadata: String::new(),
    };
    backup.set_metadata(env, &image.to_records(), options.password)?;
    backup.store(bucket, env.clock.wall_ms()).await?;
    Ok(backup)
}

/// The partitions in the newest readable backup of a cluster.
async fn last_copies(bucket: &Bucket, identity: Uuid) -> Result<Copies, BackupError> {
    for id in Backup::ids(bucket).await?.iter().rev() {
        match Backup::read(bucket, id).await {
            Ok(backup) if backup.identity == identity => {
                return Ok(backup
                    .partitions
                    .into_iter()
                    .map(|it| ((it.topic_id, it.partition), it))
                    .collect());
            }
            Err(error @ BackupError::Bucket(BucketError::Failed(_))) => return Err(error),
            _ => {}
        }
    }
    Ok(Copies::new())
}

impl Run<'_> {
    /// Steps 2 to 6.
    async fn catch_up(&mut self) -> Result<Arc<Image>, BackupError> {
        self.pass(Content::Positions).await?;
        let (mut image, mut watched) = (self.source.image().await?, BTreeSet::new());
        for _ in 0..ROUNDS_MAX {
            // A message in a later topic is in one of these too. A queue that is not meant to outlast a restart may go at any time.
            let lasts = |id: &TopicId| {
                let queue = image.topology().queue_of(*id).map(|it| &it.declared);
                queue.is_none_or(|it| it.owner.is_none() && (it.is_durable || !it.is_auto_delete))
            };
            watched.extend(image.topics().map(|it| it.id).filter(lasts));
            self.pass(Content::Actors).await?;
            self.pass(Content::Notices).await?;
            let mut was_overtaken = self.pass(Content::Connectors).await?;
            self.pass(Content::Transactions).await?;
            was_overtaken |= self.pass(Content::Records).await?;
            let before = watched.len();
            self.pass(Content::Schemas).await?;
            image = self.source.image().await?;
            watched.retain(|id| image.topic_by_id(*id).is_some());
            if !was_overtaken && watched.len() == before {
                return Ok(image);
            }
        }
        Err(malformed(
            "topics or records keep being deleted before they are copied; try again, or raise the shortest retention",
        ))
    }

    /// Copies the topics with this content. Returns whether a log has deleted records before they were copied.
    async fn pass(&mut self, content: Content) -> Result<bool, BackupError> {
        let (image, mut copying) = (self.source.image().await?, [Vec::new(), Vec::new()]);
        for topic in image.topics().filter(|it| content_of(&image, it) == content) {
            let is_compacted = is_compacted(&image, topic);
            let kept_ms =
                setting(&image, topic, "delete.retention.ms", "log.cleaner.delete.retention.ms")
                    .and_then(|it| it.parse().ok());
            // Tombstones and markers that came after the first pass may be gone by now.
            let is_stale = is_compacted
                && self.source.cluster.env().clock.wall_ms() - self.began_ms
                    >= kept_ms.unwrap_or(TOMBSTONES_MS);
            for (number, _) in (0..).zip(&topic.partitions) {
                let (key, name) =
                    ((topic.id.0, number), format!("{}/{}/{number}", self.identity, topic.id.0));
                let own = self.copies.remove(&key);
                let (is_new, is_first) = (own.is_none(), own.is_none() || is_stale);
                let mut saved = own
                    .or_else(|| self.earlier.remove(&key))
                    .unwrap_or_else(|| empty(topic, number));
                saved.is_compacted |= is_compacted;
                let (source, bucket, new_bytes) = (self.source, self.bucket, self.new_bytes);
                copying[usize::from(!is_compacted)].push(async move {
                    let copied = Copy::new(source, Folder::new(bucket, &name), saved, new_bytes)
                        .run(is_first)
                        .await;
                    let mut copied = copied.map_err(|error| error.of(&topic.name, number))?;
                    if let Some(it) = &mut copied {
                        it.saved.is_compacted = is_compacted;
                        // A topic that has come since the first pass may have lost records already.
                        it.was_overtaken |= is_new && it.saved.start > 0;
                    }
                    Ok::<_, BackupError>(copied)
                });
            }
        }
        let mut copied = Vec::new();
        for group in copying {
            let all = futures_util::stream::iter(group).buffer_unordered(PARTITIONS_AT_ONCE);
            copied.extend(all.try_collect::<Vec<_>>().await?);
        }
        let was_overtaken = copied.iter().flatten().any(|it| it.was_overtaken);
        self.copies.extend(
            copied
                .into_iter()
                .flatten()
                .map(|it| ((it.saved.topic_id, it.saved.partition), it.saved)),
        );
        Ok(was_overtaken)
    }
}

fn is_compacted(image: &Image, topic: &TopicImage) -> bool {
    setting(image, topic, "cleanup.policy", "log.cleanup.policy")
        .is_some_and(|it| it.contains("compact"))
}

fn content_of(image: &Image, topic: &TopicImage) -> Content {
    match &*topic.name {
        name if !topic.internal
            && name.to_ascii_lowercase().contains("offsets")
            && !name.ends_with("-changelog")
            && is_compacted(image, topic) =>
        {
            Content::Connectors
        }
        _ if !topic.internal => Content::Records,
        TRANSACTION_STATE_TOPIC => Content::Transactions,
        SCHEMAS_TOPIC => Content::Schemas,
        ACTORS_TOPIC => Content::Actors,
        NOTIFY_TOPIC => Content::Notices,
        _ => Content::Positions,
    }
}

/// A topic's own value, or else the one that all nodes share.
fn setting<'a>(image: &'a Image, topic: &TopicImage, own: &str, shared: &str) -> Option<&'a str> {
    let own =
        image.config(&ConfigResource::Topic(topic.name.to_string())).and_then(|it| it.get(own));
    own.map(String::as_str).or_else(|| image.shared_setting(shared))
}

fn empty(topic: &TopicImage, partition: i32) -> Saved {
    Saved { topic: topic.name.to_string(), topic_id: topic.id.0, partition, ..Saved::default() }
}

//! Reads a partition whose objects or manifest are lost.

use archive::{Manifest, ObjectBuilder};
use broker::config::BucketConfig;
use env::sim::Sim;
use records::Codec;

use super::*;

/// Stores a partition with an object for each text, and a batch for each letter: `r` is a record,
/// and `t` one of a transaction. `c` commits that, and `a` aborts it. The timestamps are the
/// offsets.
pub(crate) async fn store(objects: &[&str]) -> (Bucket, SavedPartition) {
    let bucket = Bucket::open(
        &Sim::new(1).env(),
        &BucketConfig::from_url("file:///backups"),
    )
    .unwrap();
    let folder = RemotePartition::new(&bucket, "cluster/topic/0");
    let mut manifest = Manifest::default();
    let mut end = Offset::ZERO;
    for letters in objects {
        let mut draft = ObjectBuilder::starting_at(end);
        for letter in letters.chars() {
            draft
                .add(&records::Batch::parse(&batch(letter, end)).unwrap())
                .unwrap();
            end = end.next();
        }
        let (entry, content) = draft.finish(&[], LeaderEpoch::ZERO, 0);
        folder.put_object(&entry, content).await.unwrap();
        manifest.objects.push(entry);
    }

    let bytes = manifest.objects.iter().map(|it| it.bytes).sum();
    let manifest = folder.put_manifest(&mut manifest, 0).await.ok();
    (
        bucket,
        SavedPartition {
            end: end.0,
            bytes,
            manifest,
            ..SavedPartition::default()
        },
    )
}

fn batch(letter: char, offset: Offset) -> Vec<u8> {
    let time = Timestamp(offset.0);
    let plain = BatchBuilder::new(Codec::None).base_offset(offset);
    let mut batch = match letter {
        'r' => plain,
        't' => plain
            .producer(ProducerId(7), ProducerEpoch(0), 0)
            .transactional(),
        _ => {
            let mut markers = TxnMarkerBuilder {
                bytes: Vec::new(),
                next_offset: offset,
                leader_epoch: LeaderEpoch::ZERO,
                timestamp: time,
            };
            let result = if letter == 'c' {
                TransactionResult::Commit
            } else {
                TransactionResult::Abort
            };
            markers
                .push(ProducerId(7), ProducerEpoch(0), result)
                .unwrap();
            return markers.bytes;
        }
    };
    batch.push(time, None, None, &[]).build().unwrap().into()
}

/// The letters from an offset on, with a space for each offset before or between them.
async fn read(
    bucket: &Bucket,
    saved: &SavedPartition,
    from: i64,
    on_loss: OnLostObject,
) -> Result<String, BackupError> {
    let progress = Progress::default();
    let mut reader =
        PartitionReader::open(bucket, saved, from..saved.end, on_loss, &progress).await?;
    let mut text = String::new();
    while let Some(all) = reader.next_batches().await? {
        for batch in batches(&all).flatten() {
            let record = batch
                .records(batch.record_section())
                .next()
                .unwrap()
                .unwrap();
            let letter = match EndTxnMarker::parse(&record) {
                Ok(marker) if marker.committed => 'c',
                Ok(_) => 'a',
                Err(_) if batch.header.attributes.is_transactional() => 't',
                Err(_) => 'r',
            };
            text = format!(
                "{text:width$}{letter}",
                width = usize::try_from(batch.header.base_offset.0).unwrap()
            );
        }
    }
    Ok(text)
}

#[tokio::test]
async fn a_lost_abort_does_not_become_a_commit() {
    let (bucket, saved) = store(&["rt", "tar", "tc"]).await;
    let lost = saved
        .object_prefix(&bucket)
        .object_key(&list_objects(&bucket, &saved).await.unwrap()[1]);
    bucket.delete(&[lost]).await.unwrap();

    assert!(
        read(&bucket, &saved, 0, OnLostObject::Fail)
            .await
            .unwrap_err()
            .is_lost_object()
    );
    assert_eq!(
        read(&bucket, &saved, 0, OnLostObject::Skip).await.unwrap(),
        "rta  tc"
    );
    assert_eq!(
        read(&bucket, &saved, 2, OnLostObject::Skip).await.unwrap(),
        "  a  tc"
    );
    assert_eq!(
        read(&bucket, &saved, 6, OnLostObject::Fail).await.unwrap(),
        "      c"
    );
}

#[tokio::test]
async fn the_names_replace_a_lost_manifest_only_if_they_have_its_size() {
    let (bucket, saved) = store(&["rr", "tc"]).await;
    bucket.delete(saved.manifest.as_slice()).await.unwrap();
    assert_eq!(
        read(&bucket, &saved, 0, OnLostObject::Fail).await.unwrap(),
        "rrtc"
    );

    let other = SavedPartition {
        bytes: saved.bytes + 1,
        ..saved
    };
    assert!(
        read(&bucket, &other, 0, OnLostObject::Fail)
            .await
            .unwrap_err()
            .is_lost_object()
    );
}

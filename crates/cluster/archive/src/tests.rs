//! Objects, manifests and the cache, over a directory on a simulated disk. A page has three entries
//! here.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bucket::{Bucket, BucketError};
use config::{BucketConfig, BucketCredentials};
use env::sim::Sim;
use records::{Batch, BatchBuilder, Codec, LeaderEpoch, Offset, Timestamp};

use super::*;

const FOLDER: &str = "cluster/topic-0/0";

/// An object with two records in each batch. A record's timestamp is 1,000 and its offset.
fn object(offsets: std::ops::Range<i64>) -> (ManifestEntry, bytes::Bytes) {
    object_of(LeaderEpoch(2), offsets)
}

fn object_of(epoch: LeaderEpoch, offsets: std::ops::Range<i64>) -> (ManifestEntry, bytes::Bytes) {
    let mut draft = ObjectBuilder::starting_at(Offset(offsets.start));
    for base in offsets.step_by(2) {
        let mut builder = BatchBuilder::new(Codec::None).base_offset(Offset(base));
        for offset in base..base + 2 {
            builder.push(Timestamp(1_000 + offset), None, Some(&[7; 5_000]), &[]);
        }
        draft
            .add(&Batch::parse(&builder.build().unwrap()).unwrap())
            .unwrap();
    }
    draft.finish(&[], epoch, 5)
}

struct Bench {
    sim: Sim,
    bucket: Bucket,
    folder: RemotePartition,
    manifest: Manifest,
    name: Arc<str>,
}

impl Bench {
    /// Eight objects with ten offsets each.
    async fn new() -> Bench {
        let sim = Sim::new(1);
        let url = "file:///bucket".to_owned();
        let login = BucketCredentials::Environment;
        let config = BucketConfig {
            url,
            credentials: login,
            ..BucketConfig::from_url("")
        };
        let bucket = Bucket::open(&sim.env(), &config).unwrap();
        let folder = RemotePartition::new(&bucket, FOLDER);
        let mut manifest = Manifest::default();
        bucket
            .put(&cluster_marker_key(FOLDER), bytes::Bytes::new())
            .await
            .unwrap();

        for first in (0..80).step_by(10) {
            let (entry, content) = object(first..first + 10);
            folder.put_object(&entry, content).await.unwrap();
            manifest.objects.push(entry);
        }

        let name = folder.put_manifest(&mut manifest, 1).await.unwrap().into();
        Bench {
            sim,
            bucket,
            folder,
            manifest,
            name,
        }
    }

    fn cache(&self, bytes_max: u64) -> RemoteLogCache {
        RemoteLogCache::new(&self.sim.env(), self.bucket.clone(), bytes_max)
    }

    async fn read(
        &self,
        cache: &RemoteLogCache,
        offset: i64,
    ) -> Result<Arc<RemoteObject>, BucketError> {
        loop {
            match cache.get_or_download(&self.name, Offset(offset)..Offset(80)) {
                Ok(object) => return Ok(object),
                Err(CacheMiss::Pending(download)) => download.wait().await,
                Err(CacheMiss::Failed(error)) => return Err(error),
            }
        }
    }
}

#[test]
fn the_form_of_an_object_stays() {
    let (entry, content) = object(4..6);
    assert_eq!(
        (&*entry.name, &content[content.len() - 16..][..12]),
        (
            "00000000000000000006-4-10095-3ed-2-35fdee93.batches",
            &b"\0\0\0\0\0\0\0\0WLB1"[..]
        )
    );
    assert_eq!(ManifestEntry::from_name(&entry.name, 5), Some((entry, 2)));
}

#[test]
fn a_read_takes_whole_batches_within_its_limits() {
    let (entry, content) = object(10..30);
    let object = RemoteObject::open(&entry.name, &entry, &content).unwrap();
    let check = |from, end, bytes_max, at_least_one, expected| {
        let slice = object.read(Offset(from)..Offset(end), bytes_max, at_least_one);
        assert_eq!(
            (
                slice.start_offset.0,
                slice.next_offset.0,
                slice.len() / 10_000
            ),
            expected,
            "{from}..{end} in {bytes_max}"
        );
    };

    check(10, 99, usize::MAX, false, (10, 30, 10));
    check(21, 25, usize::MAX, false, (20, 24, 2));
    check(21, 99, 25_000, false, (20, 24, 2));
    check(29, 99, 1, true, (28, 30, 1));
    check(29, 99, 1, false, (29, 29, 0));
}

/// Also with a right checksum, which a hostile store could give.
#[test]
fn damage_is_refused_and_never_panics() {
    let (entry, content) = object(0..4);
    let random = Sim::new(3).env().random;
    let below = |bound: usize| usize::try_from(random.next_u64()).unwrap() % bound;
    for _ in 0..2_000 {
        let mut damaged = content.to_vec();
        let at = [below(70), content.len() - 1 - below(20)][below(2)];
        damaged[at] ^= 1 << below(8);
        assert!(
            RemoteObject::open(&entry.name, &entry, &damaged.clone().into()).is_err(),
            "byte {at}"
        );

        damaged.truncate([damaged.len() - 8, below(damaged.len())][below(2)]);
        let (sealed, crc) = seal::append_trailer(damaged, seal::BATCHES_KIND);
        if let Ok(object) = RemoteObject::open(&format!("a-{crc}.batches"), &entry, &sealed) {
            let _ = (
                object.read(Offset(1)..Offset::MAX, 1, true),
                object.offset_for_timestamp(Offset(0), Timestamp(1_001)),
            );
        }
    }
}

#[tokio::test]
async fn pages_answer_like_one_list() {
    let Bench {
        folder, manifest, ..
    } = Bench::new().await;
    assert_eq!((manifest.pages.len(), manifest.objects.len()), (2, 2));
    for from in 0..=80 {
        let found = folder.find_entry(&manifest, from, i64::MIN).await.unwrap();
        assert_eq!(
            found.map(|it| it.first),
            (from < 80).then_some(from / 10 * 10)
        );
        assert_eq!(
            folder.size_from(&manifest, from).await.unwrap(),
            (8 - from.unsigned_abs() / 10) * manifest.objects[0].bytes
        );
    }
    assert_eq!(
        folder
            .find_entry(&manifest, 0, 1_045)
            .await
            .unwrap()
            .unwrap()
            .first,
        40
    );
}

#[tokio::test]
async fn a_listing_rebuilds_the_manifest_with_the_newest_leader_s_objects() {
    let Bench { folder, bucket, .. } = Bench::new().await;
    for (epoch, offsets) in [(1, 20..24), (1, 26..54), (3, 64..66)] {
        let (other, content) = object_of(LeaderEpoch(epoch), offsets);
        folder.put_object(&other, content).await.unwrap();
    }
    bucket
        .delete(&[folder.object_key(&object(50..60).0)])
        .await
        .unwrap();
    let rebuilt = folder.rebuild(15..76, 5).await.unwrap();
    let expected = [
        (15, 20),
        (20, 30),
        (30, 40),
        (40, 50),
        (50, 54),
        (60, 64),
        (64, 66),
        (66, 70),
        (70, 76),
    ];
    assert_eq!(
        Vec::from_iter(rebuilt.objects.iter().map(|it| (it.first, it.end))),
        expected
    );
}

#[tokio::test]
async fn only_what_the_start_has_passed_is_deleted() {
    let bench = Bench::new().await;
    bench.folder.delete_below(49).await.unwrap();
    bench.folder.delete_before(1).await.unwrap();
    // Four objects, one page and the manifest.
    assert_eq!(bench.bucket.list(FOLDER, 99).await.unwrap().len(), 6);
    assert!(bench.read(&bench.cache(1 << 20), 49).await.is_ok());
}

#[tokio::test]
async fn a_reader_downloads_each_object_once_in_a_small_cache() {
    let bench = Bench::new().await;
    let size = bench.manifest.objects[0].bytes;
    let read = || bench.bucket.traffic().bytes_read.load(Ordering::Relaxed);
    let cache = bench.cache(3 * size);
    let before = read();

    for offset in (0..80).step_by(5) {
        let object = bench.read(&cache, offset).await.unwrap();
        assert!(object.offsets.contains(&Offset(offset)));
        if offset % 10 == 5 {
            cache.mark_read_to_end(&bench.name, object.offsets.end);
        }
    }

    assert_eq!((read() - before) / size, 8);
    let found = cache
        .offset_for_timestamp(&bench.name, Offset(13)..Offset(80), Timestamp(0))
        .await
        .unwrap();
    assert_eq!(found.unwrap().offset, Offset(13));
}

#[tokio::test]
async fn an_object_is_lost_only_in_the_right_bucket() {
    let bench = Bench::new().await;
    let name = bench.folder.object_key(&bench.manifest.objects[0]);
    bench
        .bucket
        .delete(std::slice::from_ref(&name))
        .await
        .unwrap();
    assert_eq!(
        bench.read(&bench.cache(1 << 20), 65).await.unwrap_err(),
        BucketError::Missing(name)
    );
    bench
        .bucket
        .delete(&[cluster_marker_key(FOLDER)])
        .await
        .unwrap();
    assert!(matches!(
        bench.read(&bench.cache(1 << 20), 65).await,
        Err(BucketError::Failed(_))
    ));
}

#[tokio::test]
async fn a_missing_manifest_is_no_loss_of_records() {
    let bench = Bench::new().await;
    bench.folder.delete_before(2).await.unwrap();
    let cache = bench.cache(1 << 20);
    let mut losses = Vec::new();
    let searched = cache
        .offset_for_timestamp(&bench.name, Offset(0)..Offset(80), Timestamp(0))
        .await;
    assert!(matches!(searched, Err(BucketError::Failed(_))));

    cache.retain_read_failures(|_, it| {
        losses.push(it.missing);
        true
    });
    assert_eq!(losses, [MissingPart::Manifest]);
}

#[tokio::test]
async fn a_search_by_time_stops_at_a_hole() {
    let bench = Bench::new().await;
    let lost = [30..40, 70..80].map(|it| bench.folder.object_key(&object(it).0));
    bench.bucket.delete(&lost).await.unwrap();
    let mut rebuilt = bench.folder.rebuild(0..80, 5).await.unwrap();
    let name = bench
        .folder
        .put_manifest(&mut rebuilt, 2)
        .await
        .unwrap()
        .into();
    for (time, expected) in [
        (1_025, Some(25)),
        (1_035, None),
        (1_055, Some(55)),
        (1_075, None),
    ] {
        let cache = bench.cache(1 << 20);
        let found = cache
            .offset_for_timestamp(&name, Offset(0)..Offset(80), Timestamp(time))
            .await;
        assert_eq!(
            found.ok().map(|it| it.unwrap().offset.0),
            expected,
            "{time}"
        );
    }
}

#[tokio::test]
async fn a_lost_manifest_is_retraced_past_the_objects_of_a_clone() {
    let Bench {
        folder, manifest, ..
    } = Bench::new().await;
    for offsets in [44..60, 70..76, 76..80] {
        let (entry, content) = object_of(LeaderEpoch(3), offsets);
        folder.put_object(&entry, content).await.unwrap();
    }

    let own = folder.entries(&manifest, 0).await.unwrap();
    let bytes = own.iter().map(|it| it.bytes).sum();
    let retraced = folder.rebuild_exact(0..80, bytes, 5).await.unwrap();
    assert_eq!(retraced.map(|it| it.objects), Some(own));
}

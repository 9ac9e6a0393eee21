//! Filtered reads, and how many of them it takes to cross the records of others.

use std::time::Duration;

use broker::TransactionMarker;
use broker::append::{Acks, append, wait_for_acks};
use broker::filtered::FilteredRead;
use broker::key_filters::KeyFilters;
use broker::read::Isolation;
use records::{BatchBuilder, Codec, Offset, ProducerEpoch, ProducerId, Timestamp};

use crate::{Site, eventually};

/// A topic that stores MQTT messages has the levels of its keys indexed.
pub(crate) const INDEXED: (&str, &str) = ("mqtt.topic", "jobs");

/// What a reader has got up to the end of the log.
#[derive(Debug, Default)]
struct Found {
    offsets: Vec<i64>,
    /// A read scans at most 4 MiB, so this shows how much was scanned.
    read_count: usize,
}

impl Site {
    fn batch_of(&self, keys: &[&str], value_bytes: usize) -> BatchBuilder {
        let mut batch = BatchBuilder::new(Codec::None);
        let now = Timestamp(self.broker.env().clock.wall_ms());
        for key in keys {
            batch.push(now, Some(key.as_bytes()), Some(&vec![0; value_bytes]), &[]);
        }
        batch
    }

    /// Appends a batch with a record for each key, and returns its first offset.
    pub(crate) async fn write_keys(&self, keys: &[&str], value_bytes: usize) -> i64 {
        let bytes = self.batch_of(keys, value_bytes).build().expect("a batch");
        let appended = append(&self.jobs(), &bytes, Acks::All, None).expect("taken");
        wait_for_acks(&self.jobs(), appended.end_offset, appended.epoch)
            .await
            .expect("stored");
        appended.info.first_offset.0
    }

    /// Appends about this many megabytes that no filter of these tests selects.
    async fn write_others(&self, megabytes: usize) {
        for _ in 0..2 * megabytes {
            self.write_keys(&["device/0/other"; 10], 50_000).await;
        }
    }

    async fn await_index(&self) {
        self.write_keys(&["filler"], 70_000).await;
        let log = self.jobs().log().expect("an open log");
        let last_run = format!("{:020}.keys", log.log_end().0);
        eventually("the index has caught up", async || {
            let files = self.sim.env().disk.read_dir(log.dir()).ok()?;
            files
                .into_iter()
                .find(|file| file.name.ends_with(&last_run))
        })
        .await;
    }

    async fn read_matching(&self, filters: &[&str]) -> Found {
        let partition = self.jobs();
        // After a power cut, the partition's end is known only once its log is open.
        partition.log().expect("an open log");
        let mut found = Found::default();
        let mut from = Offset::ZERO;
        while from < partition.last_stable_offset() {
            let request = FilteredRead {
                filters: KeyFilters::new(filters.iter().copied()).expect("few filters"),
                offsets: from..Offset::MAX,
                isolation: Isolation::Committed,
                download_timeout: Duration::from_secs(60),
            };
            let replicas = self.broker.replicas();
            let window = replicas.read_filtered(&partition, request).await;
            let window = window.expect("readable");
            assert_eq!(window.offsets.start, from);

            let offsets = window.entries.iter().map(|entry| entry.offset.0);
            found.offsets.extend(offsets);
            found.read_count += 1;
            from = window.offsets.end;
        }
        found
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_index_skips_the_records_of_others_also_after_a_power_cut() {
    let mut site = Site::with_settings(&[INDEXED], &[]).await;
    let mut commands = Vec::new();
    for _ in 0..3 {
        site.write_others(4).await;
        let keys = ["device/17/command", "device/18/command", "device/17"];
        commands.push(site.write_keys(&keys, 10).await);
    }
    let at = |deltas: &[i64]| {
        let of_batch = |first: &i64| Vec::from_iter(deltas.iter().map(|delta| first + delta));
        Vec::from_iter(commands.iter().flat_map(of_batch))
    };
    let cases: [(&[&str], _); 5] = [
        (&["device/17/command"], at(&[0])),
        (&["device/17/#"], at(&[0, 2])),
        (&["+/17/command"], at(&[0])),
        (&["+/18/+", "device/17", "device/+/command"], at(&[0, 1, 2])),
        (&["device/19/#"], at(&[])),
    ];

    for _ in 0..2 {
        site.await_index().await;
        for (filters, expected) in &cases {
            let found = site.read_matching(filters).await;
            assert_eq!(
                (&found.offsets, found.read_count),
                (expected, 1),
                "{filters:?}"
            );
        }

        let scanned = site.read_matching(&["+/+"]).await;
        assert_eq!(scanned.offsets, at(&[2]));
        assert!(scanned.read_count >= 3, "{scanned:?}");

        // The index files are not synced.
        site = site.cut_power().await;
        assert_eq!(
            site.read_matching(&["device/17/#"]).await.offsets,
            at(&[0, 2])
        );
    }
    site.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_matches_come_once_and_in_order() {
    let site = Site::with_settings(&[INDEXED], &[]).await;
    let mut expected = Vec::new();
    // The large batches have more matches than a window takes, and than the index lists at once.
    for (round, count) in [3, 9_000, 1, 40, 1, 1, 700, 9_000, 2]
        .into_iter()
        .enumerate()
    {
        let keys = Vec::from_iter(["a/1", "b/2", "a/3"].into_iter().cycle().take(count));
        let first = site.write_keys(&keys, 1).await;
        let matches = (first..).zip(&keys).filter(|(_, key)| key.starts_with('a'));
        expected.extend(matches.map(|(offset, _)| offset));
        if round == 6 {
            site.await_index().await;
        }
    }
    assert!(site.read_matching(&["a/+"]).await.offsets == expected);
    site.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_of_open_and_aborted_transactions_stay_hidden() {
    let site = Site::with_settings(&[INDEXED], &[]).await;
    let partition = site.jobs();
    let mut visible = vec![site.write_keys(&["a/1"], 1).await];
    site.write_others(1).await;

    for (producer, committed) in [(1, false), (2, true)] {
        let producer_id = ProducerId(producer);
        let epoch = ProducerEpoch(0);
        let batch = site.batch_of(&["a/1"], 1).producer(producer_id, epoch, 0);
        let bytes = batch.transactional().build().expect("a batch");
        let admission = partition.required_verification(producer_id, epoch);
        let appended = append(
            &partition,
            &bytes,
            Acks::All,
            admission.expect("a producer"),
        );
        let offset = appended.expect("taken").info.first_offset.0;
        site.await_index().await;
        assert_eq!(site.read_matching(&["a/+"]).await.offsets, visible);

        let marker = TransactionMarker {
            producer_id,
            epoch,
            committed,
            coordinator_epoch: 0,
            version: 1,
        };
        partition.append_marker(&marker).expect("taken");
        site.await_index().await;
        visible.extend(committed.then_some(offset));
        assert_eq!(site.read_matching(&["a/+"]).await.offsets, visible);
    }
    site.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tiered_records_are_indexed_by_their_first_reader() {
    let site = Site::with_settings(
        &[
            INDEXED,
            ("remote.storage.url", "file:///bucket"),
            ("remote.log.manager.task.interval.ms", "20"),
            ("log.retention.check.interval.ms", "20"),
        ],
        &[
            ("remote.storage.enable", "true"),
            ("segment.bytes", "2000000"),
            ("local.retention.bytes", "1"),
        ],
    )
    .await;
    let mut expected = Vec::new();
    for _ in 0..3 {
        site.write_others(4).await;
        expected.push(site.write_keys(&["device/17/command"], 10).await);
    }
    let tiered_end = site.jobs().high_watermark();
    site.write_others(7).await;
    eventually("the records have left the disk", async || {
        (site.jobs().local_start() >= tiered_end).then_some(())
    })
    .await;
    site.await_index().await;

    assert_eq!(
        site.read_matching(&["+/17/command"]).await.offsets,
        expected
    );
    let again = site.read_matching(&["device/17/#"]).await;
    assert_eq!(again.offsets, expected);
    assert!(again.read_count <= 2, "{again:?}");
    site.broker.stop().await;
}

mod queues;

//! The sink on a simulated disk. The `parquet` crate reads the files back.

use std::cell::Cell;
use std::path::Path;

use bytes::Bytes;
use client::OffsetSpec;
use env::sim::{CrashLoss, Sim, SkippedSyncs};
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::record::RowAccessor;
use records::{BatchBuilder, Codec, Offset, Timestamp};
use registry::SchemaId;
use schemas::{Column, ColumnType, Schema};

use super::*;
use crate::options::{Compression, Format};
use crate::{RegistryError, columns};

pub(super) const TOPIC: Uuid = Uuid::from_u128(7);
pub(super) const PARQUET: Format = Format::Parquet(Compression::Snappy);
pub(super) const DIR: &str = "/lake/topic=t/partition=0";

/// Knows no schema, and counts the questions.
#[derive(Default)]
struct Empty {
    asked: Cell<usize>,
    is_down: bool,
}

impl SchemaSource for Empty {
    async fn schema(&self, _: SchemaId) -> Result<Option<Arc<Schema>>, RegistryError> {
        self.asked.set(self.asked.get() + 1);
        match self.is_down {
            true => Err(RegistryError {
                message: "down".to_owned(),
                is_retriable: true,
            }),
            false => Ok(None),
        }
    }

    async fn is_of_topic(&self, _: i32) -> bool {
        false
    }
}

pub(super) fn open(sim: &Sim, format: Format, topic: Uuid) -> Result<FileSink, ExportError> {
    let options = Options {
        topic: "t".to_owned(),
        output_root: "/lake".into(),
        format,
        from: OffsetSpec::Earliest,
        follows: false,
        file_bytes: 400,
        file_age: Duration::MAX,
        rate: None,
        is_raw: false,
        keeps_bytes: false,
        bucket: None,
        skips_missing: false,
    };

    let mut sink = FileSink::open(&sim.env(), &options)?;
    if sink.output_dir.is_new()? {
        sink.output_dir.initialize(&[Cursor::new(0, 0, topic)])?;
    }

    sink.add_partitions(1, topic)?;
    Ok(sink)
}

fn batch(base: i64, values: impl Iterator<Item = Vec<u8>>) -> Bytes {
    let mut batch = BatchBuilder::new(Codec::None).base_offset(Offset(base));
    for value in values {
        batch.push(
            Timestamp(5),
            None,
            Some(&value),
            &[("h", None), ("i", Some(b"x"))],
        );
    }
    batch.build().unwrap()
}

/// Exports offsets 0 to 29, and passes ten more without records.
async fn export(sim: &Sim, format: Format) -> Result<Progress, ExportError> {
    let mut sink = open(sim, format, TOPIC)?;
    let log = [0, 10, 20]
        .map(|base| batch(base, (0..10).map(|_| b"value".to_vec())))
        .concat();
    sink.write_batches(0, &log, &[], &Empty::default()).await?;
    sink.complete_due_files(Duration::ZERO).await?;
    sink.advance_cursor(0, 40, None);
    sink.finish().await
}

/// The offsets in all files. `None` if one is not whole.
fn offsets(sim: &Sim) -> Option<Vec<i64>> {
    let disk = sim.env().disk;
    let mut offsets = Vec::new();
    for entry in disk.read_dir(Path::new(DIR)).unwrap_or_default() {
        let bytes = disk
            .read(&Path::new(DIR).join(&entry.name), 1 << 20)
            .unwrap();
        if entry.name.ends_with(".parquet") {
            for row in SerializedFileReader::new(Bytes::from(bytes))
                .ok()?
                .get_row_iter(None)
                .ok()?
            {
                offsets.push(row.ok()?.get_long(0).ok()?);
            }
        } else if entry.name.ends_with(".ndjson") {
            for row in serde_json::Deserializer::from_slice(&bytes).into_iter::<serde_json::Value>()
            {
                offsets.push(row.ok()?["record_offset"].as_i64()?);
            }
        }
    }
    Some(offsets)
}

/// Kills a run at each of its changes, and cuts the power during the next. Returns whether all
/// records survive.
async fn survives_crashes(format: Format, lie: Option<SkippedSyncs>) -> bool {
    let whole = Sim::new(0);
    assert!(export(&whole, format).await.unwrap().files > 2);
    for nth in 1..=whole.disk.change_count() {
        for (seed, first) in [(nth, CrashLoss::Nothing), (nth + 7, CrashLoss::Random(nth))] {
            let sim = Sim::new(seed);
            lie.inspect(|it| sim.disk.skip_syncs(*it));
            for (stop, loss) in [(nth, first), (seed % 23 + 1, CrashLoss::Random(seed))] {
                sim.disk.stop_at(stop);
                let _ = export(&sim, format).await;
                sim.disk.crash(loss);
                if !offsets(&sim).is_some_and(|it| it.iter().copied().eq((0..).take(it.len()))) {
                    println!("change {nth}, then {stop}: {:?}", offsets(&sim));
                    return false;
                }
            }

            let done = export(&sim, format).await;
            sim.disk.crash(CrashLoss::Everything);
            if done.is_err() || offsets(&sim) != Some((0..30).collect()) {
                println!("change {nth}, {first:?}: {done:?}, {:?}", offsets(&sim));
                return false;
            }
            assert_eq!(
                open(&sim, format, TOPIC).unwrap().partitions[0]
                    .cursor
                    .next_offset,
                40
            );
        }
    }
    true
}

#[tokio::test]
async fn crashes_leave_no_gap_and_no_overlap() {
    for format in [PARQUET, Format::Ndjson] {
        assert!(survives_crashes(format, None).await, "{format:?}");
    }
}

#[tokio::test]
async fn the_crash_test_notices_a_missing_sync() {
    for lie in [SkippedSyncs::Directories, SkippedSyncs::Files(".tmp")] {
        assert!(!survives_crashes(PARQUET, Some(lie)).await, "{lie:?}");
    }
}

#[tokio::test]
async fn a_full_disk_stops_the_run_and_the_next_continues() {
    let sim = Sim::new(0);
    sim.disk.limit_space(2000);
    let error = export(&sim, PARQUET).await.unwrap_err().to_string();
    assert!(error.contains("make room"), "{error}");
    assert!(!sim.env().disk.exists(&Path::new(DIR).join(".open.tmp")));
    sim.disk.remove_space_limit();
    export(&sim, PARQUET).await.unwrap();
    assert_eq!(offsets(&sim), Some((0..30).collect()));
}

#[tokio::test]
async fn a_folder_belongs_to_one_run_one_format_and_one_topic() {
    let sim = Sim::new(0);
    export(&sim, PARQUET).await.unwrap();
    assert!(matches!(
        open(&sim, Format::Ndjson, TOPIC),
        Err(ExportError::FormatMismatch { .. })
    ));
    assert!(matches!(
        open(&sim, PARQUET, Uuid::max()),
        Err(ExportError::TopicIdMismatch(_))
    ));
    let running = open(&sim, PARQUET, TOPIC).unwrap();
    assert!(matches!(
        open(&sim, PARQUET, TOPIC),
        Err(ExportError::Locked(_))
    ));
    drop(running);
    sim.env()
        .disk
        .replace(&Path::new(DIR).join(format!("{:020}.parquet", 99)), b"x")
        .unwrap();
    assert!(matches!(
        open(&sim, PARQUET, TOPIC),
        Err(ExportError::ForeignFile { .. })
    ));
}

#[tokio::test]
async fn a_removed_last_file_is_exported_again_despite_a_bookmark() {
    let sim = Sim::new(0);
    export(&sim, PARQUET).await.unwrap();
    let disk = sim.env().disk;
    let mut entries = disk.read_dir(Path::new(DIR)).unwrap();
    assert!(entries.pop().unwrap().name.ends_with(".empty"));
    disk.remove_file(&Path::new(DIR).join(entries.pop().unwrap().name))
        .unwrap();
    export(&sim, PARQUET).await.unwrap();
    assert_eq!(offsets(&sim), Some((0..30).collect()));
}

#[tokio::test]
async fn without_the_files_beyond_a_cut_the_export_continues_at_or_before_it() {
    let dir = Path::new(DIR);
    for (format, cut) in [PARQUET, Format::Ndjson]
        .into_iter()
        .flat_map(|it| (0..40).map(move |cut| (it, cut)))
    {
        let sim = Sim::new(0);
        let disk = sim.env().disk;
        export(&sim, format).await.unwrap();
        let names = open(&sim, format, TOPIC)
            .unwrap()
            .record_truncation(0, cut)
            .unwrap();
        names
            .iter()
            .for_each(|it| disk.remove_file(&dir.join(it)).unwrap());

        let kept = i64::try_from(offsets(&sim).unwrap().len()).unwrap();
        assert!(
            kept <= cut && kept + 12 > cut.min(30),
            "{kept} records stay after a cut at {cut}"
        );
        // The user has moved the older files away.
        for entry in disk
            .read_dir(dir)
            .unwrap()
            .iter()
            .filter(|it| !it.name.starts_with('_'))
        {
            disk.remove_file(&dir.join(&entry.name)).unwrap();
        }

        let next = open(&sim, format, TOPIC).unwrap().partitions[0]
            .cursor
            .next_offset;
        assert_eq!(
            next,
            if cut > 30 { cut } else { kept },
            "{format:?}, cut at {cut}"
        );
    }
}

#[tokio::test]
async fn a_registry_that_is_down_holds_the_cursor() {
    let mut sink = open(&Sim::new(0), PARQUET, TOPIC).unwrap();
    let log = batch(
        0,
        [b"plain".to_vec(), SchemaId::Id(1).prepend_to(b"x")].into_iter(),
    );
    let down = Empty {
        is_down: true,
        ..Empty::default()
    };
    assert!(
        sink.write_batches(0, &log, &[], &down)
            .await
            .unwrap_err()
            .is_retriable()
    );
    assert_eq!(
        (sink.partitions[0].cursor.next_offset, sink.progress.records),
        (1, 1)
    );
}

#[tokio::test]
async fn binary_values_do_not_flood_the_registry() {
    let mut sink = open(&Sim::new(0), Format::Ndjson, TOPIC).unwrap();
    let registry = Empty::default();
    let ids = (0..300)
        .chain([299])
        .chain(100..200)
        .map(|it| SchemaId::Id(i32::MAX - it).prepend_to(b""));
    sink.write_batches(0, &batch(0, ids), &[], &registry)
        .await
        .unwrap();
    assert_eq!((registry.asked.get(), sink.progress.undecoded), (101, 401));
}

#[test]
fn columns_get_distinct_names_and_only_widen() {
    let column = |name: &str, kind| Column {
        name: name.to_owned(),
        kind,
    };
    let fields =
        ["ID", "id", "Key", "value_key", "partition"].map(|it| column(it, ColumnType::Int));
    let names: Vec<_> = columns::resolve_name_collisions(fields.into())
        .into_iter()
        .map(|it| it.name)
        .collect();
    assert_eq!(
        names,
        [
            "ID_2",
            "id",
            "value_Key",
            "value_value_key",
            "value_partition"
        ]
    );

    let mut union = columns::SchemaUnion::default();
    let kinds = [
        ColumnType::Int,
        ColumnType::Long,
        ColumnType::Int,
        ColumnType::Boolean,
        ColumnType::Long,
    ];
    let generations = kinds.map(|it| {
        union
            .merge_columns(vec![column("a", it)])
            .unwrap()
            .generation
    });
    assert_eq!(generations, [1, 2, 2, 3, 3]);
    assert_eq!(union.layout.columns, [column("a", ColumnType::Text)]);
}

#[tokio::test]
async fn a_file_that_has_landed_late_is_removed() {
    let sim = Sim::new(0);
    export(&sim, Format::Ndjson).await.unwrap();
    for next in [1, 25] {
        let name = format!("{:020}.{}.ndjson", 0, Cursor::new(next, 5, TOPIC));
        let late = sim
            .env()
            .disk
            .open(&Path::new(DIR).join(name), env::disk::OpenMode::CreateNew);
        late.unwrap()
            .write_all_at(&[std::io::IoSlice::new(b"{\"record_offset\":0}")], 0)
            .unwrap();
    }
    export(&sim, Format::Ndjson).await.unwrap();
    assert_eq!(offsets(&sim), Some((0..30).collect()));
}

//! `walser import` with directories it must reject and with gaps in the offsets. `cargo xtask
//! import` compares an import with a real Kafka.

use std::path::Path;

use records::{
    BatchBuilder, Codec, EndTxnMarker, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp,
};

use crate::support::{Refusal, Sandbox, disk, finished, walser};

fn import(from: &Path, data: &Path) -> Refusal {
    let mut command = walser();
    command
        .arg("import")
        .arg("--from")
        .arg(from)
        .arg("--data-dir")
        .arg(data);
    finished(command, "")
}

fn put(dir: &Path, name: &str, text: &str) {
    disk().create_dir_all(dir).unwrap();
    disk().replace(&dir.join(name), text.as_bytes()).unwrap();
}

#[test]
fn only_a_cleanly_closed_kafka_directory_is_imported() {
    let sandbox = Sandbox::new("import");
    let kafka = sandbox.path("kafka");
    let data = sandbox.path("data");
    let refused = |part: &str, code: i32| {
        let done = import(&kafka, &data);
        assert_eq!(done.code, code, "{done:?}");
        assert!(done.err.contains(part), "no '{part}' in {done:?}");
        assert!(!disk().exists(&data), "a data directory was created");
        let unfinished = sandbox.path("data.importing");
        assert!(
            !disk().exists(&unfinished),
            "files of the import were left behind"
        );
    };

    refused("it is not a directory of a Kafka broker", 5);
    let meta = "version=1\ncluster.id=abc\nnode.id=1\n";
    put(&kafka, "meta.properties", meta);
    refused("is in use, or the broker crashed", 1);
    put(&kafka, ".kafka_cleanshutdown", "{}");
    refused("none of the directories holds __cluster_metadata-0", 5);
    put(&kafka.join("__cluster_metadata-0"), "quorum-state", "");
    refused("holds no metadata log", 5);
    put(
        &kafka.join("__cluster_metadata-0"),
        "00000000000000000007.log",
        "",
    );
    refused("records between them are missing", 1);
    put(
        &kafka,
        "meta.properties",
        &format!("{meta}walser.version=1\n"),
    );
    refused("is already a data directory of walser", 2);
}

#[test]
fn import_overwrites_nothing() {
    let sandbox = Sandbox::new("import-over");
    let kafka = sandbox.path("kafka");
    let data = sandbox.path("data");
    put(&data.with_file_name("data.importing"), "something", "");
    let done = import(&kafka, &data);
    assert!(
        done.err.contains("an interrupted import; delete it"),
        "{done:?}"
    );
    put(&data, "something", "");
    let done = import(&kafka, &data);
    assert_eq!(done.code, 2, "{done:?}");
    assert!(done.err.contains("is not empty"), "{done:?}");
}

/// A record of the metadata log, as Kafka 4.3.1 writes it: frame version, type, version, fields.
fn metadata(kind: u8, version: u8, fields: &[&[u8]]) -> Vec<u8> {
    [&[1, kind, version][..], &fields.concat()].concat()
}

/// A batch whose first record has the offset `at`.
fn batch(at: i64, epoch: i32, values: &[&[u8]]) -> Vec<u8> {
    let mut batch = BatchBuilder::new(Codec::None)
        .base_offset(Offset(at))
        .leader_epoch(LeaderEpoch(epoch));
    for value in values {
        batch.push(
            Timestamp(1_700_000_000_000 + at),
            Some(b"key"),
            Some(value),
            &[],
        );
    }
    batch.build().unwrap().to_vec()
}

/// Writes the log directory of a Kafka broker after a clean shutdown. It has one topic with one
/// partition, whose segments are given by base offset and content.
fn kafka_directory(dir: &Path, topic: &str, epochs: &str, segments: &[(i64, Vec<u8>)]) {
    put(
        dir,
        "meta.properties",
        "version=1\ncluster.id=qWeRtYuIoPaSdFgHjKlZxC\nnode.id=1\n",
    );
    put(dir, ".kafka_cleanshutdown", "{}");
    let id = [7; 16];
    let name_len = [u8::try_from(topic.len()).unwrap() + 1];
    let one = [2, 0, 0, 0, 1];
    let leader = 1_i32.to_be_bytes();
    let epoch = 3_i32.to_be_bytes();
    let topic_record = metadata(2, 0, &[&name_len, topic.as_bytes(), &id, &[0]]);
    let fields: [&[u8]; 11] = [
        &[0; 4],
        &id,
        &one,
        &one,
        &[1],
        &[1],
        &leader,
        &epoch,
        &epoch,
        &[2],
        &[0; 17],
    ];
    let partition_record = metadata(3, 1, &fields);
    let log = batch(0, 1, &[&topic_record, &partition_record]);
    let write = |dir: &Path, base: i64, bytes: &[u8]| {
        disk().create_dir_all(dir).unwrap();
        disk()
            .replace(&dir.join(format!("{base:020}.log")), bytes)
            .unwrap();
    };
    write(&dir.join("__cluster_metadata-0"), 0, &log);

    let partition = dir.join(format!("{topic}-0"));
    for (base, bytes) in segments {
        write(&partition, *base, bytes);
    }

    put(
        &partition,
        "partition.metadata",
        "version: 0\ntopic_id: BwcHBwcHBwcHBwcHBwcHBw",
    );
    put(&partition, "leader-epoch-checkpoint", epochs);
}

/// Imports the directory, and returns the offset and value of each record and the log start offset.
fn imported(name: &str, epochs: &str, segments: &[(i64, Vec<u8>)]) -> (Vec<(i64, String)>, i64) {
    let sandbox = Sandbox::new(name);
    let kafka = sandbox.path("kafka");
    let data = sandbox.path("data");
    kafka_directory(&kafka, "t", epochs, segments);

    let mut dry = walser();
    let list = format!("{},{}", kafka.display(), kafka.display());
    dry.arg("import")
        .arg("--from")
        .arg(list)
        .arg("--data-dir")
        .arg(&data)
        .arg("--dry-run");
    let dry = finished(dry, "");
    let done = import(&kafka, &data);
    assert_eq!((dry.code, done.code), (0, 0), "{dry:?} {done:?}");

    let broker = sandbox.start(&["--set", "log.retention.ms=-1"]);
    let meta = disk().read(&data.join("meta.properties"), 1000).unwrap();
    let meta = String::from_utf8(meta).unwrap();
    assert!(
        meta.contains("cluster.id=qWeRtYuIoPaSdFgHjKlZxC\n"),
        "{meta}"
    );

    let text = broker.out(&["topic", "consume", "t", "-o", "json"]);
    let record = |line: &str| {
        let record: serde_json::Value = serde_json::from_str(line).unwrap();
        (
            record["offset"].as_i64().unwrap(),
            record["value"].as_str().unwrap().to_owned(),
        )
    };
    let records = text.lines().map(record).collect();
    let described = &broker.json(&["topic", "describe", "t"])[0]["partitions"][0];
    let start = described["start"].as_i64().unwrap();
    broker.out_with(&["topic", "produce", "t", "-k", ":"], "key:next\n");
    assert_eq!(broker.stop(), Some(0));
    (records, start)
}

#[test]
fn offsets_removed_by_compaction_or_retention_are_not_damage() {
    let of = |at: i64, value: &str| (at, value.to_owned());
    // The cleaner removed batches at the start, in the middle and at the end of segments, and a
    // whole segment.
    let compacted = [
        (0, [batch(2, 1, &[b"c"]), batch(5, 1, &[b"f"])].concat()),
        (9, Vec::new()),
        (
            12,
            [batch(13, 2, &[b"n"]), batch(20, 2, &[b"u", b"v"])].concat(),
        ),
        (25, batch(25, 3, &[b"z"])),
    ];
    let epochs = "0\n3\n1 0\n2 10\n3 25\n";
    let expected = [
        of(2, "c"),
        of(5, "f"),
        of(13, "n"),
        of(20, "u"),
        of(21, "v"),
        of(25, "z"),
    ];
    let found = imported("compacted", epochs, &compacted);
    assert_eq!(found, (expected.to_vec(), 0));

    // Retention deleted the first segments, or all of them.
    let found = imported(
        "expired",
        "0\n1\n1 7\n",
        &[(7, batch(7, 1, &[b"h"])), (8, Vec::new())],
    );
    assert_eq!(found, (vec![of(7, "h")], 7));
    let found = imported("all-expired", "0\n1\n1 8\n", &[(8, Vec::new())]);
    assert_eq!(found, (vec![], 8));
}

#[test]
fn aborted_transactions_stay_aborted() {
    let sandbox = Sandbox::new("import-aborted");
    let kafka = sandbox.path("kafka");
    let data = sandbox.path("data");
    let id = ProducerId(5);
    let epoch = ProducerEpoch(0);
    let now = Timestamp(1_700_000_000_000);
    let transaction = |at: i64| {
        let mut record = BatchBuilder::new(Codec::None)
            .base_offset(Offset(at))
            .producer(id, epoch, 0)
            .transactional();
        record.push(now, None, Some(b"aborted"), &[]);
        let abort = EndTxnMarker {
            committed: false,
            coordinator_epoch: 0,
        };
        let marker = BatchBuilder::end_txn(abort, id, epoch, now).unwrap();
        (
            at,
            [
                &record.build().unwrap()[..],
                &(at + 1).to_be_bytes(),
                &marker[8..],
            ]
            .concat(),
        )
    };

    // One in a sealed segment, one in the active one. The snapshots spare a start from reading
    // them.
    kafka_directory(
        &kafka,
        "t",
        "0\n1\n1 0\n",
        &[transaction(0), transaction(2)],
    );
    for at in [0, 2] {
        let entry = [
            vec![0, 0],
            [id.0, at, at + 1, at + 2].map(i64::to_be_bytes).concat(),
        ]
        .concat();
        disk()
            .replace(&kafka.join(format!("t-0/{at:020}.txnindex")), &entry)
            .unwrap();
        let snapshot = log::ProducerStates::default().encode();
        disk()
            .replace(
                &kafka.join(format!("t-0/{:020}.snapshot", at + 2)),
                &snapshot,
            )
            .unwrap();
    }

    let done = import(&kafka, &data);
    assert_eq!(done.code, 0, "{done:?}");
    let dir = log::LogDir::open(&env::Env::system(), &data, 1).unwrap();
    let log = dir
        .open_log(
            "t",
            0,
            uuid::Uuid::from_bytes([7; 16]),
            log::LogConfig::default(),
        )
        .unwrap();
    let aborted = log.aborted_transactions(Offset(0), Offset(4)).unwrap();
    assert_eq!(
        aborted
            .iter()
            .map(|it| it.first_offset.0)
            .collect::<Vec<_>>(),
        [0, 2]
    );
}

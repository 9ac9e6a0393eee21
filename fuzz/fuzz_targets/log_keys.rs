//! A run of the index of keys. Parameter: whether the checksum of the table is mended first. The
//! log accepts a run only if its entries are those that the checksums cover, and it accepts what it
//! writes.
#![no_main]

use std::io::IoSlice;
use std::path::Path;

use env::disk::OpenMode;
use env::sim::Sim;
use log::{AppendOrigin, LogConfig, LogDir, Unthrottled, dump, names, reread};
use records::crc::crc32c;
use records::{BatchBuilder, Codec, LeaderEpoch, Timestamp};
use uuid::Uuid;

/// The sizes in docs/format/keys.md.
const HEAD_LEN: usize = 52;
const ROW_LEN: usize = 12;
const BLOCK_ENTRIES: usize = 1024;

fn mend(bytes: &mut [u8]) -> Option<()> {
    let count = u32::from_be_bytes(*bytes.get(HEAD_LEN - 4..)?.first_chunk()?) as usize;
    let checksum = crc32c(bytes.get(4..HEAD_LEN + count.div_ceil(BLOCK_ENTRIES) * ROW_LEN)?);
    bytes[..4].copy_from_slice(&checksum.to_be_bytes());
    Some(())
}

fn check(data: &[u8]) {
    let mut rest = data;
    let [is_mended] = walser_fuzz::number(&mut rest);
    let mut bytes = rest.to_vec();
    if is_mended % 2 == 1 {
        mend(&mut bytes);
    }

    let disk = Sim::new(1).env().disk;
    disk.create_dir_all(Path::new("/d"))
        .expect("a new directory");
    let paths = ["/d/a.keys", "/d/b.keys", "/d/c.keys"].map(Path::new);
    let [given, first, second] = paths.map(|path| {
        disk.open(path, OpenMode::Create)
            .expect("the directory is there")
    });
    given
        .write_all_at(&[IoSlice::new(&bytes)], 0)
        .expect("the simulated disk is never full");
    assert_eq!(
        dump::open(&*disk, paths[0]).expect("it is there").count(),
        1
    );

    let limit = 16 * data.len() + (64 << 10);
    if walser_fuzz::within(limit, || reread::keys(&*given, &*first)).is_some() {
        reread::keys(&*first, &*second).expect("what the log writes is valid");
        let again = disk.read(paths[1], u64::MAX).expect("it is there");
        assert_eq!(again.len(), bytes.len());
        assert_eq!(again[4..HEAD_LEN], bytes[4..HEAD_LEN]);
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let seed = |count: u32| {
        let env = Sim::new(1).env();
        let dir = LogDir::open(&env, Path::new("/data"), 1).expect("a new directory");
        let config = LogConfig {
            key_index: Some(&[]),
            ..LogConfig::default()
        };
        let log = dir
            .open_log("t", 0, Uuid::from_u128(77), config)
            .expect("a new log");
        let mut batch = BatchBuilder::new(Codec::None);
        let value = vec![0; 70_000 / count as usize];
        for number in 0..count {
            batch.push(Timestamp(1), Some(&number.to_be_bytes()), Some(&value), &[]);
        }

        let batch = batch.build().expect("a valid batch");
        log.append_as_leader(&batch, LeaderEpoch(0), AppendOrigin::Client)
            .expect("the log takes it");
        log.index_keys(&Unthrottled)
            .expect("the simulated disk works");
        let path = log
            .dir()
            .join(names::keys_file(&(log.log_start()..log.log_end())));
        [
            vec![1],
            env.disk.read(&path, u64::MAX).expect("the run is there"),
        ]
        .concat()
    };
    vec![seed(3), seed(1030)]
}

walser_fuzz::target!(check, seeds);

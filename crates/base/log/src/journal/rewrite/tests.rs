//! Tests that several threads do the same as one, and that directories of other topics are left
//! alone.

use env::sim::Sim;
use uuid::Uuid;

use super::*;

const DATA: &str = "/data";

/// Returns two hundred partitions with a few writes each, some of them adjacent, and the bytes that
/// the writes refer to.
fn partitions() -> (Vec<PartitionReplay>, Vec<u8>) {
    let bytes: Vec<u8> = (0..=250).cycle().take(9000).collect();
    let of = |n: usize| {
        let key = (Uuid::from_u128(7), i32::try_from(n).unwrap());
        let mut partition =
            PartitionReplay::new(Path::new(DATA), key, "t", &DirTopicIds::default());
        let mut add = |base, position, begin: usize, len| {
            let batches = begin..begin + len;
            partition.add(SegmentWrite {
                base_offset: Offset(base),
                position,
                batch_range: batches,
            });
        };
        add(0, 0, n, 10);
        add(0, 10, 300 + n, 5);
        add(0, 15, 700 + n, 1);
        add(9, 0, 1000 + n, 30);

        // Overwrites a part of the previous write.
        add(9, 10, 2000 + n, 3);
        // Leaves a gap, which recovery quarantines.
        add(9, 31, 2100 + n, 1);
        partition
    };
    ((0..200).map(of).collect(), bytes)
}

/// Writes with this many threads and few open files, and returns the content of all segments.
fn written(threads: usize) -> (Vec<Vec<u8>>, WriteStats) {
    let sim = Sim::new(1);
    sim.disk.limit_open_files(20);
    let disk: &dyn Disk = &*sim.disk;
    disk.create_dir_all(Path::new(DATA)).unwrap();

    let (mut partitions, bytes) = partitions();
    let done = write_pending(disk, threads, &mut partitions, &bytes).unwrap();
    assert_eq!(
        write_pending(disk, threads, &mut partitions, &[]).unwrap(),
        WriteStats::default()
    );

    drop(partitions);
    let file = |n: usize, base| {
        let path = Path::new(DATA).join(names::partition_dir("t", i32::try_from(n).unwrap()));
        disk.read(&path.join(names::segment_file(base, names::LOG)), 1000)
            .unwrap()
    };
    let files = (0..200)
        .flat_map(|n| [file(n, Offset(0)), file(n, Offset(9))])
        .collect();
    (files, done)
}

#[test]
fn several_threads_write_the_same_as_one() {
    let (files, done) = written(1);
    let (_, bytes) = partitions();
    let part = |begin: usize, len| bytes[begin..begin + len].to_vec();
    for (n, files) in files.chunks(2).enumerate() {
        assert_eq!(
            files[0],
            [part(n, 10), part(300 + n, 5), part(700 + n, 1)].concat()
        );
        let over = [part(1000 + n, 10), part(2000 + n, 3), part(1013 + n, 17)].concat();
        let after_gap = [vec![0], part(2100 + n, 1)].concat();
        assert_eq!(
            files[1],
            [over, after_gap].concat(),
            "an intact write after a gap is kept"
        );
    }
    assert_eq!(
        done,
        WriteStats {
            bytes: 200 * 50,
            has_skipped_writes: false
        }
    );
    assert_eq!(written(4), (files, done));
}

#[test]
fn the_first_topic_to_write_owns_a_directory() {
    for threads in [1, 3] {
        let sim = Sim::new(1);
        let disk: &dyn Disk = &*sim.disk;
        disk.create_dir_all(Path::new(DATA)).unwrap();
        let of = |topic, partition, position: usize| {
            let key = (Uuid::from_u128(topic), partition);
            let mut partition =
                PartitionReplay::new(Path::new(DATA), key, "t", &DirTopicIds::default());
            let batches = position..position + 1;
            partition.add(SegmentWrite {
                base_offset: Offset::ZERO,
                position: 0,
                batch_range: batches,
            });
            partition
        };

        let mut both = Vec::new();
        for n in 0..100 {
            let at = usize::try_from(n).unwrap() * 2;
            both.extend([of(1, n, at + 1), of(2, n, at)]);
        }

        let bytes: Vec<u8> = (0..200).collect();
        let done = write_pending(disk, threads, &mut both, &bytes).unwrap();
        assert_eq!(
            done,
            WriteStats {
                bytes: 100,
                has_skipped_writes: true
            }
        );

        for (n, pair) in both.chunks(2).enumerate() {
            assert_eq!(
                pair.iter().map(|it| it.dir_state).collect::<Vec<_>>(),
                [DirState::OtherTopic, DirState::Ready]
            );
            let segment = pair[1]
                .path
                .join(names::segment_file(Offset::ZERO, names::LOG));
            assert_eq!(
                disk.read(&segment, 10).unwrap(),
                [u8::try_from(n * 2).unwrap()]
            );
        }
    }
}

#[test]
fn an_error_in_any_thread_is_returned() {
    for threads in [1, 4] {
        let sim = Sim::new(1);
        let disk: &dyn Disk = &*sim.disk;
        disk.create_dir_all(Path::new(DATA)).unwrap();
        // A file has the name of a partition directory.
        files::write(disk, &Path::new(DATA).join("t-77"), b"").unwrap();
        let (mut partitions, bytes) = partitions();
        write_pending(disk, threads, &mut partitions, &bytes)
            .expect_err("the directory cannot be created");
    }
}

#[test]
fn owners_of_directories_are_found_without_writing() {
    let sim = Sim::new(1);
    let disk: &dyn Disk = &*sim.disk;
    let dir = Path::new(DATA);
    let ours = Uuid::from_u128(1);
    let other = Uuid::from_u128(2);

    for (partition, id) in [(0, ours), (1, other)] {
        let path = dir.join(names::partition_dir("t", partition));
        disk.create_dir_all(&path).unwrap();
        let text = format_partition_metadata(id);
        files::write(disk, &path.join(names::PARTITION_METADATA), text.as_bytes()).unwrap();
    }

    disk.create_dir_all(&dir.join("t-2")).unwrap();
    let before = sim.disk.change_count();
    let topics = [(0, "t"), (1, "t"), (2, "t"), (3, "t"), (0, "../t")];
    let partitions = || {
        topics
            .iter()
            .map(|(number, topic)| ((ours, *number), (*topic).to_owned()))
    };
    let owners = DirTopicIds::read(disk, dir, partitions());
    assert_eq!(sim.disk.change_count(), before);

    for owners in [owners, DirTopicIds::default()] {
        let state = |(key, topic): (TopicIdPartition, String)| {
            PartitionReplay::new(dir, key, &topic, &owners).dir_state
        };
        let known = [DirState::Ready, DirState::OtherTopic];
        let known = if owners.0.is_empty() {
            [DirState::Unknown; 2]
        } else {
            known
        };
        let all = [
            &known[..],
            &[DirState::Unknown, DirState::Unknown, DirState::OtherTopic],
        ]
        .concat();
        assert_eq!(partitions().map(state).collect::<Vec<_>>(), all);
    }
}

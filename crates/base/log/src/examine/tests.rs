//! Segments with one or two faults.

use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;

use env::disk::OpenMode;
use env::sim::Sim;
use records::{BatchBuilder, Codec, Timestamp};

use super::*;

/// A segment, made from the base offset and the record count of each batch.
struct TestSegment {
    bytes: Vec<u8>,
    /// Where each batch begins, and where the last one ends.
    places: Vec<usize>,
    base: Offset,
    end: Offset,
}

impl TestSegment {
    fn of(batches: &[(i64, u32)]) -> TestSegment {
        let mut bytes = Vec::new();
        let mut places = vec![0];
        for (base, count) in batches {
            let mut builder = BatchBuilder::new(Codec::None);
            for n in 0..*count {
                let value = format!("record {n} of the batch at {base}");
                builder.push(Timestamp(i64::from(n)), None, Some(value.as_bytes()), &[]);
            }
            let mut batch = builder.build().unwrap().to_vec();
            batch[..8].copy_from_slice(&base.to_be_bytes());
            batch[12..16].copy_from_slice(&7_i32.to_be_bytes());
            bytes.extend(batch);
            places.push(bytes.len());
        }

        let base = Offset(batches.first().map_or(0, |(base, _)| *base));
        let end = batches
            .last()
            .map_or(base, |(base, count)| Offset(base + i64::from(*count)));
        TestSegment {
            bytes,
            places,
            base,
            end,
        }
    }

    fn flip(&mut self, batch: usize, byte: usize, bit: u32) {
        self.bytes[self.places[batch] + byte] ^= 1 << bit;
    }

    fn flaws(&self, is_exact: bool) -> Vec<DamagedPart> {
        let sim = Sim::new(1);
        let disk = sim.disk as Arc<dyn env::Disk>;
        let file = disk.open(Path::new("/segment"), OpenMode::Create).unwrap();
        file.write_all_at(&[IoSlice::new(&self.bytes)], 0).unwrap();

        let plot = SegmentToCheck {
            file: &*file,
            base_offset: self.base,
            size: u32::try_from(self.bytes.len()).unwrap(),
            end_offset: self.end,
            is_end_exact: is_exact,
            contiguous_from: Offset::MAX,
            epoch_for_offset: &|_| Some(LeaderEpoch(7)),
        };
        find_damaged_parts(&plot, &mut |_| true).unwrap()
    }

    /// Checks the damaged ranges. Each is given by the indexes of the batches at its start and end,
    /// and by its first and end offset.
    fn check(&self, expected: &[(usize, usize, i64, i64)]) {
        let found = self.flaws(true);
        let place = |position: u32| {
            let position = to_usize(position);
            self.places
                .iter()
                .position(|place| *place == position)
                .unwrap_or(usize::MAX)
        };
        let found: Vec<_> = found
            .iter()
            .map(|flaw| {
                (
                    place(flaw.position),
                    place(flaw.end_position),
                    flaw.start_offset.0,
                    flaw.end_offset.0,
                )
            })
            .collect();
        assert_eq!(found, expected);
    }
}

fn without_gaps() -> TestSegment {
    TestSegment::of(&[(10, 2), (12, 3), (15, 1), (16, 4), (20, 2)])
}

#[test]
fn intact_segments_have_no_flaws() {
    without_gaps().check(&[]);
    TestSegment::of(&[(10, 2), (14, 1), (20, 1), (22, 3)]).check(&[]);
    TestSegment::of(&[]).check(&[]);
}

/// A flipped bit damages exactly the batch that contains it, whatever its position.
#[test]
fn a_flipped_bit_damages_one_batch() {
    let whole = without_gaps();
    let offsets = [10, 12, 15, 16, 20, 22];
    for (batch, ends) in whole.places.windows(2).enumerate() {
        for byte in 0..ends[1] - ends[0] {
            for bit in [0, 3, 7] {
                let mut segment = without_gaps();
                segment.flip(batch, byte, bit);
                let found = segment.flaws(true);
                assert_eq!(
                    found.len(),
                    1,
                    "batch {batch}, byte {byte}, bit {bit}: {found:?}"
                );
                let positions = (to_usize(found[0].position), to_usize(found[0].end_position));
                assert_eq!(
                    positions,
                    (ends[0], ends[1]),
                    "batch {batch}, byte {byte}, bit {bit}"
                );
                let range = (found[0].start_offset.0, found[0].end_offset.0);
                assert_eq!(
                    range,
                    (offsets[batch], offsets[batch + 1]),
                    "{batch}, {byte}, {bit}"
                );
            }
        }
    }
}

/// In a compacted segment, a wrong base offset may still fit into a gap. All other damage is
/// detected.
#[test]
fn in_compacted_segments_only_a_wrong_offset_can_go_undetected() {
    let batches = [(8, 2), (14, 1), (20, 1), (21, 3), (40, 1)];
    let whole = TestSegment::of(&batches);
    for (batch, ends) in whole.places.windows(2).enumerate() {
        for byte in 0..ends[1] - ends[0] {
            for bit in 0..8 {
                let mut segment = TestSegment::of(&batches);
                segment.flip(batch, byte, bit);
                let found = segment.flaws(true);
                let is_out = |position: usize| {
                    found.iter().any(|flaw| {
                        to_usize(flaw.position) <= position
                            && position < to_usize(flaw.end_position)
                    })
                };

                assert!(
                    byte < 8 || is_out(ends[0]),
                    "batch {batch}, byte {byte}, bit {bit}"
                );
                if byte >= 8 {
                    assert_eq!(found.len(), 1);
                    assert_eq!(
                        to_usize(found[0].end_position),
                        ends[1],
                        "{batch} {byte} {bit}"
                    );
                }
            }
        }
    }
}

#[test]
fn batches_between_damaged_ones_are_kept() {
    let mut segment = without_gaps();
    segment.flip(0, 70, 1);
    segment.flip(2, 70, 1);
    segment.flip(4, 70, 1);
    segment.check(&[(0, 1, 10, 12), (2, 3, 15, 16), (4, 5, 20, 22)]);

    let mut segment = without_gaps();
    segment.flip(1, 70, 1);
    segment.flip(2, 70, 1);
    segment.check(&[(1, 3, 12, 16)]);

    // Without a valid length, the next batch has to be searched for. It counts only if another
    // follows it.
    let mut segment = without_gaps();
    segment.flip(1, 9, 1);
    segment.flip(3, 70, 1);
    segment.check(&[(1, 4, 12, 20)]);
    let mut segment = without_gaps();
    segment.flip(3, 9, 1);
    segment.check(&[(3, 4, 16, 20)]);
}

#[test]
fn missing_and_zeroed_bytes_are_damage() {
    let mut segment = without_gaps();
    segment.bytes.truncate(segment.places[3]);
    segment.check(&[(3, 3, 16, 22)]);
    segment.bytes.truncate(segment.places[3] - 1);
    assert_eq!(segment.flaws(true).len(), 1);
    assert_eq!(
        (
            segment.flaws(true)[0].start_offset.0,
            segment.flaws(true)[0].end_offset.0
        ),
        (15, 22)
    );

    let mut segment = without_gaps();
    let from = segment.places[1];
    let to = segment.places[4];
    segment.bytes[from..to].fill(0);
    segment.check(&[(1, 4, 12, 20)]);
    let mut segment = without_gaps();
    segment.bytes.fill(0);
    segment.check(&[(0, 5, 10, 22)]);
}

/// A producer chooses the content of records, so a batch inside a record must not count as part of
/// the log.
#[test]
fn a_batch_inside_a_record_is_not_part_of_the_log() {
    let inner = TestSegment::of(&[(13, 1)]).bytes;
    let mut builder = BatchBuilder::new(Codec::None);
    builder.push(Timestamp(1), None, Some(&inner), &[]);
    let mut outer = builder.build().unwrap().to_vec();
    outer[..8].copy_from_slice(&12_i64.to_be_bytes());
    outer[12..16].copy_from_slice(&7_i32.to_be_bytes());

    let first = TestSegment::of(&[(10, 2)]);
    let last = TestSegment::of(&[(13, 2), (15, 1)]);
    let mut segment = TestSegment::of(&[(10, 2), (12, 1), (13, 2), (15, 1)]);
    segment.bytes = [&first.bytes[..], &outer, &last.bytes].concat();

    let ends = first.bytes.len() + outer.len();
    segment.places = vec![
        0,
        first.bytes.len(),
        ends,
        ends + last.places[1],
        segment.bytes.len(),
    ];
    for byte in [9, 16, 20, 70] {
        segment.flip(1, byte, 2);
        segment.check(&[(1, 2, 12, 13)]);
        segment.flip(1, byte, 2);
    }
}

/// Recovery may have rebuilt the list of epochs from a damaged batch.
#[test]
fn a_list_of_epochs_that_contradicts_the_batches_is_ignored() {
    let mut segment = without_gaps();
    for batch in 0..5 {
        segment.flip(batch, 15, 2);
    }

    segment.check(&[]);
    // The list contradicts all batches from the third one on.
    let mut segment = without_gaps();
    for batch in 2..5 {
        segment.flip(batch, 15, 2);
    }

    segment.check(&[]);
}

#[test]
fn the_caller_can_stop_an_examination() {
    let segment = without_gaps();
    let sim = Sim::new(1);
    let disk = sim.disk as Arc<dyn env::Disk>;
    let file = disk.open(Path::new("/segment"), OpenMode::Create).unwrap();
    file.write_all_at(&[IoSlice::new(&segment.bytes)], 0)
        .unwrap();

    let plot = SegmentToCheck {
        file: &*file,
        base_offset: segment.base,
        size: u32::try_from(segment.bytes.len()).unwrap(),
        end_offset: segment.end,
        is_end_exact: true,
        contiguous_from: Offset::MAX,
        epoch_for_offset: &|_| None,
    };
    assert!(matches!(
        find_damaged_parts(&plot, &mut |_| false),
        Err(ExamineError::Stopped)
    ));
}

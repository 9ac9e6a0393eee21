//! Converts between the offsets of a stream's log and the sequences of its messages.

use records::Offset;
use streams::Sequence;

pub(super) fn sequence_of(offset: Offset) -> Sequence {
    offset.0.unsigned_abs() + 1
}

pub(super) fn offset_of(sequence: Sequence) -> Offset {
    Offset(sequence.cast_signed() - 1)
}

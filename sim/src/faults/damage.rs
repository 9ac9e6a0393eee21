//! Flips a bit in a stored batch, of any topic. The newest batch of a segment is hit most, because
//! a leader trusts it.

use anyhow::Result;
use broker::METADATA_DIR;

use crate::host::Host;
use crate::{history, random};

/// The bytes at the start of a batch that no checksum covers: its offset, its length and its leader
/// epoch.
const UNCHECKSUMMED_BYTES: usize = 16;

/// Corrupts one random bit of a record batch in a random log segment of the host. Leaves the
/// metadata log alone.
pub(super) fn flip_bit(host: &Host) -> Result<()> {
    let mut candidates = Vec::new();
    for path in host.data_files()? {
        if path.extension().is_some_and(|extension| extension == "log")
            && !path.iter().any(|part| part == METADATA_DIR)
        {
            candidates
                .extend(choose_position(&host.read_file(&path)?).map(|position| (path, position)));
        }
    }

    if !candidates.is_empty() {
        let (path, position) = &candidates[random::below(candidates.len())];
        history::log(&format!("a bit flips at {position} of {}", path.display()));
        history::expect_error("the leader sent batches that cannot be appended");
        host.disk
            .flip_bit(path, *position as u64, random::below(8).try_into()?);
    }
    Ok(())
}

/// Chooses a random byte that a batch's checksum covers, at least half the time in the segment's
/// newest batch. Returns `None` if the segment has no batch.
fn choose_position(segment: &[u8]) -> Option<usize> {
    let batch_sizes = Vec::from_iter(
        records::batches(segment)
            .map_while(Result::ok)
            .map(|batch| batch.bytes.len()),
    );
    let newest_index = batch_sizes.len().checked_sub(1)?;
    let batch_index = random::pick(&[newest_index, random::below(batch_sizes.len())]);

    let batch_start: usize = batch_sizes[..batch_index].iter().sum();
    Some(
        batch_start
            + UNCHECKSUMMED_BYTES
            + random::below(batch_sizes[batch_index] - UNCHECKSUMMED_BYTES),
    )
}

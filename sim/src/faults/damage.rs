//! Flips a bit in a stored batch, of any topic. The newest batch of a segment is hit most, because a leader trusts it.

use anyhow::Result;
use broker::METADATA_DIR;

use crate::host::Host;
use crate::{dice, history};

/// A batch has its offset, its length and its leader epoch before this position. No checksum covers them.
const CHECKED_FROM: usize = 16;

pub(super) fn flip_bit(host: &Host) -> Result<()> {
    let mut segments = Vec::new();
    for path in host.files()? {
        if path.extension().is_some_and(|it| it == "log")
            && !path.iter().any(|part| part == METADATA_DIR)
        {
            segments.extend(choose_position(&host.read(&path)?).map(|position| (path, position)));
        }
    }

    if !segments.is_empty() {
        let (path, position) = &segments[dice::below(segments.len())];
        history::note(&format!("a bit flips at {position} of {}", path.display()));
        history::excuse("the leader sent batches that cannot be appended");
        host.disk.flip_bit(path, *position as u64, dice::below(8).try_into()?);
    }
    Ok(())
}

fn choose_position(segment: &[u8]) -> Option<usize> {
    let sizes = Vec::from_iter(
        records::batches(segment).map_while(Result::ok).map(|batch| batch.bytes.len()),
    );
    let newest = sizes.len().checked_sub(1)?;
    let chosen = dice::pick(&[newest, dice::below(sizes.len())]);

    let start: usize = sizes[..chosen].iter().sum();
    Some(start + CHECKED_FROM + dice::below(sizes[chosen] - CHECKED_FROM))
}

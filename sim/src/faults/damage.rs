//! Flips a bit in the records of a stored batch, of any topic.

use std::path::{Path, PathBuf};

use anyhow::Result;
use broker::METADATA_DIR;
use env::disk::Disk;
use env::sim::SimDisk;
use records::HEADER_LEN;

use crate::plan::DATA_DIR;
use crate::{dice, history};

pub(super) fn flip_bit(disk: &SimDisk) -> Result<()> {
    let mut targets = Vec::new();
    for path in segments(disk)? {
        let bytes = (disk as &dyn Disk).read(&path, u64::MAX)?;
        let mut start = 0;
        for batch in records::batches(&bytes).map_while(Result::ok) {
            if !batch.record_section().is_empty() {
                targets.push((
                    path.clone(),
                    start + HEADER_LEN + dice::below(batch.record_section().len()),
                ));
            }
            start += batch.bytes.len();
        }
    }

    if !targets.is_empty() {
        let (path, position) = &targets[dice::below(targets.len())];
        history::note(&format!("a bit flips at {position} of {}", path.display()));
        disk.flip_bit(path, *position as u64, dice::below(8).try_into()?);
    }
    Ok(())
}

fn segments(disk: &SimDisk) -> Result<Vec<PathBuf>> {
    let mut segments = Vec::new();
    for entry in disk.read_dir(Path::new(DATA_DIR))? {
        if entry.is_dir && entry.name != METADATA_DIR {
            let folder = Path::new(DATA_DIR).join(entry.name);
            segments.extend(disk.read_dir(&folder)?.into_iter().map(|file| folder.join(file.name)));
        }
    }
    segments.retain(|path| path.extension().is_some_and(|it| it == "log"));
    Ok(segments)
}

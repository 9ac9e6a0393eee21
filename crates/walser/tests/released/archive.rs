//! Finds and unpacks the files of a release.

use std::io::IoSlice;
use std::path::{Path, PathBuf};

use env::disk::OpenMode;
use records::Codec;

use crate::support::disk;

/// An unpacked archive is never larger than this.
const ARCHIVE_BYTES_MAX: usize = 64 << 20;

/// The path of a file of a release.
pub fn file(commit: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/released")
        .join(commit)
        .join(name)
}

/// The text in a file of a release.
pub fn text(commit: &str, name: &str) -> String {
    String::from_utf8(disk().read(&file(commit, name), 1 << 20).unwrap()).unwrap()
}

/// Unpacks a compressed tar archive of plain files and directories into `to`.
pub fn unpack(archive: &Path, to: &Path) {
    const BLOCK: usize = 512;
    let packed = disk().read(archive, 16 << 20).unwrap();
    let archive = records::codec::decompress(Codec::Zstd, &packed, ARCHIVE_BYTES_MAX).unwrap();
    let mut rest = &archive[..];
    let mut long_name = None;
    while let Some((header, after)) = rest.split_at_checked(BLOCK) {
        let text = |field: std::ops::Range<usize>| {
            let field = header[field].split(|byte| *byte == 0).next().unwrap();
            String::from_utf8(field.to_vec()).unwrap()
        };
        let name = long_name.take().unwrap_or_else(|| text(0..100));
        let kind = header[156];
        if name.is_empty() {
            break;
        }

        let len = usize::from_str_radix(text(124..136).trim(), 8).unwrap();
        match kind {
            // GNU tar puts a name of over 100 bytes into an entry before that of its file.
            b'L' => long_name = Some(String::from_utf8(after[..len - 1].to_vec()).unwrap()),
            b'5' => disk().create_dir_all(&to.join(&name)).unwrap(),
            b'0' => {
                let file = disk().open(&to.join(&name), OpenMode::CreateNew).unwrap();
                file.write_all_at(&[IoSlice::new(&after[..len])], 0)
                    .unwrap();
            }
            other => panic!("{name} is neither a file nor a directory, but of kind {other}"),
        }
        rest = &after[len.next_multiple_of(BLOCK)..];
    }
}

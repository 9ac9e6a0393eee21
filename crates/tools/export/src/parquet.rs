//! Turns row groups into the bytes of a Parquet file, and reads the cursor from a footer.
//!
//! The `parquet` crate writes the schema, the headers of pages and the footer. We fill the pages ourselves: its column
//! writers take a counted reference for each value, and copy it again.

pub(crate) mod group;
mod schema;

use std::io;

use bytes::Bytes;
use env::File;
use parquet::basic::{self, Encoding};
use parquet::column::page::{CompressedPage, Page, PageWriter};
use parquet::errors::ParquetError;
use parquet::file::metadata::{
    ColumnChunkMetaData, FileMetaData, KeyValue, ParquetMetaData, ParquetMetaDataReader,
    ParquetMetaDataWriter, RowGroupMetaData,
};
use parquet::file::statistics::Statistics;
use parquet::file::writer::{SerializedPageWriter, TrackedWrite};
use parquet::schema::types::SchemaDescPtr;
use records::Codec;

use self::group::Group;
use crate::columns::Layout;
use crate::cursor::Cursor;
use crate::limits::FOOTER_BYTES_MAX;
use crate::options::Compression;

const MAGIC: &[u8; 4] = b"PAR1";
const KEYS: [&str; 3] = ["walser.next_offset", "walser.check", "walser.topic_id"];

/// What the footer says about a column of a row group.
#[derive(Default)]
struct ColumnChunkInfo {
    position: i64,
    stored_bytes: i64,
    plain_bytes: i64,
    count: i64,
    range: Option<(i64, i64)>,
}

/// Keeps only what the footer needs. Its methods write the next bytes of the file to `out`.
pub(crate) struct Encoder {
    schema: SchemaDescPtr,
    compression: Compression,
    position: i64,
    groups: Vec<(u32, Vec<ColumnChunkInfo>)>,
}

impl Encoder {
    pub(crate) fn new(
        layout: &Layout,
        compression: Compression,
        out: &mut impl io::Write,
    ) -> io::Result<Encoder> {
        out.write_all(MAGIC)?;
        let schema = schema::of(layout).map_err(unwrapped)?;
        Ok(Encoder { schema, compression, position: 4, groups: Vec::new() })
    }

    /// Compresses and writes the pages of one row group, and remembers its column chunks for the footer.
    pub(crate) fn write(
        &mut self,
        group: Group,
        out: &mut (impl io::Write + Send),
    ) -> io::Result<()> {
        let mut out = TrackedWrite::new(out);
        let mut pieces = Vec::with_capacity(self.schema.num_columns());
        let leaves = group.fixed.into_iter().chain(group.typed);
        for (mut leaf, column) in leaves.zip(self.schema.columns()) {
            leaf.pad(group.rows);
            let mut piece = ColumnChunkInfo {
                position: self.position,
                range: leaf.range,
                ..ColumnChunkInfo::default()
            };
            for page in leaf.full.into_iter().chain([leaf.page]) {
                let count = page.count;
                let plain = page.into_bytes(column);
                let plain_len = plain.len();
                let stored = Page::DataPage {
                    buf: compressed(self.compression, plain)?,
                    num_values: count,
                    encoding: Encoding::PLAIN,
                    def_level_encoding: Encoding::RLE,
                    rep_level_encoding: Encoding::RLE,
                    statistics: None,
                };

                let written = SerializedPageWriter::new(&mut out)
                    .write_page(CompressedPage::new(stored, plain_len))
                    .map_err(unwrapped)?;
                piece.stored_bytes += written.bytes_written.cast_signed();
                piece.plain_bytes += (written.uncompressed_size as u64).cast_signed();
                piece.count += i64::from(count);
            }

            self.position += piece.stored_bytes;
            pieces.push(piece);
        }

        self.groups.push((group.rows, pieces));
        io::Write::flush(&mut out)
    }

    pub(crate) fn finish(self, cursor: &Cursor, out: &mut impl io::Write) -> io::Result<()> {
        let mut footer = Vec::new();
        let metadata = self.metadata(cursor).map_err(unwrapped)?;
        ParquetMetaDataWriter::new(&mut footer, &metadata).finish().map_err(unwrapped)?;
        out.write_all(&footer)
    }

    /// Builds the footer: the row groups, and the cursor as key-value pairs.
    fn metadata(&self, cursor: &Cursor) -> Result<ParquetMetaData, ParquetError> {
        let compression = match self.compression {
            Compression::None => basic::Compression::UNCOMPRESSED,
            Compression::Snappy => basic::Compression::SNAPPY,
            Compression::Zstd => basic::Compression::ZSTD(basic::ZstdLevel::default()),
        };

        let mut groups = Vec::new();
        for ((rows, pieces), ordinal) in self.groups.iter().zip(0..) {
            let columns = pieces.iter().zip(self.schema.columns()).map(|(piece, column)| {
                let chunk = ColumnChunkMetaData::builder(column.clone())
                    .set_encodings(vec![Encoding::PLAIN, Encoding::RLE])
                    .set_compression(compression)
                    .set_num_values(piece.count)
                    .set_data_page_offset(piece.position)
                    .set_total_compressed_size(piece.stored_bytes)
                    .set_total_uncompressed_size(piece.plain_bytes);
                let Some((least, greatest)) = piece.range else { return chunk.build() };
                let range = Statistics::int64(Some(least), Some(greatest), None, None, false);
                chunk.set_statistics(range).build()
            });
            let group = RowGroupMetaData::builder(self.schema.clone())
                .set_ordinal(ordinal)
                .set_num_rows((*rows).into())
                .set_total_byte_size(pieces.iter().map(|it| it.plain_bytes).sum())
                .set_column_metadata(columns.collect::<Result<_, _>>()?);
            groups.push(group.build()?);
        }

        let values = [cursor.next.to_string(), cursor.check(), cursor.topic.to_string()];
        let pairs = KEYS.iter().zip(values).map(|(key, it)| KeyValue::new((*key).to_owned(), it));
        let file = FileMetaData::new(
            1,
            groups.iter().map(RowGroupMetaData::num_rows).sum(),
            Some(concat!("walser version ", env!("CARGO_PKG_VERSION")).to_owned()),
            Some(pairs.collect()),
            self.schema.clone(),
            None,
        );
        Ok(ParquetMetaData::new(file, groups))
    }
}

fn compressed(compression: Compression, plain: Bytes) -> io::Result<Bytes> {
    Ok(match compression {
        Compression::None => plain,
        Compression::Snappy => snap::raw::Encoder::new().compress_vec(&plain)?.into(),
        Compression::Zstd => {
            records::codec::compress(Codec::Zstd, Some(1), &plain).map_err(io::Error::other)?.into()
        }
    })
}

/// Extracts the I/O error from a Parquet error. That preserves its kind, by which a full disk is recognised.
fn unwrapped(error: ParquetError) -> io::Error {
    match error {
        ParquetError::External(cause) => {
            cause.downcast::<io::Error>().map_or_else(io::Error::other, |it| *it)
        }
        other => io::Error::other(other),
    }
}

/// Reads the cursor and the typed columns from a file's footer. Fails with `InvalidData` or `UnexpectedEof` if no export has written
/// the file.
pub(crate) fn footer_of(file: &dyn File) -> io::Result<(Cursor, Vec<schemas::Column>)> {
    let invalid = |reason: &str| io::Error::new(io::ErrorKind::InvalidData, reason);
    let end = file.len()?.saturating_sub(8);
    let mut tail = [0; 8];
    file.read_exact_at(&mut tail, end)?;

    let [a, b, c, d, magic @ ..] = tail;
    let len = u32::from_le_bytes([a, b, c, d]);
    if magic != *MAGIC || u64::from(len) > end.min(FOOTER_BYTES_MAX) {
        return Err(invalid("it has no footer"));
    }

    let mut footer = vec![0; len as usize];
    file.read_exact_at(&mut footer, end - u64::from(len))?;
    let metadata =
        ParquetMetaDataReader::decode_metadata(&footer).map_err(|it| invalid(&it.to_string()))?;
    let pairs = metadata.file_metadata().key_value_metadata().map_or(&[][..], |it| &it[..]);
    let [next, check, topic] = KEYS.map(|key| {
        pairs.iter().find(|it| it.key == key).and_then(|it| it.value.as_deref()).unwrap_or("")
    });
    let cursor = Cursor::parse(next, check, topic)
        .ok_or_else(|| invalid("its footer has no next offset"))?;
    Ok((cursor, schema::typed_columns(metadata.file_metadata().schema_descr())))
}

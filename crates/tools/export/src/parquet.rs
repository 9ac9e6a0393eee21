//! Turns row groups into the bytes of a Parquet file, and reads the cursor from a footer.
//!
//! The `parquet` crate writes the schema, the headers of pages and the footer. We fill the pages
//! ourselves: its column writers take a counted reference for each value, and copy it again.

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

use self::group::RowGroup;
use crate::columns::ColumnLayout;
use crate::cursor::Cursor;
use crate::limits::FOOTER_BYTES_MAX;
use crate::options::Compression;

const MAGIC: &[u8; 4] = b"PAR1";
const CURSOR_KEYS: [&str; 3] = ["walser.next_offset", "walser.check", "walser.topic_id"];

/// What the footer says about a column of a row group.
#[derive(Default)]
struct ColumnChunkInfo {
    position: i64,
    compressed_bytes: i64,
    uncompressed_bytes: i64,
    value_count: i64,
    min_max: Option<(i64, i64)>,
}

/// Keeps only what the footer needs. Its methods write the next bytes of the file to `out`.
pub(crate) struct ParquetEncoder {
    schema: SchemaDescPtr,
    compression: Compression,
    position: i64,
    row_groups: Vec<(u32, Vec<ColumnChunkInfo>)>,
}

impl ParquetEncoder {
    pub(crate) fn new(
        layout: &ColumnLayout,
        compression: Compression,
        out: &mut impl io::Write,
    ) -> io::Result<ParquetEncoder> {
        out.write_all(MAGIC)?;
        let schema = schema::build_schema(layout).map_err(into_io_error)?;
        Ok(ParquetEncoder {
            schema,
            compression,
            position: 4,
            row_groups: Vec::new(),
        })
    }

    /// Compresses and writes the pages of one row group, and remembers its column chunks for the
    /// footer.
    pub(crate) fn write(
        &mut self,
        group: RowGroup,
        out: &mut (impl io::Write + Send),
    ) -> io::Result<()> {
        let mut out = TrackedWrite::new(out);
        let mut chunk_infos = Vec::with_capacity(self.schema.num_columns());
        let leaves = group.fixed_columns.into_iter().chain(group.schema_columns);
        for (mut leaf, column) in leaves.zip(self.schema.columns()) {
            // A column gets its nulls only when a value follows, so those of the last rows are
            // still missing.
            leaf.pad_with_nulls(group.rows);
            let mut chunk_info = ColumnChunkInfo {
                position: self.position,
                min_max: leaf.min_max,
                ..ColumnChunkInfo::default()
            };
            for page in leaf.full_pages.into_iter().chain([leaf.page]) {
                let count = page.count;
                let uncompressed = page.into_bytes(column);
                let uncompressed_len = uncompressed.len();
                let data_page = Page::DataPage {
                    buf: compress(self.compression, uncompressed)?,
                    num_values: count,
                    encoding: Encoding::PLAIN,
                    def_level_encoding: Encoding::RLE,
                    rep_level_encoding: Encoding::RLE,
                    statistics: None,
                };

                let written = SerializedPageWriter::new(&mut out)
                    .write_page(CompressedPage::new(data_page, uncompressed_len))
                    .map_err(into_io_error)?;
                chunk_info.compressed_bytes += written.bytes_written.cast_signed();
                chunk_info.uncompressed_bytes += (written.uncompressed_size as u64).cast_signed();
                chunk_info.value_count += i64::from(count);
            }

            self.position += chunk_info.compressed_bytes;
            chunk_infos.push(chunk_info);
        }

        self.row_groups.push((group.rows, chunk_infos));
        io::Write::flush(&mut out)
    }

    pub(crate) fn finish(self, cursor: &Cursor, out: &mut impl io::Write) -> io::Result<()> {
        let mut footer = Vec::new();
        let metadata = self.build_footer(cursor).map_err(into_io_error)?;
        ParquetMetaDataWriter::new(&mut footer, &metadata)
            .finish()
            .map_err(into_io_error)?;
        out.write_all(&footer)
    }

    /// Builds the Parquet footer: the row groups, and as key-value pairs the cursor at which the
    /// next export continues.
    fn build_footer(&self, cursor: &Cursor) -> Result<ParquetMetaData, ParquetError> {
        let compression = match self.compression {
            Compression::None => basic::Compression::UNCOMPRESSED,
            Compression::Snappy => basic::Compression::SNAPPY,
            Compression::Zstd => basic::Compression::ZSTD(basic::ZstdLevel::default()),
        };

        let mut groups = Vec::new();
        for ((rows, chunk_infos), ordinal) in self.row_groups.iter().zip(0..) {
            let columns =
                chunk_infos
                    .iter()
                    .zip(self.schema.columns())
                    .map(|(chunk_info, column)| {
                        let chunk = ColumnChunkMetaData::builder(column.clone())
                            .set_encodings(vec![Encoding::PLAIN, Encoding::RLE])
                            .set_compression(compression)
                            .set_num_values(chunk_info.value_count)
                            .set_data_page_offset(chunk_info.position)
                            .set_total_compressed_size(chunk_info.compressed_bytes)
                            .set_total_uncompressed_size(chunk_info.uncompressed_bytes);
                        // Only columns of signed 64-bit values have statistics.
                        let Some((min, max)) = chunk_info.min_max else {
                            return chunk.build();
                        };
                        let statistics = Statistics::int64(Some(min), Some(max), None, None, false);
                        chunk.set_statistics(statistics).build()
                    });
            let group = RowGroupMetaData::builder(self.schema.clone())
                .set_ordinal(ordinal)
                .set_num_rows((*rows).into())
                .set_total_byte_size(
                    chunk_infos
                        .iter()
                        .map(|chunk_info| chunk_info.uncompressed_bytes)
                        .sum(),
                )
                .set_column_metadata(columns.collect::<Result<_, _>>()?);
            groups.push(group.build()?);
        }

        let values = [
            cursor.next_offset.to_string(),
            cursor.truncation_check(),
            cursor.topic_id.to_string(),
        ];
        let pairs = CURSOR_KEYS
            .iter()
            .zip(values)
            .map(|(key, value)| KeyValue::new((*key).to_owned(), value));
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

/// Compresses one Parquet page. Zstd uses level 1, for speed.
fn compress(compression: Compression, plain: Bytes) -> io::Result<Bytes> {
    Ok(match compression {
        Compression::None => plain,
        Compression::Snappy => snap::raw::Encoder::new().compress_vec(&plain)?.into(),
        Compression::Zstd => records::codec::compress(Codec::Zstd, Some(1), &plain)
            .map_err(io::Error::other)?
            .into(),
    })
}

/// Extracts the I/O error from a Parquet error. That preserves its kind, by which a full disk is
/// recognised.
fn into_io_error(error: ParquetError) -> io::Error {
    match error {
        ParquetError::External(cause) => cause
            .downcast::<io::Error>()
            .map_or_else(io::Error::other, |io_error| *io_error),
        other => io::Error::other(other),
    }
}

/// Reads the export's cursor and the schema columns from a Parquet file's footer. Fails with
/// `InvalidData` or `UnexpectedEof` if no export has written the file.
pub(crate) fn read_footer(file: &dyn File) -> io::Result<(Cursor, Vec<schemas::Column>)> {
    let invalid = |reason: &str| io::Error::new(io::ErrorKind::InvalidData, reason);
    // A Parquet file ends with the footer's length and the magic, four bytes each.
    let footer_end = file.len()?.saturating_sub(8);
    let mut tail = [0; 8];
    file.read_exact_at(&mut tail, footer_end)?;

    let [a, b, c, d, magic @ ..] = tail;
    let footer_len = u32::from_le_bytes([a, b, c, d]);
    if magic != *MAGIC || u64::from(footer_len) > footer_end.min(FOOTER_BYTES_MAX) {
        return Err(invalid("it has no footer"));
    }

    let mut footer = vec![0; footer_len as usize];
    file.read_exact_at(&mut footer, footer_end - u64::from(footer_len))?;
    let metadata = ParquetMetaDataReader::decode_metadata(&footer)
        .map_err(|error| invalid(&error.to_string()))?;
    let pairs = metadata
        .file_metadata()
        .key_value_metadata()
        .map_or(&[][..], |pairs| &pairs[..]);
    let [next_offset, truncation_check, topic_id] = CURSOR_KEYS.map(|key| {
        pairs
            .iter()
            .find(|pair| pair.key == key)
            .and_then(|pair| pair.value.as_deref())
            .unwrap_or("")
    });
    let cursor = Cursor::parse(next_offset, truncation_check, topic_id)
        .ok_or_else(|| invalid("its footer has no next offset"))?;
    Ok((
        cursor,
        schema::schema_columns(metadata.file_metadata().schema_descr()),
    ))
}

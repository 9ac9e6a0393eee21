//! Turns a schema and its imports into one pool of descriptors. Imports come from references or
//! from `builtin`.

use std::collections::{BTreeSet, HashMap, HashSet};

use prost::Message;
use prost_reflect::prost_types::{FileDescriptorProto, SourceCodeInfo};
use prost_reflect::{DescriptorError, DescriptorPool, FileDescriptor};
use registry::Import;

use super::builtin;
use super::check::DescriptorChecker;
use super::literal::{excerpt, from_base64};
use super::scan;
use super::wire;
use crate::limits::DEPTH_MAX;
use crate::limits::proto::NAME_BYTES_MAX;
use crate::outcomes::InvalidSchema;

/// The file name that Confluent's registry gives every schema. Clients replace it.
const ROOT_FILE_NAME: &str = "default";
/// The fields of `FileDescriptorProto` for its name, its three lists of imports, and source
/// positions.
const HEADER_FIELDS: [u32; 5] = [1, 3, 10, 11, 9];

/// What a client has sent.
pub(super) enum Source<'a> {
    Text(&'a str),
    Descriptor(Vec<u8>),
}

impl Source<'_> {
    /// Detects whether a schema is .proto text or a descriptor in Base64, and decodes the latter.
    pub(super) fn detect(text: &str) -> Result<Source<'_>, InvalidSchema> {
        let text = text.trim_start_matches('\u{feff}');
        let trimmed = text.trim();
        if trimmed.is_empty() {
            return Err(InvalidSchema("it is empty".to_owned()));
        }

        // Every statement has a semicolon or a brace. A comment starts with a slash, and no
        // descriptor does.
        let is_base64 = |c: char| scan::is_word_char(c) || "+/-=\r\n".contains(c);
        if trimmed.starts_with('/') || !trimmed.chars().all(is_base64) {
            return Ok(Source::Text(text));
        }

        let bytes = from_base64(trimmed);
        bytes
            .map(Source::Descriptor)
            .ok_or_else(|| InvalidSchema("it is neither .proto text nor base64".to_owned()))
    }
}

/// A file with resolved names.
#[derive(Debug)]
pub(super) struct LinkedFile {
    pub(super) file: FileDescriptor,
    /// Only the name and the imports as submitted. The pool has other imports: see
    /// `Linker::add_file`.
    pub(super) header: Box<FileDescriptorProto>,
}

impl LinkedFile {
    /// The encoded `FileDescriptorProto`, with its custom options.
    pub(super) fn encode_descriptor(&self) -> Vec<u8> {
        with_header(&self.header, &self.file.encode_to_vec())
    }
}

/// Encodes `header`, followed by those fields of the descriptor `encoded` that do not belong to a
/// header.
fn with_header(header: &FileDescriptorProto, encoded: &[u8]) -> Vec<u8> {
    let mut out = header.encode_to_vec();
    for (number, raw) in wire::fields(encoded).filter(|(number, _)| !HEADER_FIELDS.contains(number))
    {
        raw.put(number, &mut out);
    }
    out
}

/// Parses a Protobuf schema and its imports into one descriptor pool, which resolves their names.
/// An error names the import that it is in.
pub(super) fn link(source: &Source<'_>, imports: &[Import]) -> Result<LinkedFile, InvalidSchema> {
    let mut linker = Linker {
        // Of two references with one name, the later is nearer to the schema.
        reference_texts: imports
            .iter()
            .map(|import| (&*import.name, &*import.text))
            .collect(),
        ..Linker::default()
    };
    match linker.add_file(ROOT_FILE_NAME, source) {
        Ok(header) => {
            let header = Box::new(header);
            let file = linker.pool.get_file_by_name(ROOT_FILE_NAME);
            Ok(LinkedFile {
                file: file.ok_or_else(|| InvalidSchema("it defines no file".to_owned()))?,
                header,
            })
        }
        Err(InvalidSchema(reason)) => Err(InvalidSchema(match linker.import_stack.last() {
            Some(name) => format!("in the import \"{}\": {reason}", excerpt(name)),
            None => reason,
        })),
    }
}

#[derive(Default)]
struct Linker<'a> {
    reference_texts: HashMap<&'a str, &'a str>,
    pool: DescriptorPool,
    checker: DescriptorChecker,
    /// For each file in the pool, the files that importing it makes visible.
    exports: HashMap<String, BTreeSet<String>>,
    /// The chain of imports that are being added. It stays as it is after an error.
    import_stack: Vec<String>,
}

impl Linker<'_> {
    /// Adds the imported file `name` to the descriptor pool unless it is there. Files under
    /// `google/protobuf/` win over the schema's references, and those over the other built-in
    /// files.
    fn import(&mut self, name: &str) -> Result<(), InvalidSchema> {
        let reject = |reason: &str| {
            Err(InvalidSchema(format!(
                "the import \"{}\" {reason}",
                excerpt(name)
            )))
        };
        if self.exports.contains_key(name) {
            return Ok(());
        } else if name == ROOT_FILE_NAME || name.len() > NAME_BYTES_MAX {
            return reject("needs another name");
        } else if self.import_stack.iter().any(|importer| importer == name) {
            return reject("imports itself");
        } else if self.import_stack.len() == DEPTH_MAX {
            return reject(&format!("ends a chain of more than {DEPTH_MAX} imports"));
        }

        if let Some(file) = builtin::standard_file(name) {
            return self.add_standard(file);
        }

        let builtin = builtin::builtin_source(name);
        let Some(text) = self
            .reference_texts
            .get(name)
            .copied()
            .or(builtin.as_deref())
        else {
            return reject("is not built in, and no reference has this name");
        };

        // After an error the name stays on the stack, so that the message can name the import.
        self.import_stack.push(name.to_owned());
        self.add_file(name, &Source::detect(text)?)?;
        self.import_stack.pop();
        Ok(())
    }

    fn add_standard(&mut self, file: FileDescriptorProto) -> Result<(), InvalidSchema> {
        file.dependency
            .iter()
            .try_for_each(|dependency| self.import(dependency))?;
        self.exports.insert(
            file.name().to_owned(),
            BTreeSet::from([file.name().to_owned()]),
        );
        self.pool
            .add_file_descriptor_proto(file)
            .map_err(|error| with_line_number(&error, None))
    }

    /// Adds a file and its imports to the pool. Returns the file's header: its name and its imports
    /// as submitted.
    fn add_file(
        &mut self,
        name: &str,
        source: &Source<'_>,
    ) -> Result<FileDescriptorProto, InvalidSchema> {
        let mut file = self.read_and_check(source)?;
        let positions = file.source_code_info.take();
        let header = FileDescriptorProto {
            name: Some(name.to_owned()),
            dependency: std::mem::take(&mut file.dependency),
            public_dependency: std::mem::take(&mut file.public_dependency),
            weak_dependency: std::mem::take(&mut file.weak_dependency),
            ..FileDescriptorProto::default()
        };

        header
            .dependency
            .iter()
            .try_for_each(|dependency| self.import(dependency))?;
        // The library misses chains of public imports, and takes exponential time for a web of
        // them. So it gets a flat list of all visible files, none of them public.
        file.dependency = self.visible_files(&header)?;
        file.name = Some(name.to_owned());
        self.add_to_pool(file, source)
            .map_err(|error| with_line_number(&error, positions))?;
        Ok(header)
    }

    /// Parses or decodes a Protobuf file into its descriptor, and checks that it is safe to link.
    fn read_and_check(
        &mut self,
        source: &Source<'_>,
    ) -> Result<Box<FileDescriptorProto>, InvalidSchema> {
        // Only a submitted descriptor has an encoded size. The checker estimates the size of its
        // custom options from that.
        let (mut file, encoded_bytes) = match source {
            Source::Text(text) => (parse_text(text)?, 0),
            Source::Descriptor(bytes) => (decode_descriptor(bytes)?, bytes.len()),
        };
        self.checker.check_file(&mut file, encoded_bytes)?;
        Ok(Box::new(file))
    }

    /// Adds a file to the descriptor pool. If the client submitted an encoded descriptor, its
    /// original bytes are added, with the name and imports of `file`.
    fn add_to_pool(
        &mut self,
        file: Box<FileDescriptorProto>,
        source: &Source<'_>,
    ) -> Result<(), DescriptorError> {
        let Source::Descriptor(bytes) = source else {
            return self.pool.add_file_descriptor_proto(*file);
        };
        // Only the bytes have the custom options.
        let header = FileDescriptorProto {
            name: file.name,
            dependency: file.dependency,
            ..Default::default()
        };
        self.pool
            .decode_file_descriptor_proto(&*with_header(&header, bytes))
    }

    /// Returns the Protobuf files that a file can see: those that it imports, and those that they
    /// pass on with `import public`. `header` has the file's name and imports. Also records in
    /// `exports` which files this one passes on to its own importers.
    fn visible_files(
        &mut self,
        header: &FileDescriptorProto,
    ) -> Result<Vec<String>, InvalidSchema> {
        let count = header.dependency.len();
        let mut public_and_weak = header
            .public_dependency
            .iter()
            .chain(&header.weak_dependency);
        if public_and_weak.any(|index| !usize::try_from(*index).is_ok_and(|index| index < count)) {
            return Err(InvalidSchema(
                "a public or weak import is not among the imports".to_owned(),
            ));
        }

        let public: HashSet<_> = header.public_dependency.iter().collect();
        let mut exports = BTreeSet::from([header.name().to_owned()]);
        let mut visible = BTreeSet::new();
        let mut seen = HashSet::new();
        for (index, name) in (0..).zip(&header.dependency) {
            if !seen.insert(name) {
                return Err(InvalidSchema(format!(
                    "it imports \"{}\" twice",
                    excerpt(name)
                )));
            }
            for file in self.exports.get(name).into_iter().flatten() {
                // Count each visible file towards the limit on the work of linking: a fixed
                // estimate, plus its name.
                self.checker.spend(256 + file.len())?;
                visible.insert(file.clone());
                if public.contains(&index) {
                    exports.insert(file.clone());
                }
            }
        }

        self.exports.insert(header.name().to_owned(), exports);
        Ok(visible.into_iter().collect())
    }
}

/// Parses `.proto` text into a descriptor whose names are not resolved yet. An error has the line,
/// if the parser knows it.
fn parse_text(text: &str) -> Result<FileDescriptorProto, InvalidSchema> {
    let file = protox::file::File::from_source(ROOT_FILE_NAME, &scan::sanitize(text)?);
    file.map(FileDescriptorProto::from).map_err(|error| {
        // Only the debug form has the position, as `file:line:column: problem`.
        let debug = format!("{error:?}");
        let problem = excerpt(&error.to_string());
        InvalidSchema(
            match debug
                .split(':')
                .nth(1)
                .and_then(|line| line.parse::<usize>().ok())
            {
                Some(line) => format!("line {line}: {problem}"),
                None => problem,
            },
        )
    })
}

/// Decodes a submitted descriptor, without its source positions. Rejects one with uninterpreted
/// options.
fn decode_descriptor(bytes: &[u8]) -> Result<FileDescriptorProto, InvalidSchema> {
    // `prost` stops at a depth of 100, and keeps the innermost cause at the end of its message.
    let mut file = FileDescriptorProto::decode(bytes).map_err(|error| {
        let error = error.to_string();
        let cause = excerpt(error.rsplit(": ").next().unwrap_or_default());
        InvalidSchema(format!("it is base64, but no FileDescriptorProto: {cause}"))
    })?;
    file.source_code_info = None;

    // An uninterpreted option is still text. It would reach its parser without the limits on
    // nesting that `.proto` text gets.
    if has_uninterpreted_options(bytes, "google.protobuf.FileDescriptorProto") {
        return Err(InvalidSchema(
            "the descriptor has uninterpreted options: send the .proto text".to_owned(),
        ));
    }
    Ok(file)
}

/// Whether an encoded descriptor of the type `message` has uninterpreted options. `prost` has
/// decoded it, which bounds the recursion.
fn has_uninterpreted_options(bytes: &[u8], message: &str) -> bool {
    let Some(message) = DescriptorPool::global().get_message_by_name(message) else {
        return false;
    };
    wire::fields(bytes).any(|(number, raw)| {
        let kind = message.get_field(number).map(|field| field.kind());
        match (kind.as_ref().and_then(|kind| kind.as_message()), raw) {
            (Some(child), _) if child.name() == "UninterpretedOption" => true,
            (Some(child), wire::WireValue::Bytes(bytes)) => {
                has_uninterpreted_options(bytes, child.full_name())
            }
            _ => false,
        }
    })
}

/// Converts a link error of `prost-reflect`, and adds the line from `positions`. The library itself
/// gets no positions, because it searches all of them for each option and each error.
fn with_line_number(error: &DescriptorError, positions: Option<SourceCodeInfo>) -> InvalidSchema {
    let path = error.path().unwrap_or_default();
    let enclosing = positions
        .into_iter()
        .flat_map(|info| info.location)
        .filter(|location| path.starts_with(&location.path));
    let innermost = enclosing
        .filter(|location| !location.path.is_empty())
        .max_by_key(|location| location.path.len());
    let problem = excerpt(&error.to_string());
    InvalidSchema(
        match innermost.and_then(|location| location.span.first().copied()) {
            Some(line) => format!("line {}: {problem}", line + 1),
            None => problem,
        },
    )
}

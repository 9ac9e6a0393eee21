//! Turns a schema and its imports into one pool of descriptors. Imports come from references or from `builtin`.

use std::collections::{BTreeSet, HashMap, HashSet};

use prost::Message;
use prost_reflect::prost_types::{FileDescriptorProto, SourceCodeInfo};
use prost_reflect::{DescriptorError, DescriptorPool, FileDescriptor};
use registry::Import;

use super::builtin;
use super::literal::{from_base64, shown};
use super::scan;
use super::vet::DescriptorChecker;
use super::wire;
use crate::limits::DEPTH_MAX;
use crate::limits::proto::NAME_BYTES_MAX;
use crate::outcomes::Invalid;

/// The file name that Confluent's registry gives every schema. Clients replace it.
const ROOT: &str = "default";
/// The fields of `FileDescriptorProto` for its name, its three lists of imports, and source positions.
const HEADER_FIELDS: [u32; 5] = [1, 3, 10, 11, 9];

/// What a client has sent.
pub(super) enum Source<'a> {
    Text(&'a str),
    Descriptor(Vec<u8>),
}

impl Source<'_> {
    /// Detects whether a schema is .proto text or a descriptor in Base64, and decodes the latter.
    pub(super) fn of(text: &str) -> Result<Source<'_>, Invalid> {
        let text = text.trim_start_matches('\u{feff}');
        let trimmed = text.trim();
        if trimmed.is_empty() {
            return Err(Invalid("it is empty".to_owned()));
        }

        // Every statement has a semicolon or a brace. A comment starts with a slash, and no descriptor does.
        let is_base64 = |it: char| scan::is_word(it) || "+/-=\r\n".contains(it);
        if trimmed.starts_with('/') || !trimmed.chars().all(is_base64) {
            return Ok(Source::Text(text));
        }

        let bytes = from_base64(trimmed);
        bytes
            .map(Source::Descriptor)
            .ok_or_else(|| Invalid("it is neither .proto text nor base64".to_owned()))
    }
}

/// A file with resolved names.
#[derive(Debug)]
pub(super) struct LinkedFile {
    pub(super) file: FileDescriptor,
    /// Only the name and the imports as submitted. The pool has other imports: see `Linker::add`.
    pub(super) header: Box<FileDescriptorProto>,
}

impl LinkedFile {
    /// The encoded `FileDescriptorProto`, with its custom options.
    pub(super) fn descriptor(&self) -> Vec<u8> {
        with_header(&self.header, &self.file.encode_to_vec())
    }
}

/// Encodes `header`, followed by those fields of the descriptor `encoded` that do not belong to a header.
fn with_header(header: &FileDescriptorProto, encoded: &[u8]) -> Vec<u8> {
    let mut out = header.encode_to_vec();
    for (number, raw) in wire::fields(encoded).filter(|it| !HEADER_FIELDS.contains(&it.0)) {
        raw.put(number, &mut out);
    }
    out
}

/// Parses a schema and its imports, and resolves their names.
pub(super) fn link(source: &Source<'_>, imports: &[Import]) -> Result<LinkedFile, Invalid> {
    let mut linker = Linker {
        // Of two references with one name, the later is nearer to the schema.
        texts: imports.iter().map(|it| (&*it.name, &*it.text)).collect(),
        ..Linker::default()
    };
    match linker.add(ROOT, source) {
        Ok(header) => {
            let header = Box::new(header);
            let file = linker.pool.get_file_by_name(ROOT);
            Ok(LinkedFile {
                file: file.ok_or_else(|| Invalid("it defines no file".to_owned()))?,
                header,
            })
        }
        Err(Invalid(why)) => Err(Invalid(match linker.open.last() {
            Some(name) => format!("in the import \"{}\": {why}", shown(name)),
            None => why,
        })),
    }
}

#[derive(Default)]
struct Linker<'a> {
    texts: HashMap<&'a str, &'a str>,
    pool: DescriptorPool,
    vet: DescriptorChecker,
    /// For each file in the pool, the files that importing it makes visible.
    exports: HashMap<String, BTreeSet<String>>,
    /// The chain of imports that are being added. It stays as it is after an error.
    open: Vec<String>,
}

impl Linker<'_> {
    /// Adds the imported file `name` to the pool unless it is there. Standard files win over references, and those over other built-in
    /// files.
    fn import(&mut self, name: &str) -> Result<(), Invalid> {
        let refuse = |why: &str| Err(Invalid(format!("the import \"{}\" {why}", shown(name))));
        if self.exports.contains_key(name) {
            return Ok(());
        } else if name == ROOT || name.len() > NAME_BYTES_MAX {
            return refuse("needs another name");
        } else if self.open.iter().any(|it| it == name) {
            return refuse("imports itself");
        } else if self.open.len() == DEPTH_MAX {
            return refuse(&format!("ends a chain of more than {DEPTH_MAX} imports"));
        }

        if let Some(file) = builtin::standard(name) {
            return self.add_standard(file);
        }

        let builtin = builtin::text(name);
        let Some(text) = self.texts.get(name).copied().or(builtin.as_deref()) else {
            return refuse("is not built in, and no reference has this name");
        };

        self.open.push(name.to_owned());
        self.add(name, &Source::of(text)?)?;
        self.open.pop();
        Ok(())
    }

    fn add_standard(&mut self, file: FileDescriptorProto) -> Result<(), Invalid> {
        file.dependency.iter().try_for_each(|it| self.import(it))?;
        self.exports.insert(file.name().to_owned(), BTreeSet::from([file.name().to_owned()]));
        self.pool.add_file_descriptor_proto(file).map_err(|error| locate(&error, None))
    }

    /// Adds a file and its imports to the pool. Returns the file's header: its name and its imports as submitted.
    fn add(&mut self, name: &str, source: &Source<'_>) -> Result<FileDescriptorProto, Invalid> {
        let mut file = self.read(source)?;
        let positions = file.source_code_info.take();
        let header = FileDescriptorProto {
            name: Some(name.to_owned()),
            dependency: std::mem::take(&mut file.dependency),
            public_dependency: std::mem::take(&mut file.public_dependency),
            weak_dependency: std::mem::take(&mut file.weak_dependency),
            ..FileDescriptorProto::default()
        };

        header.dependency.iter().try_for_each(|it| self.import(it))?;
        // The library misses chains of public imports, and takes exponential time for a web of them. So it gets a flat
        // list of all visible files, none of them public.
        file.dependency = self.visible(&header)?;
        file.name = Some(name.to_owned());
        self.insert(file, source).map_err(|error| locate(&error, positions))?;
        Ok(header)
    }

    fn read(&mut self, source: &Source<'_>) -> Result<Box<FileDescriptorProto>, Invalid> {
        let (mut file, encoded_bytes) = match source {
            Source::Text(text) => (parse(text)?, 0),
            Source::Descriptor(bytes) => (decode(bytes)?, bytes.len()),
        };
        self.vet.file(&mut file, encoded_bytes)?;
        Ok(Box::new(file))
    }

    /// Adds a file to the descriptor pool. A submitted descriptor is added from its original bytes.
    fn insert(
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
        self.pool.decode_file_descriptor_proto(&*with_header(&header, bytes))
    }

    /// Returns the files that a file's imports make visible, including those that they import publicly. Also records the file's own
    /// exports.
    fn visible(&mut self, header: &FileDescriptorProto) -> Result<Vec<String>, Invalid> {
        let count = header.dependency.len();
        let mut marked = header.public_dependency.iter().chain(&header.weak_dependency);
        if marked.any(|it| !usize::try_from(*it).is_ok_and(|it| it < count)) {
            return Err(Invalid("a public or weak import is not among the imports".to_owned()));
        }

        let public: HashSet<_> = header.public_dependency.iter().collect();
        let mut exports = BTreeSet::from([header.name().to_owned()]);
        let mut visible = BTreeSet::new();
        let mut seen = HashSet::new();
        for (index, name) in (0..).zip(&header.dependency) {
            if !seen.insert(name) {
                return Err(Invalid(format!("it imports \"{}\" twice", shown(name))));
            }
            for file in self.exports.get(name).into_iter().flatten() {
                self.vet.spend(256 + file.len())?;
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

fn parse(text: &str) -> Result<FileDescriptorProto, Invalid> {
    let file = protox::file::File::from_source(ROOT, &scan::prepare(text)?);
    file.map(FileDescriptorProto::from).map_err(|error| {
        // Only the debug form has the position, as `file:line:column: problem`.
        let debug = format!("{error:?}");
        let problem = shown(&error.to_string());
        Invalid(match debug.split(':').nth(1).and_then(|it| it.parse::<usize>().ok()) {
            Some(line) => format!("line {line}: {problem}"),
            None => problem,
        })
    })
}

/// Decodes a submitted descriptor, without its source positions. Refuses one with uninterpreted options.
fn decode(bytes: &[u8]) -> Result<FileDescriptorProto, Invalid> {
    // `prost` stops at a depth of 100, and keeps the innermost cause at the end of its message.
    let mut file = FileDescriptorProto::decode(bytes).map_err(|error| {
        let error = error.to_string();
        let cause = shown(error.rsplit(": ").next().unwrap_or_default());
        Invalid(format!("it is base64, but no FileDescriptorProto: {cause}"))
    })?;
    file.source_code_info = None;

    // Values of options that are still text would reach their parser without the limits of `scan`.
    if has_text_options(bytes, "google.protobuf.FileDescriptorProto") {
        return Err(Invalid(
            "the descriptor has uninterpreted options: send the .proto text".to_owned(),
        ));
    }
    Ok(file)
}

/// Whether an encoded descriptor of the type `message` has uninterpreted options. `prost` has decoded it, which bounds the recursion.
fn has_text_options(bytes: &[u8], message: &str) -> bool {
    let Some(message) = DescriptorPool::global().get_message_by_name(message) else { return false };
    wire::fields(bytes).any(|(number, raw)| {
        let kind = message.get_field(number).map(|it| it.kind());
        match (kind.as_ref().and_then(|it| it.as_message()), raw) {
            (Some(child), _) if child.name() == "UninterpretedOption" => true,
            (Some(child), wire::Raw::Bytes(bytes)) => has_text_options(bytes, child.full_name()),
            _ => false,
        }
    })
}

/// Adds the line from `positions` to an error of the library. The library itself gets no positions, because it searches all of them for
/// each option and each error.
fn locate(error: &DescriptorError, positions: Option<SourceCodeInfo>) -> Invalid {
    let path = error.path().unwrap_or_default();
    let around =
        positions.into_iter().flat_map(|it| it.location).filter(|it| path.starts_with(&it.path));
    let nearest = around.filter(|it| !it.path.is_empty()).max_by_key(|it| it.path.len());
    let problem = shown(&error.to_string());
    Invalid(match nearest.and_then(|it| it.span.first().copied()) {
        Some(line) => format!("line {}: {problem}", line + 1),
        None => problem,
    })
}

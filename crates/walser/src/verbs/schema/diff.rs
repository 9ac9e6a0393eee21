//! `walser schema diff`. The command compares the schemas itself, so the subject's level does not
//! matter.

use std::time::{Duration, Instant};

use registry::{Format, Reference, Version, VersionSelector};
use schemas::{Schema, WorkBudget};
use serde_json::json;
use similar::algorithms::{Capture, Compact, Replace, myers};
use similar::udiff::UnifiedHunkHeader;

use super::file;
use super::server::RegistryClient;
use super::subjects::{fetch_version, open_target, pretty_print};
use crate::cli::OutputFormat;
use crate::cli::schema::DiffArgs;
use crate::failure::Failure;
use crate::output::{self, escape_control_chars};

/// After this time the difference is still right, but no longer the shortest.
const DIFF_TIMEOUT: Duration = Duration::from_secs(2);

/// Unchanged lines around a change.
const CONTEXT_LINES: usize = 3;

/// One of the two schemas.
struct ComparedSchema {
    name: String,
    schema: Schema,
    /// As Walser writes it, so that the layout of a file makes no difference.
    text: String,
}

/// Prints the differences between two versions of a subject, or between a version and `--file`. The
/// older version defaults to the last one before the newer that is not soft-deleted.
pub(super) async fn run(args: &DiffArgs) -> Result<(), Failure> {
    let registry = &open_target(&args.target)?;
    let subject = &args.subject;
    let load_version = async |Version {
                                  version,
                                  definition,
                                  ..
                              }: Version| {
        let name = format!("{subject}:{version}");
        prepare_schema(
            registry,
            args,
            name,
            definition.schema_type,
            &definition.schema,
            &definition.references,
        )
        .await
    };
    let (old, new) = if let Some(path) = &args.file {
        let from_file = file::load_schema_file(registry, path, &args.how).await?;
        let name = path.display().to_string();
        let format = from_file.schema_type.parse()?;
        let new = prepare_schema(
            registry,
            args,
            name,
            format,
            &from_file.schema,
            &from_file.references,
        )
        .await?;
        (fetch_version(registry, subject, args.old).await?, new)
    } else {
        let new = fetch_version(registry, subject, args.new).await?;
        let is_deleted_by_version = registry.list_versions(subject).await?;
        let previous = is_deleted_by_version
            .range(..new.version)
            .rfind(|(_, is_deleted)| !**is_deleted);
        let old = args
            .old
            .or(previous.map(|(version, _)| VersionSelector::Number(*version)))
            .ok_or_else(|| {
                Failure::not_found(format!(
                    "{subject} has only one version; --file compares it with a file"
                ))
            })?;
        (
            fetch_version(registry, subject, Some(old)).await?,
            load_version(new).await?,
        )
    };
    print_comparison(
        args.target.connection.output,
        &load_version(old).await?,
        &new,
    )
}

/// Parses one of the two schemas with its references, and formats it for the comparison.
async fn prepare_schema(
    registry: &RegistryClient,
    args: &DiffArgs,
    name: String,
    format: Format,
    text: &str,
    references: &[Reference],
) -> Result<ComparedSchema, Failure> {
    let name = escape_control_chars(&name);
    let schema = Schema::parse(format, text, &registry.fetch_imports(references).await?)
        .map_err(|error| Failure::usage(format!("{name} is no valid {format} schema: {error}")))?;
    let mut text = pretty_print(
        format,
        &if args.how.normalize {
            schema.normalized()
        } else {
            schema.text()
        },
    );
    text.extend(references.iter().map(|reference| {
        format!(
            "uses {}={}:{}\n",
            reference.name, reference.subject, reference.version
        )
    }));
    Ok(ComparedSchema { name, schema, text })
}

/// Formats the difference of two schemas as a unified diff. `similar::TextDiff` would put all of
/// its algorithms into the binary: 1.5 MB.
fn unified_diff(old: &ComparedSchema, new: &ComparedSchema) -> String {
    let [old_lines, new_lines] =
        [old, new].map(|schema| similar::DiffableStr::tokenize_lines(&*schema.text));
    #[expect(clippy::disallowed_methods, reason = "the library takes an Instant")]
    let deadline = Some(Instant::now() + DIFF_TIMEOUT);
    let mut changes = Compact::new(Replace::new(Capture::new()), &old_lines, &new_lines);
    let Ok(()) = myers::diff_deadline(
        &mut changes,
        &old_lines,
        0..old_lines.len(),
        &new_lines,
        0..new_lines.len(),
        deadline,
    );

    let mut text = String::new();
    for hunk in similar::group_diff_ops(changes.into_inner().into_inner().into_ops(), CONTEXT_LINES)
    {
        text += &format!("{}\n", UnifiedHunkHeader::new(&hunk));
        for line in hunk
            .iter()
            .flat_map(|operation| operation.iter_changes(&old_lines, &new_lines))
        {
            text += &format!("{}{}", line.tag(), line.value());
        }
    }
    if text.is_empty() {
        text
    } else {
        format!("--- {}\n+++ {}\n{text}", old.name, new.name)
    }
}

/// Prints the difference of the schemas, and whether they are backward and forward compatible.
fn print_comparison(
    format: OutputFormat,
    old: &ComparedSchema,
    new: &ComparedSchema,
) -> Result<(), Failure> {
    let diff = unified_diff(old, new);
    let mut value = json!({"old": old.name, "new": new.name, "diff": diff});
    let mut verdicts = if diff.is_empty() {
        "no difference\n"
    } else {
        "\n"
    }
    .to_owned();
    for (direction, reader, writer) in [("backward", new, old), ("forward", old, new)] {
        let incompatibilities = reader
            .schema
            .incompatibilities(&writer.schema, &mut WorkBudget::default());
        let incompatibilities =
            incompatibilities.map_err(|error| Failure::failed(error.to_string()))?;
        let messages = Vec::from_iter(incompatibilities.iter().map(ToString::to_string));
        let (yes_or_no, verb) = if incompatibilities.is_empty() {
            ("yes", "reads")
        } else {
            ("no", "cannot read")
        };
        verdicts.push_str(&format!(
            "{direction} compatible: {yes_or_no}, {} {verb} what {} writes\n",
            reader.name, writer.name
        ));
        verdicts.extend(
            messages
                .iter()
                .map(|message| format!("  {}\n", escape_control_chars(message))),
        );
        value[direction] =
            json!({"is_compatible": incompatibilities.is_empty(), "messages": messages});
    }

    if format == OutputFormat::Json || !output::should_use_colour(&std::io::stdout()) {
        return Ok(output::print_json_or_text(
            format,
            &value,
            &(diff + &verdicts),
        )?);
    }

    for line in diff.lines() {
        output::print_coloured(line.chars().next().and_then(diff_line_colour), line)?;
    }
    Ok(output::print(&verdicts)?)
}

/// The ANSI colour for a line of a diff that begins with `sign`.
fn diff_line_colour(sign: char) -> Option<u8> {
    match sign {
        '-' => Some(31), // Red.
        '+' => Some(32), // Green.
        '@' => Some(36), // Cyan.
        _ => None,
    }
}

//! `walser schema diff`. The command compares the schemas itself, so the subject's level does not matter.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use registry::{Format, Reference, Version, Which};
use schemas::{Budget, Schema};
use serde_json::json;
use similar::algorithms::{Capture, Compact, Replace, myers};
use similar::udiff::UnifiedHunkHeader;

use super::file;
use super::server::Server;
use super::subjects::{open, pretty, version};
use crate::cli::OutputFormat;
use crate::cli::schema::DiffArgs;
use crate::failure::Failure;
use crate::output::{self, harmless};

/// After this time the difference is still right, but no longer the shortest.
const SEARCH_FOR: Duration = Duration::from_secs(2);

/// Unchanged lines around a change.
const CONTEXT_LINES: usize = 3;

/// One of the two schemas.
struct Side {
    name: String,
    schema: Schema,
    /// As Walser writes it, so that the layout of a file makes no difference.
    text: String,
}

/// Prints the differences between two versions of a subject, or between a version and `--file`. The older version defaults to the last live
/// one before the newer.
pub(super) async fn run(args: &DiffArgs) -> Result<(), Failure> {
    let server = &open(&args.target)?;
    let subject = &args.subject;
    let stored = async |Version { version, definition: it, .. }: Version| {
        let name = format!("{subject}:{version}");
        side(server, args, name, it.schema_type, &it.schema, &it.references).await
    };
    let (old, new) = if let Some(path) = &args.file {
        let it = file::submission(server, path, &args.how).await?;
        let name = path.display().to_string();
        let format = it.schema_type.parse()?;
        let new = side(server, args, name, format, &it.schema, &it.references).await?;
        (version(server, subject, args.old).await?, new)
    } else {
        let new = version(server, subject, args.new).await?;
        let earlier = server.numbers(subject).await?;
        let before = earlier.range(..new.version).rfind(|(_, is_deleted)| !**is_deleted);
        let old = args.old.or(before.map(|(it, _)| Which::Number(*it))).ok_or_else(|| {
            Failure::not_found(format!(
                "{subject} has only one version; --file compares it with a file"
            ))
        })?;
        (version(server, subject, Some(old)).await?, stored(new).await?)
    };
    report(args.target.remote.output, &stored(old).await?, &new)
}

/// Parses one of the two schemas with its references, and formats it for the comparison.
async fn side(
    server: &Server,
    args: &DiffArgs,
    name: String,
    format: Format,
    text: &str,
    references: &[Reference],
) -> Result<Side, Failure> {
    let name = harmless(&name);
    let schema = Schema::parse(format, text, &server.imports(references).await?)
        .map_err(|why| Failure::usage(format!("{name} is no valid {format} schema: {why}")))?;
    let mut text =
        pretty(format, &if args.how.normalize { schema.normalized() } else { schema.text() });
    text.extend(
        references.iter().map(|it| format!("uses {}={}:{}\n", it.name, it.subject, it.version)),
    );
    Ok(Side { name, schema, text })
}

/// The difference in the unified format. `similar::TextDiff` would put all of its algorithms into the binary: 1.5 MB.
fn unified(old: &Side, new: &Side) -> String {
    let [before, after] = [old, new].map(|it| similar::DiffableStr::tokenize_lines(&*it.text));
    #[expect(clippy::disallowed_methods, reason = "the library takes an Instant")]
    let until = Some(Instant::now() + SEARCH_FOR);
    let mut changes = Compact::new(Replace::new(Capture::new()), &before, &after);
    let Ok(()) =
        myers::diff_deadline(&mut changes, &before, 0..before.len(), &after, 0..after.len(), until);

    let mut text = String::new();
    for hunk in similar::group_diff_ops(changes.into_inner().into_inner().into_ops(), CONTEXT_LINES)
    {
        text += &format!("{}\n", UnifiedHunkHeader::new(&hunk));
        for line in hunk.iter().flat_map(|it| it.iter_changes(&before, &after)) {
            text += &format!("{}{}", line.tag(), line.value());
        }
    }
    if text.is_empty() { text } else { format!("--- {}\n+++ {}\n{text}", old.name, new.name) }
}

/// Prints the difference of the schemas, and whether they are backward and forward compatible.
fn report(format: OutputFormat, old: &Side, new: &Side) -> Result<(), Failure> {
    let diff = unified(old, new);
    let mut value = json!({"old": old.name, "new": new.name, "diff": diff});
    let mut verdicts = if diff.is_empty() { "no difference\n" } else { "\n" }.to_owned();
    for (direction, reader, writer) in [("backward", new, old), ("forward", old, new)] {
        let breaks = reader.schema.breaks(&writer.schema, &mut Budget::default());
        let breaks = breaks.map_err(|why| Failure::failed(why.to_string()))?;
        let messages = Vec::from_iter(breaks.iter().map(ToString::to_string));
        let (answer, verb) =
            if breaks.is_empty() { ("yes", "reads") } else { ("no", "cannot read") };
        verdicts.push_str(&format!(
            "{direction} compatible: {answer}, {} {verb} what {} writes\n",
            reader.name, writer.name
        ));
        verdicts.extend(messages.iter().map(|it| format!("  {}\n", harmless(it))));
        value[direction] = json!({"is_compatible": breaks.is_empty(), "messages": messages});
    }

    if format == OutputFormat::Json || !output::has_colour(std::io::stdout().is_terminal()) {
        return Ok(output::report(format, &value, &(diff + &verdicts))?);
    }

    for line in diff.lines() {
        output::print_in(line.chars().next().and_then(colour), line)?;
    }
    Ok(output::print(&verdicts)?)
}

/// The ANSI colour for a line of a diff that begins with `sign`.
fn colour(sign: char) -> Option<u8> {
    [('-', 31), ('+', 32), ('@', 36)]
        .into_iter()
        .find(|(prefix, _)| *prefix == sign)
        .map(|(_, colour)| colour)
}

//! `walser schema list|show|versions|register|check|delete`. The other verbs have their own files, and so has the work
//! on records.

pub(super) mod decoder;
mod diff;
pub(crate) mod encoder;
mod file;
mod import;
mod server;
mod settings;
pub(crate) mod source;
mod subjects;

use std::collections::BTreeMap;

use registry::{Call, Definition, Page, Shown, Verdict, Version, Which};
use serde_json::{Value, json};

use self::subjects::{no_subject, open, pretty, version};
use super::has_consent;
use crate::cli::OutputFormat;
use crate::cli::schema::{
    CheckArgs, DeleteArgs, ListArgs, RegisterArgs, SchemaVerb, ShowArgs, VersionsArgs,
};
use crate::failure::{ExitMeaning, Failure};
use crate::output::{self, Rows, harmless};

/// The versions that one call lists.
const PAGE_VERSIONS: usize = 100;

#[env::boxed(?Send)]
pub(crate) async fn run(verb: SchemaVerb) -> Result<(), Failure> {
    match verb {
        SchemaVerb::List(args) => list(&args).await,
        SchemaVerb::Show(args) => show(&args).await,
        SchemaVerb::Versions(args) => versions(&args).await,
        SchemaVerb::Register(args) => register(&args).await,
        SchemaVerb::Check(args) => check(&args).await,
        SchemaVerb::Diff(args) => diff::run(&args).await,
        SchemaVerb::Delete(args) => delete(&args).await,
        SchemaVerb::Level(args) => settings::level(&args).await,
        SchemaVerb::Mode(args) => settings::mode(&args).await,
        SchemaVerb::Import(args) => Box::pin(import::run(&args)).await,
    }
}

/// Prints the subjects that have the prefix, each with its latest version.
async fn list(args: &ListArgs) -> Result<(), Failure> {
    let server = open(&args.target)?;
    let prefix = args.prefix.clone().unwrap_or_default();
    let subjects =
        |shown| server.get::<Vec<String>>(Call::Subjects { prefix: prefix.clone(), shown });
    let live = subjects(Shown::Live).await?;
    let mut names = if args.deleted { subjects(Shown::All).await? } else { live.clone() };
    names.sort();

    // Fetching the latest versions in pages saves calls. Not every registry supports that, so the missing ones are fetched one by one
    // below.
    let summary = |it: &Version| (it.version, it.definition.id, it.definition.schema_type);
    let mut latest = BTreeMap::new();
    for offset in (0..live.len()).step_by(PAGE_VERSIONS) {
        let page = Page { offset, limit: Some(PAGE_VERSIONS) };
        let call =
            Call::All { prefix: prefix.clone(), shown: Shown::Live, latest_only: true, page };
        let Ok(page) = server.call::<Vec<Version>>(call).await? else { break };
        latest.extend(page.iter().map(|it| (it.subject.clone(), summary(it))));
    }

    let live = std::collections::BTreeSet::from_iter(live);
    let mut rows = Rows::new(&["subject", "version", "id", "type", "state"]);
    for subject in names {
        let is_live = live.contains(&subject);
        let mut found = latest.remove(&subject);
        if found.is_none() && is_live {
            let subject = subject.clone();
            let which = Which::Latest;
            // A user may be allowed to see a subject's name, and not its schemas.
            let answer = server.call(Call::Version { subject, which, shown: Shown::Live }).await?;
            found = answer.ok().as_ref().map(summary);
        }

        let [version, id, format] = found
            .map(|(version, id, format)| [json!(version), json!(id), json!(format)])
            .unwrap_or_default();
        rows.push([json!(subject), version, id, format, state(!is_live)]);
    }

    if rows.is_empty() && args.target.remote.output == OutputFormat::Table {
        eprintln!("there are no such subjects; 'walser schema register SUBJECT FILE' adds one");
        return Ok(());
    }
    Ok(rows.print(args.target.remote.output)?)
}

fn state(is_deleted: bool) -> Value {
    json!(if is_deleted { "deleted" } else { "live" })
}

/// Prints a schema, which is chosen by subject and version, or by `--id`.
async fn show(args: &ShowArgs) -> Result<(), Failure> {
    let server = open(&args.target)?;
    let (value, definition) = match (&args.place, args.id) {
        (Some(place), _) => {
            let found = version(&server, &place.subject, place.version).await?;
            (json!(found), found.definition)
        }
        (None, mark) => {
            let mark = mark.ok_or_else(|| Failure::usage("give a subject or --id"))?;
            let found: Definition = server.get(Call::Schema { mark }).await?;
            (json!(found), found)
        }
    };

    if args.target.remote.output == OutputFormat::Table {
        for it in &definition.references {
            eprintln!("{}", harmless(&format!("uses {}={}:{}", it.name, it.subject, it.version)));
        }
    }

    let text = pretty(definition.schema_type, &definition.schema);
    Ok(output::report(args.target.remote.output, &value, &text)?)
}

/// Prints a table of a subject's versions. The soft-deleted ones appear only with `--deleted`.
async fn versions(args: &VersionsArgs) -> Result<(), Failure> {
    let server = open(&args.target)?;
    let mut numbers = server.numbers(&args.subject).await?;
    numbers.retain(|_, is_deleted| args.deleted || !*is_deleted);
    if numbers.is_empty() {
        return Err(no_subject(&server, &args.subject).await);
    }

    let mut rows = Rows::new(&["version", "id", "type", "registered", "state", "references"]);
    for (number, is_deleted) in numbers {
        let found = version(&server, &args.subject, Some(Which::Number(number))).await?;
        let time = found.ts.and_then(|it| jiff::Timestamp::from_millisecond(it).ok());
        let references = found.definition.references.iter();
        rows.push([
            json!(number),
            json!(found.definition.id),
            json!(found.definition.schema_type),
            json!(time.map(|it| format!("{it:.0}"))),
            state(is_deleted),
            references.map(|it| format!("{}:{}", it.subject, it.version)).collect(),
        ]);
    }
    Ok(rows.print(args.target.remote.output)?)
}

async fn register(args: &RegisterArgs) -> Result<(), Failure> {
    let server = open(&args.target)?;
    let submission = file::submission(&server, &args.file, &args.how).await?;
    let subject = args.subject.clone();
    let normalize = args.how.normalize;
    let registered: Version = server.get(Call::Register { subject, submission, normalize }).await?;
    let subject = harmless(&registered.subject);
    let id = registered.definition.id;
    let text = format!("the schema is version {} of {subject}, with id {id}\n", registered.version);
    Ok(output::report(args.target.remote.output, &json!(registered), &text)?)
}

/// Prints whether the schema in a file is compatible with a subject, and fails if it is not.
async fn check(args: &CheckArgs) -> Result<(), Failure> {
    let server = open(&args.target)?;
    let subject = args.place.subject.clone();
    let against = args.place.version;
    let submission = file::submission(&server, &args.file, &args.how).await?;
    let call = Call::Check { subject, submission, normalize: args.how.normalize, against };
    let verdict: Verdict = server.get(call).await?;

    // Any schema passes under a mistyped name.
    if verdict.is_compatible
        && server
            .numbers(&args.place.subject)
            .await
            .is_ok_and(|it| it.values().all(|is_deleted| *is_deleted))
    {
        eprintln!("{} has no version to compare with", harmless(&args.place.subject));
    }

    let mut text = if verdict.is_compatible { "compatible\n" } else { "incompatible\n" }.to_owned();
    text.extend(verdict.messages.iter().map(|it| format!("  {}\n", harmless(it))));
    let printed = output::report(args.target.remote.output, &json!(verdict), &text);
    if verdict.is_compatible {
        Ok(printed?)
    } else {
        Err(Failure { meaning: ExitMeaning::Failed, lines: Vec::new() })
    }
}

/// Deletes a subject or one version, softly or permanently, after the user has agreed.
async fn delete(args: &DeleteArgs) -> Result<(), Failure> {
    let server = open(&args.target)?;
    let name = &args.place.subject;
    let mut to_delete = server.numbers(name).await?;
    if to_delete.is_empty() {
        return Err(no_subject(&server, name).await);
    }

    // Resolves `latest` now, so that the user agrees to a fixed version, even if another is registered meanwhile.
    let only = match args.place.version {
        None => None,
        which => Some(version(&server, name, which).await?.version),
    };
    to_delete.retain(|number, _| only.is_none_or(|only| only == *number));

    let has_live = to_delete.values().any(|is_deleted| !is_deleted);
    if !has_live && !args.permanent {
        return Err(Failure::not_found("that is soft-deleted already; --permanent removes it"));
    }

    to_delete.retain(|_, is_deleted| args.permanent || !*is_deleted);
    let listed = Vec::from_iter(to_delete.keys().map(ToString::to_string)).join(", ");
    let noun = if to_delete.len() == 1 { "version" } else { "versions" };
    let what = format!("{noun} {listed} of {}", harmless(name));
    let effect = if args.permanent {
        "permanently; records with these schemas may become unreadable"
    } else {
        "softly; records stay readable"
    };
    if !args.consent.yes && !args.consent.dry_run {
        eprintln!("this deletes {what} {effect}");
    }

    let is_agreed = has_consent(&args.consent, "delete?")?;
    // The API removes only what is soft-deleted. The value of each step is its `permanent` flag.
    let soft_step = (is_agreed && has_live).then_some(false);
    let permanent_step = (is_agreed && args.permanent).then_some(true);
    for permanent in [soft_step, permanent_step].into_iter().flatten() {
        let subject = name.clone();
        let call = match only.map(Which::Number) {
            Some(which) => Call::DeleteVersion { subject, which, permanent },
            None => Call::DeleteSubject { subject, permanent },
        };
        server.get::<Value>(call).await?;
    }

    let (key, verb) =
        if is_agreed { ("deleted", "deleted") } else { ("would_delete", "would delete") };
    let value = json!({"subject": name, key: Vec::from_iter(to_delete.keys()), "permanent": args.permanent});
    Ok(output::report(args.target.remote.output, &value, &format!("{verb} {what} {effect}\n"))?)
}

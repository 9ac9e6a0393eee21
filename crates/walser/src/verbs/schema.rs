//! `walser schema list|show|versions|register|check|delete`. The other verbs have their own files,
//! and so has the work on records.

pub(crate) mod cache;
pub(super) mod decoder;
mod diff;
pub(crate) mod encoder;
mod file;
mod import;
mod server;
mod settings;
mod subjects;

use std::collections::BTreeMap;

use registry::{
    CompatibilityResult, DeletedFilter, Page, RegistryCall, SchemaDefinition, Version,
    VersionSelector,
};
use serde_json::{Value, json};

use self::subjects::{fetch_version, open_target, pretty_print, unknown_subject};
use super::confirm_change;
use crate::cli::OutputFormat;
use crate::cli::schema::{
    CheckArgs, DeleteArgs, ListArgs, RegisterArgs, SchemaVerb, ShowArgs, VersionsArgs,
};
use crate::failure::{Failure, FailureKind};
use crate::output::{self, Rows, escape_control_chars};

/// The versions that one call lists.
const PAGE_VERSIONS: usize = 100;

/// Runs a `walser schema` subcommand.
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
        SchemaVerb::Level(args) => settings::run_level(&args).await,
        SchemaVerb::Mode(args) => settings::run_mode(&args).await,
        SchemaVerb::Import(args) => Box::pin(import::run(&args)).await,
    }
}

/// Prints the subjects that have the prefix, each with its latest version. A live subject is one
/// that is not soft-deleted.
async fn list(args: &ListArgs) -> Result<(), Failure> {
    let registry = open_target(&args.target)?;
    let prefix = args.prefix.clone().unwrap_or_default();
    let list_subjects = |visibility| {
        registry.get::<Vec<String>>(RegistryCall::Subjects {
            prefix: prefix.clone(),
            shown: visibility,
        })
    };
    let live_subjects = list_subjects(DeletedFilter::Live).await?;
    let mut names = if args.deleted {
        list_subjects(DeletedFilter::All).await?
    } else {
        live_subjects.clone()
    };
    names.sort();

    // Fetching the latest versions in pages saves calls. Not every registry supports that, so the
    // missing ones are fetched one by one below.
    let summary = |entry: &Version| {
        (
            entry.version,
            entry.definition.id,
            entry.definition.schema_type,
        )
    };
    let mut latest = BTreeMap::new();
    for offset in (0..live_subjects.len()).step_by(PAGE_VERSIONS) {
        let page = Page {
            offset,
            limit: Some(PAGE_VERSIONS),
        };
        let call = RegistryCall::All {
            prefix: prefix.clone(),
            shown: DeletedFilter::Live,
            latest_only: true,
            page,
        };
        let Ok(page) = registry.call::<Vec<Version>>(call).await? else {
            break;
        };
        latest.extend(
            page.iter()
                .map(|entry| (entry.subject.clone(), summary(entry))),
        );
    }

    let live_subjects = std::collections::BTreeSet::from_iter(live_subjects);
    let mut rows = Rows::new(&["subject", "version", "id", "type", "state"]);
    for subject in names {
        let is_live = live_subjects.contains(&subject);
        let mut latest_version = latest.remove(&subject);
        if latest_version.is_none() && is_live {
            let subject = subject.clone();
            let which = VersionSelector::Latest;
            // A user may be allowed to see a subject's name, and not its schemas.
            let response = registry
                .call(RegistryCall::Version {
                    subject,
                    which,
                    shown: DeletedFilter::Live,
                })
                .await?;
            latest_version = response.ok().as_ref().map(summary);
        }

        let [version, id, format] = latest_version
            .map(|(version, id, format)| [json!(version), json!(id), json!(format)])
            .unwrap_or_default();
        rows.push([
            json!(subject),
            version,
            id,
            format,
            json!(if is_live { LIVE } else { DELETED }),
        ]);
    }

    if rows.is_empty() && args.target.connection.output == OutputFormat::Table {
        eprintln!("there are no such subjects; 'walser schema register SUBJECT FILE' adds one");
        return Ok(());
    }
    Ok(rows.print(args.target.connection.output)?)
}

/// The states of a subject or a version in tables.
const LIVE: &str = "live";
const DELETED: &str = "deleted";

/// Prints a schema, which is chosen by subject and version, or by `--id`. The text output lists its
/// references on standard error.
async fn show(args: &ShowArgs) -> Result<(), Failure> {
    let registry = open_target(&args.target)?;
    let (value, definition) = match (&args.place, args.id) {
        (Some(selector), _) => {
            let registered = fetch_version(&registry, &selector.subject, selector.version).await?;
            (json!(registered), registered.definition)
        }
        (None, schema_id) => {
            let schema_id = schema_id.ok_or_else(|| Failure::usage("give a subject or --id"))?;
            let definition: SchemaDefinition = registry
                .get(RegistryCall::Schema { mark: schema_id })
                .await?;
            (json!(definition), definition)
        }
    };

    if args.target.connection.output == OutputFormat::Table {
        for reference in &definition.references {
            eprintln!(
                "{}",
                escape_control_chars(&format!(
                    "uses {}={}:{}",
                    reference.name, reference.subject, reference.version
                ))
            );
        }
    }

    let text = pretty_print(definition.schema_type, &definition.schema);
    Ok(output::print_json_or_text(
        args.target.connection.output,
        &value,
        &text,
    )?)
}

/// Prints a table of a subject's versions. The soft-deleted ones appear only with `--deleted`.
async fn versions(args: &VersionsArgs) -> Result<(), Failure> {
    let registry = open_target(&args.target)?;
    let mut is_deleted_by_version = registry.list_versions(&args.subject).await?;
    is_deleted_by_version.retain(|_, is_deleted| args.deleted || !*is_deleted);
    if is_deleted_by_version.is_empty() {
        return Err(unknown_subject(&registry, &args.subject).await);
    }

    let mut rows = Rows::new(&["version", "id", "type", "registered", "state", "references"]);
    for (version_number, is_deleted) in is_deleted_by_version {
        let registered = fetch_version(
            &registry,
            &args.subject,
            Some(VersionSelector::Number(version_number)),
        )
        .await?;
        let time = registered
            .ts
            .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        let references = registered.definition.references.iter();
        rows.push([
            json!(version_number),
            json!(registered.definition.id),
            json!(registered.definition.schema_type),
            json!(time.map(|time| format!("{time:.0}"))),
            json!(if is_deleted { DELETED } else { LIVE }),
            references
                .map(|reference| format!("{}:{}", reference.subject, reference.version))
                .collect(),
        ]);
    }
    Ok(rows.print(args.target.connection.output)?)
}

/// Registers the schema in a file under a subject, and prints its version and id.
async fn register(args: &RegisterArgs) -> Result<(), Failure> {
    let registry = open_target(&args.target)?;
    let new_schema = file::load_schema_file(&registry, &args.file, &args.how).await?;
    let subject = args.subject.clone();
    let normalize = args.how.normalize;
    let registered: Version = registry
        .get(RegistryCall::Register {
            subject,
            submission: new_schema,
            normalize,
        })
        .await?;
    let subject = escape_control_chars(&registered.subject);
    let id = registered.definition.id;
    let text = format!(
        "the schema is version {} of {subject}, with id {id}\n",
        registered.version
    );
    Ok(output::print_json_or_text(
        args.target.connection.output,
        &json!(registered),
        &text,
    )?)
}

/// Prints whether the schema in a file is compatible with a subject, and fails if it is not.
async fn check(args: &CheckArgs) -> Result<(), Failure> {
    let registry = open_target(&args.target)?;
    let subject = args.place.subject.clone();
    let against_version = args.place.version;
    let new_schema = file::load_schema_file(&registry, &args.file, &args.how).await?;
    let call = RegistryCall::Check {
        subject,
        submission: new_schema,
        normalize: args.how.normalize,
        against: against_version,
    };
    let verdict: CompatibilityResult = registry.get(call).await?;

    // Any schema passes under a mistyped name.
    if verdict.is_compatible
        && registry
            .list_versions(&args.place.subject)
            .await
            .is_ok_and(|versions| versions.values().all(|is_deleted| *is_deleted))
    {
        eprintln!(
            "{} has no version to compare with",
            escape_control_chars(&args.place.subject)
        );
    }

    let mut text = if verdict.is_compatible {
        "compatible\n"
    } else {
        "incompatible\n"
    }
    .to_owned();
    text.extend(
        verdict
            .messages
            .iter()
            .map(|message| format!("  {}\n", escape_control_chars(message))),
    );
    let print_result =
        output::print_json_or_text(args.target.connection.output, &json!(verdict), &text);
    if verdict.is_compatible {
        Ok(print_result?)
    } else {
        // The verdict is already printed, so the failure only sets the exit code.
        Err(Failure {
            kind: FailureKind::Failed,
            messages: Vec::new(),
        })
    }
}

/// Deletes a subject or one version, softly or permanently, after the user has confirmed it.
async fn delete(args: &DeleteArgs) -> Result<(), Failure> {
    let registry = open_target(&args.target)?;
    let name = &args.place.subject;
    let mut to_delete = registry.list_versions(name).await?;
    if to_delete.is_empty() {
        return Err(unknown_subject(&registry, name).await);
    }

    // Resolves `latest` now, so that the user agrees to a fixed version, even if another is
    // registered meanwhile.
    let only_version = match args.place.version {
        None => None,
        which => Some(fetch_version(&registry, name, which).await?.version),
    };
    to_delete.retain(|version_number, _| {
        only_version.is_none_or(|only_version| only_version == *version_number)
    });

    let has_live = to_delete.values().any(|is_deleted| !is_deleted);
    if !has_live && !args.permanent {
        return Err(Failure::not_found(
            "that is soft-deleted already; --permanent removes it",
        ));
    }

    to_delete.retain(|_, is_deleted| args.permanent || !*is_deleted);
    let version_list = Vec::from_iter(to_delete.keys().map(ToString::to_string)).join(", ");
    let noun = if to_delete.len() == 1 {
        "version"
    } else {
        "versions"
    };
    let description = format!("{noun} {version_list} of {}", escape_control_chars(name));
    let effect = if args.permanent {
        "permanently; records with these schemas may become unreadable"
    } else {
        "softly; records stay readable"
    };
    if !args.consent.yes && !args.consent.dry_run {
        eprintln!("this deletes {description} {effect}");
    }

    let is_confirmed = confirm_change(&args.consent, "delete?")?;
    // The API permanently deletes only what is soft-deleted, so that may take two calls. The value
    // of each step is its `permanent` flag.
    let soft_step = (is_confirmed && has_live).then_some(false);
    let permanent_step = (is_confirmed && args.permanent).then_some(true);
    for permanent in [soft_step, permanent_step].into_iter().flatten() {
        let subject = name.clone();
        let call = match only_version.map(VersionSelector::Number) {
            Some(which) => RegistryCall::DeleteVersion {
                subject,
                which,
                permanent,
            },
            None => RegistryCall::DeleteSubject { subject, permanent },
        };
        registry.get::<Value>(call).await?;
    }

    let (key, verb) = if is_confirmed {
        ("deleted", "deleted")
    } else {
        ("would_delete", "would delete")
    };
    let value = json!({"subject": name, key: Vec::from_iter(to_delete.keys()), "permanent": args.permanent});
    Ok(output::print_json_or_text(
        args.target.connection.output,
        &value,
        &format!("{verb} {description} {effect}\n"),
    )?)
}

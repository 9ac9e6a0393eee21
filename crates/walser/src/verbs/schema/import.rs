//! `walser schema import`: reads another registry, makes a [`plan`], and carries it out.
//!
//! A subject is in the mode IMPORT while it is written. After a kill it stays so, and the next run ends that.

mod plan;

use std::collections::BTreeSet;

use registry::{Call, Config, Mode, Shown, Submission, Version, Which};
use serde_json::{Value, json};

use self::plan::{Contents, Plan, Step};
use super::rest::Address;
use super::server::Server;
use super::subjects::{numbers, open, version};
use crate::cli::schema::ImportArgs;
use crate::failure::Failure;
use crate::output::{self, harmless};
use crate::verbs::StopSignals;

/// The texts of all versions are in memory.
const TEXT_BYTES_MAX: usize = 1 << 30;

pub(super) async fn run(args: &ImportArgs) -> Result<(), Failure> {
    let (user, ca, cert) =
        (args.from_user.as_deref(), args.from_ca.as_deref(), args.from_cert.as_deref());
    let source = Server::at(&Address { option: "from", url: &args.from, user, ca, cert })?;
    let target = open(&args.target)?;
    let (contents, last_id) = read(&source, &args.skip).await?;
    let plan = Plan::make(&contents, &target, args.without_rules).await?;
    for note in &plan.notes {
        eprintln!("{}", harmless(note));
    }
    if !plan.problems.is_empty() {
        let end = "nothing was changed; --skip SUBJECT leaves a subject out".to_owned();
        let lines = plan.problems.iter().cloned().chain([end]);
        return Failure::all(lines.map(Failure::failed).collect());
    }
    if !args.dry_run {
        // Records may name the ids that are not copied, or not yet.
        if target.is_own() {
            target
                .get::<Value>(Call::Reserve { id: last_id.max(args.last_id.unwrap_or(0)) })
                .await?;
        }
        let mut signals = StopSignals::listen()?;
        let mut importing = plan.unfinished.clone();
        let done = tokio::select! {
            done = carry_out(&plan, &target, &mut importing) => done,
            () = signals.asked() => Err(Failure::failed("stopped")),
        };
        let restored = tokio::select! {
            restored = restore(&plan, &target, &importing) => restored,
            () = signals.asked() => Err(Failure::failed("stopped; subjects may still be in the mode IMPORT")),
        };
        let mut failures = Vec::from_iter(done.err().into_iter().chain(restored.err()));
        if !failures.is_empty() {
            failures.push(Failure::failed(
                "the import is incomplete; the same command goes on with it",
            ));
        }
        Failure::all(failures)?;
    }
    report(args, &contents, &plan)
}

/// Also returns the highest id, with those of the skipped subjects.
async fn read(source: &Server, skip: &[String]) -> Result<(Contents, i32), Failure> {
    let subjects: Vec<String> =
        source.get(Call::Subjects { prefix: String::new(), shown: Shown::All }).await?;
    if let Some(unknown) = skip.iter().find(|it| !subjects.contains(it)) {
        return Err(Failure::usage(format!(
            "--skip names '{unknown}', but the source has no such subject"
        )));
    }
    let mut contents = Contents::default();
    contents.config = config_of(source, None, &mut contents.uncopied).await?;
    let (mut bytes, mut last_id) = (0, 0);
    // A context has ids of its own.
    for subject in subjects.into_iter().filter(|it| !(skip.contains(it) && it.starts_with(":."))) {
        for (number, deleted) in numbers(source, &subject).await? {
            let found = version(source, &subject, Some(Which::Number(number))).await?;
            last_id = found.definition.id.max(last_id);
            if skip.contains(&subject) {
                continue;
            }
            bytes += found.definition.schema.len();
            if bytes > TEXT_BYTES_MAX {
                return Err(Failure::failed(
                    "the schemas have more than 1 GiB; use --skip SUBJECT",
                ));
            }
            let found = Version { subject: subject.clone(), version: number, deleted, ..found };
            contents.versions.insert((subject.clone(), number), found);
        }
        if !skip.contains(&subject) {
            let config = config_of(source, Some(&subject), &mut contents.uncopied).await?;
            contents.configs.insert(subject.clone(), config);
        }
    }
    Ok((contents, last_id))
}

/// Adds the settings that Walser lacks to `uncopied`.
async fn config_of(
    source: &Server,
    subject: Option<&str>,
    uncopied: &mut Vec<(String, String)>,
) -> Result<Config, Failure> {
    let call = Call::Config { subject: subject.map(str::to_owned), default_to_global: false };
    let Some(answer) = source.find::<Value>(call).await? else { return Ok(Config::default()) };
    for (name, value) in answer["whole"].as_object().into_iter().flatten() {
        let is_copied = ["compatibilityLevel", "compatibility", "normalize"].contains(&&**name);
        if !is_copied && *value != false && plan::filled(Some(value)).is_some() {
            uncopied.push((subject.unwrap_or("the registry").to_owned(), name.clone()));
        }
    }
    serde_json::from_value(answer)
        .map_err(|error| Failure::failed(format!("the source has an unknown setting: {error}")))
}

/// Adds each subject to `importing` before it changes its mode.
async fn carry_out(
    plan: &Plan<'_>,
    target: &Server,
    importing: &mut BTreeSet<String>,
) -> Result<(), Failure> {
    let mut ready = BTreeSet::new();
    for step in &plan.steps {
        if let Some(subject) = step.subject()
            && ready.insert(subject)
        {
            importing.insert(subject.to_owned());
            let subject = Some(subject.to_owned());
            target.get::<Value>(Call::SetMode { subject, mode: Mode::Import, force: true }).await?;
        }
        // A registry may forget the mode of a subject with its last live version.
        if let Step::Delete(it) = step {
            ready.remove(it.subject.as_str());
        }
        take(step, target).await.map_err(|mut failure| {
            failure.lines.insert(0, format!("cannot {step}"));
            failure
        })?;
    }
    Ok(())
}

async fn take(step: &Step<'_>, target: &Server) -> Result<(), Failure> {
    let call = match step {
        Step::Register(Version { subject, version, definition: it, .. }) => {
            let submission = Submission {
                schema: it.schema.clone(),
                schema_type: it.schema_type.to_string(),
                references: it.references.clone(),
                metadata: it.metadata.clone(),
                rule_set: None,
                id: Some(it.id),
                version: Some(*version),
                guid: it.guid.map(|it| it.to_string()),
            };
            let call = Call::Register { subject: subject.clone(), submission, normalize: false };
            let made: Version = target.get(call).await?;
            return match (made.version, made.definition.id) {
                same if same == (*version, it.id) => Ok(()),
                (version, id) => Err(Failure::failed(format!(
                    "the target has it as version {version}, with id {id}"
                ))),
            };
        }
        Step::Delete(it) => {
            let (subject, which) = (it.subject.clone(), Which::Number(it.version));
            Call::DeleteVersion { subject, which, permanent: false }
        }
        Step::Configure(subject, config) => {
            Call::SetConfig { subject: subject.map(str::to_owned), config: *config }
        }
    };
    target.get::<Value>(call).await.map(drop)
}

async fn restore(
    plan: &Plan<'_>,
    target: &Server,
    importing: &BTreeSet<String>,
) -> Result<(), Failure> {
    for name in importing {
        let subject = Some(name.clone());
        let call = match plan.modes.get(name) {
            Some(mode) => Call::SetMode { subject, mode: *mode, force: false },
            None => Call::DeleteMode { subject },
        };
        target.find::<Value>(call).await.map_err(|mut failure| {
            failure.lines.push(format!("{name} and others may still be in the mode IMPORT"));
            failure
        })?;
    }
    Ok(())
}

fn report(args: &ImportArgs, contents: &Contents, plan: &Plan<'_>) -> Result<(), Failure> {
    let count = |is: fn(&&Step<'_>) -> bool| plan.steps.iter().filter(is).count();
    let copied = count(|it| matches!(it, Step::Register(_)));
    let deleted = count(|it| matches!(it, Step::Delete(_)));
    let levels = count(|it| matches!(it, Step::Configure(..)));
    let (subjects, versions) = (contents.configs.len(), contents.versions.len());
    let value = json!({
        "dry_run": args.dry_run,
        "subjects": subjects,
        "versions": versions,
        "copied": copied,
        "soft_deleted": deleted,
        "levels": levels,
        "notes": plan.notes,
    });
    let shown = plan.steps.iter().filter(|_| args.dry_run);
    let mut text =
        String::from_iter(shown.map(|it| format!("would {}\n", harmless(&it.to_string()))));
    let [copy, delete] =
        if args.dry_run { ["to copy", "to soft-delete"] } else { ["copied", "soft-deleted"] };
    text.push_str(&format!(
        "subjects: {subjects}, versions: {versions}, {copy}: {copied}, {delete}: {deleted}, changed levels: {levels}\n"
    ));
    Ok(output::report(args.target.remote.output, &value, &text)?)
}

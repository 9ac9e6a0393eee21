//! Copies a registry: [`read`] reads it, a [`Plan`] says what the target lacks, and [`carry_out`] writes that.
//!
//! A subject is in the mode IMPORT from its first change until [`restore`].

mod plan;

use std::collections::BTreeSet;

use registry::{Call, Config, Mode, Shown, Submission, Version, Which};
use serde_json::Value;

pub use self::plan::{Contents, Plan, Step};
use crate::failure::Failure;
use crate::server::Server;

/// The texts of all versions are in memory.
const TEXT_BYTES_MAX: usize = 1 << 30;

/// Reads all subjects except those in `skip`. Also returns the highest schema id, including the ids of the skipped subjects.
pub async fn read(source: &Server, skip: &[String]) -> Result<(Contents, i32), Failure> {
    let subjects: Vec<String> =
        source.get(Call::Subjects { prefix: String::new(), shown: Shown::All }).await?;
    if let Some(unknown) = skip.iter().find(|it| !subjects.contains(it)) {
        return Err(Failure::usage(format!(
            "--skip names '{unknown}', but the source has no such subject"
        )));
    }

    let mut contents = Contents::default();
    contents.config = config_of(source, None, &mut contents.uncopied).await?;
    let mut bytes = 0;
    let mut last_id = 0;

    // A context has ids of its own.
    for subject in subjects.into_iter().filter(|it| !(skip.contains(it) && it.starts_with(":."))) {
        for (number, deleted) in source.numbers(&subject).await? {
            let found = source.version(&subject, number).await?;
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

/// Reads the settings of a subject, or of the registry for `None`. Adds those that Walser does not support to `uncopied`.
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

/// Applies the steps of `plan` to the target. Each subject is put into the mode IMPORT first, and is added to `importing` before that,
/// so that [`restore`] can undo it after a failure.
pub async fn carry_out(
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
        apply_step(step, target).await.map_err(|mut failure| {
            failure.lines.insert(0, format!("cannot {step}"));
            failure
        })?;
    }
    Ok(())
}

/// Applies one step to the target. Fails if the target gives a registered version another number or id.
async fn apply_step(step: &Step<'_>, target: &Server) -> Result<(), Failure> {
    let call = match step {
        Step::Register(Version { subject, version, definition, .. }) => {
            let submission = Submission {
                schema: definition.schema.clone(),
                schema_type: definition.schema_type.to_string(),
                references: definition.references.clone(),
                metadata: definition.metadata.clone(),
                rule_set: None,
                id: Some(definition.id),
                version: Some(*version),
                guid: definition.guid.map(|it| it.to_string()),
            };

            let call = Call::Register { subject: subject.clone(), submission, normalize: false };
            let made: Version = target.get(call).await?;
            return match (made.version, made.definition.id) {
                same if same == (*version, definition.id) => Ok(()),
                (version, id) => Err(Failure::failed(format!(
                    "the target has it as version {version}, with id {id}"
                ))),
            };
        }
        Step::Delete(it) => {
            let subject = it.subject.clone();
            let which = Which::Number(it.version);
            Call::DeleteVersion { subject, which, permanent: false }
        }
        Step::Configure(subject, config) => {
            Call::SetConfig { subject: subject.map(str::to_owned), config: *config }
        }
    };
    target.get::<Value>(call).await.map(drop)
}

/// Takes the subjects in `importing` out of the mode IMPORT, and gives them the modes that they had before.
pub async fn restore(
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

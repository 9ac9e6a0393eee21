//! Copies a registry: [`read_registry`] reads it, a [`ImportPlan`] says what the target lacks, and
//! [`execute_plan`] writes that.
//!
//! A subject is in the mode IMPORT from its first change until [`restore_modes`].

mod plan;

use std::collections::BTreeSet;

use registry::{Config, DeletedFilter, Mode, RegistryCall, Submission, Version, VersionSelector};
use serde_json::Value;

pub use self::plan::{ImportPlan, ImportStep, RegistryContents, RuleSetPolicy};
use crate::failure::RegistryClientError;
use crate::server::RegistryClient;

/// The texts of all versions are in memory.
const TEXT_BYTES_MAX: usize = 1 << 30;

/// Reads the versions and settings of all subjects of the `source` registry, except those in
/// `skip`. Also returns the highest schema id, including the ids of the skipped subjects.
pub async fn read_registry(
    source: &RegistryClient,
    skip: &[String],
) -> Result<(RegistryContents, i32), RegistryClientError> {
    let subjects: Vec<String> = source
        .get(RegistryCall::Subjects {
            prefix: String::new(),
            shown: DeletedFilter::All,
        })
        .await?;
    if let Some(unknown) = skip.iter().find(|subject| !subjects.contains(subject)) {
        return Err(RegistryClientError::usage(format!(
            "--skip names '{unknown}', but the source has no such subject"
        )));
    }

    let mut contents = RegistryContents::default();
    contents.config = read_config(source, None, &mut contents.unsupported_settings).await?;
    let mut total_bytes = 0;
    let mut max_id = 0;

    // A subject that starts with `:.` is in a schema context, which has separate ids. So a skipped
    // one does not count for the highest id.
    for subject in subjects
        .into_iter()
        .filter(|subject| !(skip.contains(subject) && subject.starts_with(":.")))
    {
        for (version_number, deleted) in source.list_versions(&subject).await? {
            let version = source.fetch_version(&subject, version_number).await?;
            max_id = version.definition.id.max(max_id);
            if skip.contains(&subject) {
                continue;
            }

            total_bytes += version.definition.schema.len();
            if total_bytes > TEXT_BYTES_MAX {
                return Err(RegistryClientError::failed(
                    "the schemas have more than 1 GiB; use --skip SUBJECT",
                ));
            }

            let version = Version {
                subject: subject.clone(),
                version: version_number,
                deleted,
                ..version
            };
            contents
                .versions
                .insert((subject.clone(), version_number), version);
        }
        if !skip.contains(&subject) {
            let config =
                read_config(source, Some(&subject), &mut contents.unsupported_settings).await?;
            contents.configs.insert(subject.clone(), config);
        }
    }
    Ok((contents, max_id))
}

/// Reads the settings of a subject, or of the registry for `None`. Adds the names of those that
/// Walser does not support to `unsupported`.
async fn read_config(
    source: &RegistryClient,
    subject: Option<&str>,
    unsupported: &mut Vec<(String, String)>,
) -> Result<Config, RegistryClientError> {
    let call = RegistryCall::Config {
        subject: subject.map(str::to_owned),
        default_to_global: false,
    };
    let Some(response) = source.find::<Value>(call).await? else {
        return Ok(Config::default());
    };
    // `whole` has the registry's original response.
    for (name, value) in response["whole"].as_object().into_iter().flatten() {
        let is_supported = ["compatibilityLevel", "compatibility", "normalize"].contains(&&**name);
        if !is_supported && *value != false && plan::non_empty(Some(value)).is_some() {
            unsupported.push((subject.unwrap_or("the registry").to_owned(), name.clone()));
        }
    }
    serde_json::from_value(response).map_err(|error| {
        RegistryClientError::failed(format!("the source has an unknown setting: {error}"))
    })
}

/// Applies the steps of an import plan to the `target` registry. Each subject is put into the mode
/// IMPORT first. It is added to `importing` before that, so that [`restore_modes`] can undo it
/// after a failure.
pub async fn execute_plan(
    plan: &ImportPlan<'_>,
    target: &RegistryClient,
    importing: &mut BTreeSet<String>,
) -> Result<(), RegistryClientError> {
    let mut in_import_mode = BTreeSet::new();
    for step in &plan.steps {
        if let Some(subject) = step.subject()
            && !in_import_mode.contains(subject)
        {
            in_import_mode.insert(subject);
            importing.insert(subject.to_owned());
            let subject = Some(subject.to_owned());
            target
                .get::<Value>(RegistryCall::SetMode {
                    subject,
                    mode: Mode::Import,
                    force: true,
                })
                .await?;
        }
        // A registry may forget the mode of a subject with its last live version.
        if let ImportStep::Delete(version) = step {
            in_import_mode.remove(version.subject.as_str());
        }
        apply_step(step, target).await.map_err(|mut error| {
            error.messages.insert(0, format!("cannot {step}"));
            error
        })?;
    }
    Ok(())
}

/// Applies one step of an import to the `target` registry. Fails if the target gives a registered
/// version another number or id.
async fn apply_step(
    step: &ImportStep<'_>,
    target: &RegistryClient,
) -> Result<(), RegistryClientError> {
    let call = match step {
        ImportStep::Register(Version {
            subject,
            version,
            definition,
            ..
        }) => {
            let submission = Submission {
                schema: definition.schema.clone(),
                schema_type: definition.schema_type.to_string(),
                references: definition.references.clone(),
                metadata: definition.metadata.clone(),
                rule_set: None,
                id: Some(definition.id),
                version: Some(*version),
                guid: definition.guid.map(|guid| guid.to_string()),
            };

            let call = RegistryCall::Register {
                subject: subject.clone(),
                submission,
                normalize: false,
            };
            let registered: Version = target.get(call).await?;
            return match (registered.version, registered.definition.id) {
                actual if actual == (*version, definition.id) => Ok(()),
                (version, id) => Err(RegistryClientError::failed(format!(
                    "the target has it as version {version}, with id {id}"
                ))),
            };
        }
        ImportStep::Delete(deleted) => {
            let subject = deleted.subject.clone();
            let which = VersionSelector::Number(deleted.version);
            RegistryCall::DeleteVersion {
                subject,
                which,
                permanent: false,
            }
        }
        ImportStep::Configure(subject, config) => RegistryCall::SetConfig {
            subject: subject.map(str::to_owned),
            config: *config,
        },
    };
    target.get::<Value>(call).await.map(drop)
}

/// Takes the subjects in `importing` out of the mode IMPORT, and gives them the modes that they had
/// before.
pub async fn restore_modes(
    plan: &ImportPlan<'_>,
    target: &RegistryClient,
    importing: &BTreeSet<String>,
) -> Result<(), RegistryClientError> {
    for name in importing {
        let subject = Some(name.clone());
        let call = match plan.original_modes.get(name) {
            Some(mode) => RegistryCall::SetMode {
                subject,
                mode: *mode,
                force: false,
            },
            None => RegistryCall::DeleteMode { subject },
        };
        target.find::<Value>(call).await.map_err(|mut error| {
            error
                .messages
                .push(format!("{name} and others may still be in the mode IMPORT"));
            error
        })?;
    }
    Ok(())
}

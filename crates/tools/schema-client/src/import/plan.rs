//! Decides what an import does, and finds what would stop it. It only reads the target.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use registry::{
    Config, DeletedFilter, Mode, RegistryCall, SchemaDefinition, SchemaId, SchemaWithImports,
    Version,
};
use schemas::Schema;
use serde_json::Value;

use crate::failure::RegistryClientError;
use crate::server::{ReferenceWalk, RegistryClient};

/// A subject and the number of a version.
type VersionKey = (String, i32);

/// What the source has.
#[derive(Debug, Default)]
pub struct RegistryContents {
    /// The settings that Walser does not support, each as its owner (a subject, or the registry)
    /// and its name.
    pub(super) unsupported_settings: Vec<(String, String)>,
    pub(super) config: Config,
    /// One for each subject.
    pub configs: BTreeMap<String, Config>,
    /// All versions.
    pub versions: BTreeMap<VersionKey, Version>,
}

/// One change of the target.
#[derive(Debug)]
pub enum ImportStep<'a> {
    /// Copies a version with its id.
    Register(&'a Version),
    /// Soft-deletes one.
    Delete(&'a Version),
    /// Changes the settings of a subject, or of the registry.
    Configure(Option<&'a str>, Config),
}

/// What an import does.
#[derive(Debug, Default)]
pub struct ImportPlan<'a> {
    /// In their order.
    pub steps: Vec<ImportStep<'a>>,
    /// Any of these stops the import.
    pub problems: Vec<String>,
    /// The subjects that have such problems.
    pub rejected_subjects: BTreeSet<String>,
    /// What is lost or stays different.
    pub notes: Vec<String>,
    /// The modes that subjects of the target get back.
    pub(super) original_modes: BTreeMap<String, Mode>,
    /// The subjects that an earlier run has left in the mode IMPORT.
    pub unfinished: BTreeSet<String>,
}

/// What an import does about rule sets, which it cannot copy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RuleSetPolicy {
    /// Copies the schemas without them.
    Drop,
    /// Reports them as a problem.
    Reject,
}

impl<'a> ImportPlan<'a> {
    /// Plans the steps that copy the schemas of one registry, `source`, into `target` with their
    /// ids and version numbers. Records in `problems` what would stop the import.
    ///
    /// Rule sets cannot be copied. `rule_set_policy` says what happens to them.
    pub async fn build(
        source: &'a RegistryContents,
        target: &RegistryClient,
        rule_set_policy: RuleSetPolicy,
    ) -> Result<ImportPlan<'a>, RegistryClientError> {
        let mut plan = ImportPlan::default();
        let mut target_versions = BTreeMap::new();
        for subject in source.configs.keys() {
            if subject.starts_with(":.") {
                plan.reject_subject(
                    subject,
                    format!("{subject} is in a context, which has ids of its own"),
                );
                continue;
            }
            target_versions.insert(subject.as_str(), target.list_versions(subject).await?);
            match target.explicit_mode(Some(subject)).await? {
                Some(Mode::Import) => _ = plan.unfinished.insert(subject.clone()),
                mode => plan
                    .original_modes
                    .extend(mode.map(|mode| (subject.clone(), mode))),
            }
        }

        for (owner, name) in &source.unsupported_settings {
            if name.ends_with("RuleSet") && rule_set_policy == RuleSetPolicy::Reject {
                plan.problems.push(format!(
                    "{owner} has the {name}; --without-rules copies it without"
                ));
            } else {
                plan.notes.push(format!("{owner} loses its setting {name}"));
            }
        }

        let references = source
            .versions
            .values()
            .flat_map(|version| &version.definition.references);
        let referenced = BTreeSet::from_iter(
            references.map(|reference| (reference.subject.as_str(), reference.version)),
        );
        let mut deferred_deletions = Vec::new();
        for version in plan.sort_versions(source) {
            let Some(numbers) = target_versions.get(version.subject.as_str()) else {
                continue;
            };
            // `None` if the target does not have this version.
            let is_deleted_in_target = numbers.get(&version.version).copied();
            let presence = if is_deleted_in_target.is_some() {
                Presence::InTarget
            } else {
                Presence::Absent
            };
            if let Some(problem) = find_conflict(source, target, version, presence).await? {
                plan.reject_subject(
                    &version.subject,
                    format!("{}: {problem}", version_name(version)),
                );
            }
            if is_deleted_in_target.is_none() {
                plan.steps.push(ImportStep::Register(version));
                plan.report_rule_set(version, rule_set_policy);
            }

            match (version.deleted, is_deleted_in_target == Some(true)) {
                // A version has to be live while others begin to refer to it.
                (true, false) if referenced.contains(&(&version.subject, version.version)) => {
                    deferred_deletions.push(version);
                }
                (true, false) => plan.steps.push(ImportStep::Delete(version)),
                (false, true) => {
                    plan.notes.push(format!(
                        "{} stays deleted in the target",
                        version_name(version)
                    ));
                }
                _ => {}
            }
        }

        plan.steps
            .extend(deferred_deletions.into_iter().rev().map(ImportStep::Delete));
        plan.plan_configs(source, target).await?;
        // A read-only subject is rejected, because it would lose that mode if the import were
        // killed.
        let changed_subjects =
            BTreeSet::from_iter(plan.steps.iter().filter_map(ImportStep::subject));
        for subject in changed_subjects {
            if plan.original_modes.get(subject) == Some(&Mode::ReadOnly) {
                plan.reject_subject(subject, format!("{subject} is read-only in the target"));
            }
        }
        Ok(plan)
    }

    fn reject_subject(&mut self, subject: &str, problem: String) {
        self.rejected_subjects.insert(subject.to_owned());
        self.problems.push(problem);
    }

    /// Reports a schema version's rule set, if it has one: as a note if the import drops rule sets,
    /// and otherwise as a problem.
    fn report_rule_set(&mut self, version: &Version, policy: RuleSetPolicy) {
        let rule_lists = version
            .definition
            .rule_set
            .iter()
            .filter_map(Value::as_object)
            .flat_map(|rule_set| rule_set.values());
        let has_rules = rule_lists
            .filter_map(Value::as_array)
            .any(|rules| !rules.is_empty());
        if has_rules && policy == RuleSetPolicy::Drop {
            self.notes
                .push(format!("{} loses its rule set", version_name(version)));
        } else if has_rules {
            self.problems.push(format!(
                "{} has a rule set; --without-rules copies it without",
                version_name(version)
            ));
        }
    }

    /// Sorts the schema versions so that each comes after the earlier ones of its subject, and
    /// after those that it references. Rejects a version whose reference is missing or cyclic.
    fn sort_versions(&mut self, source: &'a RegistryContents) -> Vec<&'a Version> {
        let mut ordered = Vec::new();
        let mut seen = BTreeSet::new();
        let mut finished = BTreeSet::new();
        // A depth-first search. The flag says that the version's dependencies have been visited.
        let mut stack = Vec::from_iter(source.versions.iter().rev().map(|entry| (entry, false)));
        while let Some(((key, version), has_visited_dependencies)) = stack.pop() {
            let mut references = version
                .definition
                .references
                .iter()
                .map(|reference| (reference.subject.clone(), reference.version));
            if has_visited_dependencies {
                match references.find(|reference| !finished.contains(reference)) {
                    Some((subject, number)) => self.reject_subject(
                        &version.subject,
                        format!(
                            "{} refers to {subject}:{number}, which cannot be copied before it",
                            version_name(version)
                        ),
                    ),
                    None => ordered.push(version),
                }
                finished.insert(key.clone());
            } else if seen.insert(key) {
                stack.push(((key, version), true));
                let previous_version = source
                    .versions
                    .range(..key.clone())
                    .next_back()
                    .filter(|((subject, _), _)| *subject == key.0);
                let references =
                    references.filter_map(|reference| source.versions.get_key_value(&reference));
                stack.extend(
                    references
                        .chain(previous_version)
                        .map(|entry| (entry, false)),
                );
            }
        }
        ordered
    }

    /// Adds the steps that copy the compatibility and normalize settings. The target's global
    /// settings change only if it has no other subjects, which would inherit them. Otherwise the
    /// source's global settings are set on each copied subject.
    async fn plan_configs(
        &mut self,
        source: &'a RegistryContents,
        target: &RegistryClient,
    ) -> Result<(), RegistryClientError> {
        let subjects: Vec<String> = target
            .get(RegistryCall::Subjects {
                prefix: String::new(),
                shown: DeletedFilter::Live,
            })
            .await?;
        let target_config = target.explicit_config(None).await?;
        let target_config = Config {
            normalize: target_config.normalize.or(Some(false)),
            ..target_config
        };
        let mut inherited = config_changes(source.config, target_config);
        if inherited != Config::default()
            && subjects
                .iter()
                .all(|subject| source.configs.contains_key(subject))
        {
            self.steps
                .push(ImportStep::Configure(None, std::mem::take(&mut inherited)));
        }

        for (subject, subject_config) in &source.configs {
            let desired = Config {
                compatibility_level: subject_config
                    .compatibility_level
                    .or(inherited.compatibility_level),
                normalize: subject_config.normalize.or(inherited.normalize),
            };
            if desired == Config::default() {
                continue;
            }

            // A deletion can take the subject's settings with it.
            let deletes_version = |step: &ImportStep<'_>| matches!(step, ImportStep::Delete(version) if version.subject == *subject);
            let change = if self.steps.iter().any(deletes_version) {
                desired
            } else {
                config_changes(desired, target.explicit_config(Some(subject)).await?)
            };
            if change != Config::default() {
                self.steps
                    .push(ImportStep::Configure(Some(subject), change));
            }
        }
        Ok(())
    }
}

/// The fields of `desired` that differ from `current`.
fn config_changes(desired: Config, current: Config) -> Config {
    Config {
        compatibility_level: desired
            .compatibility_level
            .filter(|level| Some(*level) != current.compatibility_level),
        normalize: desired
            .normalize
            .filter(|normalize| Some(*normalize) != current.normalize),
    }
}

/// Whether the target's subject already has a version with a given number.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    InTarget,
    Absent,
}

/// Returns why the `target` registry cannot have this schema version with the source's id and
/// schema, or `None` if it can.
async fn find_conflict(
    source: &RegistryContents,
    target: &RegistryClient,
    version: &Version,
    presence: Presence,
) -> Result<Option<String>, RegistryClientError> {
    let source_schema = &version.definition;
    if presence == Presence::InTarget {
        let id = target
            .fetch_version(&version.subject, version.version)
            .await?
            .definition
            .id;
        if id != source_schema.id {
            return Ok(Some(format!(
                "it has id {}, and in the target id {id}",
                source_schema.id
            )));
        }
    }

    let parsed = parse_with_references(source, source_schema);
    if let Some(SchemaWithImports {
        definition: target_schema,
        imports,
    }) = target.fetch_bundle(SchemaId::Id(source_schema.id)).await?
    {
        let has_same_identity = || {
            let target_schema =
                Schema::parse(target_schema.schema_type, &target_schema.schema, &imports);
            target_schema
                .ok()
                .zip(parsed.ok())
                .is_some_and(|(a, b)| a.identity() == b.identity())
        };
        let references_of =
            |definition: &SchemaDefinition| BTreeSet::from_iter(definition.references.clone());
        let is_same = target_schema.schema_type == source_schema.schema_type
            && references_of(&target_schema) == references_of(source_schema)
            && non_empty(target_schema.metadata.as_ref())
                == non_empty(source_schema.metadata.as_ref())
            && (target_schema.schema == source_schema.schema || has_same_identity());
        return Ok((!is_same).then(|| {
            format!(
                "the target has given id {} to another schema",
                source_schema.id
            )
        }));
    }

    if let Some(guid) = source_schema.guid
        && target.is_walser()
        && let Some(target_schema) = target
            .find::<SchemaDefinition>(RegistryCall::Schema {
                mark: SchemaId::Guid(guid),
            })
            .await?
        && !source
            .versions
            .values()
            .any(|version| version.definition.id == target_schema.id)
        && target_schema.schema != source_schema.schema
    {
        return Ok(Some(format!(
            "the target has given its GUID {guid} to id {}",
            target_schema.id
        )));
    }
    // Another kind of registry may accept what Walser cannot parse.
    Ok(if target.is_walser() {
        parsed.err()
    } else {
        None
    })
}

/// Returns the metadata unless it is empty at every depth. Registries differ in whether they show
/// empty metadata.
pub(super) fn non_empty(metadata: Option<&Value>) -> Option<&Value> {
    metadata.filter(|value| match value {
        Value::Object(fields) => fields
            .values()
            .any(|field| non_empty(Some(field)).is_some()),
        Value::Array(items) => !items.is_empty(),
        other => !other.is_null(),
    })
}

/// Parses a schema of the source, with the schemas that it refers to.
fn parse_with_references(
    source: &RegistryContents,
    definition: &SchemaDefinition,
) -> Result<Schema, String> {
    let mut walk = ReferenceWalk::new(&definition.references);
    while let Some(reference) = walk.next_reference() {
        let referenced = source
            .versions
            .get(&(reference.subject.clone(), reference.version));
        let referenced =
            referenced.ok_or_else(|| format!("it needs the subject {}", reference.subject))?;
        walk.add_schema(reference, &referenced.definition)?;
    }
    Schema::parse(definition.schema_type, &definition.schema, &walk.imports)
        .map_err(|error| format!("it is invalid: {error}"))
}

fn version_name(version: &Version) -> String {
    format!("{}:{}", version.subject, version.version)
}

impl<'a> ImportStep<'a> {
    pub(super) fn subject(&self) -> Option<&'a str> {
        match self {
            ImportStep::Register(version) | ImportStep::Delete(version) => Some(&version.subject),
            ImportStep::Configure(subject, _) => *subject,
        }
    }
}

impl fmt::Display for ImportStep<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ImportStep::Register(version) => {
                write!(
                    f,
                    "copy {} with id {}",
                    version_name(version),
                    version.definition.id
                )
            }
            ImportStep::Delete(version) => write!(f, "soft-delete {}", version_name(version)),
            ImportStep::Configure(subject, config) => {
                write!(f, "configure {}:", subject.unwrap_or("the registry"))?;
                config
                    .compatibility_level
                    .iter()
                    .try_for_each(|level| write!(f, " level {level}"))?;
                config
                    .normalize
                    .iter()
                    .try_for_each(|normalize| write!(f, " normalize {normalize}"))
            }
        }
    }
}

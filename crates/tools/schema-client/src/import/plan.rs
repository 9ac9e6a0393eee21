//! Decides what an import does, and finds what would stop it. It only reads the target.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use registry::{Bundle, Call, Config, Definition, Mark, Mode, Shown, Version};
use schemas::Schema;
use serde_json::Value;

use crate::failure::Failure;
use crate::server::{ImportWalk, Server};

/// A subject and the number of a version.
type Key = (String, i32);

/// What the source has.
#[derive(Debug, Default)]
pub struct Contents {
    /// The settings that Walser does not support, each as its owner (a subject, or the registry) and its name.
    pub(super) uncopied: Vec<(String, String)>,
    pub(super) config: Config,
    /// One for each subject.
    pub configs: BTreeMap<String, Config>,
    /// All versions.
    pub versions: BTreeMap<Key, Version>,
}

/// One change of the target.
#[derive(Debug)]
pub enum Step<'a> {
    /// Copies a version with its id.
    Register(&'a Version),
    /// Soft-deletes one.
    Delete(&'a Version),
    /// Changes the settings of a subject, or of the registry.
    Configure(Option<&'a str>, Config),
}

/// What an import does.
#[derive(Debug, Default)]
pub struct Plan<'a> {
    /// In their order.
    pub steps: Vec<Step<'a>>,
    /// Any of these stops the import.
    pub problems: Vec<String>,
    /// The subjects that have such problems.
    pub refused: BTreeSet<String>,
    /// What is lost or stays different.
    pub notes: Vec<String>,
    /// The modes that subjects of the target get back.
    pub(super) modes: BTreeMap<String, Mode>,
    /// The subjects that an earlier run has left in the mode IMPORT.
    pub unfinished: BTreeSet<String>,
}

impl<'a> Plan<'a> {
    /// Plans the steps that copy `source` into `target`. With `drops_rules`, rule sets are left out. Without it, they stop the import.
    pub async fn make(
        source: &'a Contents,
        target: &Server,
        drops_rules: bool,
    ) -> Result<Plan<'a>, Failure> {
        let mut plan = Plan::default();
        let mut present = BTreeMap::new();
        for subject in source.configs.keys() {
            if subject.starts_with(":.") {
                plan.refuse(
                    subject,
                    format!("{subject} is in a context, which has ids of its own"),
                );
                continue;
            }
            present.insert(subject.as_str(), target.numbers(subject).await?);
            match target.own_mode(Some(subject)).await? {
                Some(Mode::Import) => _ = plan.unfinished.insert(subject.clone()),
                mode => plan.modes.extend(mode.map(|it| (subject.clone(), it))),
            }
        }

        for (whose, name) in &source.uncopied {
            if name.ends_with("RuleSet") && !drops_rules {
                plan.problems
                    .push(format!("{whose} has the {name}; --without-rules copies it without"));
            } else {
                plan.notes.push(format!("{whose} loses its setting {name}"));
            }
        }

        let references = source.versions.values().flat_map(|it| &it.definition.references);
        let used = BTreeSet::from_iter(references.map(|it| (it.subject.as_str(), it.version)));
        let mut deferred_deletions = Vec::new();
        for version in plan.ordered(source) {
            let Some(numbers) = present.get(version.subject.as_str()) else { continue };
            let is_deleted = numbers.get(&version.version).copied();
            if let Some(problem) = conflict(source, target, version, is_deleted.is_some()).await? {
                plan.refuse(&version.subject, format!("{}: {problem}", name(version)));
            }
            if is_deleted.is_none() {
                plan.steps.push(Step::Register(version));
                plan.report_rule_set(version, drops_rules);
            }

            match (version.deleted, is_deleted == Some(true)) {
                // A version has to be live while others begin to refer to it.
                (true, false) if used.contains(&(&version.subject, version.version)) => {
                    deferred_deletions.push(version);
                }
                (true, false) => plan.steps.push(Step::Delete(version)),
                (false, true) => {
                    plan.notes.push(format!("{} stays deleted in the target", name(version)));
                }
                _ => {}
            }
        }

        plan.steps.extend(deferred_deletions.into_iter().rev().map(Step::Delete));
        plan.configure(source, target).await?;
        // A read-only subject is refused, because it would lose that mode if the import were killed.
        let changed = BTreeSet::from_iter(plan.steps.iter().filter_map(Step::subject));
        for subject in changed {
            if plan.modes.get(subject) == Some(&Mode::ReadOnly) {
                plan.refuse(subject, format!("{subject} is read-only in the target"));
            }
        }
        Ok(plan)
    }

    fn refuse(&mut self, subject: &str, problem: String) {
        self.refused.insert(subject.to_owned());
        self.problems.push(problem);
    }

    /// Reports a version's rule set, if it has one: as a note with `drops_rules`, and otherwise as a problem.
    fn report_rule_set(&mut self, version: &Version, drops_rules: bool) {
        let lists = version
            .definition
            .rule_set
            .iter()
            .filter_map(Value::as_object)
            .flat_map(|it| it.values());
        let has_rules = lists.filter_map(Value::as_array).any(|rules| !rules.is_empty());
        if has_rules && drops_rules {
            self.notes.push(format!("{} loses its rule set", name(version)));
        } else if has_rules {
            self.problems.push(format!(
                "{} has a rule set; --without-rules copies it without",
                name(version)
            ));
        }
    }

    /// Sorts the versions so that each comes after the earlier ones of its subject, and after those that it refers to. Refuses a
    /// version whose reference is missing or cyclic.
    fn ordered(&mut self, source: &'a Contents) -> Vec<&'a Version> {
        let mut ordered = Vec::new();
        let mut seen = BTreeSet::new();
        let mut done = BTreeSet::new();
        let mut stack = Vec::from_iter(source.versions.iter().rev().map(|it| (it, false)));
        while let Some(((key, version), is_ready)) = stack.pop() {
            let mut used =
                version.definition.references.iter().map(|it| (it.subject.clone(), it.version));
            if is_ready {
                match used.find(|it| !done.contains(it)) {
                    Some((subject, number)) => self.refuse(
                        &version.subject,
                        format!(
                            "{} refers to {subject}:{number}, which cannot be copied before it",
                            name(version)
                        ),
                    ),
                    None => ordered.push(version),
                }
                done.insert(key.clone());
            } else if seen.insert(key) {
                stack.push(((key, version), true));
                let earlier = source
                    .versions
                    .range(..key.clone())
                    .next_back()
                    .filter(|(it, _)| it.0 == key.0);
                let used = used.filter_map(|it| source.versions.get_key_value(&it));
                stack.extend(used.chain(earlier).map(|it| (it, false)));
            }
        }
        ordered
    }

    /// Adds the steps that copy the settings. The target's global settings change only if it has no other subjects, which would inherit
    /// them. Otherwise each copied subject gets the source's global settings as its own.
    async fn configure(&mut self, source: &'a Contents, target: &Server) -> Result<(), Failure> {
        let subjects: Vec<String> =
            target.get(Call::Subjects { prefix: String::new(), shown: Shown::Live }).await?;
        let target_config = target.own_config(None).await?;
        let target_config =
            Config { normalize: target_config.normalize.or(Some(false)), ..target_config };
        let mut inherited = changes(source.config, target_config);
        if inherited != Config::default()
            && subjects.iter().all(|it| source.configs.contains_key(it))
        {
            self.steps.push(Step::Configure(None, std::mem::take(&mut inherited)));
        }

        for (subject, own) in &source.configs {
            let wanted = Config {
                compatibility_level: own.compatibility_level.or(inherited.compatibility_level),
                normalize: own.normalize.or(inherited.normalize),
            };
            if wanted == Config::default() {
                continue;
            }

            // A deletion can take the subject's settings with it.
            let deletes = |it: &Step<'_>| matches!(it, Step::Delete(it) if it.subject == *subject);
            let change = if self.steps.iter().any(deletes) {
                wanted
            } else {
                changes(wanted, target.own_config(Some(subject)).await?)
            };
            if change != Config::default() {
                self.steps.push(Step::Configure(Some(subject), change));
            }
        }
        Ok(())
    }
}

/// The fields of `wanted` that differ from `present`.
fn changes(wanted: Config, present: Config) -> Config {
    Config {
        compatibility_level: wanted
            .compatibility_level
            .filter(|it| Some(*it) != present.compatibility_level),
        normalize: wanted.normalize.filter(|it| Some(*it) != present.normalize),
    }
}

/// Returns why the target cannot have this version with the source's id and schema, or `None` if it can. `is_present` says that the
/// target's subject has a version with this number.
async fn conflict(
    source: &Contents,
    target: &Server,
    version: &Version,
    is_present: bool,
) -> Result<Option<String>, Failure> {
    let ours = &version.definition;
    if is_present {
        let id = target.version(&version.subject, version.version).await?.definition.id;
        if id != ours.id {
            return Ok(Some(format!("it has id {}, and in the target id {id}", ours.id)));
        }
    }

    let parsed = parse(source, ours);
    if let Some(Bundle { definition: theirs, imports }) = target.bundle(Mark::Id(ours.id)).await? {
        let has_same_identity = || {
            let theirs = Schema::parse(theirs.schema_type, &theirs.schema, &imports);
            theirs.ok().zip(parsed.ok()).is_some_and(|(a, b)| a.identity() == b.identity())
        };
        let uses = |it: &Definition| BTreeSet::from_iter(it.references.clone());
        let is_same = theirs.schema_type == ours.schema_type
            && uses(&theirs) == uses(ours)
            && filled(theirs.metadata.as_ref()) == filled(ours.metadata.as_ref())
            && (theirs.schema == ours.schema || has_same_identity());
        return Ok(
            (!is_same).then(|| format!("the target has given id {} to another schema", ours.id))
        );
    }

    if let Some(guid) = ours.guid
        && target.is_own()
        && let Some(theirs) =
            target.find::<Definition>(Call::Schema { mark: Mark::Guid(guid) }).await?
        && !source.versions.values().any(|it| it.definition.id == theirs.id)
        && theirs.schema != ours.schema
    {
        return Ok(Some(format!("the target has given its GUID {guid} to id {}", theirs.id)));
    }
    // Another kind of registry may take what Walser cannot read.
    Ok(if target.is_own() { parsed.err() } else { None })
}

/// Returns the metadata unless it is empty at every depth. Registries differ in whether they show empty metadata.
pub(super) fn filled(metadata: Option<&Value>) -> Option<&Value> {
    metadata.filter(|it| match it {
        Value::Object(fields) => fields.values().any(|it| filled(Some(it)).is_some()),
        Value::Array(items) => !items.is_empty(),
        other => !other.is_null(),
    })
}

/// Parses a schema of the source, with the schemas that it refers to.
fn parse(source: &Contents, definition: &Definition) -> Result<Schema, String> {
    let mut walk = ImportWalk::new(&definition.references);
    while let Some(reference) = walk.next() {
        let used = source.versions.get(&(reference.subject.clone(), reference.version));
        let used = used.ok_or_else(|| format!("it needs the subject {}", reference.subject))?;
        walk.found(reference, &used.definition)?;
    }
    Schema::parse(definition.schema_type, &definition.schema, &walk.imports)
        .map_err(|why| format!("it is invalid: {why}"))
}

fn name(it: &Version) -> String {
    format!("{}:{}", it.subject, it.version)
}

impl<'a> Step<'a> {
    pub(super) fn subject(&self) -> Option<&'a str> {
        match self {
            Step::Register(it) | Step::Delete(it) => Some(&it.subject),
            Step::Configure(subject, _) => *subject,
        }
    }
}

impl fmt::Display for Step<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Register(it) => write!(f, "copy {} with id {}", name(it), it.definition.id),
            Step::Delete(it) => write!(f, "soft-delete {}", name(it)),
            Step::Configure(subject, config) => {
                write!(f, "configure {}:", subject.unwrap_or("the registry"))?;
                config.compatibility_level.iter().try_for_each(|it| write!(f, " level {it}"))?;
                config.normalize.iter().try_for_each(|it| write!(f, " normalize {it}"))
            }
        }
    }
}

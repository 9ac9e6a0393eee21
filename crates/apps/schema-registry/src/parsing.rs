//! Parses and compares schemas, on threads that serve no connection.

use crate::agent::RegistryAgent;
use std::sync::Arc;

use broker::access::Action;
use registry::limits::{IMPORTS_MAX, METADATA_BYTES_MAX};
use registry::{
    CompatibilityResult, CompatibilityStamp, DeletedFilter, Digest, Format, RegistryErrorCode,
    Reply, Request, ResolvedReferences, SchemaDefinition, SchemaDraft, SchemaId,
    SchemaRegistryError, SchemaWithImports, Submission, VersionSelector, VersionsToCompare,
};
use ring::digest::{SHA256, digest};
use schemas::limits::TEXT_BYTES_MAX;
use schemas::{Schema, WorkBudget};
use serde_json::{Value, json};

use crate::calls::{Imports, unexpected_reply};
use crate::driver::client as leader;
use crate::limits::REGISTRY_WAIT;

type ParsedDraft = (Box<SchemaDraft>, Arc<Schema>);

/// The messages of one verdict.
const MESSAGES_MAX: usize = 40;
/// The nesting of metadata. Confluent's has three levels.
const METADATA_DEPTH_MAX: usize = 8;

/// A stored schema, ready for payloads.
#[derive(Debug)]
pub struct ParsedSchema {
    /// Its id.
    pub id: i32,
    /// The schema.
    pub schema: Schema,
    /// The size of its texts.
    pub bytes: usize,
}

impl RegistryAgent {
    /// Fetches and parses the schema that a record names. `None` if there is none. The caller needs
    /// the same permissions as for a call.
    pub async fn schema_by_id(
        &self,
        schema_id: SchemaId,
    ) -> Result<Option<ParsedSchema>, SchemaRegistryError> {
        if !leader::has_schemas_topic(&self.client) {
            return Ok(None);
        }
        match self
            .fetch_schema(schema_id, Imports::Include, REGISTRY_WAIT)
            .await
        {
            Ok((bundle, _)) => self
                .run_blocking(move || parse_stored(&bundle))
                .await
                .map(Some),
            Err(error) if error.error_code == RegistryErrorCode::NO_SCHEMA => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Fetches and parses a live version of a subject, to write records with.
    pub async fn schema_by_version(
        &self,
        subject: String,
        which: VersionSelector,
    ) -> Result<ParsedSchema, SchemaRegistryError> {
        let id = self
            .get_version(subject, which, DeletedFilter::Live)
            .await?
            .definition
            .id;
        self.schema_by_id(SchemaId::Id(id))
            .await?
            .ok_or_else(|| RegistryErrorCode::NO_SCHEMA.with_message("The schema was deleted."))
    }

    /// Runs `work` on a blocking thread, once the limit on parsers allows it.
    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, SchemaRegistryError> + Send + 'static,
    ) -> Result<T, SchemaRegistryError> {
        let permit = self.client.parser_permits.clone().acquire_owned().await;
        let done = env::blocking(move || {
            let _permit = permit;
            work()
        });
        done.await
            .map_err(|error| RegistryErrorCode::FAILED.with_message(error))?
    }

    /// Resolves the references of a submitted schema, checks that the caller may read them, and
    /// parses it. Returns the version to register, and the parsed schema.
    pub(crate) async fn prepare_submission(
        &self,
        subject: &str,
        mut submission: Submission,
        normalize: bool,
    ) -> Result<ParsedDraft, SchemaRegistryError> {
        let references = std::mem::take(&mut submission.references);
        RegistryErrorCode::TOO_LARGE.ensure(
            references.len() <= IMPORTS_MAX && submission.schema.len() <= TEXT_BYTES_MAX,
            format_args!(
                "A schema may have {TEXT_BYTES_MAX} bytes and {IMPORTS_MAX} references at most."
            ),
        )?;

        for reference in &references {
            self.require_subject(Action::Read, &reference.subject)?;
            RegistryErrorCode::BAD_SCHEMA.ensure(
                (1..=1024).contains(&reference.name.len()),
                "A reference needs a name of 1 to 1024 bytes.",
            )?;
        }

        let Reply::Resolved(resolved) = self
            .call_leader(&Request::Resolve {
                subject: subject.to_owned(),
                references,
            })
            .await?
        else {
            return Err(unexpected_reply());
        };

        self.require_read_on_all(&resolved.subjects)?;
        let ((draft, schema), unsorted) = self
            .run_blocking(move || parse_submitted(submission, resolved, normalize))
            .await?;

        // An earlier release normalized Protobuf without sorting its fields. If the subject has the
        // schema in that form, use that form, so that no duplicate version is made.
        if let Some(unsorted) = unsorted {
            let subject = subject.to_owned();
            let digest = unsorted.digest;
            if self
                .call_leader(&Request::LookUp {
                    subject,
                    digest,
                    shown: DeletedFilter::Live,
                })
                .await
                .is_ok()
            {
                return Ok((unsorted, schema));
            }
        }
        Ok((draft, schema))
    }

    /// Checks a new schema against the subject's earlier versions, on a blocking thread. Also
    /// returns the stamp that identifies those versions and the compatibility level. With it, the
    /// leader notices if the subject has changed since the check.
    pub(crate) async fn check_compatibility(
        &self,
        new: Arc<Schema>,
        earlier: VersionsToCompare,
    ) -> Result<(CompatibilityResult, CompatibilityStamp), SchemaRegistryError> {
        self.run_blocking(move || {
            let messages = incompatibility_messages(&new, &earlier)?;
            Ok((
                CompatibilityResult {
                    is_compatible: messages.is_empty(),
                    messages,
                },
                earlier.stamp,
            ))
        })
        .await
    }
}

fn invalid_schema(cause: impl std::fmt::Display) -> SchemaRegistryError {
    RegistryErrorCode::BAD_SCHEMA.with_message(format_args!("Invalid schema: {cause}."))
}

fn parse_stored(
    SchemaWithImports {
        definition,
        imports,
    }: &SchemaWithImports,
) -> Result<ParsedSchema, SchemaRegistryError> {
    let schema = Schema::parse(definition.schema_type, &definition.schema, imports)
        .map_err(invalid_schema)?;
    let bytes = definition.schema.len()
        + imports
            .iter()
            .map(|import| import.text.len())
            .sum::<usize>();
    Ok(ParsedSchema {
        id: definition.id,
        schema,
        bytes,
    })
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.values().all(is_empty),
        Value::Array(items) => items.is_empty(),
        other => other.is_null(),
    }
}

fn depth(value: &Value) -> usize {
    match value {
        Value::Object(fields) => 1 + fields.values().map(depth).max().unwrap_or(0),
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

/// Validates and parses a submitted schema, and computes the digests by which the registry
/// recognizes it again.
///
/// The second result is the same version with its Protobuf fields in their declared order, if
/// normalizing has changed that. An earlier release stored it in that form.
fn parse_submitted(
    submission: Submission,
    ResolvedReferences {
        references,
        referred,
        imports,
        imported,
        normalizes,
        ..
    }: ResolvedReferences,
    normalize: bool,
) -> Result<(ParsedDraft, Option<Box<SchemaDraft>>), SchemaRegistryError> {
    let format = if submission.schema_type.is_empty() {
        Format::Avro
    } else {
        submission.schema_type.parse()?
    };
    RegistryErrorCode::BAD_SCHEMA.ensure(
        !submission.schema.trim().is_empty(),
        "Invalid schema: it is empty.",
    )?;
    RegistryErrorCode::NOT_PERMITTED.ensure(
        submission.rule_set.as_ref().is_none_or(is_empty),
        "This registry has no rule sets. Send the schema without its ruleSet.",
    )?;

    let mut metadata = submission.metadata.filter(|value| !is_empty(value));
    metadata.iter_mut().for_each(Value::sort_all_objects);
    RegistryErrorCode::TOO_LARGE.ensure(
        metadata.iter().all(|value| {
            depth(value) <= METADATA_DEPTH_MAX && value.to_string().len() <= METADATA_BYTES_MAX
        }),
        format_args!(
            "Metadata may have {METADATA_BYTES_MAX} bytes and {METADATA_DEPTH_MAX} levels at most."
        ),
    )?;

    let submitted = Schema::parse(format, &submission.schema, &imports).map_err(invalid_schema)?;
    let text = if normalize || normalizes {
        submitted.normalized()
    } else {
        submitted.text()
    };
    // What is stored has to parse again, also at a limit.
    let schema = Schema::parse(format, &text, &imports).map_err(invalid_schema)?;
    let mut sorted_references = Vec::from_iter(
        references
            .iter()
            .map(|reference| (&reference.name, &reference.subject, reference.version)),
    );
    sorted_references.sort();

    let context = json!([format.name(), sorted_references, imported, metadata]);
    let digest = digest_of(&context, &schema.identity());
    let declared_digest =
        (format == Format::Protobuf).then(|| digest_of(&context, &submitted.identity()));
    // Generated Avro classes define all imported types inline, so that form gets a digest too.
    let written_out = if references.is_empty() {
        None
    } else {
        schema.inlined_identity()
    };
    let written_out =
        written_out.map(|identity| digest_of(&json!([format.name(), [], {}, metadata]), &identity));
    let guid = submission
        .guid
        .filter(|guid| !guid.is_empty())
        .map(|guid| guid.parse())
        .transpose()
        .map_err(invalid_schema)?;

    let id = submission.id.unwrap_or(0).max(0);
    let definition = SchemaDefinition {
        id,
        guid: if id > 0 { guid } else { None },
        schema_type: format,
        references,
        metadata,
        rule_set: None,
        schema: text,
    };

    let version = submission.version.filter(|version| *version > 0);
    let draft = Box::new(SchemaDraft {
        definition,
        digest,
        written_out,
        referred,
        version,
    });
    let unsorted = declared_digest
        .filter(|declared| *declared != digest)
        .map(|digest| {
            let definition = SchemaDefinition {
                schema: submitted.text(),
                ..draft.definition.clone()
            };
            Box::new(SchemaDraft {
                definition,
                digest,
                ..(*draft).clone()
            })
        });
    Ok(((draft, Arc::new(schema)), unsorted))
}

/// The SHA-256 of a schema's `identity` and its `context`: format, references and metadata.
fn digest_of(context: &Value, identity: &[u8]) -> Digest {
    let sum = digest(
        &SHA256,
        &[context.to_string().as_bytes(), b"\0", identity].concat(),
    );
    std::array::from_fn(|index| sum.as_ref()[index])
}

/// Compares a new schema with the earlier versions, in the directions that the compatibility level
/// demands. Returns a message for each incompatibility.
fn incompatibility_messages(
    new: &Schema,
    VersionsToCompare {
        stamp: CompatibilityStamp { level, .. },
        versions,
    }: &VersionsToCompare,
) -> Result<Vec<String>, SchemaRegistryError> {
    if !level.is_backward() && !level.is_forward() {
        return Ok(Vec::new());
    }

    let mut messages = Vec::new();
    let mut budget = WorkBudget::default();
    for (version, bundle) in versions {
        let old = parse_stored(bundle)?.schema;
        let directions = [
            (
                level.is_backward(),
                new,
                &old,
                format!("The new schema (reader) cannot read version {version} (writer)"),
            ),
            (
                level.is_forward(),
                &old,
                new,
                format!("Version {version} (reader) cannot read the new schema (writer)"),
            ),
        ];

        for (_, reader, writer, direction) in directions
            .into_iter()
            .filter(|&(is_required, ..)| is_required)
        {
            let incompatibilities =
                reader
                    .incompatibilities(writer, &mut budget)
                    .map_err(|error| {
                        RegistryErrorCode::TOO_LARGE.with_message(format_args!(
                        "The schema cannot be checked: {error}. Set the level NONE to register it."
                    ))
                    })?;
            messages.extend(
                incompatibilities
                    .iter()
                    .map(|incompatibility| format!("{direction}: {incompatibility}")),
            );
        }

        if messages.len() >= MESSAGES_MAX {
            break;
        }
    }
    Ok(messages)
}

#[cfg(test)]
mod tests;

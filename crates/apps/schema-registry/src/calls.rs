//! Executes the calls of the registry for an agent.

use crate::agent::RegistryAgent;
use std::time::Duration;

use broker::access::Action;
use broker::internal::SCHEMAS_TOPIC;
use gateway::limits::NODE_TIMEOUT;
use registry::limits::PAGE_MAX;
use registry::{
    DeletedFilter, Mode, ModeView, Page, RegistryCall, RegistryErrorCode, Reply, Request, SchemaId,
    SchemaRegistryError, SchemaWithImports, SubjectVersionRef, Submission, Version,
    VersionSelector,
};
use serde_json::{Value, json};

use crate::driver::client as leader;
use crate::driver::client::to_registry_error;

/// How often a registration compares its schema, while others keep changing the subject.
const CHECKS_MAX: usize = 50;

/// Whether to fetch the schemas that a schema references along with it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Imports {
    Include,
    Omit,
}

pub(crate) fn unexpected_reply() -> SchemaRegistryError {
    RegistryErrorCode::FAILED.with_message("The registry's leader has answered another question.")
}

/// The JSON of a reply that goes to the caller as it is.
fn reply_to_json(reply: Reply) -> Result<Value, SchemaRegistryError> {
    Ok(match reply {
        Reply::Version(value) => json!(value),
        Reply::Versions(value) => json!(value),
        Reply::Numbers(value) => json!(value),
        Reply::Config(value) => json!(value),
        Reply::Mode(mode) => json!(ModeView { mode }),
        _ => return Err(unexpected_reply()),
    })
}

impl RegistryAgent {
    /// Executes a call of the schema registry, and returns the JSON that Confluent's API has for
    /// it. A change goes to the audit log.
    pub async fn call_registry(&self, call: RegistryCall) -> Result<Value, SchemaRegistryError> {
        let audit_entry = match &call {
            RegistryCall::Register { subject, .. } => Some(("RegisterSchema", Some(subject))),
            RegistryCall::Reserve { .. } => Some(("ReserveSchemaIds", None)),
            RegistryCall::DeleteSubject { subject, .. } => Some(("DeleteSubject", Some(subject))),
            RegistryCall::DeleteVersion { subject, .. } => {
                Some(("DeleteSchemaVersion", Some(subject)))
            }
            RegistryCall::SetConfig { subject, .. } | RegistryCall::DeleteConfig { subject } => {
                Some(("AlterSchemaConfig", subject.as_ref()))
            }
            RegistryCall::SetMode { subject, .. } | RegistryCall::DeleteMode { subject } => {
                Some(("AlterSchemaMode", subject.as_ref()))
            }
            _ => None,
        };

        let audit_entry = audit_entry.map(|(name, subject)| {
            (
                name,
                format!("{:.512}", subject.map_or("the registry", |subject| subject)),
            )
        });
        // These calls hold referenced schemas and earlier versions in memory, so only a few run at
        // a time.
        let _permit = match call {
            RegistryCall::Register { .. }
            | RegistryCall::LookUp { .. }
            | RegistryCall::Check { .. } => self.client.submission_permits.acquire().await.ok(),
            _ => None,
        };

        let outcome = Box::pin(self.execute(call)).await;
        let result = outcome
            .as_ref()
            .map_or_else(|error| error.error_code, |_| RegistryErrorCode(200));
        // A denial was logged where it was decided.
        if let Some((name, subject)) = audit_entry
            && result != RegistryErrorCode::DENIED
        {
            let result = if outcome.is_ok() {
                broker::admin::DONE.to_owned()
            } else {
                format!("error {}", result.0)
            };
            self.gateway()
                .guard()
                .audit_change(self.caller(), name, &subject, &result);
        }
        outcome
    }

    /// Checks the caller's permissions for a call, and turns it into requests to the registry's
    /// leader.
    async fn execute(&self, call: RegistryCall) -> Result<Value, SchemaRegistryError> {
        use Action::{AlterConfigs, Delete, Describe, DescribeConfigs, Read};
        let request = match call {
            RegistryCall::Register {
                subject,
                submission,
                normalize,
            } => {
                return reply_to_json(self.register_schema(subject, submission, normalize).await?);
            }
            RegistryCall::LookUp {
                subject,
                submission,
                normalize,
                shown: deleted_filter,
            } => {
                self.require_subject(Read, &subject)?;
                let digest = self
                    .prepare_submission(&subject, submission, normalize)
                    .await?
                    .0
                    .digest;
                Request::LookUp {
                    subject,
                    digest,
                    shown: deleted_filter,
                }
            }
            RegistryCall::WithMetadata {
                subject,
                properties,
                shown: deleted_filter,
            } => {
                self.require_subject(Read, &subject)?;
                Request::WithMetadata {
                    subject,
                    properties,
                    shown: deleted_filter,
                }
            }
            RegistryCall::Check {
                subject,
                submission,
                normalize,
                against,
            } => {
                self.require_subject(Read, &subject)?;
                let (_, schema) = self
                    .prepare_submission(&subject, submission, normalize)
                    .await?;
                let Reply::Earlier(earlier) = self
                    .call_leader(&Request::Earlier { subject, against })
                    .await?
                else {
                    return Err(unexpected_reply());
                };
                return Ok(json!(self.check_compatibility(schema, earlier).await?.0));
            }
            RegistryCall::Subjects {
                prefix,
                shown: deleted_filter,
            } => {
                let Reply::Names(mut names) = self
                    .call_leader(&Request::Subjects {
                        prefix,
                        shown: deleted_filter,
                    })
                    .await?
                else {
                    return Err(unexpected_reply());
                };
                names.retain(|subject| self.is_allowed_on_subject(Describe, subject));
                return Ok(json!(names));
            }
            RegistryCall::Versions {
                subject,
                shown: deleted_filter,
            } => {
                self.require_subject(Describe, &subject)?;
                Request::Versions {
                    subject,
                    shown: deleted_filter,
                }
            }
            RegistryCall::Version {
                subject,
                which: selector,
                shown: deleted_filter,
            } => {
                return Ok(json!(
                    self.get_version(subject, selector, deleted_filter).await?
                ));
            }
            RegistryCall::All {
                prefix,
                shown: deleted_filter,
                latest_only,
                page: Page { offset, limit },
            } => {
                let Reply::Uses(uses) = self
                    .call_leader(&Request::Listing {
                        prefix,
                        shown: deleted_filter,
                        latest_only,
                    })
                    .await?
                else {
                    return Err(unexpected_reply());
                };
                let readable = uses
                    .into_iter()
                    .filter(|entry| self.is_allowed_on_subject(Read, &entry.subject));
                Request::Several(
                    readable
                        .skip(offset)
                        .take(limit.unwrap_or(PAGE_MAX).min(PAGE_MAX))
                        .collect(),
                )
            }
            RegistryCall::Referrers {
                subject,
                which: selector,
            } => {
                self.require_subject(Describe, &subject)?;
                Request::Referrers {
                    subject,
                    which: selector,
                }
            }
            RegistryCall::Schema { mark: schema_id } => {
                return Ok(json!(
                    self.fetch_schema(schema_id, Imports::Omit, NODE_TIMEOUT)
                        .await?
                        .0
                        .definition
                ));
            }
            RegistryCall::Bundle { mark: schema_id } => {
                return Ok(json!(
                    self.fetch_schema(schema_id, Imports::Include, NODE_TIMEOUT)
                        .await?
                        .0
                ));
            }
            RegistryCall::Uses {
                id,
                shown: deleted_filter,
            } => {
                let (_, uses) = self
                    .fetch_schema(SchemaId::Id(id), Imports::Omit, NODE_TIMEOUT)
                    .await?;
                let visible = uses.into_iter().filter(|(version, is_deleted)| {
                    deleted_filter.includes(*is_deleted)
                        && self.is_allowed_on_subject(Describe, &version.subject)
                });
                return Ok(json!(Vec::from_iter(visible.map(|(version, _)| version))));
            }
            RegistryCall::Reserve { id } => {
                self.require_import()?;
                self.ensure_schemas_topic().await?;
                Request::Reserve { id }
            }
            RegistryCall::DeleteSubject { subject, permanent } => {
                self.require_subject(Delete, &subject)?;
                let deleted = self
                    .call_leader(&Request::DeleteSubject {
                        subject: subject.clone(),
                        permanent,
                    })
                    .await;
                // Partitions cache the schema ids that they accept for a subject.
                self.client
                    .remote
                    .replicas
                    .schema_gate
                    .expire_everywhere(subject)
                    .await;
                return reply_to_json(deleted?);
            }
            RegistryCall::DeleteVersion {
                subject,
                which: selector,
                permanent,
            } => {
                return self.delete_version(subject, selector, permanent).await;
            }
            RegistryCall::Config {
                subject,
                default_to_global,
            } => {
                self.require_for_settings(DescribeConfigs, subject.as_deref())?;
                Request::Config {
                    subject,
                    default_to_global,
                }
            }
            RegistryCall::Mode {
                subject,
                default_to_global,
            } => {
                self.require_for_settings(DescribeConfigs, subject.as_deref())?;
                Request::Mode {
                    subject,
                    default_to_global,
                }
            }
            RegistryCall::SetConfig { subject, config } => {
                self.require_for_settings(AlterConfigs, subject.as_deref())?;
                self.ensure_schemas_topic().await?;
                Request::SetConfig { subject, config }
            }
            RegistryCall::SetMode {
                subject,
                mode,
                force,
            } => {
                self.require_for_settings(AlterConfigs, subject.as_deref())?;
                if mode == Mode::Import {
                    self.require_import()?;
                }
                self.ensure_schemas_topic().await?;
                Request::SetMode {
                    subject,
                    mode,
                    force,
                }
            }
            RegistryCall::DeleteConfig { subject } => {
                self.require_for_settings(AlterConfigs, subject.as_deref())?;
                Request::DeleteConfig { subject }
            }
            RegistryCall::DeleteMode { subject } => {
                self.require_for_settings(AlterConfigs, subject.as_deref())?;
                Request::DeleteMode { subject }
            }
        };
        reply_to_json(self.call_leader(&request).await?)
    }

    pub(crate) async fn call_leader(
        &self,
        request: &Request,
    ) -> Result<Reply, SchemaRegistryError> {
        Box::pin(leader::call_leader(&self.client, request, NODE_TIMEOUT)).await
    }

    /// Creates the registry's topic if it is missing. Fails if an ordinary topic has that name.
    async fn ensure_schemas_topic(&self) -> Result<(), SchemaRegistryError> {
        let remote = &self.client.remote;
        let creating =
            remote.ensure_topic(SCHEMAS_TOPIC, remote.replicas.auto_create(SCHEMAS_TOPIC));
        RegistryErrorCode::NOT_PERMITTED.ensure(
            Box::pin(creating).await.map_err(to_registry_error)?.internal,
            format_args!("An earlier release has created a topic {SCHEMAS_TOPIC}. The registry needs that name: delete it."),
        )
    }

    /// Registers a schema under a subject.
    ///
    /// The leader only stores, so it first replies with the earlier versions, and this node checks
    /// the compatibility. The next request carries the stamp of the versions that were checked. If
    /// the subject has changed since, the leader replies with the versions again, and the check is
    /// repeated.
    async fn register_schema(
        &self,
        subject: String,
        submission: Submission,
        normalize: bool,
    ) -> Result<Reply, SchemaRegistryError> {
        self.require_subject(Action::Write, &subject)?;
        let (draft, schema) = self
            .prepare_submission(&subject, submission, normalize)
            .await?;
        if draft.definition.id > 0 && self.require_import().is_err() {
            // Some clients send the id that they know along with the schema. Without the permission
            // to import, that is only a look-up.
            let existing = self
                .call_leader(&Request::LookUp {
                    subject,
                    digest: draft.digest,
                    shown: DeletedFilter::Live,
                })
                .await;
            return existing.or_else(|error| self.require_import().and(Err(error)));
        }

        self.ensure_schemas_topic().await?;
        let mut checked_stamp = None;
        for _ in 0..CHECKS_MAX {
            let request = Request::Register {
                subject: subject.clone(),
                draft: draft.clone(),
                checked: checked_stamp,
            };
            let earlier_versions = match self.call_leader(&request).await? {
                Reply::Earlier(earlier_versions) => earlier_versions,
                registered => return Ok(registered),
            };
            let (verdict, stamp) = self
                .check_compatibility(schema.clone(), earlier_versions)
                .await?;
            RegistryErrorCode::INCOMPATIBLE.ensure(
                verdict.is_compatible,
                format_args!(
                    "Schema being registered is incompatible with an earlier schema for subject \"{subject}\", whose level is {}. {}",
                    stamp.level,
                    verdict.messages.join(" ")
                ),
            )?;
            checked_stamp = Some(stamp);
        }
        Err(RegistryErrorCode::TIMED_OUT
            .with_message("Others keep changing the subject. Try again."))
    }

    /// Fetches one version of a subject from the registry's leader, if the caller may read the
    /// subject. `deleted_filter` says whether soft-deleted versions count.
    pub(crate) async fn get_version(
        &self,
        subject: String,
        selector: VersionSelector,
        deleted_filter: DeletedFilter,
    ) -> Result<Version, SchemaRegistryError> {
        self.require_subject(Action::Read, &subject)?;
        match self
            .call_leader(&Request::Version {
                subject,
                which: selector,
                shown: deleted_filter,
            })
            .await?
        {
            Reply::Version(version) => Ok(version),
            _ => Err(unexpected_reply()),
        }
    }

    /// Fetches a schema by its id, with the schemas that it references if `imports` says so. Also
    /// returns the subject versions that use it, each with whether it is soft-deleted.
    ///
    /// The caller must be allowed to read one subject that uses the schema, and the subjects of all
    /// fetched references.
    pub(crate) async fn fetch_schema(
        &self,
        schema_id: SchemaId,
        imports: Imports,
        timeout: Duration,
    ) -> Result<(SchemaWithImports, Vec<(SubjectVersionRef, bool)>), SchemaRegistryError> {
        let request = Request::Schema {
            mark: schema_id,
            with_imports: imports == Imports::Include,
        };
        let Reply::Schema {
            bundle,
            uses,
            subjects,
        } = Box::pin(leader::call_leader(&self.client, &request, timeout)).await?
        else {
            return Err(unexpected_reply());
        };

        if !uses
            .iter()
            .any(|(version, _)| self.is_allowed_on_subject(Action::Read, &version.subject))
        {
            let caller = self.caller();
            let resource = format!("schema {schema_id}");
            self.gateway().guard().audit_denial(
                caller,
                Action::Read.name(),
                &resource,
                "no rule allows it for any of its subjects",
            );

            let user = caller.principal();
            return Err(RegistryErrorCode::DENIED.with_message(format_args!(
                "{user} lacks the permission 'read' on a subject of {resource}."
            )));
        }
        self.require_read_on_all(&subjects).map(|()| (bundle, uses))
    }

    /// Deletes one version of a subject, softly unless `permanent` is set. Returns its number.
    async fn delete_version(
        &self,
        subject: String,
        selector: VersionSelector,
        permanent: bool,
    ) -> Result<Value, SchemaRegistryError> {
        self.require_subject(Action::Delete, &subject)?;
        // The router may repeat the request, and the latest version would be another one by then.
        // So look up its number first.
        let deleted_filter = if permanent {
            DeletedFilter::All
        } else {
            DeletedFilter::Live
        };
        let version = match selector {
            VersionSelector::Number(number) => number,
            VersionSelector::Latest => {
                match self
                    .call_leader(&Request::Versions {
                        subject: subject.clone(),
                        shown: deleted_filter,
                    })
                    .await?
                {
                    Reply::Numbers(numbers) => {
                        numbers.last().copied().ok_or_else(unexpected_reply)?
                    }
                    _ => return Err(unexpected_reply()),
                }
            }
        };
        let deletion = Request::DeleteVersion {
            subject: subject.clone(),
            version,
            permanent,
        };
        let deleted = self.call_leader(&deletion).await;
        // Partitions cache the schema ids that they accept for a subject. Expire them also after an
        // error, because the deletion may have happened.
        self.client
            .remote
            .replicas
            .schema_gate
            .expire_everywhere(subject)
            .await;
        deleted.map(|_| json!(version))
    }
}

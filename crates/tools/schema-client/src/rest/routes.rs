//! The request of Confluent's API for each call, and the differences between the responses of
//! servers.

use std::fmt::Display;

use hyper::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use registry::{DeletedFilter, RegistryCall, SchemaId, Submission, VersionSelector};
use serde_json::{Value, json};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) method: Method,
    /// The path and the query.
    pub(super) target: String,
    pub(super) body: Option<Value>,
}

impl Request {
    /// Builds the request of Confluent's REST API for a schema registry call. That API cannot
    /// return a schema together with its references, so for `Call::Bundle` this requests only the
    /// root schema.
    pub(super) fn for_call(call: &RegistryCall) -> Request {
        let without_body = |method, target| Request {
            method,
            target,
            body: None,
        };
        let get = |target| without_body(Method::GET, target);
        let delete = |target| without_body(Method::DELETE, target);
        let put = |target, body| Request {
            method: Method::PUT,
            target,
            body: Some(without_unset_fields(body)),
        };
        let post = |target, submission: &Submission, normalize: &bool| {
            let body = Some(without_unset_fields(json!(submission)));
            Request {
                method: Method::POST,
                target,
                body,
            }
            .with_flag("normalize", *normalize)
        };

        match call {
            RegistryCall::Register {
                subject,
                submission,
                normalize,
            } => post(versions_path(subject), submission, normalize),
            RegistryCall::LookUp {
                subject,
                submission,
                normalize,
                shown,
            } => post(
                subject_path("/subjects", Some(subject)),
                submission,
                normalize,
            )
            .with_deleted_filter(*shown),
            RegistryCall::WithMetadata {
                subject,
                properties,
                shown,
            } => {
                let request = get(subject_path("/subjects", Some(subject)) + "/metadata")
                    .with_deleted_filter(*shown);
                let pairs = properties
                    .iter()
                    .flat_map(|(key, value)| [("key", key), ("value", value)]);
                pairs.fold(request, |request, (name, text)| {
                    request.with_param(name, utf8_percent_encode(text, ESCAPED))
                })
            }
            RegistryCall::Check {
                subject,
                submission,
                normalize,
                against,
            } => {
                let path = against.map_or_else(
                    || versions_path(subject),
                    |which| version_path(subject, which),
                );
                post(format!("/compatibility{path}"), submission, normalize)
                    .with_flag("verbose", true)
            }
            RegistryCall::Subjects { prefix, shown } => get("/subjects".to_owned())
                .with_prefix(prefix)
                .with_deleted_filter(*shown),
            RegistryCall::Versions { subject, shown } => {
                get(versions_path(subject)).with_deleted_filter(*shown)
            }
            RegistryCall::Version {
                subject,
                which,
                shown,
            } => get(version_path(subject, *which)).with_deleted_filter(*shown),
            RegistryCall::All {
                prefix,
                shown,
                latest_only,
                page,
            } => {
                let request = get("/schemas".to_owned())
                    .with_prefix(prefix)
                    .with_deleted_filter(*shown);
                let request = request
                    .with_flag("latestOnly", *latest_only)
                    .with_param("offset", page.offset);
                page.limit
                    .into_iter()
                    .fold(request, |request, limit| request.with_param("limit", limit))
            }
            RegistryCall::Referrers { subject, which } => {
                get(format!("{}/referencedby", version_path(subject, *which)))
            }
            RegistryCall::Schema { mark } | RegistryCall::Bundle { mark } => get(match mark {
                SchemaId::Id(id) => format!("/schemas/ids/{id}"),
                SchemaId::Guid(guid) => format!("/schemas/guids/{guid}"),
            }),
            // The API cannot reserve ids, so the import asks only a broker for that.
            RegistryCall::Reserve { .. } => get("/".to_owned()),
            RegistryCall::Uses { id, shown } => {
                get(format!("/schemas/ids/{id}/versions")).with_deleted_filter(*shown)
            }
            RegistryCall::DeleteSubject { subject, permanent } => {
                delete(subject_path("/subjects", Some(subject))).with_flag("permanent", *permanent)
            }
            RegistryCall::DeleteVersion {
                subject,
                which,
                permanent,
            } => delete(version_path(subject, *which)).with_flag("permanent", *permanent),
            RegistryCall::Config {
                subject,
                default_to_global,
            } => get(subject_path("/config", subject.as_ref()))
                .with_flag("defaultToGlobal", *default_to_global),
            RegistryCall::SetConfig { subject, config } => put(
                subject_path("/config", subject.as_ref()),
                json!({"compatibility": config.compatibility_level, "normalize": config.normalize}),
            ),
            RegistryCall::DeleteConfig { subject } => {
                delete(subject_path("/config", subject.as_ref()))
            }
            RegistryCall::Mode {
                subject,
                default_to_global,
            } => get(subject_path("/mode", subject.as_ref()))
                .with_flag("defaultToGlobal", *default_to_global),
            RegistryCall::SetMode {
                subject,
                mode,
                force,
            } => put(
                subject_path("/mode", subject.as_ref()),
                json!({"mode": mode}),
            )
            .with_flag("force", *force),
            RegistryCall::DeleteMode { subject } => delete(subject_path("/mode", subject.as_ref())),
        }
    }

    /// Adds a parameter whose value needs no escapes.
    pub(super) fn with_param(mut self, name: &str, value: impl Display) -> Request {
        let separator = if self.target.contains('?') { '&' } else { '?' };
        self.target.push_str(&format!("{separator}{name}={value}"));
        self
    }

    fn with_flag(self, name: &str, is_set: bool) -> Request {
        if is_set {
            self.with_param(name, true)
        } else {
            self
        }
    }

    fn with_deleted_filter(self, shown: DeletedFilter) -> Request {
        self.with_flag("deleted", shown != DeletedFilter::Live)
            .with_flag("deletedOnly", shown == DeletedFilter::Deleted)
    }

    fn with_prefix(self, prefix: &str) -> Request {
        match prefix {
            "" => self,
            _ => self.with_param("subjectPrefix", utf8_percent_encode(prefix, ESCAPED)),
        }
    }
}

fn subject_path(path: &str, subject: Option<&String>) -> String {
    match subject {
        Some(subject) => format!("{path}/{}", utf8_percent_encode(subject, ESCAPED)),
        None => path.to_owned(),
    }
}

fn versions_path(subject: &String) -> String {
    format!("{}/versions", subject_path("/subjects", Some(subject)))
}

fn version_path(subject: &String, which: VersionSelector) -> String {
    match which {
        VersionSelector::Latest => format!("{}/latest", versions_path(subject)),
        VersionSelector::Number(number) => format!("{}/{number}", versions_path(subject)),
    }
}

/// Leaves out the fields that are not set, because some servers reject those that they do not know.
fn without_unset_fields(mut body: Value) -> Value {
    if let Some(fields) = body.as_object_mut() {
        fields.retain(|_, value| !value.is_null() && *value != "" && *value != json!([]));
    }
    body
}

/// Converts the response of a Confluent-compatible registry to the JSON of the type that `call`
/// returns. A config keeps the original response under `whole`.
pub(super) fn normalize_response(call: &RegistryCall, mut response: Value) -> Value {
    match call {
        RegistryCall::Config { .. }
        | RegistryCall::SetConfig { .. }
        | RegistryCall::DeleteConfig { .. } => {
            // Older servers respond to a deletion with the bare level.
            let levels = [
                &response["compatibilityLevel"],
                &response["compatibility"],
                &response,
            ];
            let level = levels.into_iter().find(|level| level.is_string());
            json!({"compatibilityLevel": level, "normalize": response["normalize"], "whole": response})
        }
        RegistryCall::Schema {
            mark: SchemaId::Id(id),
        } => {
            if let Some(fields) = response.as_object_mut() {
                fields.insert("id".to_owned(), json!(id));
            }
            response
        }
        _ => response,
    }
}

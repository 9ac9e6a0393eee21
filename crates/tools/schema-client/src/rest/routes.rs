//! The request of Confluent's API for each call, and the differences between the answers of servers.

use std::fmt::Display;

use hyper::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use registry::{Call, Mark, Shown, Submission, Which};
use serde_json::{Value, json};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) method: Method,
    /// The path and the query.
    pub(super) target: String,
    pub(super) body: Option<Value>,
}

impl Request {
    /// Builds the HTTP request for a call. The API has no bundles, so for `Call::Bundle` this asks only for the root schema.
    pub(super) fn of(call: &Call) -> Request {
        let bare = |method, target| Request { method, target, body: None };
        let get = |target| bare(Method::GET, target);
        let delete = |target| bare(Method::DELETE, target);
        let put = |target, body| Request {
            method: Method::PUT,
            target,
            body: Some(without_unset_fields(body)),
        };
        let post = |target, submission: &Submission, normalize: &bool| {
            let body = Some(without_unset_fields(json!(submission)));
            Request { method: Method::POST, target, body }.flag("normalize", *normalize)
        };

        match call {
            Call::Register { subject, submission, normalize } => {
                post(versions(subject), submission, normalize)
            }
            Call::LookUp { subject, submission, normalize, shown } => {
                post(below("/subjects", Some(subject)), submission, normalize).showing(*shown)
            }
            Call::WithMetadata { subject, properties, shown } => {
                let request = get(below("/subjects", Some(subject)) + "/metadata").showing(*shown);
                let pairs =
                    properties.iter().flat_map(|(key, value)| [("key", key), ("value", value)]);
                pairs.fold(request, |it, (name, text)| {
                    it.with(name, utf8_percent_encode(text, ESCAPED))
                })
            }
            Call::Check { subject, submission, normalize, against } => {
                let path = against.map_or_else(|| versions(subject), |it| version(subject, it));
                post(format!("/compatibility{path}"), submission, normalize).flag("verbose", true)
            }
            Call::Subjects { prefix, shown } => {
                get("/subjects".to_owned()).with_prefix(prefix).showing(*shown)
            }
            Call::Versions { subject, shown } => get(versions(subject)).showing(*shown),
            Call::Version { subject, which, shown } => {
                get(version(subject, *which)).showing(*shown)
            }
            Call::All { prefix, shown, latest_only, page } => {
                let request = get("/schemas".to_owned()).with_prefix(prefix).showing(*shown);
                let request = request.flag("latestOnly", *latest_only).with("offset", page.offset);
                page.limit.into_iter().fold(request, |it, limit| it.with("limit", limit))
            }
            Call::Referrers { subject, which } => {
                get(format!("{}/referencedby", version(subject, *which)))
            }
            Call::Schema { mark } | Call::Bundle { mark } => get(match mark {
                Mark::Id(id) => format!("/schemas/ids/{id}"),
                Mark::Guid(guid) => format!("/schemas/guids/{guid}"),
            }),
            // The API cannot reserve ids, so the import asks only a broker for that.
            Call::Reserve { .. } => get("/".to_owned()),
            Call::Uses { id, shown } => get(format!("/schemas/ids/{id}/versions")).showing(*shown),
            Call::DeleteSubject { subject, permanent } => {
                delete(below("/subjects", Some(subject))).flag("permanent", *permanent)
            }
            Call::DeleteVersion { subject, which, permanent } => {
                delete(version(subject, *which)).flag("permanent", *permanent)
            }
            Call::Config { subject, default_to_global } => {
                get(below("/config", subject.as_ref())).flag("defaultToGlobal", *default_to_global)
            }
            Call::SetConfig { subject, config } => put(
                below("/config", subject.as_ref()),
                json!({"compatibility": config.compatibility_level, "normalize": config.normalize}),
            ),
            Call::DeleteConfig { subject } => delete(below("/config", subject.as_ref())),
            Call::Mode { subject, default_to_global } => {
                get(below("/mode", subject.as_ref())).flag("defaultToGlobal", *default_to_global)
            }
            Call::SetMode { subject, mode, force } => {
                put(below("/mode", subject.as_ref()), json!({"mode": mode})).flag("force", *force)
            }
            Call::DeleteMode { subject } => delete(below("/mode", subject.as_ref())),
        }
    }

    /// Adds a parameter whose value needs no escapes.
    pub(super) fn with(mut self, name: &str, value: impl Display) -> Request {
        let separator = if self.target.contains('?') { '&' } else { '?' };
        self.target.push_str(&format!("{separator}{name}={value}"));
        self
    }

    fn flag(self, name: &str, is_set: bool) -> Request {
        if is_set { self.with(name, true) } else { self }
    }

    fn showing(self, shown: Shown) -> Request {
        self.flag("deleted", shown != Shown::Live).flag("deletedOnly", shown == Shown::Deleted)
    }

    fn with_prefix(self, prefix: &str) -> Request {
        match prefix {
            "" => self,
            _ => self.with("subjectPrefix", utf8_percent_encode(prefix, ESCAPED)),
        }
    }
}

fn below(path: &str, subject: Option<&String>) -> String {
    match subject {
        Some(subject) => format!("{path}/{}", utf8_percent_encode(subject, ESCAPED)),
        None => path.to_owned(),
    }
}

fn versions(subject: &String) -> String {
    format!("{}/versions", below("/subjects", Some(subject)))
}

fn version(subject: &String, which: Which) -> String {
    match which {
        Which::Latest => format!("{}/latest", versions(subject)),
        Which::Number(number) => format!("{}/{number}", versions(subject)),
    }
}

/// Leaves out the fields that are not set, because some servers refuse those that they do not know.
fn without_unset_fields(mut body: Value) -> Value {
    if let Some(fields) = body.as_object_mut() {
        fields.retain(|_, it| !it.is_null() && *it != "" && *it != json!([]));
    }
    body
}

/// Converts a server's answer to the JSON of the type that `call` returns.
pub(super) fn tidy(call: &Call, mut answer: Value) -> Value {
    match call {
        Call::Config { .. } | Call::SetConfig { .. } | Call::DeleteConfig { .. } => {
            // Older servers answer a deletion with the bare level.
            let levels = [&answer["compatibilityLevel"], &answer["compatibility"], &answer];
            let level = levels.into_iter().find(|it| it.is_string());
            json!({"compatibilityLevel": level, "normalize": answer["normalize"], "whole": answer})
        }
        Call::Schema { mark: Mark::Id(id) } => {
            if let Some(fields) = answer.as_object_mut() {
                fields.insert("id".to_owned(), json!(id));
            }
            answer
        }
        _ => answer,
    }
}

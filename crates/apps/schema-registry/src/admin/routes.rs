//! Confluent's REST API of the schema registry. Each route becomes one call of the gateway, which
//! checks the permissions.
//!
//! Clients differ, so unknown parameters and the media type of a body are ignored.

use super::records;
use crate::agent::RegistryAgent;
use forms::record::RecordInput;
use futures_util::future::BoxFuture;
use gateway::Agent;
use http::api::encoding::KeyValueSchemas;
use http::call::SchemaRegistry;
use http::reading::decoding::Decoder;
use http::routes::{Handler, RequiredAccess, Route};
use std::str::FromStr;

use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use http::call::Call;
use http::error::Error;
use http::exchange::parse_query;
use http::response::{json, set_header};
use registry::{
    Config, DeletedFilter, Format, Page, RegistryCall, RegistryErrorCode, SchemaId,
    SchemaRegistryError, Submission,
};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";
const BAD_REQUEST: RegistryErrorCode = RegistryErrorCode(400);

type Result<T> = std::result::Result<T, SchemaRegistryError>;

/// Turns a request into a call of the registry, or directly into its response.
type RouteParser = fn(&Request<'_>) -> Result<RouteAction>;

#[expect(clippy::large_enum_variant, reason = "a request has one")]
enum RouteAction {
    /// A call, and the function that converts its result into the response.
    Call(RegistryCall, fn(&Request<'_>, Value) -> Value),
    Respond(Value),
}

struct Request<'a> {
    call: &'a Call,
    parameters: Vec<(String, String)>,
    body: Bytes,
}

fn plain_call(call: RegistryCall) -> Result<RouteAction> {
    Ok(RouteAction::Call(call, |_, response| response))
}

/// The routes below `/registry`.
#[rustfmt::skip]
const ROUTES: &[(&str, RouteParser)] = &[
    ("GET ", |_| Ok(RouteAction::Respond(json!({})))),
    ("GET /contexts", |_| Ok(RouteAction::Respond(json!(["."])))),
    ("GET /schemas/types", |_| Ok(RouteAction::Respond(json!(Format::ALL)))),
    ("GET /schemas", |request| plain_call(RegistryCall::All { prefix: request.prefix(), shown: request.deletion_filter(), latest_only: request.flag("latestOnly"), page: request.page() })),
    ("GET /schemas/ids/{id}", |request| plain_call(RegistryCall::Schema { mark: SchemaId::Id(request.id()?) })),
    ("GET /schemas/ids/{id}/schema", |request| Ok(RouteAction::Call(RegistryCall::Schema { mark: SchemaId::Id(request.id()?) }, schema_text_only))),
    ("GET /schemas/ids/{id}/versions", |request| Ok(RouteAction::Call(RegistryCall::Uses { id: request.id()?, shown: request.deletion_filter() }, paginate))),
    ("GET /schemas/ids/{id}/subjects", |request| Ok(RouteAction::Call(RegistryCall::Uses { id: request.id()?, shown: request.deletion_filter() }, subject_names))),
    ("GET /schemas/guids/{id}", |request| plain_call(RegistryCall::Schema { mark: SchemaId::Guid(request.id()?) })),
    ("GET /subjects", |request| Ok(RouteAction::Call(RegistryCall::Subjects { prefix: request.prefix(), shown: request.deletion_filter() }, paginate))),
    ("POST /subjects/{subject}", |request| plain_call(RegistryCall::LookUp { subject: request.subject(), submission: request.submission()?, normalize: request.flag("normalize"), shown: request.deletion_filter() })),
    ("DELETE /subjects/{subject}", |request| plain_call(RegistryCall::DeleteSubject { subject: request.subject(), permanent: request.flag("permanent") })),
    ("GET /subjects/{subject}/metadata", |request| plain_call(RegistryCall::WithMetadata { subject: request.subject(), properties: request.properties(), shown: request.deletion_filter() })),
    ("GET /subjects/{subject}/versions", |request| Ok(RouteAction::Call(RegistryCall::Versions { subject: request.subject(), shown: request.deletion_filter() }, paginate))),
    ("POST /subjects/{subject}/versions", |request| plain_call(RegistryCall::Register { subject: request.subject(), submission: request.submission()?, normalize: request.flag("normalize") })),
    ("GET /subjects/{subject}/versions/{version}", |request| plain_call(request.version_call()?)),
    ("DELETE /subjects/{subject}/versions/{version}", |request| plain_call(RegistryCall::DeleteVersion { subject: request.subject(), which: request.call.path_param("version").parse()?, permanent: request.flag("permanent") })),
    ("GET /subjects/{subject}/versions/{version}/schema", |request| Ok(RouteAction::Call(request.version_call()?, schema_text_only))),
    ("GET /subjects/{subject}/versions/{version}/referencedby", |request| Ok(RouteAction::Call(RegistryCall::Referrers { subject: request.subject(), which: request.call.path_param("version").parse()? }, paginate))),
    ("POST /compatibility/subjects/{subject}/versions", check_compatibility),
    ("POST /compatibility/subjects/{subject}/versions/{version}", check_compatibility),
    ("GET /config", get_config),
    ("GET /config/{subject}", get_config),
    ("PUT /config", set_config),
    ("PUT /config/{subject}", set_config),
    ("DELETE /config", |_| plain_call(RegistryCall::DeleteConfig { subject: None })),
    ("DELETE /config/{subject}", |request| plain_call(RegistryCall::DeleteConfig { subject: request.optional_subject() })),
    ("GET /mode", get_mode),
    ("GET /mode/{subject}", get_mode),
    ("PUT /mode", set_mode),
    ("PUT /mode/{subject}", set_mode),
    ("DELETE /mode", |_| plain_call(RegistryCall::DeleteMode { subject: None })),
    ("DELETE /mode/{subject}", |request| plain_call(RegistryCall::DeleteMode { subject: request.optional_subject() })),
];

/// Builds the call that checks a schema's compatibility, against the version in the path if there
/// is one. Without `verbose`, the response has only `is_compatible`.
fn check_compatibility(request: &Request<'_>) -> Result<RouteAction> {
    let against = Some(request.call.path_param("version"))
        .filter(|version| !version.is_empty())
        .map(str::parse)
        .transpose()?;
    let subject = request.subject();
    let submission = request.submission()?;
    let normalize = request.flag("normalize");
    Ok(RouteAction::Call(
        RegistryCall::Check {
            subject,
            submission,
            normalize,
            against,
        },
        |request, result| {
            if request.flag("verbose") {
                result
            } else {
                json!({ "is_compatible": result["is_compatible"] })
            }
        },
    ))
}

fn get_config(request: &Request<'_>) -> Result<RouteAction> {
    plain_call(RegistryCall::Config {
        subject: request.optional_subject(),
        default_to_global: request.flag("defaultToGlobal"),
    })
}

fn get_mode(request: &Request<'_>) -> Result<RouteAction> {
    plain_call(RegistryCall::Mode {
        subject: request.optional_subject(),
        default_to_global: request.flag("defaultToGlobal"),
    })
}

/// Parses the body of `PUT /config`. Unsupported fields are an error, unless they are null, false
/// or empty.
fn set_config(request: &Request<'_>) -> Result<RouteAction> {
    let mut config = Config::default();
    for (name, value) in request.json::<Map<String, Value>>()? {
        match (name.as_str(), value) {
            ("normalize", Value::Bool(is_on)) => config.normalize = Some(is_on),
            ("compatibility" | "compatibilityLevel", Value::String(level)) if !level.is_empty() => {
                config.compatibility_level = Some(level.parse()?);
            }
            (_, Value::Null | Value::Bool(false)) => {}
            (_, Value::String(text)) if text.is_empty() => {}
            _ => {
                return Err(RegistryErrorCode::BAD_LEVEL.with_message(format_args!(
                    "The field '{name:.60}' is not supported. There are compatibility, a text, and normalize, true or false."
                )));
            }
        }
    }

    RegistryErrorCode::BAD_LEVEL.ensure(
        config != Config::default(),
        "The body has neither compatibility nor normalize.",
    )?;
    Ok(RouteAction::Call(
        RegistryCall::SetConfig {
            subject: request.optional_subject(),
            config,
        },
        |_, config| {
            // The response to a PUT says `compatibility`, where the stored config says
            // `compatibilityLevel`.
            let fields = config.as_object().into_iter().flatten();
            fields
                .map(|(name, value)| (name.trim_end_matches("Level"), value.clone()))
                .collect()
        },
    ))
}

fn set_mode(request: &Request<'_>) -> Result<RouteAction> {
    let mode = request.json::<Value>()?["mode"]
        .as_str()
        .unwrap_or_default()
        .parse()?;
    plain_call(RegistryCall::SetMode {
        subject: request.optional_subject(),
        mode,
        force: request.flag("force"),
    })
}

/// Reduces a response to the schema's text. [`handle`] sends a string without quotes.
fn schema_text_only(_: &Request<'_>, schema: Value) -> Value {
    schema.get("schema").cloned().unwrap_or(schema)
}

fn paginate(request: &Request<'_>, list: Value) -> Value {
    let (Page { offset, limit }, Value::Array(items)) = (request.page(), list) else {
        return json!([]);
    };
    items
        .into_iter()
        .skip(offset)
        .take(limit.unwrap_or(usize::MAX))
        .collect()
}

fn subject_names(request: &Request<'_>, uses: Value) -> Value {
    let Value::Array(uses) = uses else {
        return uses;
    };
    let mut names = Vec::from_iter(uses.into_iter().map(|mut entry| entry["subject"].take()));
    names.dedup();
    paginate(request, names.into())
}

impl Request<'_> {
    fn parameter(&self, name: &str) -> &str {
        self.parameters
            .iter()
            .rfind(|(key, _)| key == name)
            .map_or("", |(_, value)| value)
    }

    /// The parameters `key` and `value`, in pairs.
    fn properties(&self) -> Vec<(String, String)> {
        let all = |name| {
            self.parameters
                .iter()
                .filter(move |(key, _)| key == name)
                .map(|(_, value)| value.clone())
        };
        all("key").zip(all("value")).collect()
    }

    fn flag(&self, name: &str) -> bool {
        self.parameter(name).eq_ignore_ascii_case("true")
    }

    fn deletion_filter(&self) -> DeletedFilter {
        match (
            self.flag("deletedOnly") || self.flag("deleted_only"),
            self.flag("deleted"),
        ) {
            (true, _) => DeletedFilter::Deleted,
            (false, true) => DeletedFilter::All,
            (false, false) => DeletedFilter::Live,
        }
    }

    /// The parameters `offset` and `limit`. A limit of -1 means no limit.
    fn page(&self) -> Page {
        let limit = self
            .parameter("limit")
            .parse()
            .ok()
            .filter(|limit| *limit > 0);
        Page {
            offset: self.parameter("offset").parse().unwrap_or(0),
            limit,
        }
    }

    /// The parameter `subjectPrefix`, without `:*:`, which stands for all contexts.
    fn prefix(&self) -> String {
        let prefix = self.parameter("subjectPrefix");
        in_default_context(prefix.strip_prefix(":*:").unwrap_or(prefix))
    }

    fn subject(&self) -> String {
        in_default_context(self.call.path_param("subject"))
    }

    /// The subject of a setting; `None` for the whole registry.
    fn optional_subject(&self) -> Option<String> {
        Some(self.subject()).filter(|subject| !subject.is_empty())
    }

    fn id<T: FromStr>(&self) -> Result<T> {
        let id = self.call.path_param("id");
        id.parse().map_err(|_| {
            RegistryErrorCode::NO_SCHEMA.with_message(format_args!("Schema {id:.60} not found."))
        })
    }

    /// Builds the registry call that gets the version of a subject which the request's path names.
    /// The query says whether soft-deleted versions count.
    fn version_call(&self) -> Result<RegistryCall> {
        Ok(RegistryCall::Version {
            subject: self.subject(),
            which: self.call.path_param("version").parse()?,
            shown: self.deletion_filter(),
        })
    }

    fn json<T: DeserializeOwned>(&self) -> Result<T> {
        let body = self
            .body
            .strip_prefix("\u{feff}".as_bytes())
            .unwrap_or(&self.body);
        BAD_REQUEST.ensure(
            body.trim_ascii_start().starts_with(b"{"),
            "The body must be a JSON object.",
        )?;
        serde_json::from_slice(body).map_err(|error| {
            BAD_REQUEST.with_message(format_args!("The body is invalid: {error}."))
        })
    }

    /// Parses the request's body as a schema to register, look up or check.
    fn submission(&self) -> Result<Submission> {
        let body = self.json::<Value>()?;
        RegistryErrorCode::BAD_SCHEMA.ensure(
            body["schema"].is_string(),
            r#"The body needs the schema as a string, such as {"schema": "{\"type\": \"int\"}"}."#,
        )?;
        serde_json::from_value(body).map_err(|error| {
            RegistryErrorCode::BAD_SCHEMA
                .with_message(format_args!("The body is invalid: {error}."))
        })
    }

    /// Parses the HTTP request with `parser`, calls the schema registry, and converts the result.
    /// With `format=serialized`, a Protobuf schema is returned as its descriptor.
    async fn execute(&self, parser: RouteParser) -> Result<Value> {
        let (call, convert) = match parser(self)? {
            RouteAction::Respond(response) => return Ok(response),
            RouteAction::Call(call, convert) => (call, convert),
        };
        let agent = RegistryAgent::new(self.call.agent.clone());

        let mut response = agent.call_registry(call).await?;
        if self.parameter("format") == "serialized"
            && response["schemaType"] == Format::Protobuf.name()
            && let Some(id) = response["id"].as_i64().and_then(|id| id.try_into().ok())
            && let Some(descriptor) = agent
                .schema_by_id(SchemaId::Id(id))
                .await?
                .and_then(|parsed| parsed.schema.descriptor_base64())
        {
            response["schema"] = descriptor.into();
        }
        Ok(convert(self, response))
    }
}

/// Strips the prefix `:.:` of the default context, which is the only one.
fn in_default_context(subject: &str) -> String {
    subject.strip_prefix(":.:").unwrap_or(subject).to_owned()
}

/// Serves one request of Confluent's schema registry API. A string result is a schema's text, and
/// is sent as it is.
async fn handle(call: Call, body: Bytes, parser: RouteParser) -> http::error::Result<Response> {
    let request = Request {
        call: &call,
        parameters: parse_query(&call.head)?,
        body,
    };
    Ok(match request.execute(parser).await {
        Ok(Value::String(text)) => http::response::response_with_type(MEDIA_TYPE, text.into()),
        Ok(result) => respond(StatusCode::OK, &result),
        Err(error) => error_response(&error),
    })
}

fn respond(status: StatusCode, body: &impl serde::Serialize) -> Response {
    let mut response = json(status, body);
    set_header(&mut response, "content-type", MEDIA_TYPE);
    response
}

fn error_response(error: &SchemaRegistryError) -> Response {
    respond(
        StatusCode::from_u16(error.error_code.status())
            .unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
        error,
    )
}

/// A failure of the router, such as a missing login, in the form that the registry's clients read.
fn router_error_response(error: Error) -> Response {
    error_response(
        &RegistryErrorCode(error.code.status().as_u16().into()).with_message(error.message),
    )
}

/// The paths of the schema registry. The console uses the second, because a browser sends its
/// cookie only below `/api/v1`.
const PATH_PREFIXES: [&str; 2] = ["/registry", "/api/v1/registry"];

/// What the registry adds to the HTTP API.
pub struct RegistryApi;

impl SchemaRegistry for RegistryApi {
    fn error_formatter(&self, path: &str) -> Option<fn(Error) -> Response> {
        PATH_PREFIXES
            .iter()
            .any(|prefix| path.starts_with(prefix))
            .then_some(router_error_response)
    }

    fn decoder(&self, agent: &Agent) -> Box<dyn Decoder> {
        Box::new(records::SchemaDecoder::new(agent))
    }

    fn encode<'a>(
        &self,
        call: &'a Call,
        drafts: Vec<RecordInput>,
        choices: KeyValueSchemas,
    ) -> BoxFuture<'a, http::error::Result<Vec<RecordInput>>> {
        Box::pin(records::encode(call, drafts, choices))
    }
}

/// Builds the HTTP routes of Confluent's schema registry API. Each is served under `/registry`,
/// with and without a trailing slash, and under `/api/v1/registry`.
#[must_use]
pub fn routes() -> Vec<Route> {
    let all_spellings = |&(line, parser): &(&str, RouteParser)| {
        [
            (PATH_PREFIXES[0], ""),
            (PATH_PREFIXES[0], "/"),
            (PATH_PREFIXES[1], ""),
        ]
        .map(|(prefix, suffix)| {
            // A line is like `GET /subjects`, so the prefix goes after the space.
            let line = line.replacen(' ', &format!(" {prefix}"), 1) + suffix;
            let handler: Box<Handler> =
                Box::new(move |call, body| Box::pin(handle(call, body, parser)));
            let route = Route::new(&line, RequiredAccess::Authenticated, "", |_| {}, handler);
            // A look-up and a compatibility check are POSTs that change nothing, so they can be
            // cancelled.
            let is_read_only = route.path.contains("/compatibility/")
                || line.starts_with("POST") && !line.contains("/versions");
            Route {
                body_bytes_max: http::limits::SCHEMA_BODY_BYTES_MAX,
                is_cancellable: is_read_only,
                ..route
            }
        })
    };
    ROUTES.iter().flat_map(all_spellings).collect()
}

//! Confluent's REST API of the schema registry. Each route becomes one call of the gateway, which checks the permissions.
//!
//! Clients differ, so unknown parameters and the media type of a body are ignored.

use super::records;
use crate::agent::RegistryAgent;
use forms::record::Draft;
use futures_util::future::BoxFuture;
use gateway::Agent;
use http::api::encoding::Choices;
use http::call::SchemaRegistry;
use http::reading::decoding::Decoder;
use http::routes::{Handler, Need, Route};
use std::str::FromStr;

use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use http::call::Call;
use http::error::Error;
use http::exchange::query;
use http::response::{json, set};
use registry::{
    Call as RegistryCall, Code, Config, Format, Mark, Page, Refusal, Shown, Submission,
};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

const MEDIA: &str = "application/vnd.schemaregistry.v1+json";
const BAD_REQUEST: Code = Code(400);

type Result<T> = std::result::Result<T, Refusal>;

/// Turns a request into a call of the registry, or directly into its answer.
type RouteParser = fn(&Request<'_>) -> Result<Step>;

#[expect(clippy::large_enum_variant, reason = "a request has one")]
enum Step {
    /// A call, and the function that converts its answer into the response.
    Ask(RegistryCall, fn(&Request<'_>, Value) -> Value),
    Answer(Value),
}

struct Request<'a> {
    call: &'a Call,
    parameters: Vec<(String, String)>,
    body: Bytes,
}

fn ask(asked: RegistryCall) -> Result<Step> {
    Ok(Step::Ask(asked, |_, answer| answer))
}

/// The routes below `/registry`.
#[rustfmt::skip]
const ROUTES: &[(&str, RouteParser)] = &[
    ("GET ", |_| Ok(Step::Answer(json!({})))),
    ("GET /contexts", |_| Ok(Step::Answer(json!(["."])))),
    ("GET /schemas/types", |_| Ok(Step::Answer(json!(Format::ALL)))),
    ("GET /schemas", |it| ask(RegistryCall::All { prefix: it.prefix(), shown: it.shown(), latest_only: it.flag("latestOnly"), page: it.page() })),
    ("GET /schemas/ids/{id}", |it| ask(RegistryCall::Schema { mark: Mark::Id(it.id()?) })),
    ("GET /schemas/ids/{id}/schema", |it| Ok(Step::Ask(RegistryCall::Schema { mark: Mark::Id(it.id()?) }, bare))),
    ("GET /schemas/ids/{id}/versions", |it| Ok(Step::Ask(RegistryCall::Uses { id: it.id()?, shown: it.shown() }, paged))),
    ("GET /schemas/ids/{id}/subjects", |it| Ok(Step::Ask(RegistryCall::Uses { id: it.id()?, shown: it.shown() }, subjects))),
    ("GET /schemas/guids/{id}", |it| ask(RegistryCall::Schema { mark: Mark::Guid(it.id()?) })),
    ("GET /subjects", |it| Ok(Step::Ask(RegistryCall::Subjects { prefix: it.prefix(), shown: it.shown() }, paged))),
    ("POST /subjects/{subject}", |it| ask(RegistryCall::LookUp { subject: it.subject(), submission: it.submission()?, normalize: it.flag("normalize"), shown: it.shown() })),
    ("DELETE /subjects/{subject}", |it| ask(RegistryCall::DeleteSubject { subject: it.subject(), permanent: it.flag("permanent") })),
    ("GET /subjects/{subject}/metadata", |it| ask(RegistryCall::WithMetadata { subject: it.subject(), properties: it.properties(), shown: it.shown() })),
    ("GET /subjects/{subject}/versions", |it| Ok(Step::Ask(RegistryCall::Versions { subject: it.subject(), shown: it.shown() }, paged))),
    ("POST /subjects/{subject}/versions", |it| ask(RegistryCall::Register { subject: it.subject(), submission: it.submission()?, normalize: it.flag("normalize") })),
    ("GET /subjects/{subject}/versions/{version}", |it| ask(it.version()?)),
    ("DELETE /subjects/{subject}/versions/{version}", |it| ask(RegistryCall::DeleteVersion { subject: it.subject(), which: it.call.name("version").parse()?, permanent: it.flag("permanent") })),
    ("GET /subjects/{subject}/versions/{version}/schema", |it| Ok(Step::Ask(it.version()?, bare))),
    ("GET /subjects/{subject}/versions/{version}/referencedby", |it| Ok(Step::Ask(RegistryCall::Referrers { subject: it.subject(), which: it.call.name("version").parse()? }, paged))),
    ("POST /compatibility/subjects/{subject}/versions", check),
    ("POST /compatibility/subjects/{subject}/versions/{version}", check),
    ("GET /config", config),
    ("GET /config/{subject}", config),
    ("PUT /config", set_config),
    ("PUT /config/{subject}", set_config),
    ("DELETE /config", |_| ask(RegistryCall::DeleteConfig { subject: None })),
    ("DELETE /config/{subject}", |it| ask(RegistryCall::DeleteConfig { subject: it.owner() })),
    ("GET /mode", mode),
    ("GET /mode/{subject}", mode),
    ("PUT /mode", set_mode),
    ("PUT /mode/{subject}", set_mode),
    ("DELETE /mode", |_| ask(RegistryCall::DeleteMode { subject: None })),
    ("DELETE /mode/{subject}", |it| ask(RegistryCall::DeleteMode { subject: it.owner() })),
];

/// Builds the call that checks a schema's compatibility, against the version in the path if there is one. Without `verbose`, the answer
/// has only `is_compatible`.
fn check(request: &Request<'_>) -> Result<Step> {
    let against = Some(request.call.name("version"))
        .filter(|it| !it.is_empty())
        .map(str::parse)
        .transpose()?;
    let subject = request.subject();
    let submission = request.submission()?;
    let normalize = request.flag("normalize");
    Ok(Step::Ask(
        RegistryCall::Check { subject, submission, normalize, against },
        |request, verdict| {
            if request.flag("verbose") {
                verdict
            } else {
                json!({ "is_compatible": verdict["is_compatible"] })
            }
        },
    ))
}

fn config(request: &Request<'_>) -> Result<Step> {
    ask(RegistryCall::Config {
        subject: request.owner(),
        default_to_global: request.flag("defaultToGlobal"),
    })
}

fn mode(request: &Request<'_>) -> Result<Step> {
    ask(RegistryCall::Mode {
        subject: request.owner(),
        default_to_global: request.flag("defaultToGlobal"),
    })
}

/// Parses the body of `PUT /config`. Unsupported fields are an error, unless they are null, false or empty.
fn set_config(request: &Request<'_>) -> Result<Step> {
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
                return Err(Code::BAD_LEVEL.because(format_args!(
                    "The field '{name:.60}' is not supported. There are compatibility, a text, and normalize, true or false."
                )));
            }
        }
    }

    Code::BAD_LEVEL
        .unless(config != Config::default(), "The body has neither compatibility nor normalize.")?;
    Ok(Step::Ask(RegistryCall::SetConfig { subject: request.owner(), config }, |_, config| {
        let fields = config.as_object().into_iter().flatten();
        fields.map(|(name, value)| (name.trim_end_matches("Level"), value.clone())).collect()
    }))
}

fn set_mode(request: &Request<'_>) -> Result<Step> {
    let mode = request.json::<Value>()?["mode"].as_str().unwrap_or_default().parse()?;
    ask(RegistryCall::SetMode { subject: request.owner(), mode, force: request.flag("force") })
}

/// Reduces an answer to the schema's text. [`handle`] sends a string without quotes.
fn bare(_: &Request<'_>, schema: Value) -> Value {
    schema.get("schema").cloned().unwrap_or(schema)
}

fn paged(request: &Request<'_>, list: Value) -> Value {
    let (Page { offset, limit }, Value::Array(items)) = (request.page(), list) else {
        return json!([]);
    };
    items.into_iter().skip(offset).take(limit.unwrap_or(usize::MAX)).collect()
}

fn subjects(request: &Request<'_>, uses: Value) -> Value {
    let Value::Array(uses) = uses else { return uses };
    let mut names = Vec::from_iter(uses.into_iter().map(|mut it| it["subject"].take()));
    names.dedup();
    paged(request, names.into())
}

impl Request<'_> {
    fn parameter(&self, name: &str) -> &str {
        self.parameters.iter().rfind(|it| it.0 == name).map_or("", |it| &it.1)
    }

    /// The parameters `key` and `value`, in pairs.
    fn properties(&self) -> Vec<(String, String)> {
        let all =
            |name| self.parameters.iter().filter(move |it| it.0 == name).map(|it| it.1.clone());
        all("key").zip(all("value")).collect()
    }

    fn flag(&self, name: &str) -> bool {
        self.parameter(name).eq_ignore_ascii_case("true")
    }

    fn shown(&self) -> Shown {
        match (self.flag("deletedOnly") || self.flag("deleted_only"), self.flag("deleted")) {
            (true, _) => Shown::Deleted,
            (false, true) => Shown::All,
            (false, false) => Shown::Live,
        }
    }

    /// The parameters `offset` and `limit`. A limit of -1 means no limit.
    fn page(&self) -> Page {
        let limit = self.parameter("limit").parse().ok().filter(|it| *it > 0);
        Page { offset: self.parameter("offset").parse().unwrap_or(0), limit }
    }

    /// The parameter `subjectPrefix`, without `:*:`, which stands for all contexts.
    fn prefix(&self) -> String {
        let prefix = self.parameter("subjectPrefix");
        in_default_context(prefix.strip_prefix(":*:").unwrap_or(prefix))
    }

    fn subject(&self) -> String {
        in_default_context(self.call.name("subject"))
    }

    /// The subject of a setting; `None` for the whole registry.
    fn owner(&self) -> Option<String> {
        Some(self.subject()).filter(|it| !it.is_empty())
    }

    fn id<T: FromStr>(&self) -> Result<T> {
        let id = self.call.name("id");
        id.parse().map_err(|_| Code::NO_SCHEMA.because(format_args!("Schema {id:.60} not found.")))
    }

    fn version(&self) -> Result<RegistryCall> {
        Ok(RegistryCall::Version {
            subject: self.subject(),
            which: self.call.name("version").parse()?,
            shown: self.shown(),
        })
    }

    fn json<T: DeserializeOwned>(&self) -> Result<T> {
        let body = self.body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&self.body);
        BAD_REQUEST
            .unless(body.trim_ascii_start().starts_with(b"{"), "The body must be a JSON object.")?;
        serde_json::from_slice(body)
            .map_err(|it| BAD_REQUEST.because(format_args!("The body is invalid: {it}.")))
    }

    fn submission(&self) -> Result<Submission> {
        let body = self.json::<Value>()?;
        Code::BAD_SCHEMA.unless(
            body["schema"].is_string(),
            r#"The body needs the schema as a string, such as {"schema": "{\"type\": \"int\"}"}."#,
        )?;
        serde_json::from_value(body)
            .map_err(|it| Code::BAD_SCHEMA.because(format_args!("The body is invalid: {it}.")))
    }

    /// Parses the request with `reading`, makes its call, and converts the answer. With `format=serialized`, a Protobuf schema is
    /// returned as its descriptor.
    async fn answer(&self, reading: RouteParser) -> Result<Value> {
        let (asked, finish) = match reading(self)? {
            Step::Answer(answer) => return Ok(answer),
            Step::Ask(asked, finish) => (asked, finish),
        };
        let agent = RegistryAgent::new(self.call.agent.clone());

        let mut answer = agent.call_registry(asked).await?;
        if self.parameter("format") == "serialized"
            && answer["schemaType"] == Format::Protobuf.name()
            && let Some(id) = answer["id"].as_i64().and_then(|it| it.try_into().ok())
            && let Some(descriptor) =
                agent.schema_of(Mark::Id(id)).await?.and_then(|it| it.schema.serialized())
        {
            answer["schema"] = descriptor.into();
        }
        Ok(finish(self, answer))
    }
}

/// Strips the prefix `:.:` of the default context, which is the only one.
fn in_default_context(subject: &str) -> String {
    subject.strip_prefix(":.:").unwrap_or(subject).to_owned()
}

async fn handle(call: Call, body: Bytes, reading: RouteParser) -> http::error::Result<Response> {
    let request = Request { call: &call, parameters: query(&call.head)?, body };
    Ok(match request.answer(reading).await {
        Ok(Value::String(text)) => http::response::typed(MEDIA, text.into()),
        Ok(answer) => respond(StatusCode::OK, &answer),
        Err(refusal) => refuse(&refusal),
    })
}

fn respond(status: StatusCode, body: &impl serde::Serialize) -> Response {
    let mut response = json(status, body);
    set(&mut response, "content-type", MEDIA);
    response
}

fn refuse(refusal: &Refusal) -> Response {
    respond(
        StatusCode::from_u16(refusal.error_code.status())
            .unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
        refusal,
    )
}

/// A failure of the router, such as a missing login, in the form that the registry's clients read.
fn fail(error: Error) -> Response {
    refuse(&Code(error.code.status().as_u16().into()).because(error.message))
}

/// The paths of the schema registry. The console uses the second, because a browser sends its cookie only below `/api/v1`.
const REGISTRY: [&str; 2] = ["/registry", "/api/v1/registry"];

/// What the registry adds to the HTTP API.
pub struct RegistryApi;

impl SchemaRegistry for RegistryApi {
    fn failure_for(&self, path: &str) -> Option<fn(Error) -> Response> {
        REGISTRY.iter().any(|it| path.starts_with(it)).then_some(fail)
    }

    fn decoder(&self, agent: &Agent) -> Box<dyn Decoder> {
        Box::new(records::Schemas::new(agent))
    }

    fn encode<'a>(
        &self,
        call: &'a Call,
        drafts: Vec<Draft>,
        choices: Choices,
    ) -> BoxFuture<'a, http::error::Result<Vec<Draft>>> {
        Box::pin(records::encode(call, drafts, choices))
    }
}

/// The routes of the registry. Confluent documents them.
#[must_use]
pub fn routes() -> Vec<Route> {
    let all_spellings = |&(line, reading): &(&str, RouteParser)| {
        [(REGISTRY[0], ""), (REGISTRY[0], "/"), (REGISTRY[1], "")].map(|(start, end)| {
            let line = line.replacen(' ', &format!(" {start}"), 1) + end;
            let handler: Box<Handler> =
                Box::new(move |call, body| Box::pin(handle(call, body, reading)));
            let route = Route::new(&line, Need::Login, "", |_| {}, handler);
            // A look-up and a check change nothing.
            let is_brief = route.path.contains("/compatibility/")
                || line.starts_with("POST") && !line.contains("/versions");
            Route { body_bytes_max: http::limits::SCHEMA_BODY_BYTES_MAX, is_brief, ..route }
        })
    };
    ROUTES.iter().flat_map(all_spellings).collect()
}

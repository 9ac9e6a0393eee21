//! The OpenAPI document, made from the table of routes and the types of their handlers.

use schemars::generate::SchemaSettings;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Value, json};

use crate::error::Failure;
use crate::exchange::{BINARY, JSON};
use crate::routes::{self, Need, Route, Routes};

type SchemaOf = fn(&mut SchemaGenerator) -> Schema;

/// The description of one route while it is written.
pub struct Operation<'a> {
    value: Value,
    parameters: Vec<Value>,
    requests: &'a mut SchemaGenerator,
    responses: &'a mut SchemaGenerator,
}

impl Operation<'_> {
    /// The route has parameters in its URL.
    pub fn takes_query(&mut self, schema: SchemaOf) {
        let schema =
            schema(&mut settings().with(|it| it.inline_subschemas = true).into_generator())
                .to_value();
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            let required =
                schema["required"].as_array().is_some_and(|all| all.contains(&json!(name)));
            let mut field = field.clone();
            // A URL cannot say null.
            if let Some(kind) = field["type"].get(0).cloned() {
                field["type"] = kind;
            }
            self.parameters.push(
                json!({ "name": name, "in": "query", "required": required, "schema": field }),
            );
        }
    }

    pub(crate) fn takes_json(&mut self, schema: SchemaOf) {
        self.value["requestBody"] =
            json!({ "required": true, "content": { JSON: { "schema": schema(self.requests) } } });
    }

    /// The route takes any body.
    pub fn takes_bytes(&mut self) {
        self.value["requestBody"] = json!({ "content": { BINARY: { "schema": { "type": "string", "format": "binary" } } } });
    }

    pub(crate) fn answers_nothing(&mut self) {
        self.value["responses"]["204"] = json!({ "description": "Done." });
    }

    pub(crate) fn answers_json(&mut self, status: &str, schema: SchemaOf) {
        self.value["responses"][status] = json!({ "description": "Done.", "content": { JSON: { "schema": schema(self.responses) } } });
    }

    fn describe(mut self, route: &Route) -> Value {
        for name in
            route.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'))
        {
            let schema = match name {
                "node" | "partition" | "offset" => json!({ "type": "integer", "minimum": 0 }),
                _ => json!({ "type": "string", "minLength": 1 }),
            };
            self.parameters
                .push(json!({ "name": name, "in": "path", "required": true, "schema": schema }));
        }
        self.value = json!({ "operationId": route.id, "summary": route.summary, "description": format!("Needs {}.", route.need) });
        (route.describe)(&mut self);
        if route.appends {
            self.parameters.push(json!({
                "name": "Idempotency-Key",
                "in": "header",
                "required": false,
                "description": "A repetition of the request with the same key stores nothing twice.",
                "schema": { "type": "string", "minLength": 1, "maxLength": 255 },
            }));
        }
        if let Some(media) = route.media {
            self.value["responses"]["200"] =
                json!({ "description": "Done.", "content": { media: {} } });
        }
        match route.need {
            Need::Nothing | Need::Link => self.value["security"] = json!([]),
            Need::Token(_) => self.value["security"] = json!([{ "bearer": [] }]),
            _ => {}
        }
        self.value["responses"]["default"] = match route.need {
            Need::Link => {
                json!({ "description": "A failure, as a page for a person.", "content": { "text/html": {}, "application/json": {} } })
            }
            _ => json!({ "$ref": "#/components/responses/Failure" }),
        };
        self.value["parameters"] = self.parameters.into();
        self.value
    }
}

fn settings() -> SchemaSettings {
    SchemaSettings::draft2020_12().with(|it| it.definitions_path = "/components/schemas".into())
}

/// The document for the common routes and some more.
#[must_use]
pub fn document(more: &[Routes]) -> Value {
    let (mut requests, mut responses) =
        (settings().into_generator(), settings().for_serialize().into_generator());
    let mut paths = json!({});
    for route in routes::all(more) {
        let operation = Operation {
            value: Value::Null,
            parameters: Vec::new(),
            requests: &mut requests,
            responses: &mut responses,
        };
        paths[&route.path][route.method.as_str().to_ascii_lowercase()] = operation.describe(&route);
    }
    let failure = responses.subschema_for::<Failure>();
    // A type that goes both ways gets the schema of requests, in which fewer fields are required.
    let mut schemas = responses.take_definitions(true);
    schemas.extend(requests.take_definitions(true));
    json!({
        "openapi": "3.1.0",
        "info": { "title": "Walser", "version": "1", "description": "Times are milliseconds since 1970. A broker without a login needs no credentials." },
        "servers": [{ "url": "../.." }],
        "security": [{ "basic": [] }, { "bearer": [] }],
        "paths": paths,
        "components": {
            "securitySchemes": { "basic": { "type": "http", "scheme": "basic" }, "bearer": { "type": "http", "scheme": "bearer" } },
            "responses": { "Failure": { "description": "The request failed.", "content": { JSON: { "schema": failure } } } },
            "schemas": schemas,
        },
    })
}

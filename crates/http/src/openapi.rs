//! The OpenAPI document, made from the table of routes and the types of their handlers.

use serde_json::{Value, json};

use crate::error::Failure;
use crate::operation::{Operation, schema_settings};
use crate::response::JSON;
use crate::routes::{RequiredAccess, Route, Routes};
use crate::table;

/// Builds the OpenAPI document for the common routes and `additional_routes`.
#[must_use]
pub fn document(additional_routes: &[Routes]) -> Value {
    let mut request_schemas = schema_settings().into_generator();
    let mut response_schemas = schema_settings().for_serialize().into_generator();
    let mut paths = json!({});
    for route in table::all_routes(additional_routes) {
        let operation = Operation {
            value: Value::Null,
            parameters: Vec::new(),
            request_schemas: &mut request_schemas,
            response_schemas: &mut response_schemas,
        };
        paths[&route.path][route.method.as_str().to_ascii_lowercase()] = operation.describe(&route);
    }

    let failure = response_schemas.subschema_for::<Failure>();
    // A type that goes both ways gets the schema of requests, in which fewer fields are required.
    let mut schemas = response_schemas.take_definitions(true);
    schemas.extend(request_schemas.take_definitions(true));
    json!({
        "openapi": "3.1.0",
        "info": { "title": "Walser", "version": "1", "description": "Times are milliseconds since 1970. A broker without authentication needs no credentials." },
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

impl Operation<'_> {
    /// Builds the OpenAPI operation of a route: its parameters, responses and security
    /// requirements.
    fn describe(mut self, route: &Route) -> Value {
        for name in route
            .path
            .split('/')
            .filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'))
        {
            let schema = match name {
                "node" | "partition" | "offset" => json!({ "type": "integer", "minimum": 0 }),
                _ => json!({ "type": "string", "minLength": 1 }),
            };
            self.parameters
                .push(json!({ "name": name, "in": "path", "required": true, "schema": schema }));
        }

        self.value = json!({ "operationId": route.id, "summary": route.summary, "description": format!("Needs {}.", route.access) });
        (route.describe)(&mut self);
        if route.takes_idempotency_key {
            self.parameters.push(json!({
                "name": "Idempotency-Key",
                "in": "header",
                "required": false,
                "description": "Makes retries safe: repeating the request with the same key stores no duplicates.",
                "schema": { "type": "string", "minLength": 1, "maxLength": 255 },
            }));
        }

        if let Some(media_type) = route.media_type {
            self.value["responses"]["200"] =
                json!({ "description": "Done.", "content": { media_type: {} } });
        }

        match route.access {
            RequiredAccess::Public | RequiredAccess::EmailLink => {
                self.value["security"] = json!([]);
            }
            RequiredAccess::EndUserToken(_) => self.value["security"] = json!([{ "bearer": [] }]),
            _ => {}
        }

        self.value["responses"]["default"] = match route.access {
            RequiredAccess::EmailLink => {
                json!({ "description": "An error, as an HTML page.", "content": { "text/html": {}, "application/json": {} } })
            }
            _ => json!({ "$ref": "#/components/responses/Failure" }),
        };
        self.value["parameters"] = self.parameters.into();
        self.value
    }
}

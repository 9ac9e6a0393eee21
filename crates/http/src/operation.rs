//! One operation of the OpenAPI document, which the types of a handler fill in.

use schemars::generate::SchemaSettings;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Value, json};

use crate::response::{BINARY, JSON};

pub(crate) type SchemaOf = fn(&mut SchemaGenerator) -> Schema;

/// The description of one route while it is written.
pub struct Operation<'a> {
    pub(crate) value: Value,
    pub(crate) parameters: Vec<Value>,
    pub(crate) requests: &'a mut SchemaGenerator,
    pub(crate) responses: &'a mut SchemaGenerator,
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
}

pub(crate) fn settings() -> SchemaSettings {
    SchemaSettings::draft2020_12().with(|it| it.definitions_path = "/components/schemas".into())
}

//! One operation of the OpenAPI document, which the types of a handler fill in.

use schemars::generate::SchemaSettings;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Value, json};

use crate::response::{BINARY, JSON};

pub(crate) type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

/// The description of one route while it is written.
pub struct Operation<'a> {
    pub(crate) value: Value,
    pub(crate) parameters: Vec<Value>,
    pub(crate) request_schemas: &'a mut SchemaGenerator,
    pub(crate) response_schemas: &'a mut SchemaGenerator,
}

impl Operation<'_> {
    /// Adds each field of `schema` to this OpenAPI operation as a query parameter.
    pub fn takes_query(&mut self, schema: SchemaFn) {
        let schema = schema(
            &mut schema_settings()
                .with(|settings| settings.inline_subschemas = true)
                .into_generator(),
        )
        .to_value();
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            let required = schema["required"]
                .as_array()
                .is_some_and(|names| names.contains(&json!(name)));
            let mut field = field.clone();
            // An optional field has the types `[TYPE, "null"]`, but a URL cannot say null.
            if let Some(first_type) = field["type"].get(0).cloned() {
                field["type"] = first_type;
            }
            self.parameters.push(
                json!({ "name": name, "in": "query", "required": required, "schema": field }),
            );
        }
    }

    pub(crate) fn takes_json(&mut self, schema: SchemaFn) {
        self.value["requestBody"] = json!({ "required": true, "content": { JSON: { "schema": schema(self.request_schemas) } } });
    }

    /// The route takes any body.
    pub fn takes_bytes(&mut self) {
        self.value["requestBody"] = json!({ "content": { BINARY: { "schema": { "type": "string", "format": "binary" } } } });
    }

    pub(crate) fn returns_nothing(&mut self) {
        self.value["responses"]["204"] = json!({ "description": "Done." });
    }

    pub(crate) fn returns_json(&mut self, status: &str, schema: SchemaFn) {
        self.value["responses"][status] = json!({ "description": "Done.", "content": { JSON: { "schema": schema(self.response_schemas) } } });
    }
}

pub(crate) fn schema_settings() -> SchemaSettings {
    SchemaSettings::draft2020_12()
        .with(|settings| settings.definitions_path = "/components/schemas".into())
}

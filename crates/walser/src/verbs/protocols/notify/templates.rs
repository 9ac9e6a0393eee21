//! `walser notify template ...`

use std::io::Read;
use std::path::Path;

use notify::{Definition, NotifyRequest, Rendering, Template};
use serde_json::json;

use super::args::{AppArgs, TemplateArgs, TemplateVerb};
use super::requests::{
    call_notify_api, confirm_deletion, print_response, send_change, template_values,
};
use crate::cli::OutputFormat;
use crate::failure::Failure;
use crate::output::{self, Rows};

/// Far above the largest definition.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Runs a `walser notify template` subcommand, which stores, shows, previews or deletes the
/// templates of notifications.
pub(super) async fn run(verb: TemplateVerb) -> Result<(), Failure> {
    match verb {
        TemplateVerb::Put {
            of:
                TemplateArgs {
                    app,
                    template,
                    connection,
                },
            file,
        } => {
            let request = NotifyRequest::PutTemplate(app, template, read_definition(&file)?);
            print_response(&connection, request, |template: &Template| {
                format!("{} has the version {}\n", template.name, template.version)
            })
            .await
        }
        TemplateVerb::List(AppArgs { app, connection }) => {
            print_response(
                &connection,
                NotifyRequest::Templates(app),
                |templates: &Vec<Template>| templates_table(templates),
            )
            .await
        }
        TemplateVerb::Show {
            of:
                TemplateArgs {
                    app,
                    template,
                    connection,
                },
            number,
        } => {
            let template: Template =
                call_notify_api(&connection, NotifyRequest::Template(app, template, number))
                    .await?;
            Ok(output::print_json(&match connection.output {
                OutputFormat::Json => json!(template),
                OutputFormat::Table => json!(template.definition),
            })?)
        }
        TemplateVerb::Preview {
            of:
                TemplateArgs {
                    app,
                    template,
                    connection,
                },
            values,
        } => {
            print_response(
                &connection,
                NotifyRequest::Preview(app, template, template_values(&values)?),
                |rendering: &Rendering| format!("{}\n\n{}\n", rendering.title, rendering.text),
            )
            .await
        }
        TemplateVerb::Delete {
            of:
                TemplateArgs {
                    app,
                    template,
                    connection,
                },
            yes,
        } => {
            crate::verbs::backlogs::Backlogs::fetch_for_consumer(&connection, "notices", &app)
                .await
                .with_messages()
                .warn("this drops the template's part of");
            if !yes {
                confirm_deletion(&format!(
                    "Delete the template {template} with its consents and its messages?"
                ))?;
            }
            send_change(
                &connection,
                NotifyRequest::DeleteTemplate(app, template),
                "deleted",
            )
            .await
        }
    }
}

/// Reads the definition of a notification template from a JSON file, or from standard input for
/// `-`. Accepts a byte order mark.
fn read_definition(file: &Path) -> Result<Box<Definition>, Failure> {
    let usage_error = |cause: &dyn std::fmt::Display| {
        Failure::usage(output::escape_control_chars(&format!(
            "{}: {cause}",
            file.display()
        )))
    };
    let bytes = if file == Path::new("-") {
        let mut bytes = Vec::new();
        std::io::stdin()
            .take(FILE_BYTES_MAX)
            .read_to_end(&mut bytes)
            .map(|_| bytes)
    } else {
        env::Env::system().disk.read(file, FILE_BYTES_MAX)
    };
    let text = String::from_utf8(bytes.map_err(|error| usage_error(&error))?)
        .map_err(|_| usage_error(&"save it as UTF-8"))?;
    serde_json::from_str(text.trim_start_matches('\u{feff}')).map_err(|error| usage_error(&error))
}

/// Formats notification templates as a table, one row each.
fn templates_table(templates: &[Template]) -> String {
    let mut rows = Rows::new(&[
        "name", "version", "kind", "title", "fields", "channels", "banned",
    ]);
    for Template {
        name,
        version,
        definition,
    } in templates
    {
        let fields = Vec::from_iter(definition.fields.iter().map(|field| &field.name));
        rows.push([
            json!(name),
            json!(version),
            json!(definition.kind),
            json!(definition.title),
            json!(fields),
            json!(definition.channels),
            json!(definition.banned),
        ]);
    }
    rows.to_table()
}

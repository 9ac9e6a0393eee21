//! `walser notify template ...`

use std::io::Read;
use std::path::Path;

use notify::{Definition, NotifyRequest, Rendering, Template};
use serde_json::json;

use super::args::{AppArgs, TemplateArgs, TemplateVerb};
use super::asking::{ask, change, confirm, data, show};
use crate::cli::OutputFormat;
use crate::failure::Failure;
use crate::output::{self, Rows};

/// Far above the largest definition.
const FILE_BYTES_MAX: u64 = 1 << 20;

pub(super) async fn run(verb: TemplateVerb) -> Result<(), Failure> {
    match verb {
        TemplateVerb::Put { of: TemplateArgs { app, template, remote }, file } => {
            let request = NotifyRequest::PutTemplate(app, template, read(&file)?);
            show(&remote, request, |it: &Template| {
                format!("{} has the version {}\n", it.name, it.version)
            })
            .await
        }
        TemplateVerb::List(AppArgs { app, remote }) => {
            show(&remote, NotifyRequest::Templates(app), |all: &Vec<Template>| table(all)).await
        }
        TemplateVerb::Show { of: TemplateArgs { app, template, remote }, number } => {
            let template: Template =
                ask(&remote, NotifyRequest::Template(app, template, number)).await?;
            Ok(output::print_json(&match remote.output {
                OutputFormat::Json => json!(template),
                OutputFormat::Table => json!(template.definition),
            })?)
        }
        TemplateVerb::Preview { of: TemplateArgs { app, template, remote }, values } => {
            show(
                &remote,
                NotifyRequest::Preview(app, template, data(&values)?),
                |it: &Rendering| format!("{}\n\n{}\n", it.title, it.text),
            )
            .await
        }
        TemplateVerb::Delete { of: TemplateArgs { app, template, remote }, yes } => {
            crate::verbs::waiting::Backlogs::named(&remote, "notices", &app)
                .await
                .with_messages()
                .warn("this drops the template's part of");
            confirm(
                yes,
                &format!("Delete the template {template} with its consents and its messages?"),
            )?;
            change(&remote, NotifyRequest::DeleteTemplate(app, template), "deleted").await
        }
    }
}

/// Reads a template definition from a JSON file, or from standard input for `-`. Accepts a byte order mark.
fn read(file: &Path) -> Result<Box<Definition>, Failure> {
    let refuse = |cause: &dyn std::fmt::Display| {
        Failure::usage(output::harmless(&format!("{}: {cause}", file.display())))
    };
    let bytes = if file == Path::new("-") {
        let mut bytes = Vec::new();
        std::io::stdin().take(FILE_BYTES_MAX).read_to_end(&mut bytes).map(|_| bytes)
    } else {
        env::Env::system().disk.read(file, FILE_BYTES_MAX)
    };
    let text = String::from_utf8(bytes.map_err(|it| refuse(&it))?)
        .map_err(|_| refuse(&"save it as UTF-8"))?;
    serde_json::from_str(text.trim_start_matches('\u{feff}')).map_err(|it| refuse(&it))
}

/// Formats notification templates as a table, one row each.
fn table(templates: &[Template]) -> String {
    let mut rows = Rows::new(&["name", "version", "kind", "title", "fields", "channels", "banned"]);
    for Template { name, version, definition: it } in templates {
        let fields = Vec::from_iter(it.fields.iter().map(|it| &it.name));
        rows.push([
            json!(name),
            json!(version),
            json!(it.kind),
            json!(it.title),
            json!(fields),
            json!(it.channels),
            json!(it.banned),
        ]);
    }
    rows.table()
}

//! Looks up the subjects and versions that a command names.

use registry::{Call, Code, Format, Shown, Version, Which};
use serde_json::Value;

use super::server::Server;
use crate::cli::schema::RegistryTarget;
use crate::failure::Failure;
use crate::verbs::similar;

pub(super) fn open(target: &RegistryTarget) -> Result<Server, Failure> {
    super::server::open(&target.remote, &target.registry)
}

/// A schema's text for people, with a line end.
pub(super) fn pretty(format: Format, text: &str) -> String {
    match serde_json::from_str::<Value>(text) {
        Ok(json) if format != Format::Protobuf => format!("{json:#}\n"),
        _ => format!("{}\n", text.replace("\r\n", "\n").trim_end()),
    }
}

/// A version by its number, also a soft-deleted one, or else the latest live one.
pub(super) async fn version(
    server: &Server,
    subject: &str,
    which: Option<Which>,
) -> Result<Version, Failure> {
    let which = which.unwrap_or(Which::Latest);
    let shown = if which == Which::Latest { Shown::Live } else { Shown::All };
    match server.call(Call::Version { subject: subject.to_owned(), which, shown }).await? {
        Err(it) if it.error_code == Code::NO_SUBJECT => Err(no_subject(server, subject).await),
        answer => Ok(answer?),
    }
}

/// The failure for a subject that does not exist. It suggests a similar subject if there is one.
pub(super) async fn no_subject(server: &Server, subject: &str) -> Failure {
    // This is only a hint, so a failure to list the subjects does not matter.
    let call = Call::Subjects { prefix: String::new(), shown: Shown::Live };
    let names: Vec<String> = server.get(call).await.unwrap_or_default();
    let names = names.iter().map(String::as_str);
    let of_topic = names.clone().find(|it| it.strip_suffix("-value") == Some(subject));
    let has_number = |it: &&str| it.rsplit_once(':').is_some_and(|it| it.0 == subject);

    if let Some(whole) = names.clone().find(has_number) {
        return Failure::not_found(format!(
            "there is no subject '{subject}'; for '{whole}', write '{whole}:latest'"
        ));
    }

    Failure::not_found(match of_topic.or_else(|| similar::nearest(subject, names)) {
        Some(other) => format!("there is no subject '{subject}'; did you mean '{other}'?"),
        None => {
            format!("there is no subject '{subject}'; 'walser schema list' lists the existing ones")
        }
    })
}

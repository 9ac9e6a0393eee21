//! Looks up the subjects and versions that a command names.

use registry::{DeletedFilter, Format, RegistryCall, RegistryErrorCode, Version, VersionSelector};
use serde_json::Value;

use super::server::RegistryClient;
use crate::cli::schema::RegistryTarget;
use crate::failure::Failure;
use crate::verbs::suggestions;

pub(super) fn open_target(target: &RegistryTarget) -> Result<RegistryClient, Failure> {
    super::server::open_registry(&target.connection, &target.registry)
}

/// Formats a schema's text for people, with a line end. JSON is indented.
pub(super) fn pretty_print(format: Format, text: &str) -> String {
    match serde_json::from_str::<Value>(text) {
        Ok(json) if format != Format::Protobuf => format!("{json:#}\n"),
        _ => format!("{}\n", text.replace("\r\n", "\n").trim_end()),
    }
}

/// Fetches a version of `subject` by its number, even a soft-deleted one, or else the latest one
/// that is not deleted.
pub(super) async fn fetch_version(
    registry: &RegistryClient,
    subject: &str,
    which: Option<VersionSelector>,
) -> Result<Version, Failure> {
    let which = which.unwrap_or(VersionSelector::Latest);
    let visibility = if which == VersionSelector::Latest {
        DeletedFilter::Live
    } else {
        DeletedFilter::All
    };
    match registry
        .call(RegistryCall::Version {
            subject: subject.to_owned(),
            which,
            shown: visibility,
        })
        .await?
    {
        Err(error) if error.error_code == RegistryErrorCode::NO_SUBJECT => {
            Err(unknown_subject(registry, subject).await)
        }
        response => Ok(response?),
    }
}

/// Builds the failure for a subject that does not exist. It suggests the subject of a topic with
/// that name, one whose name only looks like `SUBJECT:VERSION`, or a similar one.
pub(super) async fn unknown_subject(registry: &RegistryClient, subject: &str) -> Failure {
    // This is only a hint, so a failure to list the subjects does not matter.
    let call = RegistryCall::Subjects {
        prefix: String::new(),
        shown: DeletedFilter::Live,
    };
    let names: Vec<String> = registry.get(call).await.unwrap_or_default();
    let names = names.iter().map(String::as_str);
    let value_subject = names
        .clone()
        .find(|name| name.strip_suffix("-value") == Some(subject));
    let has_colon_suffix = |name: &&str| {
        name.rsplit_once(':')
            .is_some_and(|(stem, _)| stem == subject)
    };

    if let Some(full_name) = names.clone().find(has_colon_suffix) {
        return Failure::not_found(format!(
            "there is no subject '{subject}'; for '{full_name}', write '{full_name}:latest'"
        ));
    }

    Failure::not_found(
        match value_subject.or_else(|| suggestions::most_similar(subject, names)) {
            Some(other) => format!("there is no subject '{subject}'; did you mean '{other}'?"),
            None => {
                format!(
                    "there is no subject '{subject}'; 'walser schema list' lists the existing ones"
                )
            }
        },
    )
}

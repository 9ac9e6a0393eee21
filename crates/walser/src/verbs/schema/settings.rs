//! `walser schema level|mode`. Each prints the effective value after its change, and where that is
//! set.

use registry::{Config, Level, Mode, ModeView, RegistryCall};
use serde_json::{Value, json};

use super::subjects::open_target;
use crate::cli::schema::{LevelArgs, ModeArgs, RegistryTarget};
use crate::failure::Failure;
use crate::output::{self, escape_control_chars};

/// Prints the compatibility level of a subject or of the registry, after it has applied `--set` or
/// `--unset`. Prints a hint if the subject's name looks like a level, because the user probably
/// meant `--set`.
pub(super) async fn run_level(args: &LevelArgs) -> Result<(), Failure> {
    let registry = open_target(&args.target)?;
    let subject = args.subject.clone();
    if args.set.is_some() {
        if let Some(subject) = subject
            .as_ref()
            .filter(|subject| subject.parse::<Level>().is_ok())
        {
            eprintln!("'{subject}' is taken as the name of a subject");
        }
        let config = Config {
            compatibility_level: args.set,
            normalize: None,
        };
        registry
            .get::<Value>(RegistryCall::SetConfig { subject, config })
            .await?;
    } else if args.unset {
        // `find` accepts that there is no level to delete.
        registry
            .find::<Value>(RegistryCall::DeleteConfig { subject })
            .await?;
    } else if let Some(level) = subject.and_then(|subject| subject.parse::<Level>().ok()) {
        eprintln!("to change the registry's level, use --set {level}");
    }

    let explicit_level = registry
        .explicit_config(args.subject.as_deref())
        .await?
        .compatibility_level;
    let call = RegistryCall::Config {
        subject: args.subject.clone(),
        default_to_global: true,
    };
    let level = match explicit_level {
        Some(level) => level,
        None => registry
            .get::<Config>(call)
            .await?
            .compatibility_level
            .unwrap_or_default(),
    };
    let origin = if explicit_level.is_some() {
        ValueOrigin::SetHere
    } else {
        ValueOrigin::Default
    };
    print_setting(
        &args.target,
        args.subject.as_deref(),
        "level",
        level.name(),
        origin,
    )
}

/// Prints the mode of a subject or of the registry, such as read-only, after it has applied `--set`
/// or `--unset`. Prints a hint if the subject's name looks like a mode, because the user probably
/// meant `--set`.
pub(super) async fn run_mode(args: &ModeArgs) -> Result<(), Failure> {
    let registry = open_target(&args.target)?;
    let subject = args.subject.clone();
    if let Some(mode) = args.set {
        registry
            .get::<Value>(RegistryCall::SetMode {
                subject,
                mode,
                force: args.force,
            })
            .await?;
    } else if args.unset && subject.is_none() {
        // Not every registry can delete its own mode.
        registry
            .get::<Value>(RegistryCall::SetMode {
                subject,
                mode: Mode::default(),
                force: false,
            })
            .await?;
    } else if args.unset {
        registry
            .find::<Value>(RegistryCall::DeleteMode { subject })
            .await?;
    } else if let Some(mode) = subject.and_then(|subject| subject.parse::<Mode>().ok()) {
        eprintln!("to change the registry's mode, use --set {mode}");
    }

    let explicit_mode = registry.explicit_mode(args.subject.as_deref()).await?;
    let call = RegistryCall::Mode {
        subject: args.subject.clone(),
        default_to_global: true,
    };
    let ModeView { mode } = registry.get(call).await?;
    let origin = if explicit_mode == Some(mode) {
        ValueOrigin::SetHere
    } else {
        ValueOrigin::Default
    };
    print_setting(
        &args.target,
        args.subject.as_deref(),
        "mode",
        mode.name(),
        origin,
    )
}

/// Where the effective level or mode of a subject, or of the registry, comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ValueOrigin {
    SetHere,
    /// For a subject, this is the registry's value.
    Default,
}

/// Prints that `setting`, the compatibility level or the mode, has the value `name` for a subject
/// or for the registry, and whether the subject inherits it.
fn print_setting(
    target: &RegistryTarget,
    subject: Option<&str>,
    setting: &str,
    name: &str,
    origin: ValueOrigin,
) -> Result<(), Failure> {
    let is_inherited = subject.is_some() && origin == ValueOrigin::Default;
    let value = json!({"subject": subject, setting: name, "inherited": is_inherited});
    let owner = subject.map_or_else(|| "the registry".to_owned(), escape_control_chars);
    let suffix = if is_inherited {
        ", from the registry"
    } else {
        ""
    };
    let text = format!("{owner} has the {setting} {name}{suffix}\n");
    Ok(output::print_json_or_text(
        target.connection.output,
        &value,
        &text,
    )?)
}

//! Tips for options and commands of other tools, mainly Kafka's.

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Adds a tip to a usage error if the user has typed an option or a subcommand of another tool,
/// such as Kafka's scripts.
pub(crate) fn add_tip(mut error: clap::Error) -> clap::Error {
    let usage = error
        .get(ContextKind::Usage)
        .map(ToString::to_string)
        .unwrap_or_default();
    let (context, find_tip): (_, fn(&str) -> Option<&'static str>) = match error.kind() {
        ErrorKind::UnknownArgument => (ContextKind::InvalidArg, tip_for_option),
        ErrorKind::InvalidSubcommand if usage.contains(" amqp ") => {
            (ContextKind::InvalidSubcommand, tip_for_amqp_subcommand)
        }
        ErrorKind::InvalidSubcommand => (ContextKind::InvalidSubcommand, tip_for_subcommand),
        _ => return error,
    };

    let tip = match error.get(context) {
        Some(ContextValue::String(typed_word)) => find_tip(typed_word),
        _ => None,
    };
    if let Some(tip) = tip {
        let tips = ContextValue::StyledStrs(vec![StyledStr::from(tip)]);
        error.insert(ContextKind::Suggested, tips);
        // clap suggests an option with a similar name, which would mislead here.
        error.remove(ContextKind::SuggestedArg);
    }
    error
}

/// Returns what to type instead of an option of Kafka's tools that this command line does not have.
/// `None` for other options.
fn tip_for_option(option: &str) -> Option<&'static str> {
    Some(match option.split('=').next().unwrap_or(option) {
        "--topic" => "the topic is given without a flag: 'walser topic consume orders'",
        "--from-beginning" => {
            "leave it out: reading begins at the start unless --from says otherwise"
        }
        "--offset" => "use --from PLACE",
        "--max-messages" => "use --max N",
        "--timeout-ms" => "leave it out: reading stops at the end unless --follow is given",
        "--property" | "--reader-property" | "--formatter-property" => {
            "records with keys are read and printed with --key-separator TEXT"
        }
        "--broker-list" | "--brokers" | "--bootstrap-servers" | "--zookeeper" => {
            "use --bootstrap-server HOST:PORT"
        }
        "--list" | "--describe" | "--create" | "--delete" | "--alter" => {
            "that is a command and not a flag: 'walser topic list', 'walser group describe billing'"
        }
        "--reset-offsets" | "--to-earliest" | "--to-latest" | "--to-offset" | "--to-datetime"
        | "--by-duration" => "use 'walser group seek GROUP --to PLACE'",
        "--add-config" | "--delete-config" => {
            "use 'walser topic alter TOPIC' with --config KEY=VALUE or --unset KEY"
        }
        "--compression-codec" | "--compression-type" => "use --compression CODEC",
        "--request-required-acks" => "use --acks",
        "--schema-registry-url" | "--schema-registry" => "use --registry URL",
        "--override" => "use --set KEY=VALUE",
        _ => return None,
    })
}

fn tip_for_amqp_subcommand(subcommand: &str) -> Option<&'static str> {
    (subcommand == "list")
        .then_some("use 'walser amqp queues', 'walser amqp exchanges' or 'walser amqp bindings'")
}

/// Returns what to type instead of a subcommand that does not exist, but that people often guess.
fn tip_for_subcommand(subcommand: &str) -> Option<&'static str> {
    Some(match subcommand {
        "produce" => "use 'walser topic produce'",
        "consume" => "use 'walser topic consume'",
        "create" => "use 'walser topic create'",
        "list" => "use 'walser topic list' or 'walser group list'",
        "registry" | "subject" | "subjects" => "use 'walser schema'",
        "serve" | "server" | "run" | "broker" => "use 'walser start'",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::add_tip;
    use crate::cli::top_level::Cli;

    #[test]
    fn what_other_tools_take_leads_to_what_this_one_takes() {
        for (line, part) in [
            (
                "topic consume --topic orders",
                "tip: the topic is given without a flag",
            ),
            ("topic consume orders --from-beginning", "tip: leave it out"),
            ("topic --list", "'walser topic list'"),
            (
                "topic produce orders --broker-list h:1",
                "--bootstrap-server HOST:PORT",
            ),
            (
                "topic produce orders --property=parse.key=true",
                "--key-separator",
            ),
            ("produce orders", "'walser topic produce'"),
        ] {
            let arguments = ["walser"].into_iter().chain(line.split(' '));
            let error = add_tip(Cli::try_parse_from(arguments).unwrap_err());
            assert_eq!(error.exit_code(), 2);
            let text = error.to_string();
            assert!(
                text.contains(part) && !text.contains("as a value"),
                "{line}: {text}"
            );
        }
    }
}

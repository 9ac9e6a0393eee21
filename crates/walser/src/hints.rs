//! Tips for options and commands of other tools, mainly Kafka's.

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Adds a tip with the right option or command, if there is one.
pub(crate) fn explain(mut error: clap::Error) -> clap::Error {
    let usage = error.get(ContextKind::Usage).map(ToString::to_string).unwrap_or_default();
    let (kind, tip): (_, fn(&str) -> Option<&'static str>) = match error.kind() {
        ErrorKind::UnknownArgument => (ContextKind::InvalidArg, of_argument),
        ErrorKind::InvalidSubcommand if usage.contains(" amqp ") => {
            (ContextKind::InvalidSubcommand, of_amqp)
        }
        ErrorKind::InvalidSubcommand => (ContextKind::InvalidSubcommand, of_subcommand),
        _ => return error,
    };

    let tip = match error.get(kind) {
        Some(ContextValue::String(given)) => tip(given),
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

/// The tip for an option of Kafka's tools that this command line does not have.
fn of_argument(given: &str) -> Option<&'static str> {
    Some(match given.split('=').next().unwrap_or(given) {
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

fn of_amqp(given: &str) -> Option<&'static str> {
    (given == "list")
        .then_some("use 'walser amqp queues', 'walser amqp exchanges' or 'walser amqp bindings'")
}

/// The tip for a command that people often guess.
fn of_subcommand(given: &str) -> Option<&'static str> {
    Some(match given {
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

    use super::explain;
    use crate::cli::top_level::Cli;

    #[test]
    fn what_other_tools_take_leads_to_what_this_one_takes() {
        for (line, part) in [
            ("topic consume --topic orders", "tip: the topic is given without a flag"),
            ("topic consume orders --from-beginning", "tip: leave it out"),
            ("topic --list", "'walser topic list'"),
            ("topic produce orders --broker-list h:1", "--bootstrap-server HOST:PORT"),
            ("topic produce orders --property=parse.key=true", "--key-separator"),
            ("produce orders", "'walser topic produce'"),
        ] {
            let arguments = ["walser"].into_iter().chain(line.split(' '));
            let error = explain(Cli::try_parse_from(arguments).unwrap_err());
            assert_eq!(error.exit_code(), 2);
            let text = error.to_string();
            assert!(text.contains(part) && !text.contains("as a value"), "{line}: {text}");
        }
    }
}

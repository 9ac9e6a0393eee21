//! Checks which command lines are accepted, and what they mean.

use clap::{CommandFactory, Parser};

use super::top_level::{Cli, Verb};
use super::*;

fn parse(line: &str) -> Cli {
    Cli::try_parse_from(line.split_whitespace()).unwrap_or_else(|error| panic!("{line}: {error}"))
}

fn refused(line: &str) -> String {
    match Cli::try_parse_from(line.split_whitespace()) {
        Ok(cli) => panic!("{line} was understood as {cli:?}"),
        Err(error) => {
            assert_eq!(error.exit_code(), 2, "{line}");
            error.to_string()
        }
    }
}

#[test]
fn definitions_are_consistent() {
    Cli::command().debug_assert();
}

/// A broker refuses to start with a variable that is neither a setting nor reserved.
#[test]
fn the_variables_of_commands_do_not_stop_a_broker() {
    fn help_texts(command: &clap::Command) -> String {
        let own = command.clone().render_long_help().to_string();
        own + &command
            .get_subcommands()
            .map(help_texts)
            .collect::<String>()
    }

    let help = help_texts(&Cli::command());
    let words = help.split(|c: char| !c.is_ascii_uppercase() && c != '_');
    for variable in words.filter(|word| word.starts_with("WALSER_") && !word.ends_with('_')) {
        let setting = variable
            .trim_start_matches("WALSER_")
            .to_lowercase()
            .replace('_', ".");
        let is_reserved = broker::config::RESERVED_VARIABLES.contains(&variable);
        assert!(
            is_reserved || broker::config::find_in_all_scopes(&setting).is_ok(),
            "{variable}"
        );
    }
}

#[test]
fn create_accepts_all_its_options() {
    let line = "walser topic create t --partitions 3 --replication-factor 1 --config retention.ms=5 \
                -c cleanup.policy=compact -b h:1 -o json";
    let Verb::Topic(TopicVerb::Create(args)) = parse(line).verb else {
        panic!("another verb")
    };
    assert_eq!(
        (args.name.as_str(), args.partitions, args.replication_factor),
        ("t", Some(3), Some(1))
    );

    let config: Vec<(&str, &str)> = args
        .config
        .iter()
        .map(|c| (c.key.as_str(), c.value.as_str()))
        .collect();
    assert_eq!(
        config,
        [("retention.ms", "5"), ("cleanup.policy", "compact")]
    );
    assert_eq!(args.connection.bootstrap_server, "h:1");
    assert_eq!(args.connection.output, OutputFormat::Json);
}

#[test]
fn start_accepts_all_its_options() {
    let line =
        "walser start --config f --data-dir d --set a=b --set c=d --insecure --log-level debug";
    let cli = parse(line);
    assert_eq!(cli.log_level.as_deref(), Some("debug"));
    let Verb::Start(args) = cli.verb else {
        panic!("another verb")
    };
    assert_eq!(args.set, ["a=b", "c=d"]);
    assert!(args.insecure && args.config.is_some() && args.data_dir.is_some());
}

#[test]
fn positions_are_parsed() {
    let parse = |text: &str| text.parse::<Position>();
    assert_eq!(parse("start"), Ok(Position::Start));
    assert_eq!(parse("end"), Ok(Position::End));
    assert_eq!(parse("42"), Ok(Position::Offset(42)));

    let time = parse("2026-01-31T12:00:00Z").unwrap();
    assert_eq!(time.timestamp_ms(0), Some(1_769_860_800_000));
    assert!(matches!(parse("2026-01-31"), Ok(Position::Time(_))));
    assert!(matches!(parse("2026-01-31 12:30"), Ok(Position::Time(_))));
    assert_eq!(parse("15m").unwrap().timestamp_ms(1_000_000), Some(100_000));
    assert_eq!(
        parse("1h 30m ago").unwrap().timestamp_ms(6_000_000),
        Some(600_000)
    );

    for start in ["earliest", "beginning", "Start"] {
        assert_eq!(parse(start), Ok(Position::Start));
    }

    assert_eq!(parse("latest"), Ok(Position::End));
    assert_eq!(
        parse("7d").unwrap().timestamp_ms(700_000_000),
        Some(95_200_000)
    );
    for time in ["@1769860800", "@1769860800000"] {
        assert_eq!(
            parse(time).unwrap().timestamp_ms(0),
            Some(1_769_860_800_000)
        );
    }

    assert!(parse("@12").unwrap_err().contains("not a recent time"));
    for wrong in ["-1", "begin", "", "2026-13-01"] {
        let error = parse(wrong).unwrap_err();
        assert!(error.contains("offset"), "{wrong}: {error}");
    }
}

#[test]
fn settings_accept_units_and_separators_accept_escapes() {
    let assigned = |text: &str| {
        text.parse::<ConfigAssignment>()
            .map(|assignment| assignment.value)
    };
    assert_eq!(assigned("retention.ms=7d"), Ok("604800000".to_owned()));
    assert_eq!(
        assigned("segment.bytes = 100 MB"),
        Ok("100000000".to_owned())
    );
    assert_eq!(
        assigned("retention.ms=soon"),
        Ok("soon".to_owned()),
        "only the broker knows the valid values"
    );
    assert_eq!(assigned("cleanup.policy=7d"), Ok("7d".to_owned()));
    assert!(
        assigned("retention.bytes=1G")
            .unwrap_err()
            .contains("1GB or 1GiB")
    );

    for (text, expected) in [
        (":", ":"),
        ("\\t", "\t"),
        ("\\\\", "\\"),
        ("\\", "\\"),
        (" | ", " | "),
    ] {
        assert_eq!(values::parse_line_separator(text).as_deref(), Ok(expected));
    }

    for wrong in ["\\q", "a\\", "\\n"] {
        assert!(values::parse_line_separator(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn group_targets_are_parsed() {
    let target = |topic: &str, partition| TopicSelector {
        topic: topic.to_owned(),
        partition,
    };
    assert_eq!("t".parse(), Ok(target("t", None)));
    assert_eq!("t:3".parse(), Ok(target("t", Some(3))));
    assert!("t:x".parse::<TopicSelector>().is_err());
}

#[test]
fn invalid_command_lines_are_refused() {
    for (line, part) in [
        ("walser topic create t --partitions 0", "--partitions"),
        ("walser topic create t --config retention", "KEY=VALUE"),
        ("walser topic alter t", "required"),
        (
            "walser topic consume t --partition 1 --group g",
            "cannot be used with",
        ),
        (
            "walser topic produce t --json --key-separator :",
            "cannot be used with",
        ),
        (
            "walser topic produce t --compression brotli",
            "unknown compression codec",
        ),
        ("walser topic delete", "required"),
        ("walser group seek g --to yesterday", "how long ago"),
        (
            "walser config list --topic t --broker 1",
            "cannot be used with",
        ),
        ("walser topic cretae t", "create"),
        ("walser quickstart --records 0", "--records"),
    ] {
        let error = refused(line);
        assert!(error.contains(part), "{line}: {error}");
    }
}

#[test]
fn help_lists_the_exit_codes() {
    let help = Cli::command().render_long_help().to_string();
    for (code, meaning) in crate::failure::FailureKind::EXIT_CODES {
        assert!(help.contains(&format!("{code}  {meaning}")), "{help}");
    }
}

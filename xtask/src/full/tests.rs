//! The command line of `cargo xtask full`.

use super::*;
use crate::commands::split_args;

#[test]
fn minutes_have_two_spellings() {
    for line in ["--stale --minutes 2", "--minutes=2 --stale"] {
        assert_eq!(
            Options::parse(&split_args(line)).unwrap().time_limit,
            Some(Duration::from_secs(120))
        );
    }
}

#[test]
fn a_wrong_line_names_its_cause() {
    for (line, cause) in [
        ("--minutes 2", "needs --stale"),
        ("--stale --minutes", "whole number"),
        ("--stale --minutes -1", "whole number"),
        ("--stail", "unknown option --stail"),
        ("tidy mqt", "no check mqt"),
    ] {
        let error = Options::parse(&split_args(line)).unwrap_err().to_string();
        assert!(error.contains(cause), "{line}: {error}");
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
fn a_failure_is_recorded_only_if_its_check_has_begun() {
    let root = std::env::temp_dir().join(format!("xtask-full-{}", std::process::id()));
    std::fs::create_dir_all(root.join("docs")).unwrap();
    for line in [
        "init -q",
        "-c user.name=test -c user.email= commit -q --no-gpg-sign --allow-empty -m first",
    ] {
        let git = std::process::Command::new("git")
            .args(split_args(line))
            .current_dir(&root)
            .status();
        assert!(git.unwrap().success());
    }
    let fails = Step {
        name: "fmt",
        description: "",
        required_programs: &[],
        run: || Ok(ExitCode::FAILURE),
    };
    let unbuilt = Step {
        name: "tidy",
        run: || None.context(steps::NotBegun),
        ..fails
    };

    for step in [fails, unbuilt] {
        assert!(!run_and_record(&root, &step).unwrap().passed);
    }

    let runs = record::read(&root).unwrap();
    assert_eq!(Vec::from_iter(runs.keys()), ["fmt"]);
    assert!(
        checkout::matches_commit(&root, &runs["fmt"].commit),
        "the page is no change"
    );
    std::fs::write(root.join("new.rs"), "").unwrap();
    assert!(checkout::current_commit(&root).unwrap().ends_with('+'));
    std::fs::remove_dir_all(root).unwrap();
}

//! Each check against a planted fault, and against what is right.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    check_architecture_names, check_header, check_layers, check_links, check_local_paths,
    check_readme_commands, check_unfinished_code, sharing,
};

fn uses(pairs: &[(&str, &[&str])]) -> BTreeMap<String, BTreeSet<String>> {
    pairs
        .iter()
        .map(|(name, uses)| {
            (
                (*name).to_owned(),
                uses.iter().map(|used| (*used).to_owned()).collect(),
            )
        })
        .collect()
}

#[test]
fn an_arrow_that_points_up_is_found() {
    assert_eq!(
        check_layers(&uses(&[("log", &["env", "records"])])),
        Vec::<String>::new()
    );
    assert_eq!(check_layers(&uses(&[("log", &["broker"])])).len(), 1);
    assert_eq!(check_layers(&uses(&[("kafka", &["log"])])).len(), 1);
    assert_eq!(
        check_layers(&uses(&[("common", &[])])).len(),
        1,
        "a crate without a row"
    );
}

#[test]
fn a_file_without_a_header_is_found() {
    assert!(check_header("a.rs", "//! Owns a.\n").is_none());
    assert!(check_header("a.rs", "use b;\n").is_some());
    assert!(check_header("a.rs", "").is_some());
}

#[test]
fn what_was_left_behind_is_found() {
    let planted = "fn a() { to".to_owned() + "do!() }";
    assert_eq!(check_unfinished_code("a.rs", &planted).len(), 1);
    assert!(check_unfinished_code("a.rs", "fn a() {}").is_empty());
}

#[test]
fn a_path_of_a_machine_is_found() {
    let planted = "see /wo".to_owned() + "rk/x";
    assert_eq!(check_local_paths("a.md", &planted).len(), 1);
    assert!(check_local_paths("a.md", "see docs/guide").is_empty());
}

#[test]
fn a_library_with_other_features_is_found() {
    let workspace = "bytes v1 [std]\ntokio v1 [rt,test-util]\n";
    assert!(sharing::find_rebuilt_crates("", "bytes v1 [std] (*)\n", workspace).is_empty());
    assert_eq!(
        sharing::find_rebuilt_crates("", "tokio v1 [rt]\n", workspace).len(),
        1
    );
}

#[test]
fn a_test_that_is_not_built_is_found() {
    for (switch, source, problems) in [
        ("test = false", "#[test]", 1),
        ("doctest = false", "#[test]", 0),
        ("doctest = false", "/// ```\n/// ```", 1),
        ("doctest = false", "/// ```text\n/// ```", 0),
    ] {
        let sources = [("a/src/lib.rs".to_owned(), source.to_owned())];
        let found =
            super::check_disabled_tests("a/Cargo.toml", &format!("\n[lib]\n{switch}\n"), &sources);
        assert_eq!(found.len(), problems, "{switch}: {source}");
    }
}

#[test]
fn a_missing_command_is_found() {
    let both = "cargo run --features dev -- quickstart\ncargo test --workspace\n";
    let ci = "cargo test --workspace\ncargo run --features dev -- quickstart --exit\n";
    assert!(check_readme_commands(both, ci).is_empty());
    assert_eq!(check_readme_commands("", ci).len(), 2);
    assert_eq!(
        check_readme_commands(both, "cargo test --workspace").len(),
        1
    );
}

#[test]
fn names_that_do_not_exist_are_found() {
    let files = ["crates/log/src/log.rs".to_owned()];
    let text =
        "pub struct Log {}\nimpl Log { fn read() {} }\nenum Kind { Small }\nstruct Partitions;";
    let sources = [("crates/log/src/log.rs".to_owned(), text.to_owned())];
    let check = |text: &str| check_architecture_names(text, &files, &sources);

    for right in [
        "`crates/log/src/log.rs` `crates/log` `crates/log/` `log/src/log.rs` `log.rs`",
        "`Log` `Log::read` `Log::read()` `Kind::Small`",
        "`acks` `acks=all` `log.dirs` `ISR` `/metrics` `application/json` `Two words`",
        // A line break in inline code, and one backtick too many, up to the end of the paragraph.
        "the `cargo\ntest` command; an odd ` here\n\n`Log`",
        "```text\n`Gone` in a picture\n```",
    ] {
        assert_eq!(check(right), Vec::<String>::new(), "{right}");
    }
    for wrong in [
        "`crates/log/src/gone.rs`",
        "`crates/gone`",
        "`gone.rs`",
        "`Gone`",
        "`Log::gone`",
        // Only a longer name exists.
        "`Partition`",
        "- **log**: a `Gone` never moves.\n",
        "an odd ` here\n\n`Gone`",
        "```text\na picture with one ` in it\n```\n\n`Gone`",
    ] {
        assert_eq!(check(wrong).len(), 1, "{wrong}");
    }
}

#[test]
fn links_that_lead_nowhere_are_found() {
    let files = ["README.md".to_owned(), "docs/guide/README.md".to_owned()];
    let check = |file: &str, text: &str| check_links(file, text, &files);
    let right =
        "[a](../../README.md) [b](README.md#part) [c](#part) [d](https://example.org/x) [e](..)";
    assert_eq!(check("docs/guide/README.md", right), Vec::<String>::new());
    assert_eq!(
        check("README.md", "[guide](docs/guide) [gone](docs/gone.md)").len(),
        1
    );
}

#[test]
fn a_protocol_or_an_internal_topic_without_a_way_is_found() {
    let problems = |protocol: &str, topic: &str| {
        let table = "A = \"__a\"\nUNUSED = \"__b\"\nclass Way\nWay(\"x\", \"mqtt\", (A,))";
        let sources = [
            (
                "config/src/protocols.rs",
                format!("Protocol {{ name: \"{protocol}\" }}"),
            ),
            (
                "metadata/src/internal.rs",
                format!("const X_TOPIC: &str = {topic};"),
            ),
        ];
        let sources = sources.map(|(file, text)| (format!("crates/cluster/{file}"), text));
        super::ways::check(table, &sources).len()
    };

    assert_eq!(problems("mqtt", "\"__a\""), 0);
    assert_eq!(problems("coap", "\"__a\""), 1);
    assert_eq!(problems("mqtt", "\"__b\""), 1, "no way uses it");
    assert_eq!(problems("mqtt", "\"__c\""), 1);
    assert_eq!(
        problems("mqtt", "NAME"),
        1,
        "a table in which the check finds nothing"
    );
}

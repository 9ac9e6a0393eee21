//! The standard's examples, and the trie against plain matching.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use super::*;

#[test]
fn filters_select_what_the_standard_says() {
    for (filter, name, expected) in [
        ("sport/tennis/#", "sport/tennis", true),
        ("sport/tennis/#", "sport/tennis/a/b", true),
        ("sport/+", "sport", false),
        ("sport/+", "sport/", true),
        ("+/+", "/finance", true),
        ("+", "/finance", false),
        ("a", "A", false),
        ("a", "a/", false),
        ("#", "$SYS/a", false),
        ("+/a", "$SYS/a", false),
        ("$SYS/#", "$SYS/a", true),
        ("a/+", "a/$b", true),
    ] {
        assert_eq!(matches(filter, name), expected, "{filter} on {name}");
    }
}

#[test]
fn wildcards_are_whole_levels_and_texts_have_no_control_characters() {
    for good in [
        "#",
        "+",
        "/",
        "a/+/b/#",
        "+/+",
        " ",
        "é/\u{feff}",
        &"/".repeat(LEVELS_MAX - 1),
    ] {
        assert!(is_valid_filter(good), "{good}");
    }
    for bad in [
        "",
        "a#",
        "#/a",
        "#/#",
        "a+",
        "a/\0",
        "\n",
        "\u{85}",
        "\u{ffff}",
        &"/".repeat(LEVELS_MAX),
    ] {
        assert!(!is_valid_filter(bad) && !is_valid_topic(bad), "{bad:?}");
    }
    assert!(!is_valid_topic("a/+") && !is_valid_topic("#"));
}

#[test]
fn a_placeholder_is_one_level_whatever_it_holds() {
    let covers = |client, filter| {
        AclPattern {
            text: "dev/%c/#",
            user: "u",
            client,
        }
        .covers(filter)
    };
    assert!(covers("7", "dev/7/temp") && covers("7", "dev/7/#") && covers("7", "dev/7/+"));
    assert!(!covers("7", "dev/8/temp") && !covers("7", "dev/+/temp") && !covers("7", "#"));
    assert!(!covers("+", "dev/+/temp") && !covers("#", "dev/#") && !covers("7/a", "dev/7/a"));
    assert!(AclPattern::is_valid("%u/%c/#") && !AclPattern::is_valid("dev-%c/#"));
}

fn path(levels: &'static [&'static str]) -> impl Strategy<Value = String> {
    prop::collection::vec(prop::sample::select(levels), 1..4).prop_map(|it| it.join("/"))
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn the_trie_agrees_with_plain_matching(
        changes in prop::collection::vec((path(&["a", "b", "", "$", "+", "#"]), any::<bool>()), 0..40),
        name in path(&["a", "b", "", "$"]),
    ) {
        let (mut trie, mut filters) = (FilterTrie::<_>::default(), BTreeSet::new());
        for (filter, adds) in changes.iter().filter(|it| is_valid_filter(&it.0)) {
            trie.update(filter, |value| *value = adds.then_some(filter));
            let _ = if *adds { filters.insert(filter) } else { filters.remove(filter) };
        }
        let mut found = Vec::new();
        trie.for_each_match(&name, &mut |it| found.push(*it));
        found.sort();
        let expected: Vec<_> = filters.iter().copied().filter(|it| matches(it, &name)).collect();
        prop_assert_eq!(&found, &expected);
        prop_assert!(found.iter().all(|it| name.starts_with(literal_prefix(it))));

        let prefix = format!("{name}/");
        prop_assert_eq!(trie.overlaps_prefix(&prefix), filters.iter().any(|it| overlaps_prefix(it, &prefix)));
        prop_assert!(found.iter().all(|it| overlaps_prefix(it, &prefix)));
        for filter in filters {
            trie.update(filter, Option::take);
        }
        prop_assert!(trie.is_empty());
    }
}

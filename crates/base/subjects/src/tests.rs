//! The rules of subjects, the codec, the headers and the router.

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use crate::codec::{self, NatsOp, NatsProtocolError, ParseOutcome};
use crate::service::{Keyed, Mode, Services};
use crate::*;

#[test]
fn filters_select_what_nats_selects_but_no_inbox() {
    for (filter, subject, expected) in [
        ("a.>", "a", false),
        ("a.>", "a.b.c", true),
        ("a.*", "a.b.c", false),
        ("a*", "ab", false),
        (">", "$SRV.PING", true),
        (">", "_INBOX.a.1", false),
        ("_INBOX.>", "_INBOX.a.1", false),
        ("*.a.1", "_INBOX.a.1", false),
        ("_INBOX.a.*", "_INBOX.a.1", true),
        (">", "$ACTOR.activated", false),
    ] {
        let mut router = Router::default();
        router.insert(filter, None, Peer { node: 1, id: 1 }, ());
        let found = (
            matches(filter, subject),
            router.select(subject).ungrouped().count() == 1,
        );
        assert_eq!(found, (expected, expected), "{filter} on {subject}");
    }
    for text in [
        "",
        ".",
        "a.",
        "a..b",
        ">.a",
        "a b",
        "a\0",
        &"a.".repeat(200).chars().chain(['a']).collect::<String>(),
    ] {
        assert!(!is_valid_filter(text), "{text:?}");
    }
}

#[test]
fn a_group_takes_turns_across_filters_and_within_a_node() {
    let mut router = Router::default();
    for (id, filter, node) in [(1, "a.b", 1), (2, "a.b", 2), (3, "a.*", 2), (4, "a.b", 3)] {
        router.insert(filter, Some("q"), Peer { node, id }, id);
    }

    let firsts = |router: &Router<u64>, node| {
        let found = router.select("a.b");
        let mut firsts: Vec<u64> = (0..4)
            .filter_map(|turn| found.members(Some("q"), node, turn).next().copied())
            .collect();
        firsts.sort_unstable();
        firsts
    };

    assert_eq!(*router.select("a.b").queue_groups(), ["q"]);
    assert_eq!(
        (firsts(&router, None), firsts(&router, Some(2))),
        (vec![1, 2, 3, 4], vec![2, 2, 3, 3])
    );

    router.remove("a.*", Some("q"), Peer { node: 2, id: 3 });
    assert_eq!(
        (firsts(&router, Some(2)), firsts(&router, Some(4))),
        (vec![2; 4], vec![])
    );
}

#[test]
fn bad_lines_get_the_errors_of_nats() {
    for (bytes, fault) in [
        ("HELLO\r\n".to_owned(), NatsProtocolError::UnknownOperation),
        ("PUB a\r\n".to_owned(), NatsProtocolError::UnknownOperation),
        (
            "PUB a -1\r\n".to_owned(),
            NatsProtocolError::UnknownOperation,
        ),
        (
            "PUB a b c 1\r\n".to_owned(),
            NatsProtocolError::UnknownOperation,
        ),
        (
            "PUB a 1\r\nxy\r\n".to_owned(),
            NatsProtocolError::UnknownOperation,
        ),
        (
            "HPUB a 5 4\r\n".to_owned(),
            NatsProtocolError::UnknownOperation,
        ),
        (
            "SUB a b c d e f g h\r\n".to_owned(),
            NatsProtocolError::UnknownOperation,
        ),
        (
            "PUB a 101\r\n".to_owned(),
            NatsProtocolError::PayloadTooLarge,
        ),
        (
            format!("PUB a {}\r\n", "9".repeat(30)),
            NatsProtocolError::PayloadTooLarge,
        ),
        (
            format!("SUB {}", "a".repeat(4_100)),
            NatsProtocolError::LineTooLong,
        ),
    ] {
        assert_eq!(
            codec::parse(bytes.as_bytes(), 100),
            Err(fault),
            "{bytes:.30}"
        );
    }
    let subscribe = NatsOp::Subscribe {
        filter: "a",
        queue: Some("q"),
        sid: b"1",
    };
    assert_eq!(
        codec::parse(b"sub\ta  q 1\nPING", 0),
        Ok(ParseOutcome::Complete(subscribe, 11))
    );
}

#[test]
fn a_caller_cannot_pose_as_the_broker() {
    for line in [
        "Walser-State: x",
        "walser-state:x",
        " Walser-State : x",
        "A: b\nWalser-State: x",
        "A: b\rWalser-State: x",
        "\u{a0}Walser-State: x",
    ] {
        let block = format!("NATS/1.0\r\nWalser-Errors: typed\r\n{line}\r\n\r\n");
        let checked =
            String::from_utf8(headers::without_reserved(block.as_bytes()).into()).unwrap();
        assert!(
            checked.contains("typed") && !checked.to_lowercase().contains("state"),
            "{line:?} gives {checked:?}"
        );
    }
    assert_eq!(
        *headers::without_reserved(b"NATS/1.0xxWalser-State: x\r\n\r\n"),
        *b""
    );
}

#[test]
fn a_subject_has_one_declaration() {
    let mut services = Services::default();
    let keyed = Mode::Keyed(Keyed::default());
    for pattern in ["cart.*", "cart-2.*", "cart.*.>"] {
        assert_eq!(services.check(pattern, &keyed), Ok(()), "{pattern}");
        services.set(pattern, Some(keyed.clone()));
    }

    for pattern in ["cart.*.add", "*.a", "_INBOX.*", "plain", "x.a*.*", "x..*"] {
        assert!(services.check(pattern, &keyed).is_err(), "{pattern}");
    }

    let found = ["cart.a", "cart.a.b", "cart", "car.a"]
        .map(|it| services.find_covering(it).map(|it| &**it.0));
    assert_eq!(found, [Some("cart.*"), Some("cart.*.>"), None, None]);
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(36), failure_persistence: None, ..Config::default() })]

    #[test]
    fn a_message_survives_encoding_and_every_part_of_it_waits(
        subject in "[a-z.]{1,9}", reply in "[a-z]{0,3}", sid in prop::option::of("[0-9]{1,3}"),
        headers in prop::collection::vec(any::<u8>(), 0..12), payload in prop::collection::vec(any::<u8>(), 0..120),
    ) {
        let (message, sid) = (Message { subject: &subject, reply: &reply, headers: &headers, payload: &payload }, sid.as_ref().map(String::as_bytes));
        let mut bytes = Vec::new();
        codec::put_message(&mut bytes, sid, &message);
        let op = sid.map_or(NatsOp::Publish(message), |sid| NatsOp::Deliver(sid, message));
        prop_assert_eq!(codec::parse(&bytes, 200), Ok(ParseOutcome::Complete(op, bytes.len())));
        for len in 0..bytes.len() {
            let waits = matches!(codec::parse(&bytes[..len], 200), Ok(ParseOutcome::Incomplete(most)) if most > len);
            prop_assert!(waits, "after {} bytes", len);
        }
    }
}

//! What people write, and what it means.

use super::*;

#[test]
fn durations_have_units() {
    for (text, expected) in [
        ("7d", Some(7 * 86_400)),
        ("7 days", Some(7 * 86_400)),
        ("1h", Some(3600)),
        ("1H", Some(3600)),
        ("168 hours", Some(168 * 3600)),
        ("1h 30m", Some(5400)),
        ("2h30m", Some(9000)),
        ("2 weeks", Some(14 * 86_400)),
        ("PT1H", Some(3600)),
        ("90 sec", Some(90)),
        ("7", None),
        ("1 month", None),
        ("5M", None),
        ("soon", None),
        ("", None),
    ] {
        assert_eq!(
            parse_duration(text).map(|found| found.as_secs()),
            expected,
            "{text}"
        );
    }
}

#[test]
fn sizes_count_in_thousands_or_in_1024s() {
    for (text, expected) in [
        ("1GB", 1_000_000_000),
        ("1GiB", 1 << 30),
        ("100 MB", 100_000_000),
        ("64kib", 65_536),
        ("512 bytes", 512),
        ("5B", 5),
    ] {
        assert_eq!(parse_bytes(text), Some(Ok(expected)), "{text}");
    }

    for text in ["5", "big", "1.5GB", "5 parsecs", ""] {
        assert_eq!(parse_bytes(text), None, "{text}");
    }

    assert!(
        parse_bytes("1G")
            .unwrap()
            .unwrap_err()
            .contains("write 1GB or 1GiB")
    );
    assert!(
        parse_bytes("99999999TB")
            .unwrap()
            .unwrap_err()
            .contains("too large")
    );
}

#[test]
fn log_levels_have_several_names() {
    for (text, expected) in [
        ("warning", "warn"),
        ("INFO", "info"),
        ("fatal", "error"),
        ("info, log = Warning", "info,log=warn"),
        ("walser_log=trace", "walser_log=trace"),
        ("3,walser_log::journal", "3,walser_log::journal"),
        ("", ""),
    ] {
        assert_eq!(
            normalize_log_filter(text).as_deref(),
            Ok(expected),
            "{text}"
        );
    }
    assert!(
        normalize_log_filter("wrning")
            .unwrap_err()
            .contains("'wrning' is not a level")
    );
}

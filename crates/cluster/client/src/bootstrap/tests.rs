//! What people write, and what it means.

use super::{ClientSecurity, parse};

#[test]
fn addresses_are_understood_as_people_write_them() {
    let check = |given: &str, expected: &[&str]| {
        let found = parse(given, ClientSecurity::default())
            .unwrap_or_else(|error| panic!("{given}: {error}"));
        assert_eq!(found, expected, "{given}");
    };
    check("host", &["host:9092"]);
    check("host:1", &["host:1"]);
    check("127.0.0.1", &["127.0.0.1:9092"]);
    check("PLAINTEXT://host:9093", &["host:9093"]);
    check("plaintext://host/", &["host:9092"]);
    check("EXTERNAL://host:9094", &["host:9094"]);
    check("a:1,b:2", &["a:1", "b:2"]);
    check(" a:1, b:2 ,", &["a:1", "b:2"]);
    check("a:1;b:2", &["a:1", "b:2"]);
    check("PLAINTEXT://a:1 PLAINTEXT://b:2", &["a:1", "b:2"]);
    check("\"a:1,b:2\"", &["a:1", "b:2"]);
    check("[::1]", &["[::1]:9092"]);
    check("[::1]:5", &["[::1]:5"]);
    check("::1", &["[::1]:9092"]);
    check("PLAINTEXT://[2001:db8::1]:9092", &["[2001:db8::1]:9092"]);
    check("fe80::1%eth0", &["[fe80::1%eth0]:9092"]);
    check(
        "2001:db8:0:0:0:0:1:9092",
        &["[2001:db8:0:0:0:0:1:9092]:9092"],
    );
}

#[test]
fn what_cannot_be_meant_is_refused_with_its_cause() {
    for (given, part) in [
        ("", "give host:port"),
        (" , ", "give host:port"),
        ("9092", "write 127.0.0.1:9092"),
        (":9092", "write 127.0.0.1:9092"),
        ("host:", "'' is not a port"),
        ("host:kafka", "'kafka' is not a port"),
        ("host:99999", "'99999' is not a port"),
        ("host:0", "'0' is not a port"),
        ("SASL_SSL://host:9093", "does not turn on TLS"),
        ("http://host:8080", "a web address"),
        ("host:9092/topic", "no path"),
        ("[::1", "']' is missing"),
        ("[::1]9092", "write [::1]:9092"),
        (
            "2001:db8::1:9092",
            "write [2001:db8::1]:9092 or [2001:db8::1:9092]:9092",
        ),
        ("a:b:c", "neither a name nor an IPv6 address"),
    ] {
        let error = parse(given, ClientSecurity::default())
            .map(|found| panic!("{given}: {found:?}"))
            .unwrap_err();
        assert!(error.to_string().contains(part), "{given}: {error}");
    }
}

#[test]
fn a_listener_may_name_only_the_protection_that_the_client_has() {
    for (given, has_tls, has_login, is_taken) in [
        ("SASL_SSL://host:9093", true, true, true),
        ("SASL_SSL://host:9093", true, false, false),
        ("SASL_SSL://host:9093", false, true, false),
        ("ssl://host:9093", true, false, true),
        ("SASL_PLAINTEXT://host:9093", false, true, true),
    ] {
        let found = parse(
            given,
            ClientSecurity {
                has_tls,
                has_sasl: has_login,
            },
        );
        assert_eq!(
            found.ok(),
            is_taken.then(|| vec!["host:9093".to_owned()]),
            "{given}"
        );
    }
}

//! Checks URLs, requests, and the answers of older servers.

use registry::{Config, DeletedFilter, Level, RegistryCall, Submission, VersionSelector};
use serde_json::json;

use super::routes::{Request, normalize_response};
use super::split_url;

#[test]
fn urls_are_read_as_people_write_them() {
    for (url, base, login) in [
        ("http://h:8081", "http://h:8081", None),
        (" 'HTTPS://h/registry/'\r\n", "https://h/registry", None),
        ("h:8081", "http://h:8081", None),
        ("http://[::1]:1", "http://[::1]:1", None),
        (
            "https://key:a/b+c@d%40@h",
            "https://h",
            Some("key:a/b+c@d@"),
        ),
    ] {
        assert_eq!(
            split_url(url),
            Some((base.to_owned(), login.map(str::to_owned))),
            "{url}"
        );
    }
    for url in [
        "ftp://h",
        "http://",
        "http://a,http://b",
        "http://h?x",
        "http://h:99999",
        "a b",
    ] {
        assert_eq!(split_url(url), None, "{url}");
    }
}

#[test]
fn a_subject_stays_one_segment() {
    let call = RegistryCall::Version {
        subject: "dep/d.proto?é".into(),
        which: VersionSelector::Latest,
        shown: DeletedFilter::All,
    };
    let expected = "/subjects/dep%2Fd.proto%3F%C3%A9/versions/latest?deleted=true";
    assert_eq!(Request::for_call(&call).target, expected);
}

#[test]
fn a_body_has_only_what_is_set() {
    let submission = Submission {
        schema: "\"int\"".into(),
        ..Submission::default()
    };
    let request = Request::for_call(&RegistryCall::Register {
        subject: "s".into(),
        submission,
        normalize: true,
    });
    assert_eq!(request.target, "/subjects/s/versions?normalize=true");
    assert_eq!(request.body, Some(json!({"schema": "\"int\""})));
}

#[test]
fn a_level_is_found_in_every_form() {
    for answer in [
        json!("FULL"),
        json!({"compatibility": "FULL"}),
        json!({"compatibilityLevel": "FULL"}),
    ] {
        let answer = normalize_response(&RegistryCall::DeleteConfig { subject: None }, answer);
        let config: Config = serde_json::from_value(answer).unwrap();
        assert_eq!(config.compatibility_level, Some(Level::Full));
    }
}

//! Good and bad channel files.

use std::time::Duration;

use crate::ChannelKind;
use crate::mock::{SECRET, load, test_env};

fn file() -> String {
    format!(
        "[hook]\nkind = 'webhook'\napps = ['school']\nurl = 'http://127.0.0.1:9/hunter2'\nsecrets = ['{SECRET}']\n\
         [mail]\nkind = 'mail'\napps = ['*']\nurl = 'smtp://127.0.0.1:9'\nfrom = 'School <a@school.example>'\n\
         user = 'u'\npassword = 'hunter2'\npublic_url = 'https://school.example'\n\
         ['we.chat']\nkind = 'wechat'\napps = ['shop']\nurl = 'http://localhost:9'\napp_id = 'wx'\nsecret = 'hunter2'\n\
         parallel = 3\ntimeout = '250ms'\nretries = ['1s', '2h']\n"
    )
}

#[test]
fn a_file_from_windows_gives_its_values_and_the_defaults() {
    let channels = load(
        &test_env(),
        &format!("\u{feff}{}", file().replace('\n', "\r\n")),
    )
    .unwrap();
    let found: Vec<_> = channels
        .iter()
        .map(|it| {
            let retries: Vec<_> = it.retry_delays.iter().map(Duration::as_secs).collect();
            (
                &*it.name,
                it.kind,
                it.concurrency,
                it.timeout.as_millis(),
                retries,
                it.allows_app("school"),
            )
        })
        .collect();

    let expected = [
        (
            "hook",
            ChannelKind::Webhook,
            16,
            15_000,
            vec![5, 300, 1_800, 7_200, 18_000, 36_000, 36_000],
            true,
        ),
        (
            "mail",
            ChannelKind::Mail,
            4,
            30_000,
            vec![60, 300, 900, 3_600, 14_400, 28_800, 43_200],
            true,
        ),
        (
            "we.chat",
            ChannelKind::WeChat,
            3,
            250,
            vec![1, 7_200],
            false,
        ),
    ];
    assert_eq!(found, expected);
    assert!(!format!("{channels:?}").contains("hunter2"));
}

#[test]
fn an_error_names_the_place_and_no_secret() {
    for (good, bad, expected) in [
        (
            "[hook]",
            "[inbox]",
            "channel 'inbox': this name is reserved",
        ),
        ("[hook]", "['a b']", "channel 'a b': a name has"),
        (
            "[hook]",
            "[a.b]",
            "channel 'a': a name with a dot needs quotes",
        ),
        ("[hook]", "x = 'hunter2'\n[hook]", "x belongs to no channel"),
        ("'webhook'", "'sms'", "channel 'hook': kind must be"),
        ("secrets", "secret", "channel 'hook': secret is not a key"),
        ("['school']", "[]", "channel 'hook': apps must list"),
        (
            "['school']",
            "'school'",
            "channel 'hook': apps must be a list",
        ),
        (
            SECRET,
            "whsec_hunter22",
            "channel 'hook': secrets must list",
        ),
        ("whsec_", "", "channel 'hook': secrets must list"),
        ("http://127", "ftp://127", "channel 'hook': url must begin"),
        (
            "http://127",
            "http://u:hunter2@127",
            "channel 'hook': url cannot hold credentials",
        ),
        (":9/", ":99999/", "channel 'hook': url "),
        (
            "[hook]",
            "[hook]\nca_file = 'ca.pem'",
            "channel 'hook': ca_file has no effect",
        ),
        (
            "[mail]",
            "[mail]\nca_file = 'ca.pem'",
            "channel 'mail': ca_file: cannot read /ca.pem",
        ),
        ("user = 'u'", "", "channel 'mail': user and password"),
        (
            "password = 'hunter2'",
            "password = hunter2",
            "line 12 is not TOML",
        ),
        ("<a@school.example>", "", "channel 'mail': from must be"),
        (
            "https://school.example",
            "https://school.example?a",
            "channel 'mail': public_url is the start",
        ),
        (
            "url = 'http://localhost:9'",
            "",
            "channel 'we.chat': url is missing",
        ),
        (
            "parallel = 3",
            "parallel = 0",
            "channel 'we.chat': parallel must be",
        ),
        (
            "parallel = 3",
            "lang = 'de'",
            "channel 'we.chat': lang must be",
        ),
        ("250ms", "0s", "channel 'we.chat': timeout must be"),
        (
            "2h",
            "9999999999999999h",
            "channel 'we.chat': retries must list",
        ),
    ] {
        let error = load(&test_env(), &file().replace(good, bad)).unwrap_err();
        assert!(
            error.starts_with(&format!("/channels.toml: {expected}")),
            "{bad}: {error}"
        );
        assert!(
            !error.contains("hunter2") && !error.contains(&SECRET[6..]),
            "{error}"
        );
    }
}

#[test]
fn a_file_has_at_most_64_channels() {
    let one = |number| {
        format!(
            "[c{number}]\nkind='webhook'\napps=['*']\nurl='http://localhost:9'\nsecrets=['{SECRET}']\n"
        )
    };
    let with = |count| load(&test_env(), &(0..count).map(one).collect::<String>());
    assert_eq!(with(64).unwrap().iter().count(), 64);
    assert!(with(65).unwrap_err().contains("more than 64 channels"));
}

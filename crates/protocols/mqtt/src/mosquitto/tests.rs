//! Configurations, and the rules that they give.

use super::*;

const HASH: &str = "$6$dHdlbHZlIGJ5dGVz$aSLCHi58HNUxgRbgjJi9XYlERF+Gca5Z9yrk/JkGSq+Z8IEZmGHvPRdj3435pTTIKfQX/a95Yk7e8iPEeLu/Bw==";
const BOTH: &str = "password_file users\nacl_file rules";

/// The text of the ACL file.
struct Rules<'a>(&'a str);

impl Files for Rules<'_> {
    fn read(&mut self, path: &str) -> Result<String, String> {
        match path {
            "users" => Ok(format!(
                "# devices\r\nann:{HASH}\r\n*:{HASH}\r\nplain:secret"
            )),
            "rules" => Ok(self.0.to_owned()),
            "more/a.conf" => Ok("listener 8883 ::1\ncertfile c.pem\ninclude_dir more".to_owned()),
            _ => Err("missing".to_owned()),
        }
    }

    fn list(&mut self, _: &str) -> Result<Vec<String>, String> {
        Ok(vec!["more/a.conf".to_owned()])
    }
}

fn rules(config: &str, text: &str) -> Result<String, String> {
    let rules = translate(config, &mut Rules(text))?.accounts.rules;
    let show = |it: &Acl| {
        format!(
            "{}{} {} {}",
            if it.allows { "" } else { "!" },
            it.action.name(),
            &it.principal[5..],
            &it.name[5..]
        )
    };
    Ok(Vec::from_iter(rules.iter().map(show)).join(", "))
}

#[test]
fn a_rule_never_comes_out_wider() {
    for (text, expected) in [
        (
            "user ann\r\ttopic read a b/#  \rtopic c",
            "read ann a b/#, read ann c, write ann c",
        ),
        ("topic #\nuser *\ntopic #", ""),
        ("user ann\npattern write d/%c/%u", "write * d/%c/%u"),
        ("pattern read d/box-%u/%c", "read ann d/box-ann/%c"),
        (
            "user ann\ntopic read #\nuser bob\ntopic read $aws/a",
            "read ann #, read bob $aws/a, !read ann $SYS/#, !read ann $aws/#",
        ),
        ("pattern d/box-%c", ""),
        ("user ann\ntopic read %u", ""),
        (
            "pattern deny d/box-%c/key",
            "!read * d/+/key, !write * d/+/key",
        ),
    ] {
        assert_eq!(rules(BOTH, text).unwrap(), expected, "{text}");
    }
    assert_eq!(
        rules("password_file users", "").unwrap(),
        "read ann #, write ann #"
    );
    assert_eq!(
        rules("password_file users\nplugin dynsec.so", "").unwrap(),
        ""
    );
}

#[test]
fn what_could_hide_a_denial_is_an_error() {
    for (config, text) in [
        (BOTH, "user ann\ntopic denied a"),
        (BOTH, "usr bob"),
        (BOTH, "topic a/#/b"),
        ("acl_file gone", ""),
        ("mount_point a/", ""),
        ("user ann\ntopic a", ""),
        ("{\"a\": 1}", ""),
    ] {
        assert!(rules(config, text).is_err(), "{config} {text}");
    }
}

#[test]
fn listeners_become_settings_and_notes_show_no_secret() {
    let config = "listener 1883\nmax_connections -1\nmax_packet_size 9000\ninclude_dir more\npassword_file users\npsk_hint secret";
    let Translation {
        settings,
        notes,
        accounts,
        needs_login,
        ..
    } = translate(config, &mut Rules("")).unwrap();
    assert!(needs_login);
    assert_eq!(
        settings,
        [
            "mqtt.listeners=0.0.0.0:1883,[::1]:8883",
            "mqtt.max.packet.bytes=9000",
            "allow.insecure.listeners=true"
        ]
    );
    assert_eq!((accounts.users.len(), notes.len()), (1, 7), "{notes:?}");
    assert!(!notes.concat().contains("secret"), "{notes:?}");
}

#[test]
fn the_default_listener_keeps_its_address() {
    let settings = translate(
        "bind_address 127.0.0.1\ncertfile c.pem\nport 8883",
        &mut Rules(""),
    )
    .unwrap()
    .settings;
    assert_eq!(settings, ["mqtt.listeners=127.0.0.1:8883"]);
}

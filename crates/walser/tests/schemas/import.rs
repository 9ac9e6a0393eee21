//! `walser schema import`, from one broker's registry into another's.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use serde_json::json;

use crate::schemas::{ORDER, fails, order_with, start, words};
use crate::support::Sandbox;

#[test]
fn an_import_keeps_ids_and_can_be_repeated() {
    let sandboxes = ["from", "into", "taken"].map(Sandbox::new);
    let [(source, url), (target, _), (taken, _)] = sandboxes.each_ref().map(start);
    let user = r#"{"type":"record","name":"Cart","fields":[{"name":"o","type":"Order"}]}"#;
    let second = order_with(r#"{"name":"note","type":"string","default":""}"#);
    for (line, input) in [
        ("schema register order", ORDER),
        ("schema register order", &second),
        ("schema register cart -r Order=order:2", user),
        ("schema register gone -r Order=order:1", user),
        ("schema delete gone --yes", ""),
        ("schema delete order:1 --yes", ""),
        ("schema level order --set full", ""),
        ("schema level --set none", ""),
    ] {
        source.out_with(&words(line), input);
    }
    let import = format!("schema import --from {url}");

    taken.out_with(&words("schema register other"), r#""long""#);
    fails(
        &taken,
        &import,
        "",
        1,
        "order:1: the target has given id 1 to another schema",
    );
    assert_eq!(
        taken.out(&words("schema list --deleted")).lines().count(),
        2
    );
    fails(
        &target,
        &format!("{import} --skip order"),
        "",
        1,
        "cart:1 refers to order:2",
    );

    fails(
        &target,
        &format!("{import} --skip ordre"),
        "",
        2,
        "no such subject",
    );

    assert!(
        target
            .out(&words(&format!("{import} --dry-run")))
            .contains("would copy cart:1")
    );
    assert_eq!(target.out(&words("schema list")), "");
    assert_eq!(target.json(&words(&import))["copied"], 4);
    // This is what a kill leaves.
    target.out(&words("schema mode order --set import --force"));
    assert_eq!(target.json(&words(&import))["copied"], 0);
    for line in [
        "list --deleted",
        "show --id 1",
        "show --id 4",
        "level",
        "level order",
        "mode order",
        "mode gone",
    ] {
        let line = format!("schema {line}");
        assert_eq!(
            target.json(&words(&line)),
            source.json(&words(&line)),
            "{line}"
        );
    }
    assert_eq!(
        target.json(&words("schema versions order --deleted"))[0]["state"],
        "deleted"
    );
    assert!(
        target
            .out_with(&words("schema register new"), r#""long""#)
            .contains("id 5")
    );

    taken.out(&words(&format!(
        "{import} --skip order --skip cart --skip gone"
    )));
    let registered = taken.out_with(&words("schema register new"), r#""int""#);
    assert!(
        registered.contains("id 5"),
        "the id of a skipped schema was given out: {registered}"
    );
}

/// A registry that cuts its lists at 1,000 items, and has settings that Walser lacks.
#[expect(clippy::unwrap_used, reason = "a mock in a test")]
fn other_registry() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            stream.set_nodelay(true).unwrap();
            let lines = BufReader::new(stream.try_clone().unwrap())
                .lines()
                .map_while(Result::ok);
            for line in lines.filter(|it| it.starts_with("GET ")) {
                let target = line.split(' ').nth(1).unwrap();
                let body = match Vec::from_iter(target.split('?').next().unwrap().split('/'))[1..] {
                    ["subjects"] => json!(["a"]),
                    ["subjects", _, "versions"] if target.contains("offset=1000") => json!([1_001]),
                    ["subjects", _, "versions"] => json!(Vec::from_iter(1..=1_000)),
                    ["subjects", _, _, number] => {
                        let number: i32 = number.parse().unwrap();
                        json!({"subject": "a", "version": number, "id": 1, "schema": ORDER})
                    }
                    ["config"] => {
                        json!({"compatibilityLevel": "BACKWARD", "validateFields": false})
                    }
                    _ => {
                        json!({"compatibilityGroup": "major", "overrideRuleSet": {"domainRules": [{}]}})
                    }
                };

                let body = body.to_string();
                let answer = format!(
                    "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}",
                    body.len()
                );
                stream.write_all(answer.as_bytes()).unwrap();
            }
        }
    });
    url
}

#[test]
fn an_import_reads_all_versions_and_names_the_settings_that_it_leaves() {
    let sandbox = Sandbox::new("settings");
    let (target, _) = start(&sandbox);
    let import = format!("schema import --dry-run --from {}", other_registry());
    fails(&target, &import, "", 1, "a has the overrideRuleSet");
    let plan = target.json(&words(&format!("{import} --without-rules")));
    assert_eq!(plan["versions"], 1_001);
    let notes = [
        "a loses its setting compatibilityGroup",
        "a loses its setting overrideRuleSet",
    ];
    assert_eq!(plan["notes"], json!(notes));
}

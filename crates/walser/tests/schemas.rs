//! The schema registry through the command line.

#![cfg(all(feature = "registry", feature = "http"))]

mod damage;
mod import;
mod records;

use serde_json::json;

use crate::support::{Broker, Sandbox};

const ORDER: &str = r#"{"type":"record","name":"Order","fields":[{"name":"n","type":"int"}]}"#;

/// [`ORDER`] with one more field.
fn order_with(field: &str) -> String {
    ORDER.replace("}]}", &format!("}},{field}]}}"))
}

/// A broker, and the URL of its registry.
fn start(sandbox: &Sandbox) -> (Broker, String) {
    let broker = sandbox.start(&["--set", "http.listeners=127.0.0.1:0"]);
    let url = broker
        .greeting
        .split_whitespace()
        .find(|it| it.starts_with("http://"));
    let url = format!("{}/registry", url.expect("a console").trim_end_matches('/'));
    (broker, url)
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Runs a command that must fail with this code, and say this.
#[track_caller]
fn fails(broker: &Broker, line: &str, input: &str, code: i32, part: &str) {
    let done = broker.run_with(&words(line), input);
    assert_eq!(done.code, code, "{line}: {done:?}");
    assert!(
        done.out.contains(part) || done.err.contains(part),
        "{line}: {done:?}"
    );
}

#[test]
fn the_verbs_work_on_the_broker_and_by_url() {
    let sandbox = Sandbox::new("schema");
    let (broker, url) = start(&sandbox);
    let second = order_with(r#"{"name":"note","type":"string","default":""}"#);
    let broken = order_with(r#"{"name":"price","type":"long"}"#);
    for (subject, way) in [
        ("own", String::new()),
        ("a/b?é", format!("--registry {url}")),
    ] {
        let line = |line: &str| format!("schema {} {way}", line.replace('S', subject));
        let out = |text: &str, input: &str| broker.out_with(&words(&line(text)), input);
        let json = |text: &str| broker.json(&words(&line(text)));

        assert!(out("register S", &format!("\u{feff}{ORDER}\r\n")).contains("version 1"));
        assert_eq!(out("check S", &second), "compatible\n");
        fails(&broker, &line("check S"), &broken, 1, "price");
        fails(&broker, &line("register S"), &broken, 1, "price");
        fails(&broker, &line("register S"), "{", 2, "error");
        assert!(out("register S", &second).contains("version 2"));

        assert_eq!(json("list S")[0]["version"], 2);
        let id = json("versions S")[0]["id"].clone();
        assert!(out("show S:1", "").contains("\n  \"name\": \"Order\",\n"));
        assert_eq!(out(&format!("show --id {id}"), ""), out("show S:1", ""));
        fails(&broker, &line("show Sx"), "", 5, "did you mean");
        fails(&broker, &line("show --id 999"), "", 5, "error");

        assert!(out("diff S", "").contains("+      \"name\": \"note\""));
        let diff = out("diff S 1 --file -", &broken);
        assert!(
            diff.contains("backward compatible: no") && diff.contains("forward compatible: yes")
        );

        assert_eq!(
            json("level S --set full-transitive")["level"],
            "FULL_TRANSITIVE"
        );
        let inherited = json!({"subject": subject, "level": "BACKWARD", "inherited": true});
        assert_eq!(json("level S --unset"), inherited);
        assert_eq!(json("mode S --set readonly")["mode"], "READONLY");
        assert_eq!(broker.run(&words(&line("delete S --yes"))).code, 1);
        assert_eq!(json("mode S --unset")["mode"], "READWRITE");

        fails(&broker, &line("delete S"), "", 2, "--yes");
        assert_eq!(json("delete S --dry-run")["would_delete"], json!([1, 2]));
        assert_eq!(json("delete S:latest --yes")["deleted"], json!([2]));
        assert_eq!(json("versions S --deleted")[1]["state"], "deleted");
        assert_eq!(json("delete S --permanent --yes")["deleted"], json!([1, 2]));
        assert_eq!(json("list S --deleted"), json!([]));
    }

    broker.out_with(&words("schema register urn:x:1"), ORDER);
    fails(
        &broker,
        "schema show urn:x:1",
        "",
        5,
        "write 'urn:x:1:latest'",
    );
    let both = "--config confluent.key.schema.validation=true --config errors.deadletterqueue.group.enable=true";
    fails(
        &broker,
        &format!("topic create dlq.jobs {both}"),
        "",
        2,
        "cannot demand schemas",
    );
    let wrong = url
        .replace("http://", "http://u:secret@")
        .replace("/registry", "/v1/other");
    let done = broker.run(&["schema", "list", "--registry", &wrong]);
    assert!(done.code != 0 && !done.err.contains("secret"), "{done:?}");
}

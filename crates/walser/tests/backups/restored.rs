//! What a restored cluster must not take over or repeat.

use super::Site;
use crate::identities::produce_dated;
use crate::support::{Broker, Refusal, finished, walser};

/// The node checks permissions, and the commands have all of them without a login.
const WITH_ACLS: [&str; 2] = [
    "--set=authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "--set=super.users=User:ANONYMOUS",
];

impl Site {
    /// Runs a command of `walser backup` with a backup password.
    fn run_backup(&self, line: &str) -> Refusal {
        let mut command = walser();
        command
            .arg("backup")
            .args(self.words(line))
            .env("WALSER_BACKUP_PASSWORD", "secret");
        command.env("WALSER_BOOTSTRAP_SERVER", &self.broker.address);
        finished(command, "")
    }

    /// Makes an encrypted backup, and returns its id.
    fn back_up(&self) -> String {
        let done = self.run_backup("create URL -o json");
        assert_eq!(done.code, 0, "{done:?}");
        let backup: serde_json::Value = serde_json::from_str(&done.out).unwrap();
        backup["id"].as_str().unwrap().to_owned()
    }

    /// Restores the cluster into the directory `name`, and starts it.
    fn start_restored(&self, name: &str, options: &str) -> Broker {
        let dir = self.sandbox.path(name);
        let done = self.run_backup(&format!(
            "restore URL {options} --data-dir {}",
            dir.display()
        ));
        assert_eq!(done.code, 0, "{done:?}");

        let mut command = walser();
        command.args(["start", "--set=listeners=PLAINTEXT://127.0.0.1:0"]);
        command
            .args(["--set=http.listeners=127.0.0.1:0", "--data-dir"])
            .arg(dir)
            .args(WITH_ACLS);
        Broker::spawn(command)
    }
}

#[test]
fn a_message_after_a_restore_does_not_get_the_id_of_a_lost_one() {
    let site = Site::with_topics(&["orders"]);
    let id = site.back_up();
    let lost = produce_dated(&site.broker, "orders");

    let restored = site.start_restored("restored", &format!("--id {id}"));
    assert_ne!(
        produce_dated(&restored, "orders"),
        lost,
        "in a restored cluster"
    );

    site.out("topic delete orders --yes");
    assert_eq!(site.run_backup("restore URL --topics orders").code, 0);
    assert_ne!(
        produce_dated(&site.broker, "orders"),
        lost,
        "in a restored topic"
    );
    assert!(
        !site
            .out("topic consume orders --max 3 -o json")
            .contains("walser-reused")
    );
}

#[cfg(feature = "registry")]
#[test]
fn a_backup_from_before_the_first_schema_gives_no_id_again() {
    let register = |broker: &Broker, schema: &str| {
        broker.out_with(&["schema", "register", "subject"], schema);
        broker.json(&["schema", "versions", "subject"])[0]["id"]
            .as_i64()
            .unwrap()
    };
    let site = Site::with_topics(&[]);
    let id = site.back_up();
    let lost = register(&site.broker, r#""int""#);

    let restored = site.start_restored("restored", &format!("--id {id}"));
    assert!(register(&restored, r#""string""#) > lost + 100_000);
}

/// The status of a request for an end user's inbox.
fn inbox_status(broker: &Broker, token: &str) -> String {
    use std::io::{Read, Write};

    let url = broker
        .greeting
        .split_whitespace()
        .find_map(|word| word.strip_prefix("http://"));
    let address = url.expect("a console").trim_end_matches('/');
    let mut stream = std::net::TcpStream::connect(address).unwrap();
    let headers = format!("host: localhost\r\nauthorization: Bearer {token}\r\n\r\n");
    write!(stream, "GET /api/v1/notify/me/inbox HTTP/1.0\r\n{headers}").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response.split(' ').nth(1).unwrap().to_owned()
}

#[cfg(feature = "http")]
#[test]
fn an_older_backup_brings_back_no_withdrawn_access() {
    let site = Site::with_settings(&WITH_ACLS, &["orders"]);
    let template = r#"{"title": "Reminder", "fields": [{"name": "thing1", "label": "Course"}]}"#;
    let template = site.sandbox.write("template.json", template);
    site.out(&format!(
        "notify template put school reminder {}",
        template.display()
    ));
    for name in ["gone", "stays"] {
        site.out(&format!("user create {name}"));
        site.out(&format!("acl allow reader-{name} --read --topic orders"));
        site.out(&format!("notify import school {name} --accept reminder"));
    }
    site.out("acl deny stays --read --topic orders");
    let old = site.back_up();

    let key = "ab".repeat(16);
    site.out("user delete gone");
    site.out("acl remove reader-gone --read --topic orders");
    site.out("acl remove stays --read --topic orders");
    site.out(&format!("cert revoke {key}"));
    site.out("notify user erase school gone --yes");
    site.broker
        .out_with(&["topic", "produce", "orders"], "later\n");
    site.back_up();
    let token = site.json("notify token school stays")["token"]
        .as_str()
        .unwrap()
        .to_owned();

    let restored = site.start_restored("restored", &format!("--id {old}"));
    assert_eq!(restored.out(&["topic", "consume", "orders"]), "a\nb\nc\n");
    let lists: [&[&str]; 3] = [
        &["user", "list"],
        &["acl", "list"],
        &["notify", "user", "list", "school"],
    ];
    for list in lists {
        let listed = restored.out(list);
        assert!(
            listed.contains("stays") && !listed.contains("gone"),
            "{list:?}: {listed}"
        );
    }
    assert!(
        restored.out(&["acl", "list", "stays"]).contains("orders"),
        "the denial is lost"
    );
    assert!(restored.out(&["cert", "revoked"]).contains(&key));

    assert_eq!(
        inbox_status(&restored, &token),
        "401",
        "it may have been revoked since"
    );
    let renewed = restored.json(&["notify", "token", "school", "stays"]);
    assert_eq!(
        inbox_status(&restored, renewed["token"].as_str().unwrap()),
        "200"
    );

    let as_it_was = site.start_restored("as-it-was", &format!("--id {old} --access-from {old}"));
    assert!(as_it_was.out(&["user", "list"]).contains("gone"));
}

//! `walser backup` with a directory as the bucket. `compat/tools/tiers` has S3, its faults, and
//! three nodes.

mod restored;

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::support::{Broker, Refusal, Sandbox, disk, finished, walser};

/// A node, and the place of its backups.
struct Site {
    broker: Broker,
    sandbox: Sandbox,
}

impl Site {
    /// Each topic has the records `a`, `b` and `c`, which are their own keys.
    fn with_topics(topics: &[&str]) -> Site {
        Site::with_settings(&[], topics)
    }

    fn with_settings(settings: &[&str], topics: &[&str]) -> Site {
        let sandbox = Sandbox::new("backups");
        let settings = [&["--set=offsets.topic.num.partitions=1"], settings].concat();
        let site = Site {
            broker: sandbox.start(&settings),
            sandbox,
        };
        for topic in topics {
            site.out(&format!("topic create {topic} --partitions 1"));
            site.broker
                .out_with(&["topic", "produce", topic, "-k", ":"], "a:a\nb:b\nc:c\n");
        }
        site
    }

    /// `URL` stands for the place of the backups, and `NEW` for a data directory.
    fn words(&self, line: &str) -> Vec<String> {
        let path = |name| self.sandbox.path(name).display().to_string();
        let word = |it: &str| match it {
            "URL" => path("saved"),
            "NEW" => path("new"),
            _ => it.to_owned(),
        };
        line.split(' ').map(word).collect()
    }

    fn run(&self, line: &str) -> Refusal {
        self.broker
            .run(&Vec::from_iter(self.words(line).iter().map(String::as_str)))
    }

    #[track_caller]
    fn out(&self, line: &str) -> String {
        let done = self.run(line);
        assert_eq!(done.code, 0, "{line}: {done:?}");
        done.out
    }

    #[track_caller]
    fn warns(&self, line: &str, words: &str) {
        let done = self.run(line);
        assert!(
            done.code == 0 && done.err.contains(words),
            "{line}: {done:?}"
        );
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.out(&format!("{line} -o json"))).unwrap()
    }

    #[track_caller]
    fn refuses(&self, line: &str, words: &str) {
        let done = self.run(line);
        assert!(
            done.code != 0 && done.err.contains(words),
            "{line}: {done:?}"
        );
    }

    /// The objects with records.
    fn objects(&self) -> Vec<PathBuf> {
        let mut all = files(&self.sandbox.path("saved"));
        all.retain(|it| it.extension().is_some_and(|ending| ending == "batches"));
        all
    }

    /// Overwrites the objects that have this text.
    fn damage(&self, text: &str) {
        for path in self.objects() {
            if String::from_utf8_lossy(&disk().read(&path, u64::MAX).unwrap()).contains(text) {
                disk().replace(&path, b"damaged").unwrap();
            }
        }
    }
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let inside = |entry: env::disk::DirEntry| match entry.is_dir {
        true => files(&dir.join(entry.name)),
        false => vec![dir.join(entry.name)],
    };
    disk()
        .read_dir(dir)
        .unwrap()
        .into_iter()
        .flat_map(inside)
        .collect()
}

#[test]
fn a_deleted_topic_returns_with_the_position_of_its_group() {
    let site = Site::with_topics(&["orders"]);
    site.out("group seek readers orders --to 2");
    site.out("backup create URL");
    site.refuses(
        "backup restore URL --topics orders",
        "the topic orders exists",
    );

    site.out("topic delete orders --yes");
    site.out("backup restore URL --topics orders");
    site.broker.out_with(&["topic", "produce", "orders"], "d\n");
    assert_eq!(site.out("topic consume orders --format %o%v"), "0a1b2c3d");
    assert_eq!(
        site.out("topic consume orders --group readers --max 2"),
        "c\nd\n"
    );
}

#[test]
fn a_damaged_object_holds_up_only_its_topic() {
    let site = Site::with_topics(&["orders", "debug"]);
    site.out("backup create URL");
    site.broker
        .out_with(&["topic", "produce", "debug"], "noise\n");
    site.out("backup create URL");
    site.damage("noise");
    site.out("topic delete orders debug --yes");

    site.refuses("backup restore URL --topics *", "debug-0");
    site.broker.out_with(&["topic", "produce", "orders"], "d\n");
    assert_eq!(site.out("topic consume orders"), "a\nb\nc\nd\n");

    site.refuses(
        "backup restore URL --topics debug --incomplete",
        "lacks the offsets 3 to 3",
    );
    assert_eq!(site.out("topic consume debug"), "a\nb\nc\n");
}

#[test]
fn later_backups_replace_a_damaged_object() {
    let site = Site::with_topics(&["orders", "prices"]);
    site.out("config set --topic prices cleanup.policy=compact");
    for topic in ["orders", "prices"] {
        site.broker
            .out_with(&["topic", "produce", topic, "-k", ":"], "key:noise\n");
    }
    let first = site.json("backup create URL");
    site.damage("noise");
    site.refuses("backup verify URL", "orders-0");

    for _ in 0..7 {
        site.out("backup create URL");
    }
    site.out("backup verify URL");
    site.out(&format!(
        "backup verify URL --id {}",
        first["id"].as_str().unwrap()
    ));
}

#[test]
fn no_topic_opens_without_its_positions_unless_a_person_says_so() {
    let site = Site::with_topics(&["orders"]);
    site.out("group seek readers orders --to 2");
    site.out("backup create URL");
    site.damage("readers");

    site.refuses(
        "backup restore URL --topics orders --as again",
        "--incomplete restores without",
    );
    site.refuses("topic describe again", "again");
    site.refuses(
        "backup restore URL --topics orders --as again --incomplete",
        "is incomplete",
    );
    assert_eq!(site.out("topic consume again"), "a\nb\nc\n");
}

#[test]
fn a_backup_of_some_topics_is_not_taken_for_one_of_all() {
    let Site { broker, sandbox } = Site::with_topics(&["orders-eu", "orders-us"]);
    // The log of the other topic is not open after a restart.
    broker.stop();
    let site = Site {
        broker: sandbox.start(&[]),
        sandbox,
    };
    let made = site.json("backup create URL --topics orders-eu");

    site.refuses("backup restore URL --data-dir NEW", "choose one with --id");
    let id = made["id"].as_str().unwrap();
    let plan = site.json(&format!(
        "backup restore URL --data-dir NEW --dry-run --id {id}"
    ));
    let left_out = &plan["partitions"][1];
    assert_eq!([&left_out["start"], &left_out["end"]], [3, 3], "{plan}");

    site.out("topic delete orders-eu orders-us --yes");
    site.refuses(
        "backup restore URL --topics orders*",
        "left out the records of orders-us",
    );

    site.out("backup create URL --exclude *");
    site.refuses("backup restore URL --data-dir NEW", "choose one with --id");
}

#[test]
fn compaction_waits_for_a_restored_group_that_is_behind() {
    let site = Site::with_topics(&["prices"]);
    site.out("config set --topic prices cleanup.policy=compact max.compaction.lag.ms=60000");
    site.out("group seek readers prices --to 1");
    site.out("backup create URL");

    let lifted = json!({ "min.compaction.lag.ms": 0, "max.compaction.lag.ms": 60_000 });
    assert_eq!(
        site.json("backup restore URL --topics prices --as again")["lifted"]["again"],
        lifted
    );
    assert!(
        site.out("topic describe again")
            .contains(&i64::MAX.to_string())
    );
}

#[test]
fn prune_deletes_only_what_no_kept_backup_needs() {
    let site = Site::with_topics(&["orders", "old"]);
    site.out("backup create URL");
    site.out("topic delete old --yes");
    site.out("backup create URL");

    site.out("backup prune URL --keep-last 1 --dry-run");
    assert_eq!(site.objects().len(), 2);
    site.out("backup prune URL --keep-last 1");
    assert_eq!(site.objects().len(), 1);
    site.out("backup verify URL");
}

#[test]
fn a_dot_in_a_pattern_is_a_dot() {
    let site = Site::with_topics(&["log.debug", "logins"]);
    site.out("backup create URL --exclude log.*");
    site.out("backup restore URL --topics logins --as again");
    assert_eq!(site.out("topic consume again"), "a\nb\nc\n");
}

#[test]
fn a_restore_prefers_the_backups_of_its_own_cluster() {
    let site = Site::with_topics(&["orders"]);
    site.out("backup create URL");
    let trial = Site::with_topics(&["orders"]);
    trial
        .broker
        .out_with(&["topic", "produce", "orders"], "trial\n");
    trial.out(&site.words("backup create URL").join(" "));

    site.out("backup restore URL --topics orders --as again");
    assert_eq!(site.out("topic consume again"), "a\nb\nc\n");
}

#[test]
fn the_messages_of_a_queue_return_through_a_copy() {
    let site = Site::with_topics(&[]);
    site.out("amqp queue declare billing");
    site.broker
        .out_with(&["topic", "produce", "billing"], "a\nb\n");
    site.out("backup create URL");
    site.out("amqp queue delete billing --yes");

    site.refuses(
        "backup restore URL --topics billing",
        "belonged to an AMQP queue",
    );
    site.refuses(
        "backup restore URL --topics billing --as billing",
        "belonged to an AMQP queue",
    );
    site.out("backup restore URL --topics billing --as again");
    site.out("amqp queue declare billing");
    site.out("topic copy again billing");
    assert_eq!(site.out("topic consume billing"), "a\nb\n");
}

#[test]
fn a_mistyped_name_or_time_is_named() {
    let site = Site::with_topics(&["orders"]);
    site.refuses("backup restore URL --topics orders", "has no backup");
    let list = || {
        let mut command = walser();
        command.args(site.words("backup list URL"));
        finished(command, "")
    };
    let missing = list();
    assert!(
        missing.code == 0 && missing.err.contains("does not exist"),
        "{missing:?}"
    );

    site.warns(
        "backup create URL --exclude ordrs",
        "no topic matches 'ordrs'",
    );
    assert_eq!(list().err, "");
    site.refuses(
        "backup restore URL --topics orders,ordrs",
        "no topic matches 'ordrs'",
    );
    site.refuses(
        "backup restore URL --topics orders --as __consumer_offsets",
        "internal",
    );

    let until = "backup restore URL --topics orders --as again --dry-run --until";
    site.warns(
        &format!("{until} 2020-01-01T00:00:00Z"),
        "restores no record",
    );
    site.warns(
        &format!("{until} 2999-01-01T00:00:00Z"),
        "ends before that time",
    );
}

#[test]
fn a_new_directory_is_private_and_an_existing_one_keeps_its_mode() {
    let site = Site::with_topics(&["orders"]);
    let saved = site.sandbox.path("saved");
    let mode = || std::fs::metadata(&saved).unwrap().permissions().mode() & 0o777;
    site.out("backup create URL");
    assert_eq!(mode(), 0o700);

    std::fs::set_permissions(&saved, std::fs::Permissions::from_mode(0o750)).unwrap();
    site.out("backup create URL");
    assert_eq!(mode(), 0o750);
}

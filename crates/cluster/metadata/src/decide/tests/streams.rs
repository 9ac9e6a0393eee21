//! The streams of JetStream: their subjects, their topics, and the life of their declarations.

use subjects::service::Mode;

use super::*;
use crate::streams::{StreamChange, StreamDeclaration};

fn new_stream(name: &str, subject: &str) -> StreamChange {
    StreamChange {
        topic: spread(name, 1, 1),
        subjects: vec![subject.to_owned()],
        config: "{}".to_owned(),
        now_ms: 7,
        replaces: None,
        new_replication_factor: None,
    }
}

/// A cluster with the stream `S` on `a.>`.
fn with_stream() -> Cluster {
    let mut cluster = Cluster::new(1);
    cluster.declare_stream(new_stream("S", "a.>")).unwrap();
    cluster
}

fn declaration_in(image: &Image) -> Option<StreamDeclaration> {
    image.streams().get("S").map(|stream| (**stream).clone())
}

fn settings_in(image: &Image) -> BTreeMap<String, String> {
    let settings = image.config(&ConfigResource::Topic("S".to_owned()));
    (**settings.unwrap()).clone()
}

#[track_caller]
fn assert_refused(result: Result<(), ControllerError>, reason: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(reason), "{error}");
}

impl Cluster {
    fn declare_stream(&mut self, change: StreamChange) -> Result<(), ControllerError> {
        match self.run(&Operation::DeclareStream {
            change: Box::new(change),
            directories: None,
        }) {
            Outcome::Noted(result) => result,
            other => panic!("{other:?}"),
        }
    }

    fn declare_stored_service(
        &mut self,
        pattern: &str,
        topic: &str,
    ) -> Result<(), ControllerError> {
        let mode = Some(Mode::Bound(topic.into()));
        match self.run(&Operation::DeclareService(pattern.to_owned(), mode)) {
            Outcome::Noted(result) => result,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn streams_and_services_share_no_subject_and_no_topic() {
    let mut cluster = with_stream();
    cluster.create(spread("events", 1, 1)).unwrap();
    cluster.declare_stored_service("b.*", "events").unwrap();

    assert_refused(
        cluster.declare_stream(new_stream("T", "a.x")),
        "the stream S",
    );
    assert_refused(
        cluster.declare_stream(new_stream("T", "b.>")),
        "the service b.*",
    );
    assert!(cluster.image.topic("T").is_none());
    assert_refused(
        cluster.declare_stored_service("a.*", "other"),
        "the stream S",
    );
    assert_refused(cluster.declare_stored_service("c.*", "S"), "holds a stream");
}

#[test]
fn a_stream_does_not_take_over_an_existing_topic() {
    let mut cluster = with_stream();
    cluster.create(spread("t", 1, 1)).unwrap();
    for name in ["t", "S"] {
        assert_refused(
            cluster.declare_stream(new_stream(name, "b")),
            "already exists",
        );
    }
    assert_eq!(cluster.image.streams().len(), 1);
}

#[test]
fn an_update_applies_only_to_the_declaration_that_it_has_seen() {
    let mut cluster = with_stream();
    let first = declaration_in(&cluster.image).unwrap();
    let update = |subject: &str| {
        let mut change = new_stream("S", subject);
        change.topic.configs = strings(&[("compression.type", "snappy")]);
        change.replaces = Some(first.clone());
        change.now_ms = 9;
        change
    };

    let too_many_replicas = StreamChange {
        new_replication_factor: Some(3),
        ..update("a.x")
    };
    assert!(cluster.declare_stream(too_many_replicas).is_err());
    assert!(!settings_in(&cluster.image).contains_key("compression.type"));

    cluster.declare_stream(update("a.x")).unwrap();
    assert_refused(cluster.declare_stream(update("a.y")), "meanwhile");
    let expected = StreamDeclaration {
        subjects: vec!["a.x".to_owned()],
        ..first
    };
    assert_eq!(declaration_in(&cluster.image), Some(expected));
    assert_eq!(settings_in(&cluster.image)["compression.type"], "snappy");
}

#[test]
fn the_topic_of_a_stream_keeps_its_fixed_settings_and_its_one_partition() {
    let mut cluster = with_stream();
    let fixed = settings_in(&cluster.image);
    assert_eq!(fixed["retention.ms"], "-1");
    assert_eq!(fixed["message.timestamp.type"], "LogAppendTime");

    let topic = || ConfigResource::Topic("S".to_owned());
    for setting in [
        ("retention.ms", "1000"),
        ("cleanup.policy", "compact"),
        ("delivery.delay", "true"),
    ] {
        let result = cluster.alter(topic(), ConfigChange::Replace(strings(&[setting])));
        assert_refused(result.map(drop), setting.0);
    }
    cluster
        .alter(topic(), ConfigChange::Replace(BTreeMap::new()))
        .unwrap();
    assert_eq!(settings_in(&cluster.image), fixed);

    let growth = NewPartitions {
        name: "S".to_owned(),
        total: 2,
        assignments: None,
    };
    assert_refused(cluster.grow(growth), "one partition");
}

#[test]
fn a_declaration_ends_with_its_topic() {
    let mut cluster = with_stream();
    let deleted = declaration_in(&cluster.image).unwrap();
    cluster.run(&Operation::DeleteTopics {
        ids: vec![deleted.topic],
    });
    assert_eq!(declaration_in(&cluster.image), None);

    cluster.declare_stream(new_stream("S", "a.>")).unwrap();
    let late_update = StreamChange {
        replaces: Some(deleted),
        ..new_stream("S", "b")
    };
    assert_refused(cluster.declare_stream(late_update), "meanwhile");
}

#[test]
fn snapshots_and_backups_have_the_declarations() {
    let original = with_stream().image;
    let records = original.to_records();
    let from_snapshot = Image::default().apply(&records).0;
    let mut restored = Cluster::new(1);
    for part in restore_operations(NodeId(1), &records).unwrap() {
        assert_eq!(restored.run(&part), Outcome::Noted(Ok(())));
    }

    for image in [&from_snapshot, &restored.image] {
        assert_eq!(declaration_in(image), declaration_in(&original));
        assert_eq!(settings_in(image), settings_in(&original));
    }
}

//! Changes that are one step.

use broker::entries::Entry;
use broker::{
    AlterConfigRequest, ConditionalAppendError, ConfigResource, RequestedChange, SubmitMode,
    TopicRef,
};
use env::sim::Sim;
use records::Offset;

use crate::log_dirs::{A, start, write};
use crate::{batch, broker, count, create};

#[tokio::test]
async fn an_append_fails_if_a_conflicting_record_lies_after_its_offset() {
    let sim = Sim::new(1);
    let broker = start(&sim, &[A]).await;
    create(&broker, "t", 1, &[]).await;
    for value in ["taken", "other", "taken", "other"] {
        write(&broker, "t", 0, value).await.expect("taken");
    }
    let partition = broker
        .topic(TopicRef::Name("t"))
        .expect("there")
        .leader_partition(0)
        .expect("led");
    let append_from = |offset| {
        let is_taken = |entry: &Entry| entry.record().value == Some(b"taken");
        let batch = batch(&broker, &["mine"]).into();
        broker
            .replicas()
            .append_unless_conflict(partition.clone(), batch, Offset(offset), is_taken)
    };

    let refused = append_from(0).await;
    assert!(
        matches!(&refused, Err(ConditionalAppendError::Conflict(last)) if last.offset == Offset(2)),
        "{refused:?}"
    );
    assert_eq!(count(&broker, "t", 0), 4);
    assert_eq!(
        append_from(3).await.expect("no conflict").info.first_offset,
        Offset(4)
    );
}

#[tokio::test]
async fn a_repeated_append_adds_only_the_records_that_are_missing() {
    let sim = Sim::new(1);
    let broker = start(&sim, &[A]).await;
    create(&broker, "t", 1, &[]).await;
    let partition = broker
        .topic(TopicRef::Name("t"))
        .expect("there")
        .leader_partition(0)
        .expect("led");
    let append = async |values: &[&str], from| {
        let batch = batch(&broker, values).into();
        let value = |record: &records::Record<'_>| record.value.unwrap_or_default().to_vec();
        let appending =
            broker
                .replicas()
                .append_missing(partition.clone(), batch, Offset(from), value);
        appending.await.expect("appended").0
    };

    assert_eq!(append(&["a", "b"], 0).await, 2);
    assert_eq!(append(&["a", "b"], 0).await, 2, "a repetition adds nothing");
    assert_eq!(append(&["b", "c", "d"], 0).await, 4, "only c and d are new");
    assert_eq!(
        append(&["a"], 1).await,
        5,
        "records before the offset do not count"
    );
}

/// With a step for each, the last ones could take effect long after the request has ended.
#[tokio::test]
async fn the_settings_of_one_request_change_in_one_step() {
    let sim = Sim::new(1);
    let broker = start(&sim, &[A]).await;
    create(&broker, "a", 1, &[]).await;
    create(&broker, "b", 1, &[]).await;
    let request = |(topic, value): (&str, &str)| AlterConfigRequest {
        resource: ConfigResource::Topic(topic.to_owned()),
        change: RequestedChange::Replace([("retention.ms".to_owned(), value.to_owned())].into()),
    };
    let requests = [("a", "1"), ("c", "soon"), ("missing", "1"), ("b", "1")].map(request);

    let before = broker.image().version();
    let answers = broker
        .settings()
        .alter(requests.into(), &SubmitMode::Apply)
        .await;
    assert_eq!(
        Vec::from_iter(answers.iter().map(Result::is_ok)),
        [true, false, false, true]
    );
    assert_eq!(broker.image().version(), before + 1);
}

//! The drivers of one node on a simulated machine, through power cuts and without any protocol.

mod filtered;
mod leases;
mod transactions;

use std::sync::Arc;
use std::time::Duration;

use broker::append::{Acks, TransactionVerification, append, wait_for_acks};
use broker::config::{BrokerConfig, Settings, Source};
use broker::{Broker, CreateTopic, Partition, PartitionAppendError, SubmitMode, TopicRef};
use env::sim::{CrashLoss, Sim};
use records::{BatchBuilder, Offset, Timestamp};

/// Names and values of settings.
type Overrides = &'static [(&'static str, &'static str)];

/// A node with the topic `jobs`, which has one partition.
struct Site {
    sim: Sim,
    broker: Arc<Broker>,
    settings: Overrides,
}

impl Site {
    async fn new() -> Site {
        Site::with_settings(&[], &[]).await
    }

    async fn with_settings(of_node: Overrides, of_topic: Overrides) -> Site {
        let sim = Sim::new(1);
        sim.env()
            .disk
            .create_dir_all("/bucket".as_ref())
            .expect("a directory");
        let site = Site::start(sim, of_node).await;
        let configs = of_topic
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let topic = CreateTopic {
            name: "jobs".to_owned(),
            partitions: Some(1),
            configs: configs.collect(),
            ..CreateTopic::default()
        };
        let mut created = site
            .broker
            .replicas()
            .create_topics(vec![topic], &SubmitMode::Apply)
            .await;
        created.remove(0).expect("a new topic");
        site
    }

    async fn start(sim: Sim, overrides: Overrides) -> Site {
        let mut settings = Settings::new();
        let defaults = [
            ("log.dirs", "/data"),
            ("transaction.state.log.num.partitions", "1"),
        ];
        for (key, value) in defaults.iter().chain(overrides) {
            settings
                .set(key, value, Source::Default)
                .expect("a setting");
        }
        let config = BrokerConfig::from_settings(settings).expect("settings that go together");
        let broker = Broker::start(sim.env(), config, Vec::new())
            .await
            .expect("the node starts");
        Site {
            sim,
            broker,
            settings: overrides,
        }
    }

    /// Loses all that is not synced, and starts again.
    async fn cut_power(self) -> Site {
        self.sim.disk.crash(CrashLoss::Everything);
        drop(self.broker);
        Site::start(self.sim, self.settings).await
    }

    fn jobs(&self) -> Arc<Partition> {
        let topic = self
            .broker
            .topic(TopicRef::Name("jobs"))
            .expect("the topic");
        topic.leader_partition(0).expect("its partition")
    }

    /// Appends one record, and waits for its acknowledgement.
    async fn write(
        &self,
        mut batch: BatchBuilder,
        admission: TransactionVerification,
    ) -> Result<Offset, PartitionAppendError> {
        batch.push(
            Timestamp(self.broker.env().clock.wall_ms()),
            None,
            Some(b"job"),
            &[],
        );
        let appended = append(
            &self.jobs(),
            &batch.build().expect("a batch"),
            Acks::All,
            admission,
        )?;
        wait_for_acks(&self.jobs(), appended.end_offset, appended.epoch)
            .await
            .expect("stored");
        Ok(appended.info.first_offset)
    }
}

/// Repeats `attempt` until it has a result, as a client does while a coordinator loads.
async fn eventually<T>(what: &str, mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    for _ in 0..20_000 {
        if let Some(result) = attempt().await {
            return result;
        }
        env::clock::sleep(Duration::from_millis(1)).await;
    }
    panic!("it has not happened: {what}");
}

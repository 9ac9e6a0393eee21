//! Searches by key and id, on a node with a simulated machine.

#![expect(clippy::unwrap_used, reason = "a test says what broke by panicking")]

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use broker::append::{Acks, append};
use broker::config::{BrokerConfig, Settings};
use broker::{
    Broker, CreateTopic, Endpoint, Partition, SecurityProtocol, TopicImage, TopicRef,
    TransactionMarker,
};
use env::sim::Sim;
use messages::{ID_HEADER, KEY_HEADER, derived_id};
use records::{BatchBuilder, Codec, ProducerEpoch, ProducerId, Timestamp};
use walser_gateway::finding::{SearchQuery, SearchRange, SearchResult, SearchTerm};
use walser_gateway::{Agent, Deferral, Gateway, ProducerDecision};

const WITHIN: Duration = Duration::from_secs(60);

struct Bench {
    sim: Sim,
    broker: Arc<Broker>,
    agent: Agent,
    topic: Arc<TopicImage>,
}

fn key(text: &str) -> SearchTerm {
    SearchTerm::Key(text.into())
}

fn places(found: &SearchResult) -> Vec<(i32, i64)> {
    found
        .messages
        .iter()
        .map(|it| (it.partition, it.offset))
        .collect()
}

/// A batch of one record.
fn one(time: i64, key: &str, value_bytes: usize, headers: &[(&str, &str)]) -> BatchBuilder {
    let headers = Vec::from_iter(headers.iter().map(|it| (it.0, Some(it.1.as_bytes()))));
    let mut batch = BatchBuilder::new(Codec::None);
    batch.push(
        Timestamp(time),
        Some(key.as_bytes()),
        Some(&vec![0; value_bytes]),
        &headers,
    );
    batch
}

impl Bench {
    /// A node with a topic of two partitions.
    async fn start(is_indexed: bool) -> Bench {
        let sim = Sim::new(7);
        let mut settings = Settings::new();
        settings.set_flag("log.dirs=/data").unwrap();
        let config = BrokerConfig::from_settings(settings).unwrap();
        let name = "PLAINTEXT".to_owned();
        let host = "127.0.0.1".to_owned();
        let endpoint = Endpoint {
            name,
            host,
            port: 1,
            security: SecurityProtocol::Plaintext,
        };
        let starting = Broker::prepare_start(sim.env(), config, vec![endpoint])
            .await
            .unwrap();
        let broker = starting.finish().await.unwrap();

        // A search asks no Kafka front end.
        let pipes = client::Pipes(Arc::new(|| {
            env::net::Stream::Simulated(tokio::io::duplex(1).0)
        }));
        let gateway = Gateway::start(broker.clone(), pipes);
        let caller = gateway.guard().anonymous(Ipv4Addr::LOCALHOST.into());
        let agent = Agent::new(gateway, caller, "test".into());
        let configs = [
            ("key.index.enable", is_indexed.to_string()),
            ("retention.ms", "-1".to_owned()),
            ("segment.bytes", (4 << 20).to_string()),
            ("durability", "relaxed".to_owned()),
        ];

        let configs = configs.map(|(name, value)| (name.to_owned(), value)).into();
        let new = CreateTopic {
            name: "t".into(),
            partitions: Some(2),
            configs,
            ..<_>::default()
        };
        let topic = agent.create_topic(new).await.unwrap();
        Bench {
            sim,
            broker,
            agent,
            topic,
        }
    }

    fn partition(&self, number: i32) -> Arc<Partition> {
        self.broker
            .topic(TopicRef::Name("t"))
            .unwrap()
            .leader_partition(number)
            .unwrap()
    }

    async fn put(&self, partition: i32, batch: &BatchBuilder) {
        let batches = vec![(partition, vec![batch.build().unwrap()])];
        let outcomes = self.agent.append(&self.topic, batches, None).await.unwrap();
        assert!(outcomes[0][0].is_ok(), "{outcomes:?}");
    }

    /// Makes the index cover all that the first partition has now, if the topic has one.
    async fn index(&self) {
        self.put(0, &one(0, "filler", 70_000, &[])).await;
        let log = self.partition(0).log().unwrap();
        let end = format!("{:020}.keys", log.log_end().0);
        let names = || self.sim.env().disk.read_dir(log.dir()).unwrap();
        while self.agent.has_key_index(&self.topic)
            && !names().iter().any(|it| it.name.ends_with(&end))
        {
            env::clock::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn find(&self, sought: &SearchQuery) -> SearchResult {
        self.agent
            .search(&self.topic, sought, WITHIN)
            .await
            .unwrap()
    }

    async fn all(&self, term: SearchTerm) -> Vec<(i32, i64)> {
        let found = self.find(&SearchQuery::for_all_time(term, 100)).await;
        assert!(found.is_complete);
        places(&found)
    }
}

#[tokio::test]
async fn the_newest_matches_of_all_partitions_come_first() {
    for is_indexed in [true, false] {
        let bench = Bench::start(is_indexed).await;
        assert_eq!(bench.all(key("a")).await, []);
        bench.put(0, &one(10, "a", 1, &[])).await;
        bench
            .put(1, &one(20, "b", 1, &[(KEY_HEADER, "c"), (KEY_HEADER, "a")]))
            .await;
        bench
            .put(
                0,
                &one(30, "a", 1, &[(KEY_HEADER, "a"), (ID_HEADER, "own")]),
            )
            .await;
        bench
            .put(0, &one(40, "b", 1, &[(ID_HEADER, "a"), ("other", "a")]))
            .await;
        bench.index().await;
        bench.put(0, &one(50, "a", 1, &[])).await;

        assert_eq!(bench.all(key("a")).await, [(0, 4), (0, 1), (1, 0), (0, 0)]);
        assert_eq!(
            places(&bench.find(&SearchQuery::for_all_time(key("a"), 2)).await),
            [(0, 4), (0, 1)]
        );
        let between = SearchQuery {
            term: key("a"),
            times: 20..=30,
            count: 9,
        };
        assert_eq!(places(&bench.find(&between).await), [(0, 1), (1, 0)]);
        assert_eq!(bench.all(SearchTerm::Id("a".into())).await, [(0, 2)]);
        let derived = |offset, time| SearchTerm::Id(derived_id("t", 0, offset, time));
        assert_eq!(bench.all(derived(0, 10)).await, [(0, 0)]);
        assert_eq!(bench.all(derived(0, 11)).await, [], "another time");
        assert_eq!(
            bench.all(derived(1, 30)).await,
            [],
            "it has an id of its own"
        );
        assert_eq!(bench.all(derived(99, 10)).await, [], "beyond the end");
        bench.broker.stop().await;
    }
}

#[tokio::test]
async fn only_what_a_committed_reader_sees_is_found() {
    let bench = Bench::start(true).await;
    let now = bench.sim.env().clock.wall_ms();
    let partition = bench.partition(0);
    let send = async |headers: &[(&str, &str)], hiding| {
        let batch = one(now, "a", 1, headers).build().unwrap();
        bench
            .agent
            .send(&bench.topic, 0, batch, hiding, WITHIN)
            .await
            .unwrap()
    };
    send(&[("walser-deliver-after", "3600000")], Deferral::Delayed).await;
    let half = send(
        &[(ID_HEADER, "half")],
        Deferral::Half {
            check_after_ms: 3_600_000,
        },
    )
    .await;
    bench.index().await;
    assert_eq!(bench.all(key("a")).await, []);
    let place = (bench.topic.name.clone(), 0);
    bench
        .agent
        .resolve_pending_message(place, half, "half", ProducerDecision::Commit, WITHIN)
        .await
        .unwrap();
    let mut visible = bench.all(SearchTerm::Id("half".into())).await;
    assert!(
        matches!(visible[..], [(0, copy)] if copy > half),
        "{visible:?}"
    );

    for (producer, committed) in [(1, false), (2, true)] {
        let producer_id = ProducerId(producer);
        let epoch = ProducerEpoch(0);
        let batch = one(now, "a", 1, &[])
            .producer(producer_id, epoch, 0)
            .transactional();
        let admission = partition.required_verification(producer_id, epoch).unwrap();
        let offset = partition.high_watermark().0;
        append(&partition, &batch.build().unwrap(), Acks::Leader, admission).unwrap();
        bench.index().await;
        assert_eq!(
            bench.all(key("a")).await,
            visible,
            "the transaction is open"
        );

        let marker = TransactionMarker {
            producer_id,
            epoch,
            committed,
            coordinator_epoch: 0,
            version: 1,
        };
        partition.append_marker(&marker).unwrap();
        bench.index().await;
        visible.splice(..0, committed.then_some((0, offset)));
        assert_eq!(bench.all(key("a")).await, visible);
    }
    bench.broker.stop().await;
}

#[tokio::test]
async fn an_answer_that_is_cut_short_says_so() {
    let bench = Bench::start(false).await;
    for time in 0..12 {
        bench.put(0, &one(time, "a", 1_000_000, &[])).await;
    }

    let large = bench.find(&SearchQuery::for_all_time(key("a"), 100)).await;
    assert_eq!(
        places(&large),
        Vec::from_iter((7..12).rev().map(|offset| (0, offset)))
    );
    assert!(!large.is_complete);

    let absent = SearchQuery::for_all_time(key("b"), 1);
    assert!(bench.find(&absent).await.is_complete);
    assert!(
        !bench
            .agent
            .search(&bench.topic, &absent, Duration::ZERO)
            .await
            .unwrap()
            .is_complete
    );
    bench.broker.stop().await;
}

#[tokio::test]
async fn the_pages_of_any_stretch_have_each_match_once() {
    for (seed, is_indexed) in [(1, true), (2, false)] {
        let bench = Bench::start(is_indexed).await;
        let random = Sim::new(seed).env().random;
        let below = |end: usize| usize::try_from(random.next_u64() % end as u64).unwrap();
        let mut keys = Vec::new();
        for round in 0..70 {
            // Large records among many small ones are more than a backward window can take.
            let is_large = (30..50).contains(&round);
            let (count, size) = if is_large {
                (1, 900_000)
            } else {
                (1 + below(300), below(20))
            };
            let mut batch = BatchBuilder::new([Codec::None, Codec::Lz4][below(2)]);
            for _ in 0..count {
                let key = below(400).min(20).to_string();
                batch.push(
                    Timestamp(1),
                    Some(key.as_bytes()),
                    Some(&vec![0; size]),
                    &[],
                );
                keys.push(key);
            }

            bench.put(0, &batch).await;
            if round == 60 {
                bench.index().await;
                keys.push("filler".to_owned());
            }
        }

        for case in 0..24 {
            let (wanted, count) = if case < 4 {
                (20, 700)
            } else {
                (below(20), 1 + below(9))
            };
            let wanted = wanted.to_string();
            let is_backward = case % 2 == 0;
            let ends = [below(keys.len() / 2), keys.len() / 2 + below(keys.len())];
            let offsets = i64::try_from(ends[0]).unwrap()..i64::try_from(ends[1]).unwrap();
            let matching = (0..)
                .zip(&keys)
                .filter(|it| offsets.contains(&it.0) && *it.1 == wanted);
            let mut expected = Vec::from_iter(matching.map(|it| it.0));
            if is_backward {
                expected.reverse();
            }

            let sought = SearchQuery::for_all_time(key(&wanted), count);
            let mut rest = vec![SearchRange {
                partition: 0,
                offsets,
                is_backward,
                is_uncommitted: false,
            }];
            let mut found = Vec::new();
            while !rest.is_empty() {
                let page = bench
                    .agent
                    .search_page(&bench.topic, &sought, rest)
                    .await
                    .unwrap();
                assert!(page.messages.len() <= count);
                found.extend(page.messages.iter().map(|it| it.offset));
                rest = page.rest;
            }
            assert_eq!(found, expected, "seed {seed}, case {case}");
        }
        bench.broker.stop().await;
    }
}

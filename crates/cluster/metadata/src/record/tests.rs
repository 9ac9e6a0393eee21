//! Pinned bytes of every record. A change to an expected value here is a change of the format.

use std::collections::BTreeSet;

use super::*;
use crate::SecurityProtocol;

fn samples() -> Vec<(MetadataRecord, &'static str)> {
    let recovery = crate::Recovery {
        previous: None,
        survivors: [NodeId(3)].into(),
    };
    let identity = Identity {
        id: Uuid::from_u128(1),
        recovery: Some(recovery),
    };
    let safety = ElectionState {
        eligible: [NodeId(2)].into(),
        needs_log_comparison: false,
        unclean_epoch: 5,
        replicated_offset: 7,
        log_comparison_epoch: 3,
        losses: LossEpochs::default(),
    };

    let topic = TopicId(Uuid::from_u128(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10));
    let text = |text: &str| text.to_owned();
    vec![
        (
            MetadataRecord::ClusterId { id: text("abc") },
            "010003616263",
        ),
        (
            MetadataRecord::Topic {
                id: topic,
                name: text("t"),
                internal: true,
            },
            "0101100102030405060708090a0b0c0d0e0f10017401",
        ),
        (
            MetadataRecord::Partition {
                topic,
                partition: 3,
                leader: Some(NodeId(1)),
                leader_epoch: LeaderEpoch(4),
                partition_epoch: 5,
                replicas: [NodeId(1), NodeId(2)].into(),
                isr: [NodeId(1)].into(),
            },
            "0102100102030405060708090a0b0c0d0e0f10060102080a0202040102",
        ),
        (
            MetadataRecord::PartitionChange {
                topic,
                partition: 300,
                leader: None,
                leader_epoch: LeaderEpoch(0),
                partition_epoch: 0,
                replicas: NodeList::default(),
                isr: NodeList::default(),
            },
            "0103100102030405060708090a0b0c0d0e0f10d8040000000000",
        ),
        (
            MetadataRecord::RemoveTopic { id: topic },
            "0104100102030405060708090a0b0c0d0e0f10",
        ),
        (
            MetadataRecord::SetConfig {
                resource: ConfigResource::Topic(text("t")),
                key: text("k"),
                value: text("v"),
            },
            "010500017401 6b0176",
        ),
        (
            MetadataRecord::RemoveConfig {
                resource: ConfigResource::Broker(NodeId(2)),
                key: text("k"),
            },
            "01060104016b",
        ),
        (
            MetadataRecord::RemoveConfig {
                resource: ConfigResource::ClusterDefault,
                key: text("k"),
            },
            "010602016b",
        ),
        (
            MetadataRecord::RemoveConfig {
                resource: ConfigResource::Group(text("g")),
                key: text("k"),
            },
            "0106030167016b",
        ),
        (
            MetadataRecord::RemoveConfig {
                resource: ConfigResource::ClientMetrics(text("m")),
                key: text("k"),
            },
            "010604016d016b",
        ),
        (
            MetadataRecord::RegisterBroker {
                node: NodeId(1),
                epoch: 9,
                incarnation: Uuid::from_u128(1),
                endpoints: vec![Endpoint {
                    name: text("L"),
                    host: text("h"),
                    port: 9092,
                    security: SecurityProtocol::SaslTls,
                }],
                rack: Some(text("r")),
                fenced: false,
            },
            "0107021210000000000000000000000000000000 0101014c0168844703010172 00",
        ),
        (
            MetadataRecord::UnregisterBroker { node: NodeId(1) },
            "010802",
        ),
        (MetadataRecord::FenceBroker { node: NodeId(1) }, "010902"),
        (MetadataRecord::UnfenceBroker { node: NodeId(-1) }, "010a01"),
        (MetadataRecord::ProducerIds { next: 1_000 }, "010bd00f"),
        (
            MetadataRecord::Feature {
                name: text("f"),
                level: 1,
            },
            "010c016602",
        ),
        (
            MetadataRecord::Directories {
                node: NodeId(1),
                directories: vec![Directory {
                    id: Uuid::from_u128(7),
                    path: text("/a"),
                }],
            },
            "010d0201 1000000000000000000000000000000007 022f61",
        ),
        (
            MetadataRecord::PartitionDirectory {
                topic,
                partition: 3,
                node: NodeId(1),
                directory: Uuid::from_u128(7),
            },
            "010e 100102030405060708090a0b0c0d0e0f10 0602 1000000000000000000000000000000007",
        ),
        (
            MetadataRecord::FixedFactor { topic },
            "010f 100102030405060708090a0b0c0d0e0f10",
        ),
        (
            MetadataRecord::Reassignment {
                topic,
                partition: 1,
                reassignment: Some(Reassignment {
                    origin: [NodeId(1)].into(),
                    target: [NodeId(2)].into(),
                }),
            },
            "0110 100102030405060708090a0b0c0d0e0f10 02 01 0102 0104",
        ),
        (
            MetadataRecord::Identity(identity),
            "01 12 10 00000000000000000000000000000001 01 00 01 06",
        ),
        (
            MetadataRecord::Safety {
                topic: TopicId(Uuid::from_u128(1)),
                partition: 1,
                safety,
            },
            "01 13 10 00000000000000000000000000000001 02 01 04 00 0a 0e 06",
        ),
        (
            MetadataRecord::DeletedTopic {
                id: TopicId(Uuid::from_u128(1)),
            },
            "01 14 10 00000000000000000000000000000001",
        ),
        (
            MetadataRecord::Service {
                node: NodeId(1),
                service: crate::ServiceState::Leaving,
            },
            "01 15 02 02",
        ),
        (
            MetadataRecord::Ailing {
                node: NodeId(1),
                directories: vec![Uuid::from_u128(1)],
            },
            "01 16 02 01 10 00000000000000000000000000000001",
        ),
        (
            MetadataRecord::Placing {
                topic: TopicId(Uuid::from_u128(1)),
                placing: crate::PlacementMode::ReplicationFactor(3),
            },
            "01 17 10 00000000000000000000000000000001 02 03",
        ),
        (
            MetadataRecord::Balancing(crate::BalancerState {
                is_activated: true,
                is_paused: false,
                rebalance: Some(crate::RebalanceTrigger::Requested),
            }),
            "01 18 01 00 01 01",
        ),
        (
            MetadataRecord::Damaged {
                node: NodeId(1),
                replicas: vec![(TopicId(Uuid::from_u128(1)), 3)],
            },
            "01 19 02 01 10 00000000000000000000000000000001 06",
        ),
        (
            MetadataRecord::Topology(Box::new(crate::topology::state::Change::Bind(
                crate::topology::model::Binding {
                    source: crate::topology::model::Name::new("/", "e"),
                    key: "k".into(),
                    target: crate::topology::model::Target::Queue("q".into()),
                    arguments: [].into(),
                },
            ))),
            "01 1a 06 01 2f 01 65 01 6b 00 01 71 00",
        ),
        (
            MetadataRecord::Declaration {
                pattern: "a.*".into(),
                mode: Some(subjects::service::Mode::Keyed(
                    subjects::service::Keyed::default(),
                )),
            },
            "01 1b 03 612e2a 01 00 00 00 a0f736 b0ea01 8008",
        ),
        (
            MetadataRecord::Catalog(Box::new(templates::CatalogChange::Version {
                id: 2,
                names: ("a".into(), "t".into()),
                number: 1,
                definition: templates::Definition {
                    title: "T".into(),
                    fields: vec![templates::TemplateField {
                        name: "f".into(),
                        kind: Some(templates::FieldType::Text),
                        ..Default::default()
                    }],
                    ..Default::default()
                },
            })),
            "01 1c 01 02 0161 0174 01 0154 01 0166 00 010d 00 00 00 00 00 00 00 00",
        ),
        (MetadataRecord::Level(Level(3)), "01 1d 03"),
        (
            MetadataRecord::StartSettings {
                node: NodeId(1),
                values: [(text("k"), text("v"))].into(),
            },
            "01 1e 02 01 016b 0176",
        ),
        (
            MetadataRecord::AgreedSettings([(text("k"), text(""))].into()),
            "01 1f 01 016b 00",
        ),
        (
            MetadataRecord::Losses {
                topic,
                partition: 1,
                losses: LossEpochs::default().with_loss(2).with_loss(5),
            },
            "01 20 100102030405060708090a0b0c0d0e0f10 02 04 0a",
        ),
        (
            MetadataRecord::Stream(Box::new(crate::streams::StreamDeclaration {
                topic,
                subjects: vec![text("a.*")],
                config: text("{}"),
                created_ms: 1_000,
            })),
            "01 30 100102030405060708090a0b0c0d0e0f10 01 03612e2a 027b7d d00f",
        ),
    ]
}

fn bytes(record: &MetadataRecord) -> Vec<u8> {
    let mut bytes = Vec::new();
    record.encode(&mut bytes);
    bytes
}

#[test]
fn encoding_is_pinned_and_round_trips() {
    let mut kinds = BTreeSet::new();
    for (record, expected) in samples() {
        let bytes = bytes(&record);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, expected.replace(' ', ""), "{record:?}");
        assert_eq!(MetadataRecord::decode(&bytes), Ok(record));
        kinds.insert(bytes[1]);
    }
    assert_eq!(kinds.len(), 33, "every kind of record needs a sample");
}

#[test]
fn encode_appends() {
    let mut bytes = vec![0xee];
    MetadataRecord::FenceBroker { node: NodeId(1) }.encode(&mut bytes);
    assert_eq!(bytes, [0xee, 1, 9, 2]);
}

#[test]
fn truncated_and_overlong_records_are_refused() {
    for (record, _) in samples() {
        let whole = bytes(&record);
        for len in 0..whole.len() {
            assert!(
                MetadataRecord::decode(&whole[..len]).is_err(),
                "{record:?} cut at {len}"
            );
        }
        let longer = [whole, vec![0]].concat();
        assert!(
            matches!(
                MetadataRecord::decode(&longer),
                Err(RecordError::Malformed { .. })
            ),
            "{record:?} with a byte too many"
        );
    }
}

#[test]
fn newer_format_version_is_reported() {
    assert_eq!(
        MetadataRecord::decode(&[2, 0]),
        Err(RecordError::NewerVersion { found: 2 })
    );
    let error = MetadataRecord::decode(&[200]).unwrap_err().to_string();
    assert!(error.contains("format version 200"), "{error}");
    assert!(matches!(
        MetadataRecord::decode(&[0, 0]),
        Err(RecordError::Malformed { .. })
    ));
    assert!(matches!(
        MetadataRecord::decode(&[1, 13]),
        Err(RecordError::Malformed { .. })
    ));
}

/// A declared length of four billion must not cause an allocation.
#[test]
fn declared_length_does_not_drive_allocation() {
    let huge = [1, 0, 0xff, 0xff, 0xff, 0xff, 0x0f];
    assert!(matches!(
        MetadataRecord::decode(&huge),
        Err(RecordError::Malformed { .. })
    ));
}

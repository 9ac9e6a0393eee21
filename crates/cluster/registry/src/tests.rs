//! The machine alone: its rules, and that no schedule of requests, compactions and restarts gives
//! an id twice.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::*;

/// A registry with its log.
#[derive(Default)]
struct Led {
    registry: Registry,
    log: Vec<Record>,
}

impl Led {
    fn ask(&mut self, request: Request) -> Result<Reply, u32> {
        let (reply, records) = self.registry.handle(7, request);
        assert!(
            reply.is_ok() || records.is_empty(),
            "a refusal has written records"
        );
        self.log.extend(records);
        reply.map_err(|it| it.error_code.0)
    }

    fn draft(
        &mut self,
        subject: &str,
        text: u8,
        references: &[(&str, i32)],
    ) -> Result<SchemaDraft, u32> {
        let references = references.iter().map(|&(subject, version)| Reference {
            name: subject.to_owned(),
            subject: subject.to_owned(),
            version,
        });
        let request = Request::Resolve {
            subject: subject.to_owned(),
            references: references.collect(),
        };
        let Reply::Resolved(ResolvedReferences {
            references,
            referred,
            ..
        }) = self.ask(request)?
        else {
            panic!()
        };

        let mut digest = [text; 32];
        digest[1..]
            .iter_mut()
            .zip(
                referred
                    .iter()
                    .chain(references.iter().map(|it| &it.version)),
            )
            .for_each(|(byte, id)| *byte = 100 + u8::try_from(*id).unwrap());
        digest[15] = references.first().map_or(0, |it| it.subject.as_bytes()[0]);
        let definition = SchemaDefinition {
            schema: text.to_string(),
            references,
            ..SchemaDefinition::default()
        };
        Ok(SchemaDraft {
            definition,
            digest,
            written_out: None,
            referred,
            version: None,
        })
    }

    /// Returns the id and the version.
    fn submit(&mut self, subject: &str, draft: SchemaDraft) -> Result<(i32, i32), u32> {
        let draft = Box::new(draft);
        let mut checked = None;
        loop {
            match self.ask(Request::Register {
                subject: subject.to_owned(),
                draft: draft.clone(),
                checked,
            })? {
                Reply::Version(it) => return Ok((it.definition.id, it.version)),
                Reply::Earlier(it) => checked = Some(it.stamp),
                other => panic!("{other:?}"),
            }
        }
    }

    fn register(
        &mut self,
        subject: &str,
        text: u8,
        references: &[(&str, i32)],
    ) -> Result<(i32, i32), u32> {
        let draft = self.draft(subject, text, references)?;
        self.submit(subject, draft)
    }

    fn import(
        &mut self,
        subject: &str,
        text: u8,
        id: i32,
        version: i32,
    ) -> Result<(i32, i32), u32> {
        let mut draft = self.draft(subject, text, &[])?;
        draft.definition.id = id;
        draft.version = Some(version);
        self.submit(subject, draft)
    }

    fn delete(&mut self, subject: &str, version: Option<i32>, permanent: bool) -> Result<(), u32> {
        let subject = subject.to_owned();
        let request = match version {
            Some(version) => Request::DeleteVersion {
                subject,
                version,
                permanent,
            },
            None => Request::DeleteSubject { subject, permanent },
        };
        self.ask(request).map(drop)
    }

    fn set_mode(&mut self, subject: Option<&str>, mode: Mode, force: bool) -> Result<(), u32> {
        self.ask(Request::SetMode {
            subject: subject.map(str::to_owned),
            mode,
            force,
        })
        .map(drop)
    }

    fn read(&mut self, id: i32) -> Result<SchemaWithImports, u32> {
        match self.ask(Request::Schema {
            mark: SchemaId::Id(id),
            with_imports: true,
        })? {
            Reply::Schema { bundle, .. } => Ok(bundle),
            other => panic!("{other:?}"),
        }
    }

    /// Keeps the last record of each key, and drops tombstones.
    fn compact(&mut self) {
        let last = BTreeMap::from_iter(
            self.log
                .iter()
                .enumerate()
                .map(|(at, it)| (it.0.clone(), at)),
        );
        let all = std::mem::take(&mut self.log).into_iter().enumerate();
        self.log = all
            .filter(|(at, it)| last[&it.0] == *at && it.1.is_some())
            .map(|it| it.1)
            .collect();
    }

    fn replayed(&self) -> Registry {
        let mut registry = Registry::default();
        for (key, value) in &self.log {
            assert!(registry.replay(key, value.as_deref()));
        }
        registry
    }
}

#[test]
fn a_schema_has_one_id_in_all_subjects_and_numbers_go_on_after_a_soft_delete() {
    let mut led = Led::default();
    assert_eq!(led.register("a", 1, &[]), Ok((1, 1)));
    assert_eq!(led.register("a", 2, &[]), Ok((2, 2)));
    assert_eq!(led.register("a", 1, &[]), Ok((1, 1)));
    assert_eq!(led.register("b", 2, &[]), Ok((2, 1)));
    assert_eq!(led.delete("a", None, true), Err(40405));
    assert_eq!(led.delete("a", None, false), Ok(()));
    assert_eq!(led.delete("a", None, false), Err(40404));
    assert!(
        led.read(1).is_ok(),
        "a soft-deleted schema is read by its id"
    );
    assert_eq!(led.register("a", 2, &[]), Ok((2, 3)));
    assert_eq!(
        led.delete("a", Some(2), true),
        Err(40402),
        "the new version has replaced it"
    );
    assert_eq!(led.delete("a", Some(3), true), Err(40407));
    assert_eq!(led.delete("a", Some(1), false), Err(40406));
    assert_eq!(led.delete("a", Some(1), true), Ok(()));
    assert_eq!(led.read(1), Err(40403));
    assert_eq!(led.register("c", 3, &[]), Ok((3, 1)));
    assert_eq!(
        led.register("c", 1, &[]),
        Ok((1, 2)),
        "the same schema gets its id back"
    );
}

#[test]
fn a_check_counts_only_while_the_subject_is_as_it_was() {
    let mut led = Led::default();
    led.register("a", 1, &[]).unwrap();
    let draft = Box::new(led.draft("a", 2, &[]).unwrap());
    let request = |checked| Request::Register {
        subject: "a".to_owned(),
        draft: draft.clone(),
        checked,
    };
    let Ok(Reply::Earlier(first)) = led.ask(request(None)) else {
        panic!("it was not checked")
    };
    led.register("a", 3, &[]).unwrap();

    let Ok(Reply::Earlier(second)) = led.ask(request(Some(first.stamp))) else {
        panic!("an old check counted")
    };

    assert_eq!(second.versions[0].0, 2);
    assert!(matches!(
        led.ask(request(Some(second.stamp))),
        Ok(Reply::Version(_))
    ));
}

#[test]
fn a_repeated_registration_does_not_undo_a_deletion() {
    let mut led = Led::default();
    let draft = Box::new(led.draft("a", 1, &[]).unwrap());
    let request = |checked| Request::Register {
        subject: "a".to_owned(),
        draft: draft.clone(),
        checked,
    };
    let Ok(Reply::Earlier(earlier)) = led.ask(request(None)) else {
        panic!("it has written")
    };
    let repeated = || request(Some(earlier.stamp.clone()));
    let version = |reply| match reply {
        Reply::Version(it) => it.version,
        other => panic!("{other:?}"),
    };

    assert_eq!(led.ask(repeated()).map(version), Ok(1));
    assert_eq!(led.ask(repeated()).map(version), Ok(1));

    led.delete("a", None, false).unwrap();
    assert_eq!(
        led.ask(repeated()).map(version),
        Ok(1),
        "the retry gets the first outcome"
    );
    assert_eq!(
        led.delete("a", None, false),
        Err(40404),
        "and the subject stays deleted"
    );
    assert_eq!(
        led.register("a", 1, &[]),
        Ok((1, 2)),
        "a new request brings the schema back"
    );
}

#[test]
fn an_import_may_add_the_schema_of_a_deleted_version() {
    let mut led = Led::default();
    led.set_mode(Some("a"), Mode::Import, false).unwrap();
    led.import("a", 1, 40, 1).unwrap();
    led.delete("a", Some(1), false).unwrap();

    assert_eq!(led.import("a", 1, 40, 2), Ok((40, 2)));
}

#[test]
fn a_reference_keeps_its_schema() {
    let mut led = Led::default();
    assert_eq!(led.register("b", 2, &[("a", 1)]), Err(42201));
    led.register("a", 1, &[]).unwrap();
    led.register("b", 2, &[("a", -1)]).unwrap();
    led.register("c", 3, &[("b", 1)]).unwrap();
    assert_eq!(
        Vec::from_iter(led.read(3).unwrap().imports.into_iter().map(|it| it.name)),
        ["a", "b"]
    );
    assert_eq!(led.delete("b", None, false), Err(42206));

    led.delete("c", None, false).unwrap();
    led.delete("b", None, false).unwrap();
    assert_eq!(led.delete("b", None, true), Err(42206));

    led.delete("c", None, true).unwrap();
    assert_eq!(led.delete("b", None, true), Ok(()));
}

#[test]
fn modes_decide_who_chooses_ids() {
    let mut led = Led::default();
    led.register("a", 1, &[]).unwrap();
    assert_eq!(led.import("a", 2, 50, 2), Err(42205));
    assert_eq!(led.set_mode(None, Mode::Import, false), Err(42205));

    led.set_mode(Some("b"), Mode::Import, false).unwrap();
    assert_eq!(led.register("b", 2, &[]), Err(42205));
    assert_eq!(led.import("b", 2, 1, 1), Err(42205), "the id is taken");
    assert_eq!(led.import("b", 2, 50, 4), Ok((50, 4)));
    assert_eq!(led.import("b", 2, 50, 4), Ok((50, 4)));
    assert_eq!(
        led.import("b", 3, 51, 4),
        Err(42205),
        "the version is taken"
    );
    assert_eq!(led.register("a", 3, &[]), Ok((51, 2)));

    led.set_mode(Some("a"), Mode::ReadWrite, false).unwrap();
    led.set_mode(None, Mode::ReadOnlyOverride, false).unwrap();
    assert_eq!(
        led.register("a", 3, &[]),
        Ok((51, 2)),
        "a known schema needs no change"
    );
    assert_eq!(led.register("a", 4, &[]), Err(42205));
    assert_eq!(led.delete("a", None, false), Err(42205));
}

#[test]
fn reserved_ids_are_only_for_imports() {
    let mut led = Led::default();
    led.ask(Request::Reserve { id: 40 }).unwrap();
    led.ask(Request::Reserve { id: 4 }).unwrap();
    led.compact();
    led.registry = led.replayed();
    assert_eq!(led.register("a", 1, &[]), Ok((41, 1)));
    led.set_mode(Some("b"), Mode::Import, false).unwrap();
    assert_eq!(led.import("b", 2, 40, 1), Ok((40, 1)));
}

#[test]
fn damaged_records_give_no_id_back() {
    let mut led = Led::default();
    led.register("a", 1, &[]).unwrap();
    let intact = led.log.len();
    assert_eq!(led.register("a", 2, &[]), Ok((2, 2)));
    let lost = led.log.split_off(intact).len();
    led.registry = led.replayed();
    led.registry.finish_replay(lost.try_into().unwrap(), 0);
    assert!(led.register("a", 3, &[]).unwrap().0 > 2);
}

#[test]
fn a_damaged_import_gives_no_id_back() {
    let mut led = Led::default();
    led.set_mode(Some("a"), Mode::Import, false).unwrap();
    led.import("a", 1, 100_001, 1).unwrap();

    let mut damaged = Led::default();
    damaged
        .registry
        .finish_replay(led.log.len().try_into().unwrap(), 0);
    assert!(damaged.register("b", 2, &[]).unwrap().0 > 100_001);
}

#[test]
fn two_restores_of_one_backup_give_different_ids() {
    let first_id_after_restore = |backup_id_max: i32, seconds: i64| {
        let mut led = Led::default();
        led.ask(Request::Reserve { id: backup_id_max }).unwrap();
        led.registry
            .skip_ids_after_recovery(10_003, 1_800_000_000_000 + seconds * 1_000);
        led.register("a", 1, &[]).unwrap().0
    };

    // The second backup is of a cluster that was just restored itself.
    for backup_id_max in [5, first_id_after_restore(5, 0)] {
        let first = first_id_after_restore(backup_id_max, 60);
        let second = first_id_after_restore(backup_id_max, 3_660);
        assert!(
            first > backup_id_max + 100_000,
            "{first} after {backup_id_max}"
        );
        assert!(second >= first + 3_600, "{second} an hour after {first}");
    }
}

#[test]
fn a_version_that_has_lost_its_schema_blocks_nothing() {
    let mut led = Led::default();
    led.register("a", 1, &[]).unwrap();
    let damaged = led.log.len();
    led.register("b", 1, &[]).unwrap();
    led.log.drain(..damaged);
    led.registry = led.replayed();
    let listed = led.ask(Request::Several(vec![SubjectVersionRef {
        subject: "b".to_owned(),
        version: 1,
    }]));
    assert!(matches!(listed, Ok(Reply::Versions(it)) if it.is_empty()));
    assert_eq!(led.register("b", 2, &[]), Ok((2, 2)));
    assert_eq!(led.delete("b", Some(1), false), Ok(()));
}

#[test]
fn one_subject_cannot_fill_the_registry() {
    let mut led = Led::default();
    let mut large = |subject, text| {
        let mut draft = led.draft(subject, text, &[]).unwrap();
        draft.definition.schema = "x".repeat(1 << 20);
        led.submit(subject, draft)
    };
    assert_eq!(
        (1..100).find(|text| large("a", *text) == Err(42209)),
        Some(33)
    );
    assert!(large("b", 100).is_ok());
}

#[test]
fn the_format_of_records_stays() {
    let mut led = Led::default();
    led.register("a", 1, &[]).unwrap();
    led.set_mode(None, Mode::ReadOnly, false).unwrap();
    let mut digest = [1; 32];
    digest[15] = 0;

    let schema = [
        &[0][..],
        &digest,
        &[16],
        &digest[..16],
        &[1, 0, 1, b'1', 0, 0, 0],
    ]
    .concat();
    let expected = [
        (vec![0, 2], Some(schema)),
        (vec![1, 1, b'a', 2], Some(vec![1, 2, 14, 0])),
        (vec![2, 0], Some(vec![2, 0, 0, 1, 1])),
    ];
    assert_eq!(led.log, expected);
}

#[test]
fn a_mark_is_before_the_payload_or_in_a_header() {
    let guid = SchemaId::Guid(uuid::Uuid::from_bytes([9; 16]));
    let of = |bytes: &[u8], header: Option<Vec<u8>>| {
        SchemaId::from_record(bytes, header.as_deref())
            .map(|(mark, payload)| (mark, payload.into_owned()))
    };
    assert_eq!(
        of(&[0, 0, 0, 1, 2, 7], None),
        Some((SchemaId::Id(258), vec![7]))
    );
    assert_eq!(of(&[7], Some(guid.prepend_to(&[]))), Some((guid, vec![7])));
    assert_eq!(
        of(&[7], Some(guid.prepend_to(&[2, 4]))),
        Some((guid, vec![2, 4, 7]))
    );
    assert_eq!(of(&[0, 0, 0, 1], None), None);
    assert_eq!(of(&[0, 0, 0, 1, 2, 7], Some(vec![5])), None);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_id_ever_has_two_schemas(steps in prop::collection::vec((0..10_u8, 0..3_usize, 1..6_u8, 1..5_i32), 0..80)) {
        let (mut led, mut seen) = (Led::default(), BTreeMap::new());
        for (kind, subject, text, number) in steps {
            let (other, subject) = (["b", "c", "a"][subject], ["a", "b", "c"][subject]);
            match kind {
                0 | 1 => drop(led.register(subject, text, &[])),
                2 => drop(led.register(subject, text, &[(other, -1)])),
                3 => drop(led.delete(subject, Some(number), text > 2)),
                4 | 5 => drop(led.delete(subject, None, kind == 5)),
                6 => drop(led.import(subject, text, number + i32::from(text), number)),
                7 => drop(led.set_mode(Some(subject), if text == 1 { Mode::Import } else { Mode::ReadWrite }, true)),
                8 => led.compact(),
                _ => led.registry = led.replayed(),
            }
            prop_assert_eq!(&led.replayed(), &led.registry);
            for id in Vec::from_iter(led.registry.versions_by_schema.iter().map(|it| it.0)) {
                let bundle = led.read(id).expect("a version has its schema, and that its references");
                let content = (bundle.definition.schema, bundle.imports);
                prop_assert_eq!(seen.entry(id).or_insert_with(|| content.clone()), &content);
            }
        }
    }

    #[test]
    fn any_record_is_replayed_or_left_out(key in prop::collection::vec(0..3_u8, 0..6), value in prop::option::of(prop::collection::vec(0..3_u8, 0..70))) {
        let mut led = Led::default();
        led.registry.replay(&key, value.as_deref());
        prop_assert!(led.register("z", 1, &[]).is_ok() || led.registry.settings.contains_key(&None));
    }
}

#[test]
fn an_id_that_a_recovery_has_lost_is_not_given_again() {
    let mut last = 0;
    // Each recovery loses the whole log, and with it the skip of the one before.
    for epoch in [0, 2, 4] {
        let mut led = Led::default();
        if epoch > 0 {
            led.registry.skip_ids_after_recovery(epoch, 0);
            led.ask(Request::Subjects {
                prefix: String::new(),
                shown: DeletedFilter::Live,
            })
            .unwrap();
            led.registry = Registry::default();
            led.log
                .iter()
                .for_each(|it| assert!(led.registry.replay(&it.0, it.1.as_deref())));
        }

        let draft = led.draft("s", 1, &[]).unwrap();
        let (id, _) = led.submit("s", draft).unwrap();
        assert!(id > last, "{id} after {last}");
        last = id;
    }
}

#[test]
fn the_subjects_of_one_rule_leave_versions_and_bytes_for_others() {
    // Many subjects with one small schema, and few with large ones.
    for (bytes, ids, expected) in [(1, 1, 90_000), (1 << 20, 255, 231)] {
        let mut led = Led::default();
        let mut register = |prefix: &str, number: usize| {
            let subject = format!("{prefix}{number}");
            let mut draft = led
                .draft(&subject, u8::try_from(number % ids).unwrap(), &[])
                .unwrap();
            draft.definition.schema = "x".repeat(bytes);
            let stamp = led
                .registry
                .compatibility_stamp(&subject, crate::Level::None, &[]);
            let request = Request::Register {
                subject,
                draft: Box::new(draft),
                checked: Some(stamp),
            };
            led.registry
                .handle_with_limits(7, request, |_| Some(prefix.to_owned()))
                .0
                .is_ok()
        };
        let taken = (0..100_000).take_while(|it| register("a-", *it)).count();
        assert_eq!((taken, register("b-", taken)), (expected, true));
    }
}

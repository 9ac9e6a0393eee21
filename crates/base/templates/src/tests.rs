//! Fields at their limits, the text of a notice, and the catalogue's versions.

use super::*;

fn definition(names: &[&str]) -> Definition {
    let fields = names
        .iter()
        .map(|it| TemplateField {
            name: (*it).into(),
            ..TemplateField::default()
        })
        .collect();
    Definition {
        title: "Title".into(),
        fields,
        ..Definition::default()
    }
}

#[test]
fn each_type_takes_its_values_and_refuses_others_by_name() {
    let wide = |count| "课".repeat(count);
    let digits = |count| "7".repeat(count);
    #[rustfmt::skip]
    let cases: [(&str, &[&str], &[&str]); 14] = [
        ("thing1", &[&wide(20), "<b>"], &[&wide(21), "", " ", "a\nb", "a\u{202e}b"]),
        ("number2", &[&digits(32), "1.5"], &[&digits(33), "1.", ".5", "1,5", "-1"]),
        ("letter", &[&"a".repeat(32)], &[&"a".repeat(33), "a1", "ä"]),
        ("character_string1", &["A-1/b 2"], &[&digits(33), "课"]),
        ("symbol1", &["%-+*！"], &["%%%%%%", "a"]),
        ("phrase1", &[&wide(5)], &[&wide(6), "done"]),
        ("name1", &[&wide(10), "Zoë O'Neil-van Dijks"], &[&wide(11), &format!("课{}", "a".repeat(10)), "R2D2"]),
        ("amount1", &["¥1234567890.50", "12元", "€1"], &["12345678901", "$$1", "$", "1 EUR"]),
        ("phone_number1", &["+86-0766-66888866"], &[&digits(18), "call me", "--"]),
        ("car_number1", &["粤A8Z888挂"], &["A粤8", "ABCDEFGHI"]),
        ("time1", &["9:05", "23:59:59", "2019年10月1日 15:01", "15:01 ~ 16:00", "2028-02-29"], &["24:00", "9:5", "3pm", "2026-02-29", "1:00~2:00~3:00"]),
        ("date1", &["2026/10/01", "2026-10-01T15:01~16:00"], &["15:01", "2026-13-01", "2026-10/01", "26-10-01"]),
        ("date2", &["10月1日", "01-01", "02/29", "10月1日 15:01", "10月1日~10月7日", "2019年10月", "2018-01"], &["13月1日", "02-30", "2018-13", "10月", "2018-01-", "2019"]),
        ("text1", &[&wide(200)], &[&wide(201)]),
    ];

    for (name, good, bad) in cases {
        let definition = definition(&[name]).validate_and_normalize().unwrap();
        let check = |value: &str| definition.validate_values([(name.into(), value.into())].into());
        for value in good {
            assert_eq!(check(value), Ok(vec![(*value).to_owned()]), "{name}");
        }
        for value in bad {
            assert_eq!(
                check(value).map_err(|it| it.field),
                Err(Some(name.into())),
                "{value}"
            );
        }
    }
}

#[test]
fn missing_unknown_and_doubled_fields_are_named() {
    let known = definition(&["thing1"]).validate_and_normalize().unwrap();
    let with_text = |text: &str| {
        Definition {
            text: Some(text.into()),
            ..known.clone()
        }
        .validate_and_normalize()
        .map(drop)
    };
    for (outcome, name) in [
        (known.validate_values([].into()).map(drop), "thing1"),
        (
            known
                .validate_values([("thing2".into(), "a".into())].into())
                .map(drop),
            "thing2",
        ),
        (
            definition(&["thing1", "thing1"])
                .validate_and_normalize()
                .map(drop),
            "thing1",
        ),
        (
            definition(&["course"]).validate_and_normalize().map(drop),
            "course",
        ),
        (
            definition(&["enum1"]).validate_and_normalize().map(drop),
            "enum1",
        ),
        (with_text("{{ time2 }}"), "time2"),
    ] {
        assert_eq!(outcome.unwrap_err().field.as_deref(), Some(name));
    }
}

#[test]
fn a_value_is_never_read_as_a_placeholder() {
    let plain = definition(&["thing1", "thing2"]);
    let values = ["{{thing2}}".to_owned(), "b".to_owned()];
    assert_eq!(plain.render(&values).text, "thing1: {{thing2}}\nthing2: b");
    let text = Some("{{thing1}}\r\n{{ thing2.DATA }} {{".into());
    assert_eq!(
        Definition { text, ..plain }
            .validate_and_normalize()
            .unwrap()
            .render(&values)
            .text,
        "{{thing2}}\nb {{"
    );
}

#[test]
fn versions_grow_and_ids_are_never_used_twice() {
    let mut catalog = TemplateCatalog::default();
    let mut request = |request: CatalogRequest| {
        catalog
            .changes_for(&request)?
            .iter()
            .for_each(|it| catalog.apply(it));
        let mut rebuilt = TemplateCatalog::default();
        catalog.to_changes().for_each(|it| rebuilt.apply(&it));
        assert_eq!(rebuilt, catalog);
        Ok::<_, String>((
            catalog
                .template("a", "t")
                .map(|it| (it.id, it.latest_version(), it.is_banned())),
            catalog.deletion_count(),
        ))
    };

    let put = |definition| CatalogRequest::Put("a".into(), "t".into(), definition, Secret([1; 32]));
    assert_eq!(request(put(definition(&[]))), Ok((Some((2, 1, false)), 0)));
    assert_eq!(request(put(definition(&[]))), Ok((Some((2, 1, false)), 0)));
    assert_eq!(
        request(put(Definition {
            banned: Some(true),
            ..definition(&[])
        })),
        Ok((Some((2, 1, true)), 0))
    );
    assert_eq!(
        request(put(definition(&["thing1"]))),
        Ok((Some((2, 2, true)), 0))
    );
    assert!(
        request(put(Definition {
            kind: ConsentKind::LongTerm,
            ..definition(&[])
        }))
        .is_err()
    );
    assert_eq!(
        request(CatalogRequest::DeleteApp("a".into())),
        Ok((None, 2))
    );
    assert_eq!(request(put(definition(&[]))), Ok((Some((4, 1, false)), 2)));
    let after = |seen, field| {
        let edited = definition(&[field]);
        CatalogRequest::PutAfter(seen, "a".into(), "t".into(), edited, Secret([1; 32]))
    };
    assert!(request(after(0, "thing1")).is_err(), "it exists");
    for attempt in ["first", "repeated"] {
        let saved = request(after(1, "thing1"));
        assert_eq!(saved, Ok((Some((4, 2, false)), 2)), "the {attempt} attempt");
    }
    assert!(
        request(after(1, "thing2")).is_err(),
        "another edit came first"
    );
    assert_eq!(
        [2, 4, 5].map(|it| catalog.has_deleted(it)),
        [true, false, false]
    );
}

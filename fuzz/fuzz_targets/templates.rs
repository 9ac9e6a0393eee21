//! Templates and their values. What passes has no control character, and stays short where its type
//! says so.
#![no_main]

use templates::Definition;

/// A definition in JSON, and then a line for each value.
fn check(data: &[u8]) {
    let Ok(text) = str::from_utf8(data) else {
        return;
    };
    let mut lines = text.split('\n');
    let parsed = lines
        .next()
        .and_then(|it| serde_json::from_str::<Definition>(it).ok());
    let Some(definition) = parsed.and_then(|it| it.validate_and_normalize().ok()) else {
        return;
    };
    assert_eq!(
        definition.clone().validate_and_normalize().as_ref(),
        Ok(&definition)
    );

    let data = definition
        .fields
        .iter()
        .zip(lines)
        .map(|(field, value)| (field.name.clone(), value.to_owned()));
    let Ok(values) = definition.validate_values(data.collect()) else {
        return;
    };
    let shown = definition.render(&values);
    assert!(
        !shown.title.contains(char::is_control)
            && !shown
                .text
                .contains(|it: char| it.is_control() && it != '\n')
    );

    for (field, value) in definition.fields.iter().zip(&values) {
        let is_long = matches!(
            field.kind,
            Some(templates::FieldType::Text | templates::FieldType::Enum)
        );
        assert!(is_long || value.chars().count() <= 64, "{field:?}");
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let values = [
        ("time1", "2026年10月1日 15:01~16:00"),
        ("date1", "2028-02-29T23:59:59"),
        ("amount1", "¥12.50元"),
        ("car_number1", "粤A8Z888挂"),
        ("number1", "1.5"),
        ("thing1", "{{thing1}}"),
    ];
    let seed = |(name, value)| {
        format!(
            r#"{{"title":"t","text":"a {{{{{name}}}}} b","fields":[{{"name":"{name}"}}]}}{}{value}"#,
            '\n'
        )
    };
    values.map(seed).map(String::into_bytes).into()
}

walser_fuzz::target!(check, seeds);

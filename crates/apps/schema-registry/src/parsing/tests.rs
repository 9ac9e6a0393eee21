//! Which submissions are the same schema, which are refused, and what breaks compatibility.

use registry::Level;

use super::*;

const ID: &str = r#"{"name": "id", "type": "long"}"#;
const NOTE: &str = r#"{"name": "note", "type": "string"}"#;

fn order(fields: &[&str]) -> Submission {
    let fields = fields.join(", ");
    let schema = format!(r#"{{"type": "record", "name": "Order", "fields": [{fields}]}}"#);
    Submission {
        schema,
        ..Submission::default()
    }
}

fn parse(submission: Submission) -> Result<ParsedDraft, SchemaRegistryError> {
    let resolved = ResolvedReferences {
        references: Vec::new(),
        referred: Vec::new(),
        imports: Vec::new(),
        imported: std::collections::BTreeMap::new(),
        subjects: Vec::new(),
        normalizes: false,
    };
    parse_submitted(submission, resolved, false).map(|(drafted, _)| drafted)
}

fn digest_for(submission: Submission) -> Digest {
    let (draft, _) = parse(submission).unwrap();
    draft.digest
}

#[test]
fn spaces_and_empty_metadata_make_no_new_schema() {
    let known = digest_for(order(&[ID]));
    let compact = Submission {
        schema: order(&[ID]).schema.replace(' ', ""),
        ..order(&[])
    };
    let empty = Submission {
        metadata: Some(json!({"tags": {}, "sensitive": []})),
        ..order(&[ID])
    };

    assert_eq!(digest_for(compact), known);
    assert_eq!(digest_for(empty), known);
}

#[test]
fn a_field_or_metadata_makes_a_new_schema() {
    let known = digest_for(order(&[ID]));
    let owned = Submission {
        metadata: Some(json!({"properties": {"owner": "a"}})),
        ..order(&[ID])
    };

    assert_ne!(digest_for(order(&[ID, NOTE])), known);
    assert_ne!(digest_for(owned), known);
}

#[test]
fn a_refusal_names_its_cause() {
    let nested = (0..=METADATA_DEPTH_MAX).fold(json!(1), |inner, _| json!([inner]));
    let cases = [
        (
            Submission {
                schema: " ".into(),
                ..order(&[])
            },
            "it is empty",
        ),
        (
            Submission {
                schema: "{".into(),
                ..order(&[])
            },
            "Invalid schema",
        ),
        (
            Submission {
                rule_set: Some(json!({"domainRules": [1]})),
                ..order(&[ID])
            },
            "no rule sets",
        ),
        (
            Submission {
                metadata: Some(nested),
                ..order(&[ID])
            },
            "levels at most",
        ),
    ];

    for (submission, cause) in cases {
        let message = parse(submission)
            .err()
            .map(|it| it.message)
            .unwrap_or_default();
        assert!(message.contains(cause), "{message:?} lacks {cause:?}");
    }
}

#[test]
fn a_new_field_without_a_default_breaks_only_backward_compatibility() {
    let (_, new) = parse(order(&[ID, NOTE])).unwrap();
    let breaks_at = |level| {
        let (old, _) = parse(order(&[ID])).unwrap();
        let bundle = SchemaWithImports {
            definition: old.definition,
            imports: Vec::new(),
        };
        let stamp = CompatibilityStamp {
            level,
            ids: vec![1],
            last_version: 1,
        };
        incompatibility_messages(
            &new,
            &VersionsToCompare {
                stamp,
                versions: vec![(1, bundle)],
            },
        )
        .unwrap()
    };

    let backward = breaks_at(Level::Backward);
    assert!(
        backward[0].starts_with("The new schema (reader) cannot read version 1"),
        "{backward:?}"
    );
    assert_eq!(breaks_at(Level::Full), backward);
    assert_eq!(breaks_at(Level::Forward), [""; 0]);
    assert_eq!(breaks_at(Level::None), [""; 0]);
}

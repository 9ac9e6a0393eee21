//! Tests of the verdicts on pairs of JSON Schemas.

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use crate::json::tests::{LATER, parsed};
use crate::{BudgetExceeded, WorkBudget};

/// Each break as its rule, and its path if it has one.
fn verdict(reader: &Value, writer: &Value) -> String {
    let breaks = parsed(reader)
        .incompatibilities(&parsed(writer), &mut WorkBudget::default())
        .unwrap();
    Vec::from_iter(
        breaks
            .iter()
            .map(|it| format!("{} {}", it.rule, it.path).trim().to_owned()),
    )
    .join(", ")
}

/// A line has the narrow schema, the wide one, and why the narrow one cannot read the wide one.
const WIDENINGS: &str = r#"
{"type":"integer"} | {"type":"number"} | TYPE_NARROWED
{"type":"string"} | {"type":["string","null"]} | TYPE_CHANGED
{"maxLength":1} | {"maxLength":2} | MAX_LENGTH_DECREASED
{"minimum":1} | {} | MINIMUM_ADDED
{"minimum":1,"exclusiveMinimum":true} | {"exclusiveMinimum":0} | EXCLUSIVE_MINIMUM_INCREASED
{"multipleOf":0.3} | {"multipleOf":0.1} | MULTIPLE_OF_EXPANDED
{"pattern":"a"} | {} | PATTERN_ADDED
{"type":"string","enum":["a"]} | {"type":"string","enum":["b","a"]} | ENUM_ARRAY_NARROWED
{"const":1} | {"enum":[1,2]} | ENUM_ARRAY_NARROWED
{"type":"string","enum":["a"]} | {"type":"string"} | TYPE_CHANGED
{"properties":{"a":{"type":"null"}}} | {} | PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL a
{"additionalProperties":false} | {"properties":{"a":{}},"additionalProperties":false} | PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL a
{"unevaluatedProperties":false} | {} | ADDITIONAL_PROPERTIES_REMOVED
{"additionalProperties":{"type":"null"}} | {} | ADDITIONAL_PROPERTIES_NARROWED
{"patternProperties":{"a":{"type":"null"}}} | {"patternProperties":{"a":{"type":"null"},"b":{}},"properties":{"b":{}}} |
{"additionalProperties":{"type":"null"}} | {"additionalProperties":{"type":"null"},"properties":{"a":{}}} | PROPERTY_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL a
{"patternProperties":{"a":{"type":"null"}}} | {} | PATTERN_PROPERTY_ADDED a
{"required":["a"]} | {} | REQUIRED_ATTRIBUTE_ADDED a
{"required":["a"],"properties":{"a":{"default":1}}} | {"title":"x","format":"y"} |
{"dependencies":{"a":["b","c"]}} | {"dependentRequired":{"a":["b"]}} | DEPENDENCY_ARRAY_EXTENDED a
{"dependentSchemas":{"a":{"required":["b"]}}} | {} | DEPENDENCY_SCHEMA_ADDED a
{"items":{"type":"integer"}} | {"items":{"type":"number"}} | TYPE_NARROWED []
{"items":[{"type":"null"}]} | {} | ITEM_ADDED_TO_OPEN_CONTENT_MODEL [0]
{"items":[{}],"additionalItems":false} | {"prefixItems":[{},{}],"items":false} | ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL [1]
{"contains":{},"minContains":2} | {"contains":{}} | MIN_CONTAINS_INCREASED
{"uniqueItems":true} | {} | UNIQUE_ITEMS_ADDED
{"oneOf":[{"type":"null"}]} | {"oneOf":[{"type":"string"},{"type":"null"}]} | SUM_TYPE_NARROWED, TYPE_CHANGED
{"type":["string","null"]} | {"oneOf":[{"type":"string"},{"type":"null"}]} |
{"oneOf":[{"minimum":1},{"maximum":2}]} | {"anyOf":[{"minimum":1},{"maximum":2}]} | COMBINED_TYPE_CHANGED
{"allOf":[{"minimum":1},{"maximum":2}]} | {"allOf":[{"maximum":2}]} | MINIMUM_ADDED, PRODUCT_TYPE_EXTENDED
{"not":{"type":"number"}} | {"not":{"type":"integer"}} | NOT_TYPE_EXTENDED
{"if":{"minimum":1},"then":false} | {} | KEYWORD_CHANGED
{"type":"array","contains":{"const":1}} | {"contains":{"const":1,"title":"x"}} | TYPE_CHANGED
"#;

#[test]
fn a_reader_may_only_accept_more() {
    for line in WIDENINGS.trim().lines() {
        let [narrow, wide, expected] = Vec::from_iter(line.split('|').map(str::trim))[..] else {
            panic!("{line}")
        };
        let [narrow, wide] = [narrow, wide].map(|it| serde_json::from_str(it).unwrap());
        assert_eq!(verdict(&wide, &narrow), "", "{line}");
        assert_eq!(verdict(&narrow, &wide), expected, "{line}");
    }
}

#[test]
fn an_added_property_needs_a_closed_object() {
    let reader = json!({"properties": {"a": {"type": "null"}}, "required": ["a"]});
    let closed = json!({"additionalProperties": false});
    assert_eq!(
        verdict(&reader, &closed),
        "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL a"
    );
    let reader = parsed(&reader);
    let open = parsed(&json!({}));
    let breaks = reader
        .incompatibilities(&open, &mut WorkBudget::default())
        .unwrap();
    assert!(
        breaks[0]
            .fix
            .contains("open unless it has \"additionalProperties\": false")
    );
    let mut spent = WorkBudget::default();
    spent.spend(crate::limits::STEPS_MAX - 5).unwrap();
    assert_eq!(
        reader.incompatibilities(&open, &mut spent),
        Err(BudgetExceeded)
    );
}

#[test]
fn recursive_schemas_compare() {
    let tree =
        |leaf| json!({"properties": {"kids": {"items": {"$ref": "#"}}, "n": {"type": leaf}}});
    assert_eq!(verdict(&tree("number"), &tree("integer")), "");
    assert_eq!(
        verdict(&tree("integer"), &tree("number")),
        "TYPE_NARROWED n"
    );
}

#[test]
fn a_verdict_that_rests_on_a_failed_branch_is_forgotten() {
    let to = |name| json!({"$ref": format!("#/$defs/{name}")});
    let schema = |first, leaf| {
        json!({"properties": {"a": first, "b": to("list")}, "$defs": {
            "node": {"properties": {"kids": to("list"), "n": {"type": leaf}}},
            "list": {"items": to("node")},
        }})
    };
    let reader = schema(json!({"anyOf": [to("node"), {}]}), "integer");
    assert_eq!(
        verdict(&reader, &schema(to("node"), "number")),
        "TYPE_NARROWED b[].n"
    );
}

#[test]
fn an_overridden_dynamic_anchor_allows_no_change() {
    let schema = |leaf| {
        json!({"$schema": LATER, "$ref": "list", "$defs": {
            "own": {"$dynamicAnchor": "item", "type": leaf},
            "list": {"$id": "list", "items": {"$dynamicRef": "#item"}, "$defs": {"any": {"$dynamicAnchor": "item"}}},
        }})
    };

    assert_eq!(verdict(&schema("null"), &schema("null")), "");
    assert_eq!(
        verdict(&schema("null"), &schema("string")),
        "KEYWORD_CHANGED"
    );
    assert!(
        parsed(&schema("null"))
            .encode(&json!([1]))
            .unwrap_err()
            .problem
            .contains("cannot check")
    );
}

/// Schemas without `oneOf` and defaults, whose rules are lenient.
fn schemas() -> impl Strategy<Value = Value> {
    let leaves = json!([true, false, {"type": "integer"}, {"type": ["number", "string"]}, {"type": "object"},
        {"enum": [1, "a"]}, {"const": 1}, {"maximum": 1}, {"minLength": 2}, {"required": ["a"]}]);
    select(leaves.as_array().unwrap().clone()).prop_recursive(2, 6, 2, |inner| {
        (0..11, inner.clone(), inner).prop_map(|(shape, a, b)| match shape {
            0 => json!({"anyOf": [a, b]}),
            1 => json!({"allOf": [a, b]}),
            2 => json!({"not": a}),
            3 => json!({"properties": {"a": a}, "additionalProperties": b}),
            4 => json!({"patternProperties": {"a": a}, "additionalProperties": b}),
            5 => json!({"properties": {"a": a}, "patternProperties": {".": b}}),
            6 => json!({"prefixItems": [a], "items": b}),
            7 => json!({"items": a, "contains": b}),
            8 => json!({"dependencies": {"a": a}}),
            9 => json!({"allOf": [a], "unevaluatedProperties": b}),
            _ => json!({"if": a, "then": b}),
        })
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2000,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_compatible_reader_accepts_the_values_of_the_writer(reader in schemas(), writer in schemas()) {
        let wider = json!({"anyOf": [reader, writer]});
        prop_assert_eq!(verdict(&wider, &writer), "");
        if verdict(&reader, &writer).is_empty() {
            let (reader, writer) = (parsed(&reader), parsed(&writer));
            for it in [json!(1), json!(2), json!(0.5), json!("a"), json!("ab"), json!({}), json!([])] {
                for value in [json!([it]), json!([1, it]), json!({"a": it}), json!({"ab": it}), json!({"b": it}), it] {
                    prop_assert!(writer.encode(&value).is_err() || reader.encode(&value).is_ok(), "{value}");
                }
            }
        }
    }
}

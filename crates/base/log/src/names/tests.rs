//! Formatting and parsing of names and ids.

use super::*;

#[test]
fn ids_have_the_same_text_as_in_kafka() {
    // The text that `kafka-storage random-uuid` prints for the same bits.
    for (bits, text) in [
        (0_u128, "AAAAAAAAAAAAAAAAAAAAAA"),
        (1, "AAAAAAAAAAAAAAAAAAAAAQ"),
        (u128::MAX, "_____________________w"),
    ] {
        assert_eq!(format_id(Uuid::from_u128(bits)), text);
        assert_eq!(parse_id(text), Some(Uuid::from_u128(bits)));
    }
    for bad in [
        "",
        "AAAAAAAAAAAAAAAAAAAAA",
        "AAAAAAAAAAAAAAAAAAAAAB",
        "AAAAAAAAAAAAAAAAAAAA=A",
    ] {
        assert_eq!(parse_id(bad), None, "{bad:?}");
    }
}

#[test]
fn names_round_trip() {
    assert_eq!(segment_file(Offset(42), LOG), "00000000000000000042.log");
    assert_eq!(
        parse_segment_file("00000000000000000042.log"),
        Some((Offset(42), LOG))
    );
    for bad in [
        "42.log",
        "00000000000000000042",
        "0000000000000000004x.log",
        EPOCHS,
    ] {
        assert_eq!(parse_segment_file(bad), None, "{bad}");
    }
    assert_eq!(parse_partition_dir("a-b-3"), Some(("a-b", 3)));
    for bad in [
        "a",
        "-3",
        "a-",
        "a-03",
        "a--1-delete",
        "a-0.6f-delete",
        "a-99999999999",
    ] {
        assert_eq!(parse_partition_dir(bad), None, "{bad}");
    }
}

#[test]
fn a_moved_directory_does_not_look_like_a_partition() {
    let long = format!("{}-0", "x".repeat(249));
    for ending in [DELETED_DIR, STRAY_DIR] {
        let moved = renamed_dir(&long, "AAAAAAAAAAAAAAAAAAAAAA", ending);
        assert_eq!(moved.len(), 255);
        assert!(moved.ends_with(ending), "{moved}");
        assert_eq!(parse_partition_dir(&moved), None);
    }
}

//! The rows of the page, and each complaint against a planted fault.

use super::{FileKind, files_without_table, render_rows};

fn own_rows(source: &str) -> anyhow::Result<String> {
    render_rows(source, Some("RabbitMQ"), FileKind::Protocol)
}

#[test]
fn values_have_their_units() {
    for (constant, expected) in [
        ("LINKS_MAX: u32 = 2_000_005", "2,000,005"),
        ("A_BYTES_MAX: usize = 32_767", "32,767 bytes"),
        ("A_BYTES_MAX: usize = BASE + (64 << 10)", "4,160 KiB"),
        ("A_BYTES_MAX: usize = 1 + 1 << 2 * 10", "2 MiB"),
        ("WAIT: Duration = Duration::from_secs(12 * 3600)", "12 h"),
        ("WAIT: Duration = Duration::from_millis(300)", "300 ms"),
        ("DELAY_MS_MAX: i64 = 24 * 3_600_000", "24 h"),
        ("HEARTBEAT_SECONDS: u16 = 60", "60 s"),
    ] {
        let source = format!(
            "const BASE: usize = 4 << 20; // internal\n/// One.\n/// Two.\n/// RabbitMQ: 7.\npub const {constant};"
        );
        assert_eq!(
            own_rows(&source).unwrap(),
            format!("| One. Two. | {expected} | 7 |\n")
        );
    }
}

#[test]
fn a_constant_that_cannot_get_a_row_is_found() {
    for (source, complaint) in [
        ("/// Links.\npub(crate) const A: u32 = 1;", "A needs a line"),
        ("/// Links.\nconst A: u32 =\n    1;", "A needs a line"),
        (
            "/// RabbitMQ: 7.\nconst A: u32 = 1;",
            "A needs a doc comment",
        ),
        (
            "/// Links.\n/// RabbitMQ: 7.\nconst A: u32 = 4 / 2;",
            "cannot compute A",
        ),
    ] {
        let error = own_rows(source).unwrap_err().to_string();
        assert!(error.contains(complaint), "{source}: {error}");
    }
}

#[test]
fn a_shared_file_gives_only_the_rows_of_the_peer() {
    let source =
        "/// A.\n/// Kafka: 1.\n/// RabbitMQ: 2.\nconst A: u8 = 3;\n/// B.\nconst B: u8 = 4;";
    assert_eq!(
        render_rows(source, Some("Kafka"), FileKind::Shared).unwrap(),
        "| A. | 3 | 1 |\n"
    );
    assert_eq!(
        render_rows(source, Some("Mosquitto"), FileKind::Shared).unwrap(),
        ""
    );
}

#[test]
fn a_protocol_without_a_table_is_found() {
    let files = [
        "crates/protocols/mqtt/src/limits.rs",
        "crates/protocols/new/src/limits.rs",
    ];
    assert_eq!(files_without_table(&files.map(str::to_owned)).len(), 1);
}

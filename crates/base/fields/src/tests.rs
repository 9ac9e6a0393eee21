//! Tables and properties, against bytes that pika has encoded.

use crate::{Properties, Table, TableBuilder, Value};

#[test]
fn properties_are_read_and_written_as_clients_encode_them() {
    let bytes = b"\xb0\x40\x04text\0\0\0\x0e\x01aI\0\0\0\x07\x01bA\0\0\0\0\x02\0\0\0\0\0\0\0\x09";
    let properties = Properties::parse(bytes).unwrap();
    assert_eq!(properties.content_type, Some(&b"text"[..]));
    assert_eq!(properties.header("a"), Some(Value::long(7)));
    assert_eq!(
        (properties.delivery_mode, properties.timestamp),
        (Some(2), Some(9))
    );
    assert_eq!(properties.encode(), bytes);
    for len in 0..bytes.len() {
        assert!(Properties::parse(&bytes[..len]).is_err(), "{len} bytes");
    }
}

#[test]
fn a_copy_keeps_the_type_of_each_value() {
    let bytes = b"\x01ab\xff\x01bB\xff\x01cs\xff\xfe\x01di\xff\xff\xff\xff\x01eD\x02\0\0\x01\0\x01fV\x01gx\0\0\0\x01\0";
    let table = Table::parse(bytes).unwrap();
    assert_eq!(
        table
            .take(4)
            .filter_map(|it| it.1.as_integer())
            .collect::<Vec<_>>(),
        [-1, 255, -2, 0xffff_ffff]
    );
    assert_eq!(table.collect::<TableBuilder>().table().encoded(), bytes);
}

#[test]
fn tables_that_mean_the_same_are_equal_once_normalized() {
    let normalized = |bytes: &[u8]| Table::parse(bytes).unwrap().normalized();
    assert_eq!(
        normalized(b"\x01bV\x01ab\x05"),
        normalized(b"\x01aI\0\0\0\x05\x01bV")
    );
    assert_ne!(normalized(b"\x01ab\x05"), normalized(b"\x01aS\0\0\0\x015"));
}

#[test]
fn nesting_is_limited() {
    let nested = |depth| {
        (1..depth).fold(TableBuilder::default(), |inner, _| {
            TableBuilder::default()
                .put("a", Value::Table(inner.table()))
                .clone()
        })
    };
    assert!(Table::parse(nested(32).table().encoded()).is_ok());
    assert!(Table::parse(nested(33).table().encoded()).is_err());
}

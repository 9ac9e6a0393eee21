//! The only copy of the registry is damaged.

use std::io::IoSlice;

use env::disk::OpenMode;

use crate::schemas::{ORDER, fails, start, words};
use crate::support::{Sandbox, disk};

#[test]
fn a_damaged_schema_is_lost_alone_and_keeps_its_id() {
    // In the second batch: the base offset, the magic byte, and a letter of the schema.
    for in_header in [Some(7), Some(16), None] {
        let sandbox = Sandbox::new(&format!("damage-{}", in_header.unwrap_or(0)));
        let (broker, _) = start(&sandbox);
        for name in ["First", "Second", "Third"] {
            let line = format!("schema register {name}");
            broker.out_with(&words(&line), &ORDER.replace("Order", name));
        }
        broker.stop();
        let path = sandbox.path("data/__schemas-0/00000000000000000000.log");
        let bytes = disk().read(&path, 1 << 20).unwrap();
        let second = 12 + u32::from_be_bytes(bytes[8..12].try_into().unwrap()) as usize;
        let name = bytes.windows(6).position(|it| it == b"Second").unwrap();
        let at = in_header.map_or(name, |it| second + it);
        let file = disk().open(&path, OpenMode::Write).unwrap();
        file.write_all_at(&[IoSlice::new(b"X")], at as u64).unwrap();

        let (broker, _) = start(&sandbox);
        assert!(broker.out(&words("schema show --id 1")).contains("First"));
        assert!(broker.out(&words("schema show --id 3")).contains("Third"));
        fails(&broker, "schema show --id 2", "", 5, "error");
        broker.out_with(&words("schema register new"), ORDER);
        assert!(broker.json(&words("schema versions new"))[0]["id"].as_i64() > Some(3));
    }
}

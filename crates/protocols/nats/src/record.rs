//! A stored event as a record, and any record as an event.
//!
//! The key is the subject, and the value is the payload. Headers stay headers.

use std::borrow::Cow;

use gateway::limits::FOREIGN_HEADERS_BYTES_MAX;
use messages::{CONTENT_TYPE, CORRELATION_ID, REPLY_TO, is_reserved, shared_headers};
use records::{BatchBuilder, Record, Timestamp};
use subjects::Message;
use subjects::headers::{self, Block};

/// Precedes a header whose name means something to the broker or to another protocol.
const ESCAPE: &str = "nats.";
/// How NATS and HTTP clients write [`CONTENT_TYPE`].
const MEDIA_TYPE: &str = "Content-Type";
/// A Kafka producer can put any id into a header.
const ID_BYTES_MAX: usize = 255;

/// Adds an event to a batch as a record. It leaves out the broker's headers, and escapes those that mean something to other protocols.
pub(crate) fn push(batch: &mut BatchBuilder, now: Timestamp, message: &Message<'_>) {
    let named = headers::all(message.headers).filter(|it| !headers::is_reserved(it.0));
    let named = named.filter_map(|(name, value)| match str::from_utf8(name).ok()? {
        name if name.eq_ignore_ascii_case(CONTENT_TYPE) => Some((CONTENT_TYPE.into(), value)),
        name @ (CORRELATION_ID | REPLY_TO) => Some((name.into(), value)),
        name if is_reserved(name) || name.starts_with(ESCAPE) => {
            Some(([ESCAPE, name].concat().into(), value))
        }
        name => Some((Cow::from(name), value)),
    });
    let named = Vec::from_iter(named);
    let all = Vec::from_iter(named.iter().map(|(name, value)| (&**name, Some(*value))));
    batch.push(now, Some(message.subject.as_bytes()), Some(message.payload), &all);
}

/// The subject of a record: its key, if `pattern` matches that. Otherwise it is the pattern, with the key for the first wildcard and `_`
/// for all others.
pub(crate) fn subject_of<'a>(pattern: &str, record: &Record<'a>) -> Cow<'a, str> {
    let key = record.key.and_then(|it| str::from_utf8(it).ok()).unwrap_or_default();
    let fits = |it: &str| subjects::is_subject(it) && subjects::covers(pattern, it);
    let fill = |mut first: Option<&'a str>| {
        let tokens = pattern
            .split('.')
            .map(|it| if matches!(it, "*" | ">") { first.take().unwrap_or("_") } else { it });
        Vec::from_iter(tokens).join(".")
    };

    if fits(key) {
        key.into()
    } else {
        Some(fill(Some(key))).filter(|it| fits(it)).unwrap_or_else(|| fill(None)).into()
    }
}

/// The NATS headers of a record, with its id, partition and offset. Headers that NATS cannot carry are left out.
pub(crate) fn headers_of(record: &Record<'_>, id: &str, partition: i32, offset: i64) -> Vec<u8> {
    let block = Block::default()
        .with(headers::PARTITION, partition.to_string())
        .with(headers::OFFSET, offset.to_string())
        .with(headers::ID, &id[..id.floor_char_boundary(ID_BYTES_MAX)]);
    let mut room = FOREIGN_HEADERS_BYTES_MAX;
    let carried = shared_headers(record).filter_map(|(name, value)| {
        let name = str::from_utf8(name).ok()?;
        let value = str::from_utf8(value.unwrap_or_default()).ok()?;
        let shown = if name == CONTENT_TYPE {
            MEDIA_TYPE
        } else {
            name.strip_prefix(ESCAPE).unwrap_or(name)
        };
        room = room.checked_sub(name.len() + value.len())?;
        (!headers::is_reserved(shown.as_bytes())).then_some((shown, value))
    });
    carried.fold(block, |block, (name, value)| block.with(name, value)).finish()
}

#[cfg(test)]
mod tests {
    use records::{Batch, Codec};

    use super::*;
    use gateway::stored::parse;

    #[test]
    fn every_record_has_a_subject() {
        for (pattern, key, expected) in [
            ("a.>", Some(&b"a.b.c"[..]), "a.b.c"),
            ("a.>", Some(b"4.2"), "a.4.2"),
            ("a.*", Some(b"4.2"), "a._"),
            ("a.*.*", Some(b"42"), "a.42._"),
            ("a.*", Some(b"x y\r\n"), "a._"),
            ("a.*", Some(b"*"), "a._"),
            ("a.*", None, "a._"),
            ("a", Some(b"b"), "a"),
        ] {
            assert_eq!(subject_of(pattern, &Record { key, ..Record::default() }), expected);
        }
    }

    #[test]
    fn headers_come_back_and_cannot_pose_as_those_of_other_protocols() {
        let own = "Content-Type: a/b\r\nmqtt.retain: 1\r\nnats.x: 2\r\nA: 3\r\n\r\n";
        let headers = format!("NATS/1.0\r\n{own}");
        let mut batch = BatchBuilder::new(Codec::None);
        push(
            &mut batch,
            Timestamp(1),
            &Message { headers: headers.as_bytes(), ..Message::default() },
        );

        let bytes = batch.build().unwrap();
        let record = parse(Batch::parse(&bytes).unwrap().record_section());
        let expected =
            format!("NATS/1.0\r\nWalser-Partition: 1\r\nWalser-Offset: 7\r\nWalser-Id: i\r\n{own}");
        assert_eq!(String::from_utf8(headers_of(&record, "i", 1, 7)).unwrap(), expected);
    }
}

//! A stored event or a message of a stream as a record, and any record as such a message.
//!
//! The key is the subject, and the value is the payload. Headers stay headers.

use std::borrow::Cow;

use gateway::limits::FOREIGN_HEADERS_BYTES_MAX;
use messages::{
    CONTENT_TYPE, CORRELATION_ID, REPLY_TO, is_reserved_header, protocol_neutral_headers,
};
use records::{BatchBuilder, Record, Timestamp};
use streams::Publication;
use subjects::Message;
use subjects::headers::{self, HeaderBlockBuilder};

/// Precedes a header whose name means something to the broker or to another protocol.
const ESCAPE_PREFIX: &str = "nats.";
/// How NATS and HTTP clients write [`CONTENT_TYPE`].
const NATS_CONTENT_TYPE: &str = "Content-Type";
/// A Kafka producer can put any id into a header.
const ID_BYTES_MAX: usize = 255;

/// What becomes of the header `Content-Type` in another case.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Spelling {
    /// It is the content type, and comes back as `Content-Type`.
    Normalized,
    /// It is an ordinary header, because a stream returns its messages as they were published.
    Kept,
}

/// A record as a message of a stream.
pub(crate) struct StreamRecord<'a> {
    /// Its key if that is a subject, and else the stream's name.
    pub subject: &'a str,
    /// The headers that NATS can carry.
    pub headers: Vec<u8>,
    pub payload: &'a [u8],
}

impl<'a> StreamRecord<'a> {
    pub fn new(stream_name: &'a str, record: &Record<'a>) -> StreamRecord<'a> {
        let key = record.key.and_then(|key| str::from_utf8(key).ok());
        // A filter cannot select the subjects of inboxes.
        let subject =
            key.filter(|key| subjects::is_valid_subject(key) && subjects::matches(">", key));
        let block = nats_headers(record)
            .fold(HeaderBlockBuilder::default(), |block, (name, value)| {
                block.with(name, value)
            });
        StreamRecord {
            subject: subject.unwrap_or(stream_name),
            headers: block.finish(),
            payload: record.value.unwrap_or_default(),
        }
    }

    pub fn publication(&self) -> Publication<'_> {
        Publication {
            subject: self.subject,
            headers: &self.headers,
            payload_len: self.payload.len(),
        }
    }
}

/// The headers of a record under their names in NATS, without the broker's.
fn nats_headers<'a>(record: &Record<'a>) -> impl Iterator<Item = (&'a str, &'a [u8])> + use<'a> {
    protocol_neutral_headers(record).filter_map(|(name, value)| {
        let name = match str::from_utf8(name).ok()? {
            CONTENT_TYPE => NATS_CONTENT_TYPE,
            name => name.strip_prefix(ESCAPE_PREFIX).unwrap_or(name),
        };
        (!headers::is_reserved(name.as_bytes())).then_some((name, value.unwrap_or_default()))
    })
}

/// Adds a NATS message to a batch as a Kafka record, with its subject as the key. It leaves out the
/// broker's headers, and escapes those that mean something to other protocols.
pub(crate) fn append_message(
    batch: &mut BatchBuilder,
    now: Timestamp,
    message: &Message<'_>,
    spelling: Spelling,
) {
    let is_content_type = |name: &str| match spelling {
        Spelling::Normalized => name.eq_ignore_ascii_case(CONTENT_TYPE),
        Spelling::Kept => name == NATS_CONTENT_TYPE,
    };
    let converted =
        headers::entries(message.headers).filter(|(name, _)| !headers::is_reserved(name));
    let converted = converted.filter_map(|(name, value)| match str::from_utf8(name).ok()? {
        name if is_content_type(name) => Some((CONTENT_TYPE.into(), value)),
        name @ (CORRELATION_ID | REPLY_TO) => Some((name.into(), value)),
        name if is_reserved_header(name) || name.starts_with(ESCAPE_PREFIX) => {
            Some(([ESCAPE_PREFIX, name].concat().into(), value))
        }
        name => Some((Cow::from(name), value)),
    });
    let converted = Vec::from_iter(converted);
    let record_headers = Vec::from_iter(
        converted
            .iter()
            .map(|(name, value)| (&**name, Some(*value))),
    );
    batch.push(
        now,
        Some(message.subject.as_bytes()),
        Some(message.payload),
        &record_headers,
    );
}

/// The NATS subject of a Kafka record: its key, if `pattern` matches that. Otherwise it is the
/// pattern, with the key for the first wildcard and `_` for all others. If that is invalid too, all
/// wildcards become `_`.
pub(crate) fn subject_of<'a>(pattern: &str, record: &Record<'a>) -> Cow<'a, str> {
    let key = record
        .key
        .and_then(|key| str::from_utf8(key).ok())
        .unwrap_or_default();
    let matches_pattern =
        |subject: &str| subjects::is_valid_subject(subject) && subjects::covers(pattern, subject);
    let fill_wildcards = |mut first: Option<&'a str>| {
        let tokens = pattern.split('.').map(|token| {
            if matches!(token, "*" | ">") {
                first.take().unwrap_or("_")
            } else {
                token
            }
        });
        Vec::from_iter(tokens).join(".")
    };

    if matches_pattern(key) {
        key.into()
    } else {
        Some(fill_wildcards(Some(key)))
            .filter(|subject| matches_pattern(subject))
            .unwrap_or_else(|| fill_wildcards(None))
            .into()
    }
}

/// Encodes the NATS headers of a Kafka record, with its id, partition and offset. Headers that NATS
/// cannot carry, reserved ones and those beyond the size limit are left out.
pub(crate) fn headers_of(record: &Record<'_>, id: &str, partition: i32, offset: i64) -> Vec<u8> {
    let block = HeaderBlockBuilder::default()
        .with(headers::PARTITION, partition.to_string())
        .with(headers::OFFSET, offset.to_string())
        .with(headers::ID, &id[..id.floor_char_boundary(ID_BYTES_MAX)]);
    let mut bytes_left = FOREIGN_HEADERS_BYTES_MAX;
    let carried = nats_headers(record).filter_map(|(name, value)| {
        let value = str::from_utf8(value).ok()?;
        bytes_left = bytes_left.checked_sub(name.len() + value.len())?;
        Some((name, value))
    });
    carried
        .fold(block, |block, (name, value)| block.with(name, value))
        .finish()
}

#[cfg(test)]
mod tests {
    use records::{Batch, Codec};

    use super::*;
    use gateway::stored::parse_record;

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
            assert_eq!(
                subject_of(
                    pattern,
                    &Record {
                        key,
                        ..Record::default()
                    }
                ),
                expected
            );
        }
    }

    #[test]
    fn headers_come_back_and_cannot_pose_as_those_of_other_protocols() {
        let own = "Content-Type: a/b\r\nmqtt.retain: 1\r\nnats.x: 2\r\nA: 3\r\n\r\n";
        let headers = format!("NATS/1.0\r\n{own}");
        let mut batch = BatchBuilder::new(Codec::None);
        append_message(
            &mut batch,
            Timestamp(1),
            &Message {
                headers: headers.as_bytes(),
                ..Message::default()
            },
            Spelling::Normalized,
        );

        let bytes = batch.build().unwrap();
        let record = parse_record(Batch::parse(&bytes).unwrap().record_section());
        let expected =
            format!("NATS/1.0\r\nWalser-Partition: 1\r\nWalser-Offset: 7\r\nWalser-Id: i\r\n{own}");
        assert_eq!(
            String::from_utf8(headers_of(&record, "i", 1, 7)).unwrap(),
            expected
        );
    }

    #[test]
    fn a_record_whose_key_is_no_subject_gets_the_name_of_its_stream() {
        for (key, expected) in [
            (Some(&b"a.b"[..]), "a.b"),
            (Some(b"a.*"), "S"),
            (Some(b"a b"), "S"),
            (Some(b"\xff"), "S"),
            (Some(b"_INBOX.x.1"), "S"),
            (Some(b""), "S"),
            (None, "S"),
        ] {
            let record = Record {
                key,
                ..Record::default()
            };
            let message = StreamRecord::new("S", &record);
            assert_eq!(message.subject, expected);
            assert!(message.headers.is_empty());
            assert!(message.payload.is_empty());
        }
    }

    #[test]
    fn a_stream_returns_a_message_as_it_was_published_without_the_headers_of_the_broker() {
        let own = "Content-Type: a/b\r\ncontent-type: c/d\r\nmqtt.retain: 1\r\nnats.x: 2\r\n\
                   A: 3\r\nA: 4\r\n\r\n";
        let headers = format!("NATS/1.0\r\nWalser-Principal: admin\r\n{own}");
        let published = Message {
            subject: "a.b",
            reply: "",
            headers: headers.as_bytes(),
            payload: b"hello",
        };
        let mut batch = BatchBuilder::new(Codec::None);
        append_message(&mut batch, Timestamp(1), &published, Spelling::Kept);

        let bytes = batch.build().unwrap();
        let record = parse_record(Batch::parse(&bytes).unwrap().record_section());
        let message = StreamRecord::new("S", &record);
        assert_eq!(message.payload, b"hello");

        let publication = message.publication();
        assert_eq!(publication.subject, "a.b");
        assert_eq!(publication.payload_len, 5);
        assert_eq!(
            str::from_utf8(publication.headers).unwrap(),
            format!("NATS/1.0\r\n{own}")
        );
    }
}

//! The properties of a message: flags that say which are present, and then those.

use crate::reader::{Malformed, Reader, put_long, put_short};
use crate::table::{Table, Value};

/// The properties of a message. A string has at most 255 bytes, and need not be UTF-8.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Properties<'a> {
    /// The media type of the body.
    pub content_type: Option<&'a [u8]>,
    /// Its encoding, such as `gzip`.
    pub content_encoding: Option<&'a [u8]>,
    /// The application's headers.
    pub headers: Option<Table<'a>>,
    /// 2 for a persistent message.
    pub delivery_mode: Option<u8>,
    /// Higher is sooner.
    pub priority: Option<u8>,
    /// Names the request that this message answers.
    pub correlation_id: Option<&'a [u8]>,
    /// Where the answer goes.
    pub reply_to: Option<&'a [u8]>,
    /// The time to live, as milliseconds in decimal.
    pub expiration: Option<&'a [u8]>,
    /// The application's name for the message.
    pub message_id: Option<&'a [u8]>,
    /// Seconds since 1970.
    pub timestamp: Option<u64>,
    /// The application's name for the kind of message.
    pub kind: Option<&'a [u8]>,
    /// The user of the publisher.
    pub user_id: Option<&'a [u8]>,
    /// The application of the publisher.
    pub app_id: Option<&'a [u8]>,
    /// Unused.
    pub cluster_id: Option<&'a [u8]>,
}

impl<'a> Properties<'a> {
    /// Reads properties that take up all of the bytes.
    pub fn parse(bytes: &'a [u8]) -> Result<Properties<'a>, Malformed> {
        let reader = &mut Reader(bytes);
        let flags = reader.u16()?;
        let has = |bit: u16| flags & (0x8000 >> bit) != 0;
        let properties = Properties {
            content_type: has(0).then(|| reader.short()).transpose()?,
            content_encoding: has(1).then(|| reader.short()).transpose()?,
            headers: has(2).then(|| Table::read(reader)).transpose()?,
            delivery_mode: has(3).then(|| reader.u8()).transpose()?,
            priority: has(4).then(|| reader.u8()).transpose()?,
            correlation_id: has(5).then(|| reader.short()).transpose()?,
            reply_to: has(6).then(|| reader.short()).transpose()?,
            expiration: has(7).then(|| reader.short()).transpose()?,
            message_id: has(8).then(|| reader.short()).transpose()?,
            timestamp: has(9).then(|| reader.u64()).transpose()?,
            kind: has(10).then(|| reader.short()).transpose()?,
            user_id: has(11).then(|| reader.short()).transpose()?,
            app_id: has(12).then(|| reader.short()).transpose()?,
            cluster_id: has(13).then(|| reader.short()).transpose()?,
        };

        // Bits 14 and 15 announce properties that AMQP 0-9-1 does not define.
        if !reader.0.is_empty() || has(14) || has(15) {
            return Err(Malformed("a message has unknown properties"));
        }
        Ok(properties)
    }

    /// The inverse of [`Properties::parse`].
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        enum Field<'a> {
            Short(&'a [u8]),
            Table(Table<'a>),
            Byte(u8),
            Time(u64),
        }

        let fields = [
            self.content_type.map(Field::Short),
            self.content_encoding.map(Field::Short),
            self.headers.map(Field::Table),
            self.delivery_mode.map(Field::Byte),
            self.priority.map(Field::Byte),
            self.correlation_id.map(Field::Short),
            self.reply_to.map(Field::Short),
            self.expiration.map(Field::Short),
            self.message_id.map(Field::Short),
            self.timestamp.map(Field::Time),
            self.kind.map(Field::Short),
            self.user_id.map(Field::Short),
            self.app_id.map(Field::Short),
            self.cluster_id.map(Field::Short),
        ];

        let flags =
            fields.iter().fold(0_u16, |flags, it| (flags << 1) | u16::from(it.is_some())) << 2;
        let mut out = Vec::with_capacity(64);
        out.extend(flags.to_be_bytes());
        for field in fields.into_iter().flatten() {
            match field {
                Field::Short(bytes) => put_short(&mut out, bytes),
                Field::Table(table) => put_long(&mut out, table.encoded()),
                Field::Byte(byte) => out.push(byte),
                Field::Time(seconds) => out.extend(seconds.to_be_bytes()),
            }
        }
        out
    }

    /// The first header with this name.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<Value<'a>> {
        self.headers?.get(name)
    }
}

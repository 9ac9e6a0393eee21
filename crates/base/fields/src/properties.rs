//! The properties of a message: flags that say which are present, and then those.

use crate::reader::{Malformed, Reader, put_long_string, put_short_string};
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
    /// Names the request that this message responds to.
    pub correlation_id: Option<&'a [u8]>,
    /// Where the response goes.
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
    /// Parses the properties of an AMQP 0-9-1 message: 16 flags, from the highest bit down, and
    /// then each property whose flag is set. They must take up all of `bytes`.
    pub fn parse(bytes: &'a [u8]) -> Result<Properties<'a>, Malformed> {
        let reader = &mut Reader(bytes);
        let flags = reader.u16()?;
        let has_flag = |bit: u16| flags & (0x8000 >> bit) != 0;
        let properties = Properties {
            content_type: has_flag(0).then(|| reader.short_string()).transpose()?,
            content_encoding: has_flag(1).then(|| reader.short_string()).transpose()?,
            headers: has_flag(2).then(|| Table::read(reader)).transpose()?,
            delivery_mode: has_flag(3).then(|| reader.u8()).transpose()?,
            priority: has_flag(4).then(|| reader.u8()).transpose()?,
            correlation_id: has_flag(5).then(|| reader.short_string()).transpose()?,
            reply_to: has_flag(6).then(|| reader.short_string()).transpose()?,
            expiration: has_flag(7).then(|| reader.short_string()).transpose()?,
            message_id: has_flag(8).then(|| reader.short_string()).transpose()?,
            timestamp: has_flag(9).then(|| reader.u64()).transpose()?,
            kind: has_flag(10).then(|| reader.short_string()).transpose()?,
            user_id: has_flag(11).then(|| reader.short_string()).transpose()?,
            app_id: has_flag(12).then(|| reader.short_string()).transpose()?,
            cluster_id: has_flag(13).then(|| reader.short_string()).transpose()?,
        };

        // Bits 14 and 15 announce properties that AMQP 0-9-1 does not define.
        if !reader.0.is_empty() || has_flag(14) || has_flag(15) {
            return Err(Malformed("a message has unknown properties"));
        }
        Ok(properties)
    }

    /// Encodes the properties of an AMQP 0-9-1 message: 16 flags that say which are present, and
    /// then their values.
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

        // The first property has the highest bit.
        let mut flags = 0_u16;
        for (index, field) in fields.iter().enumerate() {
            if field.is_some() {
                flags |= 0x8000 >> index;
            }
        }
        let mut out = Vec::with_capacity(64);
        out.extend(flags.to_be_bytes());
        for field in fields.into_iter().flatten() {
            match field {
                Field::Short(bytes) => put_short_string(&mut out, bytes),
                Field::Table(table) => put_long_string(&mut out, table.encoded()),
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

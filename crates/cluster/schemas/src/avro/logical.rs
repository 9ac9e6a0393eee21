//! Logical types and their text. An invalid or unknown one is ignored, as Avro's specification demands.

use jiff::SignedDuration;
use jiff::civil::{DateTime, Time};
use jiff::fmt::temporal::Pieces;
use serde_json::{Map, Value};

use super::types::{Decimal, Kind, Logical};
use crate::digits::is_leap_second;
use crate::limits::DECIMAL_DIGITS_MAX;

const DAY_NANOS: i64 = 86_400_000_000_000;
pub(super) const MILLI: i64 = 1_000_000;
pub(super) const MICRO: i64 = 1_000;

impl Logical {
    /// The logical type in a type's `properties`. `None` if it is unknown or does not fit the underlying `kind`.
    pub(super) fn of(kind: &Kind, properties: &Map<String, Value>) -> Option<Logical> {
        Some(match (properties.get("logicalType")?.as_str()?, kind) {
            ("decimal", Kind::Bytes | Kind::Fixed(_)) => {
                Logical::Decimal(Decimal::of(kind, properties)?)
            }
            ("uuid", Kind::Fixed(16)) => Logical::Uuid,
            ("date", Kind::Int) => Logical::Date,
            ("time-millis", Kind::Int) => Logical::Time(MILLI),
            ("time-micros", Kind::Long) => Logical::Time(MICRO),
            ("timestamp-millis", Kind::Long) => Logical::Timestamp(MILLI),
            ("timestamp-micros", Kind::Long) => Logical::Timestamp(MICRO),
            ("timestamp-nanos", Kind::Long) => Logical::Timestamp(1),
            ("local-timestamp-millis", Kind::Long) => Logical::LocalTimestamp(MILLI),
            ("local-timestamp-micros", Kind::Long) => Logical::LocalTimestamp(MICRO),
            ("local-timestamp-nanos", Kind::Long) => Logical::LocalTimestamp(1),
            _ => return None,
        })
    }

    /// The unit of a time or date, in nanoseconds.
    fn unit(self) -> i64 {
        match self {
            Logical::Time(unit) | Logical::Timestamp(unit) | Logical::LocalTimestamp(unit) => unit,
            _ => DAY_NANOS,
        }
    }

    /// A date or time in ISO 8601. `None` beyond the years with four digits, or beyond the day.
    pub(super) fn time_text(self, number: i64) -> Option<String> {
        let nanos = i128::from(number) * i128::from(self.unit());
        let seconds = i64::try_from(nanos.div_euclid(1_000_000_000)).ok()?;
        let since =
            SignedDuration::new(seconds, i32::try_from(nanos.rem_euclid(1_000_000_000)).ok()?);
        let civil = epoch().checked_add(since).ok()?;

        match self {
            Logical::Date => Some(civil.date().to_string()),
            Logical::Time(_) => (civil.date() == epoch().date()).then(|| civil.time().to_string()),
            Logical::Timestamp(_) => Some(format!("{civil}Z")),
            Logical::LocalTimestamp(_) => Some(civil.to_string()),
            Logical::Decimal(_) | Logical::Uuid => None,
        }
    }

    /// The reverse of [`Logical::time_text`]. `None` also if the text is finer than the unit, or has a part that the type lacks.
    pub(super) fn time_number(self, text: &str) -> Option<i64> {
        let (civil, offset) = if let Logical::Time(_) = self {
            let is_bare = text.bytes().all(|it| it.is_ascii_digit() || b"T:.,".contains(&it));
            let time = text.parse::<Time>().ok().filter(|_| is_bare && text.rfind('T') <= Some(0));
            (epoch().date().to_datetime(time?), 0)
        } else {
            // The library's timestamps end before the last day of 9999.
            let pieces = Pieces::parse(text).ok()?;
            let has_zone = pieces.time_zone_annotation().is_some();
            let offset = match (self, pieces.time(), pieces.to_numeric_offset()) {
                (Logical::Timestamp(_), Some(_), Some(offset)) => offset.seconds(),
                (Logical::Date, None, None) | (Logical::LocalTimestamp(_), _, None)
                    if !has_zone =>
                {
                    0
                }
                _ => return None,
            };
            (pieces.date().to_datetime(pieces.time().unwrap_or(Time::midnight())), offset)
        };

        let since = civil.duration_since(epoch()) - SignedDuration::from_secs(offset.into());
        let nanos = since.as_nanos();
        let unit = i128::from(self.unit());
        let is_exact = nanos % unit == 0 && !is_leap_second(text);
        if is_exact { i64::try_from(nanos / unit).ok() } else { None }
    }

    /// What a value must look like, for a message.
    pub(super) fn described(self) -> String {
        let fraction = match self.unit() {
            MILLI => "123",
            MICRO => "123456",
            _ => "123456789",
        };
        match self {
            Logical::Decimal(Decimal { precision, scale }) => format!(
                "a decimal with at most {} digits before the point and {scale} after it",
                precision - scale
            ),
            Logical::Uuid => "a UUID".to_owned(),
            Logical::Date => "a date like 2024-05-31".to_owned(),
            Logical::Time(_) => format!("a time like 14:30:00.{fraction}"),
            Logical::Timestamp(_) => format!("a timestamp like 2024-05-31T14:30:00.{fraction}Z"),
            Logical::LocalTimestamp(_) => {
                format!("a local time like 2024-05-31T14:30:00.{fraction}")
            }
        }
    }
}

fn epoch() -> DateTime {
    DateTime::constant(1970, 1, 1, 0, 0, 0, 0)
}

impl Decimal {
    /// Reads `precision` and `scale`. `None` if they are invalid, or too large for a fixed type.
    fn of(kind: &Kind, properties: &Map<String, Value>) -> Option<Decimal> {
        let number = |json: &Value| usize::try_from(json.as_u64()?).ok();
        let precision = number(properties.get("precision")?)?;
        let scale = properties.get("scale").map_or(Some(0), number)?;
        let has_room = match kind {
            Kind::Fixed(size) => {
                precision as f64 <= (*size as f64 * 8.0 - 1.0) * std::f64::consts::LOG10_2
            }
            _ => true,
        };
        let is_valid = (1..=DECIMAL_DIGITS_MAX).contains(&precision) && scale <= precision;
        (is_valid && has_room).then_some(Decimal { precision, scale })
    }

    /// The text for an unscaled number in two's complement. `None` if no precision allows that many bytes.
    pub(super) fn text(self, bytes: &[u8]) -> Option<String> {
        let mut rest =
            Some(trimmed(bytes)).filter(|it| it.len() <= DECIMAL_DIGITS_MAX / 2)?.to_vec();
        let is_negative = is_negative(&rest);
        if is_negative {
            negate(&mut rest);
        }

        let mut digits = String::new();
        while rest.iter().any(|it| *it != 0) {
            let mut carry = 0_u64;
            for byte in &mut rest {
                let sum = carry << 8 | u64::from(*byte);
                *byte = u8::try_from(sum / 10_u64.pow(16)).ok()?;
                carry = sum % 10_u64.pow(16);
            }
            digits.insert_str(0, &format!("{carry:016}"));
        }

        let mut text = format!("{:0>1$}", digits.trim_start_matches('0'), self.scale + 1);
        if self.scale > 0 {
            text.insert(text.len() - self.scale, '.');
        }
        Some(if is_negative { format!("-{text}") } else { text })
    }

    /// The shortest bytes for a text such as `-12.5` or `1e3`. `None` if a digit would get lost.
    pub(super) fn bytes(self, text: &str) -> Option<Vec<u8>> {
        let (number, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let unsigned = number.strip_prefix(['-', '+']).unwrap_or(number);
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let all = format!("{whole}{fraction}");
        if all.is_empty() || !all.bytes().all(|it| it.is_ascii_digit()) {
            return None;
        }

        let digits = all.trim_matches('0');
        let ending = all.len() - all.trim_end_matches('0').len();
        let shift = (self.scale + ending).checked_add_signed(exponent.parse::<i16>().ok()?.into());
        let zeros = if digits.is_empty() { 0 } else { shift?.checked_sub(fraction.len())? };
        if digits.len() + zeros > self.precision {
            return None;
        }

        let mut bytes = vec![0; self.precision / 2 + 2];
        for digit in digits.bytes().chain(std::iter::repeat_n(b'0', zeros)) {
            let mut carry = digit - b'0';
            for byte in bytes.iter_mut().rev() {
                [carry, *byte] = (u16::from(*byte) * 10 + u16::from(carry)).to_be_bytes();
            }
        }

        if number.starts_with('-') {
            negate(&mut bytes);
        }
        Some(trimmed(&bytes).to_vec())
    }
}

fn is_negative(bytes: &[u8]) -> bool {
    bytes.first().is_some_and(|it| *it >= 0x80)
}

fn negate(bytes: &mut [u8]) {
    let mut carry = true;
    for byte in bytes.iter_mut().rev() {
        (*byte, carry) = (!*byte).overflowing_add(carry.into());
    }
}

/// Drops the leading bytes of a number that only repeat its sign.
pub(super) fn trimmed(mut bytes: &[u8]) -> &[u8] {
    while let [first, rest @ ..] = bytes {
        if rest.is_empty() || *first != if is_negative(rest) { 0xff } else { 0 } {
            return bytes;
        }
        bytes = rest;
    }
    &[0]
}

/// Extends the sign of a number to `size` bytes. `None` if the number is longer.
pub(super) fn widened(bytes: &[u8], size: usize) -> Option<Vec<u8>> {
    let mut wide = vec![if is_negative(bytes) { 0xff } else { 0 }; size.checked_sub(bytes.len())?];
    wide.extend(bytes);
    Some(wide)
}

pub(super) fn uuid_text(bytes: &[u8]) -> String {
    let dash = |position| if [4, 6, 8, 10].contains(&position) { "-" } else { "" };
    bytes
        .iter()
        .enumerate()
        .map(|(position, byte)| format!("{}{byte:02x}", dash(position)))
        .collect()
}

pub(super) fn uuid_bytes(text: &str) -> Option<Vec<u8>> {
    let bytes = u128::from_str_radix(&text.replace('-', ""), 16).ok()?.to_be_bytes();
    uuid_text(&bytes).eq_ignore_ascii_case(text).then(|| bytes.to_vec())
}

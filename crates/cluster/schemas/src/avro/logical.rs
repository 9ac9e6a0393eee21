//! Logical types and their text. An invalid or unknown one is ignored, as Avro's specification
//! demands.

use jiff::SignedDuration;
use jiff::civil::{DateTime, Time};
use jiff::fmt::temporal::Pieces;
use serde_json::{Map, Value};

use super::types::{Decimal, LogicalType, TypeKind};
use crate::digits::is_leap_second;
use crate::limits::DECIMAL_DIGITS_MAX;

const DAY_NANOS: i64 = 86_400_000_000_000;
pub(super) const NANOS_PER_MILLI: i64 = 1_000_000;
pub(super) const NANOS_PER_MICRO: i64 = 1_000;

impl LogicalType {
    /// The logical type in a type's `properties`. `None` if it is unknown or does not fit the
    /// underlying `kind`.
    pub(super) fn from_properties(
        kind: &TypeKind,
        properties: &Map<String, Value>,
    ) -> Option<LogicalType> {
        Some(match (properties.get("logicalType")?.as_str()?, kind) {
            ("decimal", TypeKind::Bytes | TypeKind::Fixed(_)) => {
                LogicalType::Decimal(Decimal::from_properties(kind, properties)?)
            }
            ("uuid", TypeKind::Fixed(16)) => LogicalType::Uuid,
            ("date", TypeKind::Int) => LogicalType::Date,
            ("time-millis", TypeKind::Int) => LogicalType::Time(NANOS_PER_MILLI),
            ("time-micros", TypeKind::Long) => LogicalType::Time(NANOS_PER_MICRO),
            ("timestamp-millis", TypeKind::Long) => LogicalType::Timestamp(NANOS_PER_MILLI),
            ("timestamp-micros", TypeKind::Long) => LogicalType::Timestamp(NANOS_PER_MICRO),
            ("timestamp-nanos", TypeKind::Long) => LogicalType::Timestamp(1),
            ("local-timestamp-millis", TypeKind::Long) => {
                LogicalType::LocalTimestamp(NANOS_PER_MILLI)
            }
            ("local-timestamp-micros", TypeKind::Long) => {
                LogicalType::LocalTimestamp(NANOS_PER_MICRO)
            }
            ("local-timestamp-nanos", TypeKind::Long) => LogicalType::LocalTimestamp(1),
            _ => return None,
        })
    }

    /// The unit of a time or date, in nanoseconds.
    fn unit_nanos(self) -> i64 {
        match self {
            LogicalType::Time(unit)
            | LogicalType::Timestamp(unit)
            | LogicalType::LocalTimestamp(unit) => unit,
            _ => DAY_NANOS,
        }
    }

    /// Formats `number`, a count of this type's units, as an ISO 8601 date or time. `None` for a
    /// year beyond four digits, a time of day beyond 24 hours, or a type that is no date or time.
    pub(super) fn format_time(self, number: i64) -> Option<String> {
        let nanos = i128::from(number) * i128::from(self.unit_nanos());
        let seconds = i64::try_from(nanos.div_euclid(1_000_000_000)).ok()?;
        let since_epoch = SignedDuration::new(
            seconds,
            i32::try_from(nanos.rem_euclid(1_000_000_000)).ok()?,
        );
        let civil = epoch().checked_add(since_epoch).ok()?;

        match self {
            LogicalType::Date => Some(civil.date().to_string()),
            LogicalType::Time(_) => {
                (civil.date() == epoch().date()).then(|| civil.time().to_string())
            }
            LogicalType::Timestamp(_) => Some(format!("{civil}Z")),
            LogicalType::LocalTimestamp(_) => Some(civil.to_string()),
            LogicalType::Decimal(_) | LogicalType::Uuid => None,
        }
    }

    /// Parses an ISO 8601 date or time into a count of this type's units since the Unix epoch.
    /// `None` if the text is invalid, is finer than the unit, or has a part that the type lacks,
    /// such as a zone.
    pub(super) fn parse_time(self, text: &str) -> Option<i64> {
        let (civil, offset) = if let LogicalType::Time(_) = self {
            let is_time_only = text
                .bytes()
                .all(|byte| byte.is_ascii_digit() || b"T:.,".contains(&byte));
            let time = text
                .parse::<Time>()
                .ok()
                .filter(|_| is_time_only && text.rfind('T') <= Some(0));
            (epoch().date().to_datetime(time?), 0)
        } else {
            // The library's timestamps end before the last day of 9999.
            let pieces = Pieces::parse(text).ok()?;
            let has_zone = pieces.time_zone_annotation().is_some();
            let offset = match (self, pieces.time(), pieces.to_numeric_offset()) {
                (LogicalType::Timestamp(_), Some(_), Some(offset)) => offset.seconds(),
                (LogicalType::Date, None, None) | (LogicalType::LocalTimestamp(_), _, None)
                    if !has_zone =>
                {
                    0
                }
                _ => return None,
            };
            (
                pieces
                    .date()
                    .to_datetime(pieces.time().unwrap_or(Time::midnight())),
                offset,
            )
        };

        let since_epoch = civil.duration_since(epoch()) - SignedDuration::from_secs(offset.into());
        let nanos = since_epoch.as_nanos();
        let unit = i128::from(self.unit_nanos());
        let is_exact = nanos % unit == 0 && !is_leap_second(text);
        if is_exact {
            i64::try_from(nanos / unit).ok()
        } else {
            None
        }
    }

    /// Describes the values of this logical type, for an error message.
    pub(super) fn describe(self) -> String {
        let fraction = match self.unit_nanos() {
            NANOS_PER_MILLI => "123",
            NANOS_PER_MICRO => "123456",
            _ => "123456789",
        };
        match self {
            LogicalType::Decimal(Decimal { precision, scale }) => format!(
                "a decimal with at most {} digits before the point and {scale} after it",
                precision - scale
            ),
            LogicalType::Uuid => "a UUID".to_owned(),
            LogicalType::Date => "a date like 2024-05-31".to_owned(),
            LogicalType::Time(_) => format!("a time like 14:30:00.{fraction}"),
            LogicalType::Timestamp(_) => {
                format!("a timestamp like 2024-05-31T14:30:00.{fraction}Z")
            }
            LogicalType::LocalTimestamp(_) => {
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
    fn from_properties(kind: &TypeKind, properties: &Map<String, Value>) -> Option<Decimal> {
        let to_usize = |json: &Value| usize::try_from(json.as_u64()?).ok();
        let precision = to_usize(properties.get("precision")?)?;
        let scale = properties.get("scale").map_or(Some(0), to_usize)?;
        let fits_size = match kind {
            TypeKind::Fixed(size) => {
                // The digits that fit into `size` bytes, less one bit for the sign.
                precision as f64 <= (*size as f64 * 8.0 - 1.0) * std::f64::consts::LOG10_2
            }
            _ => true,
        };
        let is_valid = (1..=DECIMAL_DIGITS_MAX).contains(&precision) && scale <= precision;
        (is_valid && fits_size).then_some(Decimal { precision, scale })
    }

    /// Formats an unscaled big-endian number in two's complement as decimal text. `None` if it has
    /// more bytes than any supported precision allows.
    pub(super) fn format(self, bytes: &[u8]) -> Option<String> {
        let mut rest = Some(trim_sign_bytes(bytes))
            // Two digits always fit into a byte, so no valid value is longer.
            .filter(|significant| significant.len() <= DECIMAL_DIGITS_MAX / 2)?
            .to_vec();
        let is_negative = is_negative(&rest);
        if is_negative {
            negate(&mut rest);
        }

        let mut digits = String::new();
        // Long division by 10^16: each pass yields the next 16 digits from the right.
        while rest.iter().any(|byte| *byte != 0) {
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
        Some(if is_negative {
            format!("-{text}")
        } else {
            text
        })
    }

    /// Parses a text such as `-12.5` or `1e3` into the shortest unscaled big-endian number in two's
    /// complement. `None` if it is no number, or exceeds the precision or the scale.
    pub(super) fn parse(self, text: &str) -> Option<Vec<u8>> {
        let (number, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let unsigned = number.strip_prefix(['-', '+']).unwrap_or(number);
        let (integer_part, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let all_digits = format!("{integer_part}{fraction}");
        if all_digits.is_empty() || !all_digits.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }

        let digits = all_digits.trim_matches('0');
        let trailing_zeros = all_digits.len() - all_digits.trim_end_matches('0').len();
        // The unscaled number is `digits` followed by `zeros` zeros. A negative count means more
        // decimal places than the scale allows.
        let shift =
            (self.scale + trailing_zeros).checked_add_signed(exponent.parse::<i16>().ok()?.into());
        let zeros = if digits.is_empty() {
            0
        } else {
            shift?.checked_sub(fraction.len())?
        };
        if digits.len() + zeros > self.precision {
            return None;
        }

        // Two digits always fit into a byte. The extra bytes are for an odd digit and the sign.
        let mut bytes = vec![0; self.precision / 2 + 2];
        // Multiply the big-endian number by ten, and add the digit.
        for digit in digits.bytes().chain(std::iter::repeat_n(b'0', zeros)) {
            let mut carry = digit - b'0';
            for byte in bytes.iter_mut().rev() {
                [carry, *byte] = (u16::from(*byte) * 10 + u16::from(carry)).to_be_bytes();
            }
        }

        if number.starts_with('-') {
            negate(&mut bytes);
        }
        Some(trim_sign_bytes(&bytes).to_vec())
    }
}

fn is_negative(bytes: &[u8]) -> bool {
    bytes.first().is_some_and(|byte| *byte >= 0x80)
}

fn negate(bytes: &mut [u8]) {
    let mut carry = true;
    for byte in bytes.iter_mut().rev() {
        (*byte, carry) = (!*byte).overflowing_add(carry.into());
    }
}

/// Drops the leading bytes of a number that only repeat its sign.
pub(super) fn trim_sign_bytes(mut bytes: &[u8]) -> &[u8] {
    while let [first, rest @ ..] = bytes {
        if rest.is_empty() || *first != if is_negative(rest) { 0xff } else { 0 } {
            return bytes;
        }
        bytes = rest;
    }
    &[0]
}

/// Extends the sign of a number to `size` bytes. `None` if the number is longer.
pub(super) fn sign_extend(bytes: &[u8], size: usize) -> Option<Vec<u8>> {
    let mut wide = vec![if is_negative(bytes) { 0xff } else { 0 }; size.checked_sub(bytes.len())?];
    wide.extend(bytes);
    Some(wide)
}

pub(super) fn format_uuid(bytes: &[u8]) -> String {
    let dash = |position| {
        if [4, 6, 8, 10].contains(&position) {
            "-"
        } else {
            ""
        }
    };
    bytes
        .iter()
        .enumerate()
        .map(|(position, byte)| format!("{}{byte:02x}", dash(position)))
        .collect()
}

pub(super) fn parse_uuid(text: &str) -> Option<Vec<u8>> {
    let bytes = u128::from_str_radix(&text.replace('-', ""), 16)
        .ok()?
        .to_be_bytes();
    format_uuid(&bytes)
        .eq_ignore_ascii_case(text)
        .then(|| bytes.to_vec())
}

//! Random values for each type of the three formats, as JSON texts. The dice know what a reader has
//! to see.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use jiff::SignedDuration;
use jiff::civil::date;
use registry::Format;

/// The values that a type holds.
#[derive(Clone, Copy, Debug)]
pub(super) enum Class {
    /// From the first to the last.
    Whole(i128, i128),
    Float,
    Double,
    /// With its precision and its scale.
    Decimal(usize, usize),
    /// A JSON number of any length.
    Number,
    Date,
    /// These have so many digits after the second.
    Time(usize),
    Timestamp(usize),
    Local(usize),
    Duration,
    Text,
    /// Of this length, or of any.
    Bytes(Option<usize>),
    OneOf(&'static [&'static str]),
}

const INT: Class = Class::Whole(i32::MIN as i128, i32::MAX as i128);
const LONG: Class = Class::Whole(i64::MIN as i128, i64::MAX as i128);
const UINT: Class = Class::Whole(0, u32::MAX as i128);
const ULONG: Class = Class::Whole(0, u64::MAX as i128);
const BOOLEAN: Class = Class::OneOf(&["true", "false"]);
const SYMBOL: Class = Class::OneOf(&[r#""A""#, r#""NaN""#]);
const UUID: Class = Class::OneOf(&[r#""00000000-00ff-4000-8000-0123456789ab""#]);

/// The types of a format.
pub(super) fn types(format: Format) -> Vec<(String, Class)> {
    match format {
        Format::Avro => avro_types(),
        Format::Protobuf => protobuf_types(),
        Format::Json => [
            (r#"{"type":"null"}"#, Class::OneOf(&["null"])),
            (r#"{"type":"boolean"}"#, BOOLEAN),
            (r#"{"type":"integer"}"#, LONG),
            (r#"{"type":"integer"}"#, Class::Number),
            (r#"{"type":"number"}"#, Class::Double),
            (r#"{"type":"number"}"#, Class::Number),
            (r#"{"type":["string","number"]}"#, Class::Number),
            (r#"{"type":"string"}"#, Class::Text),
            (r#"{"type":"string","format":"date-time"}"#, Class::Text),
            (r#"{"enum":["A","NaN"]}"#, SYMBOL),
            ("{}", Class::Number),
        ]
        .map(|(text, class)| (text.to_owned(), class))
        .into(),
    }
}

/// The Avro types to test, each with the class of values to generate for it.
fn avro_types() -> Vec<(String, Class)> {
    let plain = |name: &str, class| (format!(r#""{name}""#), class);
    let logical = |base: &str, name: &str, class| {
        let fixed = if base == "fixed" {
            r#","name":"F","size":16"#
        } else {
            ""
        };
        (
            format!(r#"{{"type":"{base}","logicalType":"{name}"{fixed}}}"#),
            class,
        )
    };
    let decimal = |base, precision, scale| {
        let class = Class::Decimal(precision, scale);
        let digits = format!(r#","precision":{precision},"scale":{scale}}}"#);
        (
            logical(base, "decimal", class).0.replace('}', &digits),
            class,
        )
    };
    let mut all = vec![
        plain("null", Class::OneOf(&["null"])),
        plain("boolean", BOOLEAN),
        plain("int", INT),
        plain("long", LONG),
        plain("float", Class::Float),
        plain("double", Class::Double),
        plain("string", Class::Text),
        plain("bytes", Class::Bytes(None)),
        (
            r#"{"type":"fixed","name":"F","size":3}"#.to_owned(),
            Class::Bytes(Some(3)),
        ),
        (
            r#"{"type":"enum","name":"E","symbols":["A","NaN"]}"#.to_owned(),
            SYMBOL,
        ),
        (r#"["string","int","long"]"#.to_owned(), LONG),
        (
            format!(r#"["double",{}]"#, decimal("bytes", 30, 20).0),
            Class::Decimal(30, 20),
        ),
        decimal("bytes", 9, 2),
        decimal("bytes", 20, 0),
        decimal("bytes", 60, 30),
        decimal("fixed", 38, 18),
        logical("string", "uuid", UUID),
        logical("fixed", "uuid", UUID),
        logical("int", "date", Class::Date),
        logical("int", "time-millis", Class::Time(3)),
        logical("long", "time-micros", Class::Time(6)),
    ];

    for (unit, digits) in [("millis", 3), ("micros", 6), ("nanos", 9)] {
        all.push(logical(
            "long",
            &format!("timestamp-{unit}"),
            Class::Timestamp(digits),
        ));
        all.push(logical(
            "long",
            &format!("local-timestamp-{unit}"),
            Class::Local(digits),
        ));
    }
    all
}

/// The Protobuf types to test, each with the class of values to generate for it. A leading dot
/// stands for `google.protobuf.`.
fn protobuf_types() -> Vec<(String, Class)> {
    let any = &[
        r#"{"@type":"x/google.protobuf.Int64Value","value":"9007199254740993"}"#,
        r#"{"@type":"x/Unknown","value":"AP8="}"#,
    ];
    let groups: [(&str, Class); 16] = [
        ("bool .BoolValue", BOOLEAN),
        ("int32 sint32 sfixed32 .Int32Value", INT),
        ("int64 sint64 sfixed64 .Int64Value", LONG),
        ("uint32 fixed32 .UInt32Value", UINT),
        ("uint64 fixed64 .UInt64Value", ULONG),
        ("float .FloatValue", Class::Float),
        ("double .DoubleValue .Value", Class::Double),
        ("string .StringValue .Value", Class::Text),
        ("bytes .BytesValue", Class::Bytes(None)),
        ("E", SYMBOL),
        (".Timestamp", Class::Timestamp(9)),
        (".Duration", Class::Duration),
        (
            ".FieldMask",
            Class::OneOf(&[r#""""#, r#""user.firstName,photo""#]),
        ),
        (
            ".Struct .Value",
            Class::OneOf(&["{}", r#"{"a":[null,true,0.1,"1",{}]}"#]),
        ),
        (".ListValue", Class::OneOf(&["[]", "[null,[5e-324]]"])),
        (".Any", Class::OneOf(any)),
    ];

    let each = |(names, class): (&'static str, Class)| {
        names
            .split(' ')
            .map(move |name| (name.replace('.', "google.protobuf."), class))
    };
    groups.into_iter().flat_map(each).collect()
}

/// A value.
pub(super) struct Case {
    pub(super) written: String,
    /// What readers see, unless the writer refuses it.
    pub(super) read: String,
    /// The type holds it, so the writer has to take it.
    pub(super) fits: bool,
}

fn case(text: impl std::fmt::Display, fits: bool) -> Case {
    Case {
        written: text.to_string(),
        read: text.to_string(),
        fits,
    }
}

fn quoted(text: &str) -> String {
    serde_json::to_string(text).unwrap()
}

pub(super) struct Dice(pub(super) u64);

impl Dice {
    fn next(&mut self) -> u64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        self.0.rotate_left(29) ^ self.0 >> 17
    }

    fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.next() % end as u64).unwrap()
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    /// None of them is 0.
    fn digits(&mut self, count: usize) -> String {
        (0..count)
            .map(|_| (1 + self.below(9)).to_string())
            .collect()
    }

    /// With so many digits before and after the point.
    fn number(&mut self, before: usize, after: usize) -> String {
        let before = self.digits(before);
        let after = self.digits(after);
        let point = if after.is_empty() { "" } else { "." };
        format!("{}{before:0>1}{point}{after}", self.pick(&["", "-"]))
    }

    /// Generates a random JSON value of `class`, and notes whether the type is certain to hold it.
    pub(super) fn case(&mut self, class: Class) -> Case {
        match class {
            Class::Whole(first, last) => self.whole(first, last),
            Class::Float | Class::Double => self.float(matches!(class, Class::Float)),
            Class::Decimal(precision, scale) => {
                let before = self.below(precision - scale + 2);
                let after = self.below(scale + 2);
                let text = self.number(before, after);
                let fits = before <= precision - scale && after <= scale;
                // In a union with a double, a number that no branch holds becomes the nearest
                // double.
                case(
                    if fits && self.below(2) == 0 {
                        text
                    } else {
                        quoted(&text)
                    },
                    fits,
                )
            }
            Class::Number => {
                let before = self.below(30);
                let after = self.pick(&[0, 0, 2, 25]);
                let own = self.number(before, after) + self.pick(&["", "", "e40", "E-400"]);
                case(
                    self.pick(&[&*own, &own, &own, "1.00000000000000000001", "1e400"]),
                    false,
                )
            }
            Class::Date | Class::Time(_) | Class::Timestamp(_) | Class::Local(_) => {
                self.time(class)
            }
            Class::Duration => {
                let before = self.below(13);
                let after = self.below(12);
                case(
                    quoted(&(self.number(before, after) + "s")),
                    before < 12 && after <= 9,
                )
            }
            Class::Text => {
                let parts = [
                    "", " ", "\0", "\"", "\\", "\n", "é", "😀", "1e400", "null", "\u{feff}",
                ];
                case(quoted(&[(); 3].map(|()| self.pick(&parts)).concat()), true)
            }
            Class::Bytes(size) => {
                let len = self.pick(&[0, 1, 2, 3, 3, 3]);
                let bytes = Vec::from_iter((0..len).map(|_| self.pick(&[0, b'a', 0x80, 0xff])));
                case(
                    quoted(&BASE64_STANDARD.encode(bytes)),
                    size.is_none_or(|size| size == len),
                )
            }
            Class::OneOf(all) => case(self.pick(all), true),
        }
    }

    fn whole(&mut self, first: i128, last: i128) -> Case {
        let any = first + i128::from(self.next()) % (last - first + 1);
        let number = self.pick(&[any, any, any >> 11, first, last, first - 1, last + 1, 0, 1]);
        let tail = self.pick(&[".0", "e0", ".5", ".00000000000000000001", "e-400"]);
        match self.below(5) {
            0 => case(quoted(&format!("{number}{tail}")), false),
            1 => case(format!("{number}{tail}"), false),
            _ => case(number, (first..=last).contains(&number)),
        }
    }

    /// Generates a floating-point value, of 32 bits if `is_short`. A fraction has no more digits
    /// than its type, because the type rounds it.
    fn float(&mut self, is_short: bool) -> Case {
        let bits = self.next();
        let any = if is_short {
            format!("{:e}", f32::from_bits(u32::try_from(bits >> 32).unwrap()))
        } else {
            format!("{:e}", f64::from_bits(bits))
        };
        match self.below(5) {
            // By way of a double, the last one becomes another float.
            0 => case(
                self.pick(&["0.1", "-0.0", "1e-45", "3.4028235e38", "7.038531e-26"]),
                true,
            ),
            1 => case(
                self.pick(&["16777217", "9007199254740993", "1e400", "1e-400"]),
                false,
            ),
            2 => case(quoted(self.pick(&["NaN", "Infinity", "-Infinity"])), false),
            _ if any.contains(['N', 'i']) => case(0, true),
            _ => case(any, true),
        }
    }

    /// Generates a date, a time or a timestamp of `class`, including edge cases such as leap
    /// seconds, excess digits and time zones.
    fn time(&mut self, class: Class) -> Case {
        let any = i16::try_from(1 + self.below(9_999)).unwrap();
        let day = self.pick(&[
            date(any, 2, 28),
            date(1969, 12, 31),
            date(1, 1, 1),
            date(9999, 12, 31),
        ]);
        let (Class::Time(unit) | Class::Timestamp(unit) | Class::Local(unit)) = class else {
            let clock = self.pick(&["", "", "T00:00:01"]);
            return case(quoted(&format!("{day}{clock}")), clock.is_empty());
        };

        let count = self.pick(&[0, 1, unit, unit, unit + 1]);
        let second = self.pick(&[0, 59, 59, 60]);
        let digits = self.digits(count);
        let end = format!("{second:02}{}{digits}", if count == 0 { "" } else { "." });

        // 64 bits of nanoseconds reach from 1677 to 2262.
        let fits = count <= unit && second < 60 && (unit < 9 || day.year() == 1969);
        match (class, self.below(3)) {
            (Class::Time(_), _) => case(quoted(&format!("23:59:{end}")), fits),
            (Class::Local(_), 0) => case(quoted(&format!("{day}T23:59:{end}+08:00")), false),
            (Class::Local(_), _) => case(quoted(&format!("{day}T23:59:{end}")), fits),
            (_, 0) => {
                let utc = day.at(23, 59, 0, 0) - SignedDuration::from_mins(8 * 60 + 30);
                let read = quoted(&format!(
                    "{}{end}Z",
                    utc.to_string().strip_suffix("00").unwrap()
                ));
                Case {
                    written: quoted(&format!("{day}T23:59:{end}+08:30")),
                    read,
                    fits,
                }
            }
            _ => case(quoted(&format!("{day}T23:59:{end}Z")), fits),
        }
    }
}

//! The rows of the registry.
//!
//! Each scope is a name space of its own: Kafka has `compression.type` for brokers and for topics.

/// The type of a setting's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueType {
    /// `true` or `false`.
    Boolean,
    /// A 32-bit whole number.
    Int,
    /// A 64-bit whole number.
    Long,
    /// A number with a fraction.
    Double,
    /// Text.
    String,
    /// A list, separated by commas.
    List,
    /// Secret text, never shown.
    Password,
}

impl ValueType {
    /// Its number in `DescribeConfigs`.
    #[must_use]
    pub fn wire_code(self) -> i8 {
        match self {
            ValueType::Boolean => 1,
            ValueType::String => 2,
            ValueType::Int => 3,
            ValueType::Long => 5,
            ValueType::Double => 6,
            ValueType::List => 7,
            ValueType::Password => 9,
        }
    }

    /// Its name in the reference page.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            ValueType::Boolean => "boolean",
            ValueType::Int => "int",
            ValueType::Long => "long",
            ValueType::Double => "double",
            ValueType::String => "string",
            ValueType::List => "list",
            ValueType::Password => "password",
        }
    }
}

/// Which values of its type a setting accepts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ValidValues {
    /// All of them.
    Any,
    /// Whole numbers from the first to the second, both included.
    Range(i64, i64),
    /// Whole numbers from the first to the second, or -1 for the codec's own default.
    RangeOrDefault(i64, i64),
    /// Numbers from 0 to 1, both included.
    Fraction,
    /// Numbers above 0.
    Positive,
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// One of these words, in upper or lower case.
    AnyCaseOf(&'static [&'static str]),
    /// The name of a topic that is not internal, or nothing.
    TopicOrEmpty,
    /// `latest`, `earliest` or `by_duration:` with a duration of ISO 8601.
    OffsetReset,
    /// A list of these words.
    EachOf(&'static [&'static str]),
    /// `NAME://HOST:PORT`, several with commas between them.
    Listeners,
    /// `NAME:PROTOCOL`, several with commas between them.
    Protocols,
    /// 1 to 64 letters, digits, `-` and `_`.
    Id,
    /// Exactly one directory.
    Directory,
    /// Directories, at least one.
    Directories,
}

/// What a setting belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// A broker.
    Broker,
    /// A topic. A broker setting gives its default.
    Topic,
    /// A consumer, share or streams group.
    Group,
}

impl Scope {
    /// Every scope.
    pub const ALL: [Scope; 3] = [Scope::Broker, Scope::Topic, Scope::Group];

    /// Its name in messages and pages.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Scope::Broker => "broker",
            Scope::Topic => "topic",
            Scope::Group => "group",
        }
    }
}

/// When a changed value takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateMode {
    /// At once.
    Live,
    /// When the broker starts again.
    Restart,
}

/// How important a setting is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Importance {
    /// To be decided before the first record.
    High,
    /// Worth knowing.
    Medium,
    /// The default suits nearly everyone.
    Low,
}

impl Importance {
    /// Its name in the reference page.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Importance::High => "high",
            Importance::Medium => "medium",
            Importance::Low => "low",
        }
    }
}

/// A broker setting that gives a topic or group setting its default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Synonym {
    /// The broker key.
    pub name: &'static str,
    /// The factor from its unit to that of the topic setting.
    pub factor: i64,
}

impl Synonym {
    /// Converts a value of the broker setting to the unit of the topic setting. Negative numbers
    /// mean "no limit", and stay as they are.
    #[must_use]
    pub fn convert_unit(&self, value: &str) -> String {
        match value.parse::<i64>() {
            Ok(number) if self.factor != 1 && number >= 0 => {
                number.saturating_mul(self.factor).to_string()
            }
            _ => value.to_owned(),
        }
    }
}

/// One row: a setting.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ConfigKey {
    /// The name; Kafka's, if Kafka has the setting.
    pub name: &'static str,
    /// The type of its value.
    pub value_type: ValueType,
    /// The default; if `None`, [`doc`](Self::doc) says what happens.
    pub default: Option<&'static str>,
    /// Which values it accepts.
    pub valid: ValidValues,
    /// What it belongs to.
    pub scope: Scope,
    /// When a changed value takes effect.
    pub update: UpdateMode,
    /// How important it is.
    pub importance: Importance,
    /// For a topic or group setting, the broker settings that give its default, strongest first.
    pub synonyms: &'static [Synonym],
    /// How it differs from Kafka, if it does.
    pub differs: Option<&'static str>,
    /// Whether Kafka has it too.
    pub in_kafka: bool,
    /// Whether Walser does anything with it. A topic keeps and shows a setting without effect, so
    /// that it is not lost on the way from one Kafka to another.
    pub has_effect: bool,
    /// What it does.
    pub doc: &'static str,
}

impl ConfigKey {
    /// Defines a broker setting of medium importance, whose changes take effect at the next start.
    pub(crate) const fn broker(
        name: &'static str,
        value_type: ValueType,
        default: Option<&'static str>,
        valid: ValidValues,
        doc: &'static str,
    ) -> ConfigKey {
        ConfigKey {
            name,
            value_type,
            default,
            valid,
            scope: Scope::Broker,
            update: UpdateMode::Restart,
            importance: Importance::Medium,
            synonyms: &[],
            differs: None,
            in_kafka: true,
            has_effect: true,
            doc,
        }
    }

    /// Defines a topic setting, which can change at run time. Its default comes from `synonyms`,
    /// the broker settings that it inherits.
    pub(crate) const fn topic(
        name: &'static str,
        value_type: ValueType,
        valid: ValidValues,
        synonyms: &'static [Synonym],
        doc: &'static str,
    ) -> ConfigKey {
        ConfigKey {
            name,
            value_type,
            default: None,
            valid,
            scope: Scope::Topic,
            update: UpdateMode::Live,
            importance: Importance::Medium,
            synonyms,
            differs: None,
            in_kafka: true,
            has_effect: true,
            doc,
        }
    }

    /// Defines a group setting, which can change at run time. Its default comes from `synonyms`,
    /// the broker settings that it inherits.
    pub(crate) const fn group(
        name: &'static str,
        value_type: ValueType,
        valid: ValidValues,
        synonyms: &'static [Synonym],
        doc: &'static str,
    ) -> ConfigKey {
        ConfigKey {
            scope: Scope::Group,
            ..ConfigKey::topic(name, value_type, valid, synonyms, doc)
        }
    }

    /// Gives the key a default that no broker setting changes.
    pub(crate) const fn with_default(mut self, default: &'static str) -> ConfigKey {
        self.default = Some(default);
        self
    }

    /// Makes a change of the key take effect at once.
    pub(crate) const fn live(mut self) -> ConfigKey {
        self.update = UpdateMode::Live;
        self
    }

    /// Gives the key high importance.
    pub(crate) const fn high(mut self) -> ConfigKey {
        self.importance = Importance::High;
        self
    }

    /// Gives the key low importance.
    pub(crate) const fn low(mut self) -> ConfigKey {
        self.importance = Importance::Low;
        self
    }

    /// Defines a topic setting of Kafka that Walser stores and reports, but that has no effect. It
    /// has Kafka's default.
    pub(crate) const fn without_effect(
        name: &'static str,
        value_type: ValueType,
        default: &'static str,
        valid: ValidValues,
        doc: &'static str,
    ) -> ConfigKey {
        let mut key = ConfigKey::topic(name, value_type, valid, &[], doc).low();
        key.default = Some(default);
        key.has_effect = false;
        key
    }

    /// Documents how the key differs from Kafka's.
    pub(crate) const fn differs(mut self, how: &'static str) -> ConfigKey {
        self.differs = Some(how);
        self
    }

    /// Marks the key as unknown to Kafka, and documents what Kafka does instead.
    pub(crate) const fn not_in_kafka(mut self, what_kafka_does: &'static str) -> ConfigKey {
        self.in_kafka = false;
        self.differs = Some(what_kafka_does);
        self
    }

    /// Whether its value is secret.
    #[must_use]
    pub fn is_sensitive(&self) -> bool {
        self.value_type == ValueType::Password
    }

    /// The environment variable that sets it, for broker keys.
    #[must_use]
    pub fn environment_variable(&self) -> Option<String> {
        (self.scope == Scope::Broker)
            .then(|| format!("WALSER_{}", self.name.replace('.', "_").to_uppercase()))
    }

    /// Describes the values that this setting accepts, for error messages and the reference page.
    #[must_use]
    pub fn describe_valid_values(&self) -> String {
        match self.valid {
            ValidValues::Any => match self.value_type {
                ValueType::Boolean => "true or false".to_owned(),
                ValueType::Int | ValueType::Long => "a whole number".to_owned(),
                ValueType::Double => "a number".to_owned(),
                ValueType::List => "values with commas between them".to_owned(),
                ValueType::String | ValueType::Password => "any text".to_owned(),
            },
            ValidValues::Range(min, max) if self.is_unbounded(max) => {
                format!("a whole number, {min} or more")
            }
            ValidValues::Range(min, max) => format!("a whole number from {min} to {max}"),
            ValidValues::RangeOrDefault(min, max) => {
                format!("a whole number from {min} to {max}, or -1 for the codec's own default")
            }
            ValidValues::Fraction => "a number from 0 to 1".to_owned(),
            ValidValues::Positive => "a number above 0".to_owned(),
            ValidValues::OneOf([word]) => format!("only {word}"),
            ValidValues::TopicOrEmpty => "a topic name that does not begin with '__'".to_owned(),
            ValidValues::OffsetReset => {
                "latest, earliest, or a time back such as by_duration:P1DT12H".to_owned()
            }
            ValidValues::OneOf(words) | ValidValues::AnyCaseOf(words) => {
                format!("one of {}", words.join(", "))
            }
            ValidValues::EachOf(words) => {
                format!("any of {}, with commas between them", words.join(", "))
            }
            ValidValues::Listeners => "PLAINTEXT://HOST:PORT".to_owned(),
            ValidValues::Protocols => "NAME:PROTOCOL, with commas between them".to_owned(),
            ValidValues::Id => "1 to 64 letters, digits, '-' and '_'".to_owned(),
            ValidValues::Directory => "the path of one directory".to_owned(),
            ValidValues::Directories => "the paths of one or more directories".to_owned(),
        }
    }

    /// Whether `max` is the largest value of the key's type, so that the range has no upper limit
    /// worth naming.
    fn is_unbounded(&self, max: i64) -> bool {
        match self.value_type {
            ValueType::Int => max == i64::from(i32::MAX),
            _ => max == i64::MAX,
        }
    }
}

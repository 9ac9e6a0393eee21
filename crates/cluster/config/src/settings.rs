//! Values from all sources, each with its source; the strongest one counts.
//!
//! Every value has passed its row's check, so reading it later cannot fail. Settings
//! of Kafka that change nothing here are remembered by name, to be named in one warning.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::environment::{self, NamingConvention};
use super::error::{ConfigError, ErrorLocation};
use super::file::{self, Format};
use super::kafka_names::{self, Compatibility, ListenerKey};
use super::key::{ConfigKey, Scope};
use super::memory;
use super::security_keys::{CLASS_KEYS, SECURITY_KEYS};
use super::source::Source;
use super::tables;
use super::value;

/// A value and where it came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// The value in its normal form.
    pub value: String,
    /// Where it came from.
    pub source: Source,
}

/// Broker values from all sources.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// The values that were set, strongest first. Keys without a value are absent.
    values: BTreeMap<&'static str, Vec<Setting>>,
    /// What `listener.name.NAME.` sets, by the name in lower case.
    listener_overrides: BTreeMap<String, Settings>,
    /// Names that were set and change nothing.
    without_effect: BTreeSet<String>,
    /// The memory limit of the process, which lowers some defaults.
    memory_limit_bytes: Option<u64>,
}

impl Settings {
    /// Creates settings with all defaults.
    #[must_use]
    pub fn new() -> Settings {
        Settings::default()
    }

    /// Validates a value and sets it for a broker key, which may have a `listener.name.NAME.`
    /// prefix. The same source a second time replaces its earlier value. A setting of Kafka that
    /// Walser does not have is accepted unless it asks for something Walser does not do.
    pub fn set(&mut self, name: &str, value: &str, source: Source) -> Result<(), ConfigError> {
        let location = ErrorLocation::from_source(source.clone());
        let name = name.trim();
        if let Some(ListenerKey {
            listener,
            mechanism,
            key,
        }) = ListenerKey::parse(name)
            && SECURITY_KEYS
                .iter()
                .any(|definition| definition.name == key)
        {
            // Only PLAIN has users in its JAAS line.
            let is_other_jaas = key == "sasl.jaas.config"
                && mechanism.is_some_and(|mechanism| mechanism != "plain");
            let is_per_listener = ["ssl.", "sasl.", "connections.", "principal."]
                .iter()
                .any(|prefix| key.starts_with(prefix));
            if is_other_jaas {
                return self.handle_unimplemented(
                    name,
                    value,
                    Compatibility::WithoutEffect,
                    location,
                );
            }

            if !is_per_listener {
                let compatibility = Compatibility::Unsupported(
                    "a value for one listener",
                    "set it for the whole broker",
                );
                return self.handle_unimplemented(name, value, compatibility, location);
            }

            let listener_settings = self
                .listener_overrides
                .entry(listener.to_lowercase())
                .or_default();
            // The SASL mechanisms of a listener share one value of `connections.max.reauth.ms`, and
            // the shortest limit wins.
            let is_shorter = |current: &Setting| {
                current.value.parse().is_ok_and(|current_ms: i64| {
                    // 0 means no limit.
                    current_ms > 0
                        && value
                            .trim()
                            .parse()
                            .is_ok_and(|new_ms: i64| new_ms == 0 || new_ms > current_ms)
                })
            };
            let is_mechanism_reauth = mechanism.is_some() && key == "connections.max.reauth.ms";
            if is_mechanism_reauth && listener_settings.explicit(key).iter().any(is_shorter) {
                return Ok(());
            }
            return listener_settings.set(key, value, source);
        }

        if tables::lookup(Scope::Broker, name).is_none()
            && let Some(compatibility) = kafka_names::classify_setting(name, value)
        {
            return self.handle_unimplemented(name, value, compatibility, location);
        }

        let key = tables::find(Scope::Broker, name, &location)?;
        // Walser cannot run a custom Java class, and ignoring one would skip its checks.
        if CLASS_KEYS.contains(&key.name) && !kafka_names::is_builtin_class(value.trim()) {
            let compatibility =
                Compatibility::Unsupported(kafka_names::CUSTOM_CLASS, kafka_names::LEAVE_OUT);
            return self.handle_unimplemented(name, value, compatibility, location);
        }

        let value = value::validate(key, value, &location)?;
        let settings = self.values.entry(key.name).or_default();
        settings.retain(|setting| precedence(&setting.source) != precedence(&source));
        settings.push(Setting { value, source });
        settings.sort_by_key(|setting| std::cmp::Reverse(precedence(&setting.source)));
        Ok(())
    }

    /// Handles a Kafka setting that Walser does not store. Ignores it, remembers its name for a
    /// warning, or fails, as `compatibility` says.
    fn handle_unimplemented(
        &mut self,
        name: &str,
        value: &str,
        compatibility: Compatibility,
        location: ErrorLocation,
    ) -> Result<(), ConfigError> {
        match compatibility {
            Compatibility::Satisfied => {}
            Compatibility::WithoutEffect => {
                self.without_effect.insert(name.to_owned());
            }
            Compatibility::Unsupported(asks_for, advice) => {
                let display_value = if may_be_secret(name) {
                    "(hidden)"
                } else {
                    value.trim()
                };
                return Err(ConfigError::Conflict {
                    problem: format!("{name}={display_value} asks for {asks_for}"),
                    fix: advice.to_owned(),
                    at: location,
                });
            }
        }
        Ok(())
    }

    /// The broker's settings, with the `listener.name.NAME.` overrides of the listener `name`
    /// applied.
    pub(crate) fn for_listener(&self, name: &str) -> Settings {
        let mut values = self.values.clone();
        if let Some(overrides) = self.listener_overrides.get(&name.to_lowercase()) {
            values.extend(overrides.values.clone());
        }
        Settings {
            values,
            ..Settings::default()
        }
    }

    /// The settings of Kafka that were set and change nothing here, by name.
    pub fn without_effect(&self) -> impl Iterator<Item = &str> {
        self.without_effect.iter().map(String::as_str)
    }

    /// Sets `KEY=VALUE` from the command line.
    pub fn set_flag(&mut self, assignment: &str) -> Result<(), ConfigError> {
        let display_flag = match assignment.split_once('=') {
            Some((name, _)) if may_be_secret(name) => format!("--set {name}=(hidden)"),
            _ => format!("--set {assignment}"),
        };
        let source = Source::Flag(Arc::from(display_flag));
        match assignment.split_once('=') {
            Some((name, value)) => self.set(name, value, source),
            None => Err(ConfigError::Syntax {
                problem: "a setting is given as KEY=VALUE".to_owned(),
                at: ErrorLocation::from_source(source),
            }),
        }
    }

    /// Sets everything in a file. `path` is the name for error messages. Returns all errors at
    /// once, so that they can be fixed in one go.
    pub fn add_file(
        &mut self,
        path: &str,
        format: Format,
        content: impl AsRef<[u8]>,
    ) -> Vec<ConfigError> {
        let path: Arc<str> = Arc::from(path);
        let entries = match file::parse(&path, format, content.as_ref()) {
            Ok(entries) => entries,
            Err(error) => return vec![error],
        };
        let mut errors = Vec::new();
        for entry in entries {
            let source = Source::File(path.clone(), entry.line);
            errors.extend(self.set(&entry.name, &entry.value, source).err());
        }
        errors
    }

    /// Applies the environment variables that are settings (`WALSER_*`, `KAFKA_CFG_*` and
    /// `KAFKA_*`), and returns everything that is wrong with them.
    pub fn add_environment(
        &mut self,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Vec<ConfigError> {
        let to_assignment = |(variable, value): (String, String)| {
            let (convention, name) = environment::setting_of_variable(&variable, &value)?;
            Some((convention, variable, name, value))
        };
        let mut assignments: Vec<_> = variables.into_iter().filter_map(to_assignment).collect();

        // A later value replaces an earlier one, so the strongest naming convention has to come
        // last.
        assignments.sort();
        let mut errors = Vec::new();
        for (convention, variable, name, value) in assignments {
            let source = Source::Environment(Arc::from(variable.as_str()));
            match self.set(&name, &value, source) {
                // Programs that use Kafka have variables of this form as well.
                Err(ConfigError::Unknown {
                    nearest: None,
                    other_scope: None | Some(Scope::Group),
                    ..
                }) if convention != NamingConvention::Walser => {
                    self.without_effect.insert(variable);
                }
                result => errors.extend(result.err()),
            }
        }
        errors
    }

    /// Removes the values that were changed at run time.
    pub(crate) fn clear_dynamic(&mut self) {
        for settings in self.values.values_mut() {
            settings.retain(|setting| setting.source < Source::DynamicDefaultBroker);
        }
        self.values.retain(|_, settings| !settings.is_empty());
    }

    /// Replaces all values of a key with that of the cluster. `None` leaves the key unset.
    pub(crate) fn set_cluster_value(&mut self, key: &'static ConfigKey, value: Option<&str>) {
        self.values.remove(key.name);
        let source = Source::Flag(Arc::from("the cluster"));
        self.values.extend(value.map(|value| {
            (
                key.name,
                vec![Setting {
                    value: value.to_owned(),
                    source,
                }],
            )
        }));
    }

    /// The values that were set for a key, strongest first.
    #[must_use]
    pub fn explicit(&self, name: &str) -> &[Setting] {
        self.values.get(name).map(Vec::as_slice).unwrap_or_default()
    }

    /// The value in force; `None` if the key is not set and has no default.
    #[must_use]
    pub fn effective(&self, key: &ConfigKey) -> Option<Setting> {
        if let Some(setting) = self.explicit(key.name).first() {
            return Some(setting.clone());
        }

        Some(Setting {
            value: self.default_of(key)?,
            source: Source::Default,
        })
    }

    /// The default of a key on this node, which a memory limit may have lowered.
    pub(crate) fn default_of(&self, key: &ConfigKey) -> Option<String> {
        match self.lowered_default(key) {
            Some(bytes) => Some(bytes.to_string()),
            None => key.default.map(str::to_owned),
        }
    }

    /// Lowers the defaults of budgets and caches, so that they fit into a memory limit. Values that
    /// are set stay as they are.
    pub fn set_memory_limit(&mut self, memory_limit_bytes: u64) {
        self.memory_limit_bytes = Some(memory_limit_bytes);
    }

    /// The settings whose value in force comes from the memory limit, each with that value.
    pub fn lowered_defaults(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let unset = memory::MEMORY_LIMIT_DIVISORS
            .into_iter()
            .filter(|(name, _)| self.explicit(name).is_empty());
        unset.filter_map(|(name, _)| {
            let key = tables::lookup(Scope::Broker, name)?;
            Some((name, self.lowered_default(key)?))
        })
    }

    /// The default of a key under the memory limit, if that is below its usual default.
    fn lowered_default(&self, key: &ConfigKey) -> Option<u64> {
        let bytes = memory::default_bytes_max(key.name, self.memory_limit_bytes?)?;
        let usual: u64 = key.default?.parse().ok()?;
        (bytes < usual).then_some(bytes)
    }
}

/// Whether the value of a setting may be a secret, even if its name is misspelled.
fn may_be_secret(name: &str) -> bool {
    ["pass", "jaas", "secret"]
        .iter()
        .any(|part| name.contains(part))
        || name.ends_with(".key")
        || name.ends_with(".token")
}

/// The precedence of a source: the higher one wins. Sources of the same rank replace each other.
fn precedence(source: &Source) -> u8 {
    match source {
        Source::Default => 0,
        Source::File(..) => 1,
        Source::Environment(_) => 2,
        Source::Flag(_) => 3,
        Source::DynamicDefaultBroker => 4,
        Source::DynamicBroker => 5,
        Source::DynamicTopic | Source::DynamicGroup => 6,
    }
}

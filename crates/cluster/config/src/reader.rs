//! Reads checked values as typed ones, and finds the broker setting that a topic or a group
//! inherits.

use crate::key::{self, Scope};
use crate::list;
use crate::settings::Settings;
use crate::source::Source;
use crate::tables;

/// Reads checked values. Panics on a missing row or a value of another type; the tests of this
/// module cover every row.
#[derive(Clone, Copy)]
pub(crate) struct SettingsReader<'a> {
    pub(crate) settings: &'a Settings,
}

impl SettingsReader<'_> {
    pub(crate) fn text(self, name: &str) -> Option<String> {
        let Some(key) = tables::lookup(Scope::Broker, name) else {
            unreachable!("{name} is read but not in the registry");
        };
        self.settings.effective(key).map(|setting| setting.value)
    }

    pub(crate) fn parsed<T: std::str::FromStr>(self, name: &str) -> T {
        match self.text(name).and_then(|text| text.parse().ok()) {
            Some(value) => value,
            None => unreachable!("{name} was checked and has a default"),
        }
    }

    pub(crate) fn int(self, name: &str) -> i32 {
        self.parsed(name)
    }

    pub(crate) fn long(self, name: &str) -> i64 {
        self.parsed(name)
    }

    pub(crate) fn boolean(self, name: &str) -> bool {
        self.parsed(name)
    }

    pub(crate) fn size(self, name: &str) -> usize {
        self.parsed(name)
    }

    pub(crate) fn ms(self, name: &str) -> u64 {
        self.parsed(name)
    }
}

/// The default of a topic or group setting: its value in normal form, the name of the setting that
/// provides it, and the value's source. It is the key's fixed default, or else comes from one of
/// its synonyms, which are broker settings. One that was set wins over one that only has a default.
pub(crate) fn inherited_default(
    settings: &Settings,
    key: &key::ConfigKey,
) -> (String, &'static str, Source) {
    if let Some(fixed_default) = key.default {
        return (fixed_default.to_owned(), key.name, Source::Default);
    }

    let candidates = || {
        key.synonyms.iter().filter_map(|synonym| {
            tables::lookup(Scope::Broker, synonym.name).map(|broker_key| (synonym, broker_key))
        })
    };
    let explicit = candidates().find(|(_, key)| !settings.explicit(key.name).is_empty());
    let chosen = explicit.or_else(|| candidates().find(|(_, key)| key.default.is_some()));
    let Some((synonym, broker_key)) = chosen else {
        unreachable!("{} has no synonym with a default", key.name);
    };
    let Some(setting) = settings.effective(broker_key) else {
        unreachable!("{} was found to have a value", broker_key.name);
    };
    (
        synonym.convert_unit(&setting.value),
        broker_key.name,
        setting.source,
    )
}

/// Whether a list value has an item.
pub(crate) fn has_item(list: &str, item: &str) -> bool {
    list::items(list).any(|other| other == item)
}

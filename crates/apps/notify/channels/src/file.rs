//! The channel file: TOML with one table for each channel. An error never quotes a value, which
//! could be a secret.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use env::{Env, Net};
use forms::text::escape_controls;
use toml::de::{DeTable, DeValue};

use crate::channel::{Channel, is_valid_name};
use crate::limits::{CHANNELS_MAX, FILE_BYTES_MAX, NAME_BYTES_MAX};
use crate::table::ChannelTable;

/// All channels of a node. The default has none.
#[derive(Debug, Default)]
pub struct Channels {
    by_name: BTreeMap<String, Arc<Channel>>,
}

impl Channels {
    /// Reads and checks the TOML file that defines the delivery channels. It opens no connection.
    /// An error is a text for the operator.
    pub fn load(env: &Env, path: &Path) -> Result<Channels, String> {
        let load = || {
            let bytes = env.disk.read(path, FILE_BYTES_MAX);
            let bytes = bytes.map_err(|error| format!("cannot read the channel file: {error}"))?;
            let text = String::from_utf8(bytes).map_err(|_| "save the file as UTF-8")?;
            Channels::parse(env, path.parent().unwrap_or(path), &text)
        };
        load().map_err(|error| format!("{}: {}", path.display(), escape_controls(&error)))
    }

    /// Parses and checks the TOML text that defines the delivery channels, one table for each.
    /// Relative paths in it begin at `directory`.
    pub(crate) fn parse(env: &Env, directory: &Path, text: &str) -> Result<Channels, String> {
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        let document = DeTable::parse(text).map_err(|error| {
            let before = text.bytes().take(error.span().map_or(0, |span| span.start));
            let line = 1 + before.filter(|byte| *byte == b'\n').count();
            format!("line {line} is not TOML: {}", error.message())
        })?;
        if document.get_ref().len() > CHANNELS_MAX {
            return Err(format!(
                "the file has more than {CHANNELS_MAX} channels; remove some"
            ));
        }

        // The TLS between nodes is not for the servers of channels.
        let mut env = env.clone();
        while let Net::Layered(below, _) = &env.net {
            env.net = Net::clone(below);
        }

        let mut by_name = BTreeMap::new();
        for (name, value) in document.get_ref() {
            let name: &str = name.get_ref();
            let DeValue::Table(values) = value.get_ref() else {
                return Err(format!(
                    "{name} belongs to no channel; put it below a line such as [hook]"
                ));
            };

            let channel = match name {
                "inbox" => Err("this name is reserved; choose another".to_owned()),
                _ if !is_valid_name(name) => Err(format!(
                    "a name has 1 to {NAME_BYTES_MAX} ASCII letters, digits, '.', '_' and '-'"
                )),
                _ if !values.is_empty()
                    && values.values().all(|value| value.get_ref().is_table()) =>
                {
                    Err("a name with a dot needs quotes, as in [\"school.hook\"]".to_owned())
                }
                _ => Channel::from_table(
                    name,
                    &ChannelTable {
                        env: &env,
                        directory,
                        values,
                    },
                ),
            };
            let channel = channel.map_err(|error| format!("channel '{name}': {error}"))?;
            by_name.insert(name.to_owned(), Arc::new(channel));
        }
        Ok(Channels { by_name })
    }

    /// The channel with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Arc<Channel>> {
        self.by_name.get(name)
    }

    /// All channels, in the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Channel>> {
        self.by_name.values()
    }
}

#[cfg(test)]
mod tests;

//! Reads the values of one channel's table. Each error begins with its key, and quotes no value.

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use env::Env;
use hyper::Uri;
use toml::de::{DeTable, DeValue};

use crate::limits::BASE_URL_BYTES_MAX;

/// The schemes of HTTP.
pub(crate) const HTTP_SCHEMES: [&str; 2] = ["https", "http"];

pub(crate) struct ChannelTable<'a> {
    /// The machine, without TLS on its connections.
    pub(crate) env: &'a Env,
    /// The directory of the channel file, where relative paths begin.
    pub(crate) directory: &'a Path,
    pub(crate) values: &'a DeTable<'a>,
}

impl<'a> ChannelTable<'a> {
    fn get(&self, key: &str) -> Option<&'a DeValue<'a>> {
        self.values.get(key).map(|value| value.get_ref())
    }

    pub(crate) fn reject_unknown_keys(&self, keys: &[&str]) -> Result<(), String> {
        match self
            .values
            .keys()
            .map(|key| &**key.get_ref())
            .find(|key| !keys.contains(key))
        {
            Some(key) => Err(format!(
                "{key} is not a key of this kind; its keys are {}",
                keys.join(", ")
            )),
            None => Ok(()),
        }
    }

    pub(crate) fn string(&self, key: &str) -> Result<Option<&'a str>, String> {
        let text = |value: &'a DeValue<'a>| {
            let text = value.as_str().filter(|text| !text.is_empty());
            text.ok_or_else(|| format!("{key} must be a text in quotes, and not empty"))
        };
        self.get(key).map(text).transpose()
    }

    /// The text of a key that must be set. `meaning` tells the operator what to write if it is
    /// missing.
    pub(crate) fn required_string(&self, key: &str, meaning: &str) -> Result<&'a str, String> {
        self.string(key)?
            .ok_or_else(|| format!("{key} is missing; set it to {meaning}"))
    }

    /// Reads an optional setting, which has to be one of `choices`.
    pub(crate) fn choice(
        &self,
        key: &str,
        choices: &[&'static str],
    ) -> Result<Option<&'static str>, String> {
        let choose = |text: &str| {
            let choice = choices.iter().copied().find(|choice| *choice == text);
            choice.ok_or_else(|| format!("{key} must be one of {choices:?}"))
        };
        self.string(key)?.map(choose).transpose()
    }

    pub(crate) fn string_list(&self, key: &str) -> Result<Option<Vec<&'a str>>, String> {
        let list = |value: &'a DeValue<'a>| {
            let texts = value
                .as_array()
                .and_then(|items| items.iter().map(|item| item.get_ref().as_str()).collect());
            texts.ok_or_else(|| format!("{key} must be a list of texts, as in {key} = [\"...\"]"))
        };
        self.get(key).map(list).transpose()
    }

    /// Reads an optional integer setting, which has to lie in `range`.
    pub(crate) fn integer(
        &self,
        key: &str,
        range: &RangeInclusive<usize>,
    ) -> Result<Option<usize>, String> {
        let number = |value: &DeValue<'_>| {
            let number = value
                .as_integer()
                .and_then(|integer| usize::from_str_radix(integer.as_str(), integer.radix()).ok());
            number
                .filter(|number| range.contains(number))
                .ok_or_else(|| {
                    format!(
                        "{key} must be a number from {} to {}",
                        range.start(),
                        range.end()
                    )
                })
        };
        self.get(key).map(number).transpose()
    }

    /// Reads a required URL setting with a host, one of two `schemes` and no credentials. `meaning`
    /// tells the operator what to write if it is missing.
    pub(crate) fn url(&self, key: &str, schemes: [&str; 2], meaning: &str) -> Result<Uri, String> {
        let text = self.required_string(key, meaning)?;
        let is_plain = text
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !b"#<>".contains(&byte));
        let url = text.parse::<Uri>().ok().filter(|url| {
            is_plain
                && url
                    .scheme_str()
                    .is_some_and(|scheme| schemes.contains(&scheme))
                && url.host().is_some_and(|host| !host.is_empty())
        });
        let [first, second] = schemes;
        let url = url.ok_or_else(|| {
            format!("{key} must begin with {first}:// or {second}:// and a host, and be ASCII without spaces or '#'")
        })?;
        let authority = url.authority().map_or("", |authority| authority.as_str());
        if authority.contains('@') {
            return Err(format!(
                "{key} cannot hold credentials; remove the part before '@'"
            ));
        }
        if url.host() != Some(authority) && url.port_u16().is_none_or(|port| port == 0) {
            return Err(format!("{key} needs a port from 1 to 65535, or none"));
        }
        Ok(url)
    }

    /// A required URL to which paths are appended. The result does not end with a slash.
    pub(crate) fn base_url(&self, key: &str, meaning: &str) -> Result<String, String> {
        let url = self.url(key, HTTP_SCHEMES, meaning)?.to_string();
        if url.contains('?') || url.len() > BASE_URL_BYTES_MAX {
            return Err(format!(
                "{key} is the start of other URLs; give it no '?', and at most {BASE_URL_BYTES_MAX} bytes"
            ));
        }
        Ok(url.trim_end_matches('/').to_owned())
    }

    /// The I/O environment for connections to the channel's server. With TLS, it trusts the
    /// certificate authorities of the setting `ca_file`.
    pub(crate) fn client_env(&self, has_tls: bool) -> Result<Env, String> {
        let authorities = self
            .string("ca_file")?
            .map(|path| self.directory.join(path));
        match (has_tls, authorities) {
            (true, path) => security::dial_trusting(self.env, path.as_deref())
                .map_err(|error| format!("ca_file: {error}")),
            (false, None) => Ok(self.env.clone()),
            (false, Some(_)) => Err(
                "ca_file has no effect without TLS; remove it, or use a url with TLS".to_owned(),
            ),
        }
    }
}

/// Parses a duration such as `250ms` or `2h`.
pub(crate) fn parse_duration(text: &str) -> Option<Duration> {
    text.parse::<jiff::SignedDuration>().ok()?.try_into().ok()
}

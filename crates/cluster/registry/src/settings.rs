//! Compatibility levels and modes. A subject without its own inherits those of the registry.

use crate::call::DeletedFilter;
use crate::error::{RegistryErrorCode, SchemaRegistryError};
use crate::request::Reply;
use crate::state::Registry;
use crate::stored::{Key, Settings, Value};
use crate::views::{Config, Level, Mode};

impl Registry {
    /// The settings that a subject has itself, without inherited ones. `None` is the whole
    /// registry.
    fn explicit_settings(&self, subject: Option<&str>) -> Settings {
        self.settings
            .get(&subject.map(str::to_owned))
            .copied()
            .unwrap_or_default()
    }

    /// Stores the settings of a subject or of the registry, if they have changed. Empty settings
    /// become a tombstone.
    pub(crate) fn store_settings(&mut self, subject: Option<String>, settings: Settings) {
        if self.explicit_settings(subject.as_deref()) != settings {
            let value = (settings != Settings::default()).then_some(Value::Settings(settings));
            self.write(Key::Settings(subject), value);
        }
    }

    pub(crate) fn compatibility_level(&self, subject: &str) -> Level {
        self.explicit_settings(Some(subject))
            .level
            .or(self.explicit_settings(None).level)
            .unwrap_or_default()
    }

    /// The configuration that applies to a subject, or with `None` to the registry. A subject
    /// inherits what it has not set.
    pub(crate) fn effective_config(&self, subject: Option<&str>) -> Config {
        let explicit = self.explicit_settings(subject);
        let global = self.explicit_settings(None);
        Config {
            compatibility_level: Some(explicit.level.or(global.level).unwrap_or_default()),
            normalize: explicit.normalize.or(global.normalize),
        }
    }

    /// The configuration of a subject, or with `None` of the registry. Fails for a subject that has
    /// set none itself.
    pub(crate) fn explicit_config(
        &self,
        subject: Option<&str>,
    ) -> Result<Config, SchemaRegistryError> {
        let Some(subject) = subject else {
            return Ok(self.effective_config(None));
        };
        let explicit = self.explicit_settings(Some(subject));

        RegistryErrorCode::NO_LEVEL.ensure(
            explicit.level.is_some() || explicit.normalize.is_some(),
            format_args!(
                "Subject '{subject}' does not have subject-level compatibility configured."
            ),
        )?;
        Ok(Config {
            compatibility_level: Some(self.compatibility_level(subject)),
            normalize: explicit.normalize,
        })
    }

    /// Updates the configuration of a subject, or with `None` of the registry. Fields that `config`
    /// leaves out keep their values.
    pub(crate) fn set_config(
        &mut self,
        subject: Option<String>,
        config: Config,
    ) -> Result<Reply, SchemaRegistryError> {
        self.require_writable(subject.as_deref())?;
        self.require_memory_capacity()?;
        let old = self.explicit_settings(subject.as_deref());
        let level = config.compatibility_level.or(old.level);
        let normalize = config.normalize.or(old.normalize);
        self.store_settings(
            subject,
            Settings {
                level,
                normalize,
                ..old
            },
        );
        Ok(Reply::Config(config))
    }

    /// Removes the configuration of a subject, or with `None` of the registry, and replies with it.
    /// The mode stays.
    pub(crate) fn delete_config(
        &mut self,
        subject: Option<String>,
    ) -> Result<Reply, SchemaRegistryError> {
        let old = self
            .explicit_config(subject.as_deref())
            .map_err(|error| RegistryErrorCode::NO_SUBJECT.with_message(error))?;
        self.require_writable(subject.as_deref())?;
        let mode = self.explicit_settings(subject.as_deref()).mode;
        self.store_settings(
            subject,
            Settings {
                mode,
                ..Settings::default()
            },
        );
        Ok(Reply::Config(old))
    }

    /// The mode that applies to a subject: its own, else the registry's. The registry's
    /// `READONLY_OVERRIDE` wins over both.
    pub(crate) fn effective_mode(&self, subject: Option<&str>) -> Mode {
        match self.explicit_settings(None).mode.unwrap_or_default() {
            Mode::ReadOnlyOverride => Mode::ReadOnlyOverride,
            global => self.explicit_settings(subject).mode.unwrap_or(global),
        }
    }

    /// Fails if a subject, or with `None` the registry, is in a read-only mode.
    pub(crate) fn require_writable(
        &self,
        subject: Option<&str>,
    ) -> Result<(), SchemaRegistryError> {
        let target = subject.map_or_else(
            || "The registry".to_owned(),
            |name| format!("Subject {name}"),
        );
        RegistryErrorCode::NOT_PERMITTED.ensure(
            matches!(self.effective_mode(subject), Mode::ReadWrite | Mode::Import),
            format_args!("{target} is in read-only mode."),
        )
    }

    /// The mode of a subject, or with `None` of the registry. Fails for a subject that has set none
    /// itself.
    pub(crate) fn explicit_mode(&self, subject: Option<&str>) -> Result<Mode, SchemaRegistryError> {
        match subject {
            Some(name) => self.explicit_settings(subject).mode.ok_or_else(|| {
                RegistryErrorCode::NO_MODE.with_message(format_args!(
                    "Subject '{name}' does not have subject-level mode configured."
                ))
            }),
            None => Ok(self.effective_mode(subject)),
        }
    }

    /// Sets the mode of a subject, or with `None` of the registry. Starting an import where live
    /// versions exist needs `force`.
    pub(crate) fn set_mode(
        &mut self,
        subject: Option<String>,
        mode: Mode,
        force: bool,
    ) -> Result<Reply, SchemaRegistryError> {
        RegistryErrorCode::BAD_MODE.ensure(
            mode != Mode::ReadOnlyOverride || subject.is_none(),
            "READONLY_OVERRIDE is a mode of the whole registry.",
        )?;

        let is_live = |name: &String| self.versions(name, DeletedFilter::Live).next().is_some();
        let begins_import =
            mode == Mode::Import && self.effective_mode(subject.as_deref()) != Mode::Import;
        RegistryErrorCode::NOT_PERMITTED.ensure(
            !begins_import
                || force
                || !subject
                    .as_ref()
                    .map_or_else(|| self.subjects.keys().any(is_live), is_live),
            "Cannot import since found existing subjects. Set force=true to import beside them.",
        )?;
        // Only a subject without any settings needs a new entry.
        if subject.is_some() && !self.settings.contains_key(&subject) {
            self.require_memory_capacity()?;
        }

        let old = self.explicit_settings(subject.as_deref());
        self.store_settings(
            subject,
            Settings {
                mode: Some(mode),
                ..old
            },
        );
        Ok(Reply::Mode(mode))
    }

    /// Removes the mode of a subject, or with `None` of the registry, and replies with it. Fails
    /// for a subject that has set none itself.
    pub(crate) fn delete_mode(
        &mut self,
        subject: Option<String>,
    ) -> Result<Reply, SchemaRegistryError> {
        let mode = self
            .explicit_mode(subject.as_deref())
            .map_err(|error| RegistryErrorCode::NO_SUBJECT.with_message(error))?;
        let old = self.explicit_settings(subject.as_deref());
        self.store_settings(subject, Settings { mode: None, ..old });
        Ok(Reply::Mode(mode))
    }
}

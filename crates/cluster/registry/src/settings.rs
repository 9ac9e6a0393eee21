//! Compatibility levels and modes. A subject without its own inherits those of the registry.

use crate::call::Shown;
use crate::refusal::{Code, Refusal};
use crate::request::Reply;
use crate::state::Registry;
use crate::stored::{Key, Settings, Value};
use crate::views::{Config, Level, Mode};

impl Registry {
    /// The settings that a subject has itself, without inherited ones. `None` is the whole registry.
    fn own_settings(&self, subject: Option<&str>) -> Settings {
        self.settings.get(&subject.map(str::to_owned)).copied().unwrap_or_default()
    }

    /// Stores the settings of a subject or of the registry, if they have changed. Empty settings become a tombstone.
    pub(crate) fn put(&mut self, subject: Option<String>, settings: Settings) {
        if self.own_settings(subject.as_deref()) != settings {
            let value = (settings != Settings::default()).then_some(Value::Settings(settings));
            self.write(Key::Settings(subject), value);
        }
    }

    pub(crate) fn level(&self, subject: &str) -> Level {
        self.own_settings(Some(subject)).level.or(self.own_settings(None).level).unwrap_or_default()
    }

    /// The configuration of a subject or of the registry. Without `default_to_global`, fails for a subject that has none of its own.
    pub(crate) fn config(
        &self,
        subject: Option<&str>,
        default_to_global: bool,
    ) -> Result<Config, Refusal> {
        let own = self.own_settings(subject);
        let global = self.own_settings(None);
        let Some(subject) = subject.filter(|_| !default_to_global) else {
            return Ok(Config {
                compatibility_level: Some(own.level.or(global.level).unwrap_or_default()),
                normalize: own.normalize.or(global.normalize),
            });
        };

        Code::NO_LEVEL.unless(
            own.level.is_some() || own.normalize.is_some(),
            format_args!(
                "Subject '{subject}' does not have subject-level compatibility configured."
            ),
        )?;
        Ok(Config { compatibility_level: Some(self.level(subject)), normalize: own.normalize })
    }

    /// Updates the configuration of a subject, or with `None` of the registry. Fields that `config` leaves out keep their values.
    pub(crate) fn set_config(
        &mut self,
        subject: Option<String>,
        config: Config,
    ) -> Result<Reply, Refusal> {
        self.require_writable(subject.as_deref())?;
        self.require_room()?;
        let old = self.own_settings(subject.as_deref());
        let level = config.compatibility_level.or(old.level);
        let normalize = config.normalize.or(old.normalize);
        self.put(subject, Settings { level, normalize, ..old });
        Ok(Reply::Config(config))
    }

    pub(crate) fn delete_config(&mut self, subject: Option<String>) -> Result<Reply, Refusal> {
        let old =
            self.config(subject.as_deref(), false).map_err(|it| Code::NO_SUBJECT.because(it))?;
        self.require_writable(subject.as_deref())?;
        let mode = self.own_settings(subject.as_deref()).mode;
        self.put(subject, Settings { mode, ..Settings::default() });
        Ok(Reply::Config(old))
    }

    /// The mode that applies to a subject: its own, else the registry's. The registry's `READONLY_OVERRIDE` wins over both.
    pub(crate) fn mode_in_force(&self, subject: Option<&str>) -> Mode {
        match self.own_settings(None).mode.unwrap_or_default() {
            Mode::ReadOnlyOverride => Mode::ReadOnlyOverride,
            global => self.own_settings(subject).mode.unwrap_or(global),
        }
    }

    pub(crate) fn require_writable(&self, subject: Option<&str>) -> Result<(), Refusal> {
        let whose = subject.map_or_else(|| "The registry".to_owned(), |it| format!("Subject {it}"));
        Code::NOT_PERMITTED.unless(
            matches!(self.mode_in_force(subject), Mode::ReadWrite | Mode::Import),
            format_args!("{whose} is in read-only mode."),
        )
    }

    /// The mode of a subject or of the registry. Without `default_to_global`, fails for a subject that has none of its own.
    pub(crate) fn mode(
        &self,
        subject: Option<&str>,
        default_to_global: bool,
    ) -> Result<Mode, Refusal> {
        match subject {
            Some(name) if !default_to_global => self.own_settings(subject).mode.ok_or_else(|| {
                Code::NO_MODE.because(format_args!(
                    "Subject '{name}' does not have subject-level mode configured."
                ))
            }),
            _ => Ok(self.mode_in_force(subject)),
        }
    }

    /// Sets the mode of a subject, or with `None` of the registry. Starting an import where live versions exist needs `force`.
    pub(crate) fn set_mode(
        &mut self,
        subject: Option<String>,
        mode: Mode,
        force: bool,
    ) -> Result<Reply, Refusal> {
        Code::BAD_MODE.unless(
            mode != Mode::ReadOnlyOverride || subject.is_none(),
            "READONLY_OVERRIDE is a mode of the whole registry.",
        )?;

        let is_live = |name: &String| self.versions(name, Shown::Live).next().is_some();
        let begins_import =
            mode == Mode::Import && self.mode_in_force(subject.as_deref()) != Mode::Import;
        Code::NOT_PERMITTED.unless(
            !begins_import
                || force
                || !subject.as_ref().map_or_else(|| self.subjects.keys().any(is_live), is_live),
            "Cannot import since found existing subjects. Set force=true to import beside them.",
        )?;
        if subject.is_some() && !self.settings.contains_key(&subject) {
            self.require_room()?;
        }

        let old = self.own_settings(subject.as_deref());
        self.put(subject, Settings { mode: Some(mode), ..old });
        Ok(Reply::Mode(mode))
    }

    pub(crate) fn delete_mode(&mut self, subject: Option<String>) -> Result<Reply, Refusal> {
        let mode =
            self.mode(subject.as_deref(), false).map_err(|it| Code::NO_SUBJECT.because(it))?;
        let old = self.own_settings(subject.as_deref());
        self.put(subject, Settings { mode: None, ..old });
        Ok(Reply::Mode(mode))
    }
}

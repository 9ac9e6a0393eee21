//! A node's side of the settings that have one value for the whole cluster ([`SHARED_SETTINGS`]).

use metadata::{ConfigResource, Image, NodeId, SHARED_SETTINGS, SharedValues};

use super::broker::{BrokerConfig, inherited};
use super::error::ConfigError;
use super::key::{self, Scope, Update};
use super::settings::Settings;

impl BrokerConfig {
    /// This node's own values of the shared settings.
    #[must_use]
    pub fn shared_values(&self) -> SharedValues {
        let own = |(name, _): (&str, _)| (name.to_owned(), own_value(self.settings(), name));
        SHARED_SETTINGS.into_iter().map(own).collect()
    }

    /// These start settings under the metadata: with the changes at run time, and with the cluster's value of each shared setting.
    pub fn in_cluster(&self, image: &Image) -> Result<BrokerConfig, Vec<ConfigError>> {
        let of = |resource| image.config(&resource).cloned().unwrap_or_default();
        let this_broker = of(ConfigResource::Broker(NodeId(self.node_id)));
        let own = self.with_dynamic(&of(ConfigResource::ClusterDefault), &this_broker)?;
        let mut settings = own.settings().clone();
        for (name, keeps) in SHARED_SETTINGS {
            let key = key::lookup(Scope::Broker, name);
            let Some((key, shared)) = key.zip(image.shared_setting(name)) else { continue };
            let own = own_value(&settings, name);
            // A running node cannot follow such a setting. It keeps at least as much as the cluster may agree on next.
            let value = match key.update {
                Update::Restart => keeps.most(&[shared, &own]).unwrap_or(shared),
                Update::Live => shared,
            };
            if value != own {
                let is_unset = value.is_empty() && name == MIN_IN_SYNC;
                settings.overrule(key, (!is_unset).then_some(value));
            }
        }
        match settings == *own.settings() {
            true => Ok(own),
            false => BrokerConfig::from_settings(settings),
        }
    }
}

/// Its default depends on the number of replicas, so it has none here.
const MIN_IN_SYNC: &str = "min.insync.replicas";

fn own_value(settings: &Settings, name: &str) -> String {
    let value = match name {
        MIN_IN_SYNC => settings.explicit(name).first().map(|it| it.value.clone()),
        "log.retention.ms" => key::lookup(Scope::Topic, "retention.ms").map(|key| {
            let (ms, ..) = inherited(settings, key);
            if ms.starts_with('-') { "-1".to_owned() } else { ms }
        }),
        _ => key::lookup(Scope::Broker, name)
            .and_then(|key| settings.effective(key))
            .map(|it| it.value),
    };
    value.unwrap_or_default()
}

#[cfg(test)]
mod tests;

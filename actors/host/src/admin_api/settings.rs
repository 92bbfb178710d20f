//! The settings that a host runs with and the source of each, as `kactor config` prints them.

use serde::{Deserialize, Serialize};

/// One flag of `kactor up`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Setting {
    /// The flag without its dashes, which is also its key in the configuration file.
    pub name: String,
    /// Several values are separated by commas. Credentials are redacted. `None` if the setting has no value.
    pub value: Option<String>,
    pub source: SettingSource,
    /// `FILE:LINE`, if the source is a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
    /// What must be equal on all control hosts: the value, or a digest of the file that it names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shared_value: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SettingSource {
    #[default]
    Default,
    Flag,
    File,
    /// The data directory, from an earlier start or from the cluster that the host joined.
    Saved,
    /// A source that only a newer kactor knows.
    #[serde(untagged)]
    Other(String),
}

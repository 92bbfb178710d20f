//! Passes the settings of an imported cluster to the hosts that join it.
//!
//! `kactor import` chose these settings, so nobody would think of repeating them. A joining host stores them in an
//! `imported.yaml` of its own, which its configuration file and flags override.

use std::collections::BTreeMap;

use kactor_client::admin_api::settings::Setting;
use kactor_cluster::host::HostRole;
use kactor_data_dir::network_choice::PodNetwork;
use kactor_data_dir::stored_file::write_private;
use kactor_data_dir::{DataDir, IMPORTED_CONFIG_HEADER, network_choice};
use kactor_json::Value;
use kactor_model::components::DisabledComponents;
use kactor_text::config_file::{self, DocumentEntry, EntryValue};
use serde::{Deserialize, Serialize};

/// The optional field of a join response that holds these settings. Earlier versions ignore it.
pub(crate) const IMPORTED_FIELD: &str = "importedSettings";
const CLUSTER_DNS: &str = "cluster-dns";
const DISABLE: &str = "disable";
const ISSUER: &str = "service-account-issuer";
/// The flags that describe the cluster. The file's others describe one machine, name its files or hold credentials.
const CLUSTER_FLAGS: [&str; 6] = [
    "api-audiences",
    CLUSTER_DNS,
    DISABLE,
    "enable-admission-plugins",
    ISSUER,
    "service-node-port-range",
];

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ImportedSettings {
    /// Several values of a flag are separated by commas.
    flags: BTreeMap<String, String>,
    uses_cni: bool,
}

impl ImportedSettings {
    /// Returns the imported flags with the values that this host runs with, or `None` if nothing was imported.
    pub fn read(dir: &DataDir, effective: &[Setting]) -> anyhow::Result<Option<Self>> {
        if !dir.imported_config().is_file() {
            return Ok(None);
        }
        let files = config_file::read_optional(&dir.imported_config())?;
        let flag = |entry: &DocumentEntry| {
            let value = effective.iter().find(|it| it.name == entry.key)?.value.as_deref()?;
            let value =
                if entry.key == DISABLE { still_disabled(entry, value) } else { value.to_owned() };
            Some((entry.key.clone(), value))
        };
        let entries = files.iter().flat_map(|it| &it.entries);
        let flags = entries
            .filter(|it| CLUSTER_FLAGS.contains(&it.key.as_str()))
            .filter_map(flag)
            .collect();
        Ok(Some(Self { flags, uses_cni: network_choice::saved_choice(dir) == PodNetwork::Cni }))
    }

    /// Stores the settings that a host with this role takes.
    pub fn save(&self, dir: &DataDir, role: HostRole) -> anyhow::Result<()> {
        let mut text = IMPORTED_CONFIG_HEADER.to_owned();
        for flag in CLUSTER_FLAGS {
            let Some(value) = self.flags.get(flag) else { continue };
            let value = match (role == HostRole::Worker, flag) {
                (true, DISABLE) => {
                    let all = DisabledComponents::from_annotation(Some(value)).iter();
                    all.filter(|it| it.is_per_host()).collect::<DisabledComponents>().to_string()
                }
                (false, _) | (true, CLUSTER_DNS) => value.clone(),
                (true, _) => continue,
            };
            // JSON is YAML, and quotes any text. Only the issuer's flag does not split at commas itself.
            let quoted: Value = match flag {
                ISSUER => value.split(',').map(Value::from).collect(),
                _ => Value::from(value.as_str()),
            };
            if !value.is_empty() {
                text.push_str(&format!("{flag}: {quoted}\n"));
            }
        }
        if self.uses_cni {
            network_choice::save_choice(dir, PodNetwork::Cni)?;
        }
        write_private(&dir.imported_config(), text.as_bytes())
    }
}

/// Leaves out what only this host's own flags disable, so that no other host stops enforcing policies because of them.
fn still_disabled(imported: &DocumentEntry, effective: &str) -> String {
    let names = match &imported.value {
        EntryValue::Scalar(text) => text.clone(),
        EntryValue::List(items) => {
            items.iter().map(|it| it.0.as_str()).collect::<Vec<_>>().join(",")
        }
    };
    let imported = DisabledComponents::from_annotation(Some(&names));
    let effective = DisabledComponents::from_annotation(Some(effective)).iter();
    effective.filter(|it| imported.contains(*it)).collect::<DisabledComponents>().to_string()
}

#[cfg(test)]
mod tests {
    use kactor_client::admin_api::settings::SettingSource;

    use super::*;

    #[test]
    fn joining_host_gets_the_imported_settings_of_its_role() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        let effective = [
            ("cluster-dns", "10.96.0.3"),
            ("disable", "coredns,load-balancer,network-policy"),
            ("node-name", "first"),
            ("service-account-issuer", "https://a,https://b"),
        ]
        .map(|(name, value)| Setting {
            name: name.to_owned(),
            value: Some(value.to_owned()),
            source: SettingSource::File,
            location: None,
            shared_value: None,
        });
        assert_eq!(ImportedSettings::read(&dir, &effective).unwrap(), None);
        let file = "cluster-dns: 10.96.0.3\ndisable: [dns, load-balancer, service-proxy]\n\
            node-name: first\nservice-account-issuer: https://a\n";
        std::fs::write(dir.imported_config(), file).unwrap();
        network_choice::save_choice(&dir, PodNetwork::Cni).unwrap();
        let settings = ImportedSettings::read(&dir, &effective).unwrap().unwrap();
        let control = "disable: \"dns,load-balancer\"\nservice-account-issuer: [\"https://a\",\"https://b\"]\n";
        for (role, rest) in [(HostRole::Worker, "disable: \"dns\"\n"), (HostRole::Control, control)]
        {
            let temp = tempfile::tempdir().unwrap();
            let joining = DataDir::find(Some(temp.path())).unwrap();
            settings.save(&joining, role).unwrap();
            let text = std::fs::read_to_string(joining.imported_config()).unwrap();
            assert_eq!(text, format!("{IMPORTED_CONFIG_HEADER}cluster-dns: \"10.96.0.3\"\n{rest}"));
            assert_eq!(network_choice::saved_choice(&joining), PodNetwork::Cni);
        }
    }
}

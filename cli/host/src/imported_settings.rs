//! Passes the settings of an imported cluster to the hosts that join it.
//!
//! `kactor import` chose these settings, so nobody would think of repeating them. A joining host stores them in an
//! `imported.yaml` of its own, which its configuration file and flags override.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, ensure};
use kactor_client::admin_api::settings::Setting;
use kactor_cluster::host::HostRole;
use kactor_data_dir::network_choice::PodNetwork;
use kactor_data_dir::stored_file::write_private;
use kactor_data_dir::{DataDir, IMPORTED_CONFIG_HEADER, network_choice};
use kactor_json::Value;
use kactor_model::components::DisabledComponents;
use kactor_runtime::env::durable;
use kactor_text::config_file::{self, DocumentEntry, EntryValue};
use serde::{Deserialize, Serialize};

/// The optional field of a join response that holds these settings. Earlier versions ignore it.
pub(crate) const IMPORTED_FIELD: &str = "importedSettings";
const CLUSTER_DNS: &str = "cluster-dns";
const DISABLE: &str = "disable";
const ISSUER: &str = "service-account-issuer";
const LOCAL_API_PORT: &str = "local-api-port";
/// The flags that describe the cluster. The file's others describe one machine or hold credentials.
const CLUSTER_FLAGS: [&str; 12] = [
    "api-audiences",
    CLUSTER_DNS,
    "default-not-ready-toleration-seconds",
    "default-unreachable-toleration-seconds",
    DISABLE,
    "enable-admission-plugins",
    LOCAL_API_PORT,
    "node-monitor-grace-period",
    ISSUER,
    "service-account-jwks-uri",
    "service-node-port-range",
    "store-size-limit",
];
/// The starts of the flags that name the control plane's files, or go with one that does.
const FILE_FLAGS: [&str; 6] = [
    "admission-",
    "audit-",
    "authentication-",
    "authorization-",
    "kubelet-certificate-authority",
    "scheduler-config",
];
/// Where `kactor import` puts its copies of these files, in the data directory.
const FILES_DIR: &str = "imported-files/cluster";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ImportedSettings {
    /// Several values of a flag are separated by commas.
    flags: BTreeMap<String, String>,
    uses_cni: bool,
    /// The text of each file in `files_dir`. The flags and the files themselves name that directory.
    files: BTreeMap<PathBuf, String>,
    files_dir: String,
}

fn is_passed_on(flag: &str, has_files: bool) -> bool {
    CLUSTER_FLAGS.contains(&flag) || (has_files && FILE_FLAGS.iter().any(|it| flag.starts_with(it)))
}

fn read_files(
    root: &Path,
    name: &Path,
    files: &mut BTreeMap<PathBuf, String>,
) -> std::io::Result<()> {
    for entry in std::fs::read_dir(root.join(name))? {
        let entry = entry?;
        // Users edit these files, and an editor keeps its swap file beside them.
        if entry.file_name().as_encoded_bytes().starts_with(b".") {
            continue;
        }
        let name = name.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            read_files(root, &name, files)?;
        } else {
            files.insert(
                name,
                kactor_text::text_file::read(&entry.path()).map_err(std::io::Error::other)?,
            );
        }
    }
    Ok(())
}

impl ImportedSettings {
    /// Returns the imported flags with the values that this host runs with, or `None` if nothing was imported.
    pub fn read(dir: &DataDir, effective: &[Setting]) -> anyhow::Result<Option<Self>> {
        let (files_dir, mut copies) = (files_dir(dir), BTreeMap::new());
        // This host keeps enforcing a file that was deleted after its start.
        let values = effective.iter().filter_map(|it| it.value.as_deref().map(Path::new));
        for path in values.filter(|it| it.starts_with(&files_dir)) {
            ensure!(path.exists(), "{} is missing", path.display());
        }
        if !dir.imported_config().try_exists()? {
            return Ok(None);
        }
        let files = config_file::read_optional(&dir.imported_config())?;
        let flag = |entry: &DocumentEntry| {
            let value = effective.iter().find(|it| it.name == entry.key)?.value.as_deref()?;
            let value =
                if entry.key == DISABLE { still_disabled(entry, value) } else { value.to_owned() };
            Some((entry.key.clone(), value))
        };
        if files_dir.try_exists()? {
            read_files(&files_dir, Path::new(""), &mut copies)
                .with_context(|| format!("failed to read {}", files_dir.display()))?;
        }
        let entries = files.iter().flat_map(|it| &it.entries);
        let passed_on = entries.filter(|it| is_passed_on(&it.key, !copies.is_empty()));
        Ok(Some(Self {
            flags: passed_on.filter_map(flag).collect(),
            uses_cni: network_choice::saved_choice(dir) == PodNetwork::Cni,
            files: copies,
            files_dir: files_dir.to_string_lossy().into_owned(),
        }))
    }

    /// The files may hold the credentials of webhooks, which a worker must not get.
    pub fn for_role(&self, role: HostRole) -> Self {
        let files = if role == HostRole::Control { self.files.clone() } else { BTreeMap::new() };
        Self { files, ..self.clone() }
    }

    fn relocate(&self, text: &str, dir: &DataDir) -> String {
        match self.files.is_empty() {
            true => text.to_owned(),
            false => text.replace(&self.files_dir, &dir.root().join(FILES_DIR).to_string_lossy()),
        }
    }

    fn save_files(&self, dir: &DataDir) -> anyhow::Result<()> {
        for (name, text) in &self.files {
            let is_inside = name.components().all(|it| matches!(it, Component::Normal(_)));
            ensure!(is_inside, "the join response has the invalid file name {name:?}");
            let path = dir.root().join(FILES_DIR).join(name);
            durable::create_dir_all(path.parent().unwrap_or(&path))
                .with_context(|| format!("failed to create the directory of {}", path.display()))?;
            write_private(&path, self.relocate(text, dir).as_bytes())?;
        }
        Ok(())
    }

    /// Stores the settings that a host with this role takes.
    pub fn save(&self, dir: &DataDir, role: HostRole) -> anyhow::Result<()> {
        self.save_after(IMPORTED_CONFIG_HEADER.to_owned(), dir, role)
    }

    /// Adds a control host's settings to those of a promoted worker, which may have some of its own machine.
    pub fn add_to_own(&self, dir: &DataDir) -> anyhow::Result<()> {
        let path = dir.imported_config();
        let own = match path.exists() {
            true => kactor_text::text_file::read(&path).map_err(anyhow::Error::msg)?,
            false => IMPORTED_CONFIG_HEADER.to_owned(),
        };
        let own = without_keys(&own, |it| self.flags.contains_key(it));
        self.save_after(own, dir, HostRole::Control)
    }

    fn save_after(&self, mut text: String, dir: &DataDir, role: HostRole) -> anyhow::Result<()> {
        self.save_files(dir)?;
        for (flag, value) in self.flags.iter().filter(|it| is_passed_on(it.0, true)) {
            let flag = flag.as_str();
            let value = match (role == HostRole::Worker, flag) {
                (true, DISABLE) => {
                    let all = DisabledComponents::from_annotation(Some(value)).iter();
                    all.filter(|it| it.is_per_host()).collect::<DisabledComponents>().to_string()
                }
                (false, _) | (true, CLUSTER_DNS | LOCAL_API_PORT) => self.relocate(value, dir),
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

/// Where a control host has its copies of the control plane's files.
pub(crate) fn files_dir(dir: &DataDir) -> PathBuf {
    dir.root().join(FILES_DIR)
}

/// Removes entries from a YAML mapping in block style, each with the lines of its value.
fn without_keys(text: &str, is_removed: impl Fn(&str) -> bool) -> String {
    let mut is_kept = true;
    let lines = text.lines().filter(|line| {
        if line.starts_with(char::is_alphabetic) {
            is_kept = !is_removed(line.split(':').next().unwrap_or(line).trim_end());
        }
        is_kept
    });
    lines.flat_map(|it| [it, "\n"]).collect()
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
    fn replaced_entries_go_with_all_of_their_lines() {
        let text = "# note\ndisable:\n- dns\n  # why\nnode-ip: 10.0.0.2\ncluster-dns: 10.43.0.10";
        assert_eq!(without_keys(text, |it| it != "node-ip"), "# note\nnode-ip: 10.0.0.2\n");
    }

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

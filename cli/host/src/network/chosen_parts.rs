//! Which parts of Kubernetes' networking the operator runs instead of kactor's, so that they are not reported as
//! leftovers.
//!
//! `doctor` has no `--disable` and also works while kactor is stopped, so each start records that flag's value.

use std::path::PathBuf;

use anyhow::Context;
use kactor_data_dir::network_choice::PodNetwork;
use kactor_data_dir::{DataDir, network_choice, stored_file};
use kactor_model::components::{BuiltInComponent, DisabledComponents};
use kactor_network::leftovers::ChosenParts;
use kactor_runtime::env::durable;
use serde::{Deserialize, Serialize};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct DisabledRecord {
    /// Names separated by commas.
    components: String,
}

fn path(dir: &DataDir) -> PathBuf {
    network_choice::network_dir(dir).join("disabled.json")
}

/// An unreadable file counts as missing, and the next start writes it again if it is needed.
fn saved(dir: &DataDir) -> DisabledComponents {
    let record: Option<DisabledRecord> = stored_file::read(&path(dir), "remove it").ok().flatten();
    DisabledComponents::from_annotation(record.as_ref().map(|it| it.components.as_str()))
}

pub fn save(dir: &DataDir, disabled: DisabledComponents) -> anyhow::Result<()> {
    if saved(dir) == disabled {
        return Ok(());
    }
    let record = DisabledRecord { components: disabled.to_string() };
    durable::create_dir_all(&network_choice::network_dir(dir))?;
    stored_file::write(&path(dir), &record).context("failed to save --disable")
}

/// Returns the choices of this data directory's last start.
pub fn load(dir: &DataDir) -> ChosenParts {
    new(saved(dir), network_choice::saved_choice(dir))
}

pub fn new(disabled: DisabledComponents, network: PodNetwork) -> ChosenParts {
    ChosenParts {
        service_proxy: disabled.contains(BuiltInComponent::ServiceProxy),
        network_policy: disabled.contains(BuiltInComponent::NetworkPolicy),
        cni: network == PodNetwork::Cni,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remembers_the_last_start() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        for (names, service_proxy) in [("", false), ("kube-proxy,dns", true), ("", false)] {
            save(&dir, DisabledComponents::from_annotation(Some(names))).unwrap();
            assert_eq!(load(&dir), ChosenParts { service_proxy, ..ChosenParts::default() });
        }
        let first = DisabledRecord { components: "dns".to_owned() };
        kactor_test_support::stored_file::check_first_format(r#"{"components":"dns"}"#, &first);
    }
}

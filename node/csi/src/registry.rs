//! Registers CSI drivers found by the plugin registry.

use std::collections::BTreeMap;

use async_trait::async_trait;
use kactor_plugins::PluginClient;
use kactor_plugins::registry::{
    NodePluginRegistry, PluginHandler, PluginInfo, REGISTRATION_TIMEOUT,
};

use crate::driver::CsiDriver;

pub(crate) struct CsiPluginHandler;

#[async_trait]
impl PluginHandler for CsiPluginHandler {
    type Registered = CsiDriver;
    const KIND: &'static str = "CSIPlugin";

    async fn register(&self, plugin: PluginClient, info: &PluginInfo) -> Result<CsiDriver, String> {
        check_version(info)?;
        let driver = CsiDriver::connect(plugin, info.name.clone(), REGISTRATION_TIMEOUT).await;
        let driver = driver.map_err(|it| it.to_string())?;
        match driver.info.node_id.is_empty() {
            true => Err("NodeGetInfo returned no node_id".to_owned()),
            false => Ok(driver),
        }
    }
}

pub(crate) fn drivers_by_name(
    registry: &NodePluginRegistry<CsiPluginHandler>,
) -> BTreeMap<String, CsiDriver> {
    registry.registered().into_iter().map(|it| (it.info.name.clone(), it.clone())).collect()
}

fn check_version(info: &PluginInfo) -> Result<(), String> {
    let is_v1 = |it: &String| it.trim_start_matches('v').split('.').next() == Some("1");
    if info.supported_versions.iter().any(is_v1) {
        return Ok(());
    }
    let versions = info.supported_versions.join(", ");
    Err(format!("unsupported CSI versions {versions:?}; 1.x is required"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_csi_v1_drivers() {
        for (versions, expected) in [
            (&["1.0.0"][..], true),
            (&["0.3.0", "v1"], true),
            (&["0.3.0"], false),
            (&["10.0"], false),
            (&[], false),
        ] {
            let supported_versions = versions.iter().map(|it| (*it).to_owned()).collect();
            let info = PluginInfo { supported_versions, ..PluginInfo::default() };
            assert_eq!(check_version(&info).is_ok(), expected, "{versions:?}");
        }
    }
}

//! Registers CSI drivers found by the plugin registry.

use std::collections::BTreeMap;

use async_trait::async_trait;
use kactor_plugins::registry::{
    NodePluginRegistry, PluginHandler, PluginInfo, REGISTRATION_TIMEOUT,
};
use kactor_plugins::{GrpcCallError, PluginClient};

use crate::driver::CsiDriver;

/// Why a CSI driver is rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CsiRegistrationError {
    #[error("unsupported CSI versions {:?}; 1.x is required", versions.join(", "))]
    UnsupportedVersions { versions: Vec<String> },
    #[error(transparent)]
    Call(#[from] GrpcCallError),
    #[error("NodeGetInfo returned no node_id")]
    NoNodeId,
}

pub(crate) struct CsiPluginHandler;

#[async_trait]
impl PluginHandler for CsiPluginHandler {
    type Registered = CsiDriver;
    type Error = CsiRegistrationError;
    const KIND: &'static str = "CSIPlugin";

    async fn register(
        &self,
        plugin: PluginClient,
        info: &PluginInfo,
    ) -> Result<CsiDriver, CsiRegistrationError> {
        check_version(info)?;
        let driver = CsiDriver::connect(plugin, info.name.clone(), REGISTRATION_TIMEOUT).await?;
        match driver.info.node_id.is_empty() {
            true => Err(CsiRegistrationError::NoNodeId),
            false => Ok(driver),
        }
    }
}

pub(crate) fn drivers_by_name(
    registry: &NodePluginRegistry<CsiPluginHandler>,
) -> BTreeMap<String, CsiDriver> {
    registry.registered().into_iter().map(|it| (it.info.name.clone(), it.clone())).collect()
}

fn check_version(info: &PluginInfo) -> Result<(), CsiRegistrationError> {
    let is_v1 = |it: &String| it.trim_start_matches('v').split('.').next() == Some("1");
    if info.supported_versions.iter().any(is_v1) {
        return Ok(());
    }
    Err(CsiRegistrationError::UnsupportedVersions { versions: info.supported_versions.clone() })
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

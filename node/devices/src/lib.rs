//! Devices of a node, as the kubelet has them: extended resources that device plugins offer, and claims that drivers prepare.
//!
//! `stock` follows plugins and gives their devices to containers; `claims` has the drivers of dynamic resources prepare what the
//! scheduler allocated. Both write down what pods have, so that the next start takes it up (`ledger`). What the API says of
//! pods and claims is the agent's business, and so is what becomes of a container's `Equipment`. `pod_resources` tells other
//! programs who has what.

mod claims;
mod equipment;
mod ledger;
pub mod messages;
pub mod pod_resources;
mod shelf;
mod stock;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kactor_runtime::env::Env;

pub use claims::{Claim, Claims};
pub use equipment::Equipment;
pub use ledger::Need;
pub use shelf::{Count, Counts};
pub use stock::Stock;

/// How long plugins may take.
#[derive(Debug, Clone, Copy)]
pub struct Times {
    /// For each call.
    pub call_max: Duration,
    /// After this time a plugin that went is not expected back: the node has none of its devices (the kubelet's
    /// endpointStopGracePeriod).
    pub gone_after: Duration,
}

impl Default for Times {
    fn default() -> Self {
        Self { call_max: Duration::from_secs(60), gone_after: Duration::from_secs(300) }
    }
}

pub struct Devices {
    pub stock: Arc<Stock>,
    pub claims: Arc<Claims>,
    /// The folder where others ask who has what.
    pod_resources: PathBuf,
}

impl Devices {
    /// Takes up what stands in the folder `own`, and looks for plugins below `root`, which is what `/var/lib/kubelet` is on an
    /// ordinary host, as long as the node lives.
    pub fn start(env: &Env, root: &Path, own: &Path, times: Times) -> io::Result<Self> {
        let stock =
            Stock::start(env, &root.join("device-plugins"), &own.join("devices.json"), times)?;
        let claims =
            Claims::start(env, &root.join("plugins_registry"), &own.join("claims.json"), times)?;
        Ok(Self { stock, claims, pod_resources: root.join(pod_resources::FOLDER) })
    }
}

//! `up --nat`: how other hosts reach this host. It is saved with `--pod-encryption`, whose tunnel it needs.

use std::net::SocketAddr;

use anyhow::ensure;
use kactor_cluster::host::NO_PORT;
use kactor_data_dir::DataDir;
use kactor_data_dir::network_choice::network_dir;
use kactor_data_dir::runtime_kind::RuntimeKind;
use kactor_network::encryption;
pub use kactor_network::nat::Nat;
use kactor_runtime::env::Env;

use super::pod_encryption::{self, PodEncryption};
use super::pod_network::needs_network;

/// Returns the requested setting, or else the saved one. A damaged file has been restored from its copy by now.
pub fn resolve(env: &Env, dir: &DataDir, requested: Option<Nat>) -> Nat {
    let saved = || encryption::read(&*env.disk, &network_dir(dir)).ok().flatten();
    requested.or_else(|| saved().map(|it| it.nat)).unwrap_or_default()
}

/// Rejects a host that would be Ready although its pods are cut off from the other hosts.
pub fn validate(
    dir: &DataDir,
    nat: Nat,
    encryption: Option<PodEncryption>,
    runtime: RuntimeKind,
) -> anyhow::Result<()> {
    ensure!(
        nat == Nat::Off
            || (needs_network(runtime) && pod_encryption::is_on(&Env::host(), dir, encryption)),
        "--nat {nat} needs the encrypted pod tunnel: use --pod-encryption on and a runtime with real containers on \
         all hosts, or use --nat off"
    );
    Ok(())
}

/// Returns the address for the record of a host that listens on `local`.
pub(crate) fn recorded_address(nat: Nat, local: SocketAddr) -> SocketAddr {
    match nat {
        Nat::Off => local,
        Nat::Outbound => SocketAddr::new(local.ip(), NO_PORT),
        Nat::Public(address) => SocketAddr::new(address.into(), local.port()),
    }
}

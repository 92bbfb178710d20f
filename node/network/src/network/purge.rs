//! Removes a node's network from the host.

use crate::names::NetworkNames;
use crate::{links, nft};

/// Failure to remove the network resources that kactor created for a node.
#[derive(Debug, thiserror::Error)]
pub enum NetworkPurgeError {
    #[error("failed to remove the nftables rules that kactor created for this node")]
    Rules(#[source] nft::NftError),
    #[error("failed to remove the network interfaces that kactor created for this node")]
    Links(#[source] links::LinkError),
}

/// Removes everything that kactor created for a node in this network namespace. Succeeds if there is nothing to remove.
pub fn purge(node_id: &str) -> Result<(), NetworkPurgeError> {
    let names = NetworkNames::for_node(node_id);
    // Remove the bridge first: it may have `route_localnet` enabled, which is safe only while the rules exist.
    let links_result = links::remove_all(&names).map_err(NetworkPurgeError::Links);
    nft::forwarding::remove_rules(&names).map_err(NetworkPurgeError::Rules)?;
    nft::remove(&names.table).map_err(NetworkPurgeError::Rules)?;
    nft::remove(&names.policy_table).map_err(NetworkPurgeError::Rules)?;
    nft::remove(&names.peers_table()).map_err(NetworkPurgeError::Rules)?;
    nft::remove(&names.dns_table()).map_err(NetworkPurgeError::Rules)?;
    nft::remove(&names.hand_over_table()).map_err(NetworkPurgeError::Rules)?;
    nft::remove(&names.encrypted_table).map_err(NetworkPurgeError::Rules)?;
    links_result
}

//! Finds out, without credentials, whether a control host of a cluster is running.

use std::net::SocketAddr;
use std::time::Duration;

use kactor_pki::key_hash;

use crate::ApiClient;

/// How long another control host has to respond before it is considered down. Mistaking a busy host for a
/// dead one causes a split brain.
const PEER_PROBE_TIMEOUT: Duration = Duration::from_secs(8);

/// Whether the server at `address` has this CA, or one that has replaced it.
pub async fn is_same_cluster(address: SocketAddr, ca: &str) -> bool {
    let Some(hash) = fetch_ca_hash(address).await else { return false };
    if Some(hash) == key_hash(ca) {
        return true;
    }
    let Ok(client) = ApiClient::anonymous(address, ca.as_bytes()) else { return false };
    client.with_timeout(PEER_PROBE_TIMEOUT).get("/kactor/v1/ca").await.is_ok()
}

/// Returns the hash of the CA key of the server at `address`, if it responds.
async fn fetch_ca_hash(address: SocketAddr) -> Option<[u8; 32]> {
    let client = ApiClient::insecure(address).ok()?.with_timeout(PEER_PROBE_TIMEOUT);
    let response = client.get("/kactor/v1/ca").await.ok()?;
    key_hash(std::str::from_utf8(&response.body).ok()?)
}

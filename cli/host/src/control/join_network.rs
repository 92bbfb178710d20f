//! What a join finds out about the network: whether the new host is behind NAT.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use kactor_cluster::host::NO_PORT;
use kactor_runtime::env::Env;

use super::host_network::connect;

/// Long enough for TCP to repeat a lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

/// Another source address is not enough, because a second interface or a load balancer also causes that. The host does
/// not listen yet, but its kernel would refuse the connection. Call this only for a valid token.
pub(super) async fn is_behind_nat(env: &Env, source: IpAddr, advertised: SocketAddr) -> bool {
    if !may_be_translated(source, advertised) {
        return false;
    }
    tokio::select! {
        biased;
        _ = connect(advertised) => false,
        () = env.sleep(CONNECT_TIMEOUT) => true,
    }
}

fn may_be_translated(source: IpAddr, advertised: SocketAddr) -> bool {
    let is_routed =
        |it: IpAddr| matches!(it, IpAddr::V4(it) if !it.is_loopback() && !it.is_link_local());
    let (source, own) = (source.to_canonical(), advertised.ip());
    source != own && is_routed(source) && is_routed(own) && advertised.port() != NO_PORT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_host_that_connects_from_another_address_is_called_back() {
        for (source, advertised, expected) in [
            ("203.0.113.7", "192.168.1.2:6443", true),
            ("::ffff:192.168.1.2", "192.168.1.2:6443", false),
            ("203.0.113.7", "192.168.1.2:0", false),
            ("127.0.0.1", "192.168.1.2:6443", false),
            ("203.0.113.7", "127.0.0.1:6443", false),
            ("203.0.113.7", "169.254.0.9:6443", false),
        ] {
            let result = may_be_translated(source.parse().unwrap(), advertised.parse().unwrap());
            assert_eq!(result, expected, "{source} {advertised}");
        }
    }
}

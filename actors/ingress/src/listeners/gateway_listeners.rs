//! The listeners for the ports that Gateways use besides the proxy's HTTP and HTTPS ports.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::ErrorChain;
use kactor_runtime::env::{Env, Executor};

use super::udp_relay::UdpRelay;
use crate::config::gateways::{GatewayConfig, GatewayPort, TransportPort};
use crate::listener::ProxyListener;
use crate::listening_sockets::ListenAddress;
use crate::proxy::IngressProxy;

/// Returns the sockets for the Gateways' ports on each of the addresses. `own_ports` are the HTTP and HTTPS ports of
/// this host, which may differ from those of the host that built the configuration.
pub(super) fn sockets(
    config: &GatewayConfig,
    addresses: &[IpAddr],
    own_ports: [u16; 2],
) -> BTreeSet<ListenAddress> {
    // No Service translates these ports, so their packets keep the Gateway's address.
    let needs_gateway_addresses =
        addresses.iter().all(|it| !it.is_unspecified() && !it.is_loopback());
    let mut sockets = BTreeSet::new();
    for GatewayPort { port, scope, .. } in config.host_ports() {
        let further = scope.addresses.iter().filter(|_| needs_gateway_addresses);
        let addresses =
            addresses.iter().chain(further).map(|it| SocketAddr::new(*it, port.number()));
        match port {
            TransportPort::Tcp(number) if own_ports.contains(number) => {}
            TransportPort::Tcp(_) => sockets.extend(addresses.map(ListenAddress::Tcp)),
            TransportPort::Udp(_) => sockets.extend(addresses.map(ListenAddress::Udp)),
        }
    }
    sockets
}

#[derive(Default)]
pub(super) struct GatewayListeners {
    tcp: BTreeMap<ListenAddress, ProxyListener>,
    udp: BTreeMap<ListenAddress, UdpRelay>,
}

impl GatewayListeners {
    /// Closes the listeners that are not in `desired`. Their connections have `grace` to finish.
    pub fn retain(&mut self, env: &Env, desired: &BTreeSet<ListenAddress>, grace: Duration) {
        self.udp.retain(|it, _| desired.contains(it));
        for (_, listener) in self.tcp.extract_if(.., |it, _| !desired.contains(it)) {
            env.spawn(Executor::Http(0), async move { listener.drain(grace).await });
        }
    }

    /// Opens the missing listeners. Returns the ports that failed, each with its cause.
    pub fn open(
        &mut self,
        env: &Env,
        proxy: &Arc<IngressProxy>,
        desired: &BTreeSet<ListenAddress>,
        socket: &dyn Fn(ListenAddress) -> io::Result<OwnedFd>,
    ) -> Vec<(TransportPort, String)> {
        let mut failures = Vec::new();
        for &address in desired {
            if self.tcp.contains_key(&address) || self.udp.contains_key(&address) {
                continue;
            }
            let (port, opened) = match address {
                ListenAddress::Tcp(it) => {
                    let listener = socket(address)
                        .and_then(|it| ProxyListener::serve_gateway_port(env, it.into(), proxy));
                    let opened = listener.map(|it| self.tcp.extend([(address, it)]));
                    (TransportPort::Tcp(it.port()), opened)
                }
                ListenAddress::Udp(it) => {
                    let relay =
                        socket(address).and_then(|it| UdpRelay::serve(env, it.into(), proxy));
                    let opened = relay.map(|it| self.udp.extend([(address, it)]));
                    (TransportPort::Udp(it.port()), opened)
                }
            };
            match opened {
                Ok(()) => tracing::info!(?address, "ingress is listening"),
                // The kernel has no IPv6.
                Err(error) if error.raw_os_error() == Some(nix::libc::EAFNOSUPPORT) => {}
                Err(error) => failures.push((port, ErrorChain(&error).to_string())),
            }
        }
        failures
    }

    /// Stops relaying datagrams, and returns the TCP listeners, which the caller must drain.
    pub fn take_all(&mut self) -> Vec<ProxyListener> {
        self.udp.clear();
        std::mem::take(&mut self.tcp).into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::gateways::{AddressScope, PortAction};

    #[test]
    fn udp_port_is_open_at_the_address_of_the_gateway() {
        let port = |port| GatewayPort {
            port,
            scope: AddressScope {
                is_dedicated: true,
                addresses: [IpAddr::from([192, 0, 2, 64])].into(),
            },
            action: PortAction::Forward { source: String::new(), backends: Vec::new() },
        };
        let ports = vec![port(TransportPort::Udp(5300)), port(TransportPort::Tcp(5300))];
        let config = GatewayConfig { ports, ..GatewayConfig::default() };
        for (listen, expected) in [
            ("192.0.2.1", "{Udp(192.0.2.1:5300), Udp(192.0.2.64:5300)}"),
            ("0.0.0.0", "{Udp(0.0.0.0:5300)}"),
            ("127.0.0.1", "{Udp(127.0.0.1:5300)}"),
        ] {
            let sockets = sockets(&config, &[listen.parse().unwrap()], [80, 443]);
            assert_eq!(format!("{sockets:?}"), expected);
        }
    }
}

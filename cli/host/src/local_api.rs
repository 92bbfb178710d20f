//! `--local-api-port`: serves the API on a second port of the loopback address, as k3s and Talos do on every machine.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use anyhow::Context;
use kactor_api_proxy::{ApiProxy, ProxyLimits};
use kactor_runtime::env::{Env, open_files};
use kactor_runtime::watch;

/// Forwards connections to `api`, this host's own address, until the result is dropped. The port 0 serves nothing.
pub fn serve(env: &Env, port: u16, mut api: SocketAddr) -> anyhow::Result<Option<ApiProxy>> {
    if api.ip().is_unspecified() {
        api.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    if port == 0 || address == api {
        return Ok(None);
    }
    let socket = TcpListener::bind(address).with_context(|| {
        format!("failed to listen on {address}; stop the program that uses it, or pass --local-api-port 0")
    })?;
    // Each connection takes two descriptors here, and one or two behind.
    let connections_max = u32::try_from(open_files::connections_max() / 4).unwrap_or(u32::MAX);
    let limits = ProxyLimits { connections_max: connections_max.max(1), ..ProxyLimits::default() };
    Ok(Some(ApiProxy::start(env, socket, watch::channel(vec![api]).1, limits)?))
}

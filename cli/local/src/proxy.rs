//! Lets nodes use a proxy that listens on the machine's loopback. The keeper relays its port, and only that. No IO but
//! for the environment.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

pub const VARIABLES: [&str; 4] = ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"];
/// Stands for the machine's loopback in the nodes' proxy variables.
pub const PROXY_NAME: &str = "proxy.kactor.internal";
/// The address of that name, in the switch.
pub const RELAY_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 203, 1, 80);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoopbackProxy {
    pub port: u16,
    /// To be tried in this order.
    pub addresses: Vec<SocketAddr>,
    pub url_in_nodes: String,
}

impl LoopbackProxy {
    /// Returns `None` for any other proxy, which nodes reach by themselves.
    pub fn parse(text: &str) -> Option<Self> {
        let url: http::Uri = text.parse().ok()?;
        let (scheme, authority) = (url.scheme_str().unwrap_or("http"), url.authority()?);
        let addresses: Vec<IpAddr> = match authority.host().trim_matches(['[', ']']) {
            "localhost" => vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()],
            host => vec![host.parse().ok().filter(IpAddr::is_loopback)?],
        };
        let port = authority.port_u16().unwrap_or(if scheme == "https" { 443 } else { 80 });
        let credentials = authority.as_str().rfind('@').map_or("", |it| &authority.as_str()[..=it]);
        Some(Self {
            port,
            addresses: addresses.into_iter().map(|it| SocketAddr::new(it, port)).collect(),
            url_in_nodes: format!("{scheme}://{credentials}{PROXY_NAME}:{port}"),
        })
    }

    /// Returns one for each port. The switch inherits the keeper's environment, so both get the same list.
    pub fn of_environment() -> Vec<Self> {
        let urls = VARIABLES.into_iter().filter_map(|it| std::env::var(it).ok());
        let mut proxies = Vec::from_iter(urls.filter_map(|it| Self::parse(&it)));
        proxies.sort_by_key(|it| it.port);
        proxies.dedup_by_key(|it| it.port);
        proxies
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_proxy_on_loopback_is_relayed() {
        for (url, expected) in [
            ("http://127.0.0.1:7890", Some("http://proxy.kactor.internal:7890")),
            ("localhost:3128", Some("http://proxy.kactor.internal:3128")),
            ("http://me:secret@[::1]/", Some("http://me:secret@proxy.kactor.internal:80")),
            ("http://proxy.example:3128", None),
            ("http://192.0.2.1:3128", None),
            ("", None),
        ] {
            let proxy = LoopbackProxy::parse(url);
            assert_eq!(proxy.map(|it| it.url_in_nodes).as_deref(), expected, "{url}");
        }
    }
}

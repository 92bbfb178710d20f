//! Determines the original client's address and scheme, and passes them to the backend in `X-Real-IP` and
//! `X-Forwarded-*`.

use std::net::{IpAddr, SocketAddr};

use http::{HeaderMap, HeaderName, HeaderValue};
use ipnet::IpNet;

use crate::client::{ClientConnection, address_text};
use crate::route_table::{Entrypoint, is_in_networks};

static FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
static FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
static FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
static FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
static FORWARDED_SCHEME: HeaderName = HeaderName::from_static("x-forwarded-scheme");
static REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// The client, as seen through the trusted proxies in front of this one.
pub(super) struct Origin {
    pub address: IpAddr,
    /// Whether the client used HTTP or HTTPS.
    pub entrypoint: Entrypoint,
    pub is_from_trusted_proxy: bool,
}

impl Origin {
    pub fn new(headers: &HeaderMap, client: &ClientConnection, trusted: &[IpNet]) -> Self {
        let is_from_trusted_proxy = is_in_networks(client.address, trusted);
        let entrypoint =
            if client.is_https_at_balancer { Entrypoint::Https } else { client.entrypoint };
        let mut origin = Self { address: client.address, entrypoint, is_from_trusted_proxy };
        if !is_from_trusted_proxy {
            return origin;
        }
        // Each proxy appends its peer, so everything to the left of the first untrusted address may be forged.
        let values = headers.get_all(&FORWARDED_FOR).iter().rev();
        for hop in values.flat_map(|it| it.as_bytes().rsplit(|it| *it == b',')) {
            let Some(address) = parse_address(hop) else { break };
            origin.address = address;
            if !is_in_networks(address, trusted) {
                break;
            }
        }
        let scheme =
            headers.get(&FORWARDED_PROTO).and_then(|it| it.to_str().ok()?.split(',').next());
        let is_named = |it: &Entrypoint| {
            scheme.is_some_and(|name| name.trim().eq_ignore_ascii_case(it.scheme()))
        };
        origin.entrypoint = Entrypoint::ALL.into_iter().find(is_named).unwrap_or(origin.entrypoint);
        origin
    }
}

fn parse_address(hop: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(hop).ok()?.trim();
    let address = text.parse().or_else(|_| text.parse().map(|it: SocketAddr| it.ip()));
    address.ok().map(|it: IpAddr| it.to_canonical())
}

/// Sets `X-Real-IP` and `X-Forwarded-*`. An existing `X-Forwarded-Host` or `X-Forwarded-Port` is kept; at this point it
/// can only have come from a trusted proxy.
pub(super) fn set_headers(
    headers: &mut HeaderMap,
    origin: &Origin,
    client: &ClientConnection,
    port: Option<u16>,
    host: &HeaderValue,
) {
    let (mut real_ip, mut chain) = (client.address_text.clone(), client.address_text.clone());
    if origin.is_from_trusted_proxy {
        real_ip = address_text(origin.address);
        let hops = headers.get_all(&FORWARDED_FOR).iter().chain([&client.address_text]);
        let hops: Vec<&[u8]> = hops.map(HeaderValue::as_bytes).collect();
        chain = HeaderValue::try_from(hops.join(b", ".as_slice())).unwrap_or(chain);
    }
    // The port that the client used, which differs from the listener's behind a port mapping.
    let port = || match (port, origin.entrypoint) {
        (Some(port), _) => HeaderValue::from(port),
        (None, Entrypoint::Http) => HeaderValue::from_static("80"),
        (None, Entrypoint::Https) => HeaderValue::from_static("443"),
    };
    let scheme = HeaderValue::from_static(origin.entrypoint.scheme());
    headers.reserve(8);
    headers.insert(&REAL_IP, real_ip);
    headers.insert(&FORWARDED_FOR, chain);
    headers.entry(&FORWARDED_HOST).or_insert_with(|| host.clone());
    headers.entry(&FORWARDED_PORT).or_insert_with(port);
    headers.insert(&FORWARDED_PROTO, scheme.clone());
    headers.insert(&FORWARDED_SCHEME, scheme);
}

//! Reads the host's IPv4 default route, which determines the node address and the pod MTU.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DefaultRoute {
    pub interface: String,
    /// Unspecified on a point-to-point link.
    pub gateway: Ipv4Addr,
}

/// Returns the default route with the lowest metric in the main table of the calling thread's network namespace.
pub fn read() -> Option<DefaultRoute> {
    let table = BufReader::new(File::open("/proc/thread-self/net/route").ok()?);
    parse(table.lines().map_while(Result::ok))
}

/// Parses `/proc/net/route`. The kernel sorts routes by destination, so parsing stops after those to 0.0.0.0, and the
/// rest of a large table is never read.
fn parse(lines: impl Iterator<Item = String>) -> Option<DefaultRoute> {
    const ANY: &str = "00000000";
    let zero_destinations =
        lines.skip(1).take_while(|it| it.split_whitespace().nth(1) == Some(ANY));
    let routes = zero_destinations.filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [interface, _, gateway, _, _, _, metric, ANY, ..] = fields[..] else { return None };
        let gateway = Ipv4Addr::from(u32::from_str_radix(gateway, 16).ok()?.to_ne_bytes());
        // Older kernels print the metric as a signed number.
        let metric = metric.parse::<i64>().ok()?.rem_euclid(1 << 32);
        // Unreachable and blackhole routes have no interface.
        (interface != "*").then(|| (metric, DefaultRoute { interface: interface.into(), gateway }))
    });
    routes.min_by_key(|it| it.0).map(|it| it.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn picks_default_route_with_lowest_metric() {
        let gateway = u32::from_ne_bytes([192, 0, 2, 1]);
        let table = format!(
            "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT
            tun0 00000000 00000000 0001 0 0 0 00000080 0 0 0
            * 00000000 00000000 0201 0 0 1 00000000 0 0 0
            wlan0 00000000 00000000 0003 0 0 600 00000000 0 0 0
            eth1 00000000 {gateway:08X} 0003 0 0 100 00000000 0 0 0
            eth0 0000000A 00000000 0001 0 0 0 000000FF 0 0 0"
        );
        let route = parse(table.lines().map(str::to_owned)).unwrap();
        assert_eq!((route.interface.as_str(), route.gateway.octets()), ("eth1", [192, 0, 2, 1]));
        assert_eq!(parse(table.lines().take(3).map(str::to_owned)), None);
    }
}

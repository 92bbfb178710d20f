//! Determines the host's nameservers and search domains, used by pods with `dnsPolicy: Default` and by the cluster DNS
//! server.
//!
//! No IO: the caller reads `HOST_FILE` and `UPSTREAM_FILE`. systemd-resolved writes its loopback stub, which pods
//! cannot reach, to the first file and its upstream servers to the second. kubeadm points the kubelet at the second
//! file for the same reason. Parsing and limits follow the kubelet (pkg/kubelet/network/dns), except that text that no
//! C library could parse is dropped: a byte-order mark, trailing comments and invalid addresses.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};

use kactor_pod::pod_files::ResolvConf;

/// The port of every nameserver in a resolv.conf.
const DNS_PORT: u16 = 53;
const IGNORED_LINES_MAX: usize = 5;

/// The resolver configuration used by host processes.
pub const HOST_FILE: &str = "/etc/resolv.conf";
/// The upstream servers of systemd-resolved. Missing if it is not running.
pub const UPSTREAM_FILE: &str = "/run/systemd/resolve/resolv.conf";

/// The addresses of systemd-resolved's stub resolver and its proxy-only stub.
const STUBS: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53)), IpAddr::V4(Ipv4Addr::new(127, 0, 0, 54))];

/// Kubernetes' MaxDNSNameservers, MaxDNSSearchPaths and MaxDNSSearchListChars.
const NAMESERVERS_MAX: usize = 3;
const SEARCHES_MAX: usize = 32;
const SEARCH_LINE_BYTES_MAX: usize = 2048;
/// Longer names are invalid, and make glibc 2.28 abort the process.
const DOMAIN_BYTES_MAX: usize = 253;
/// C libraries support fewer than twenty options.
const OPTIONS_MAX: usize = 32;

/// Selects the effective configuration from the contents of the two files. Pass an empty string for a missing file.
pub fn select(host_file: &str, upstream_file: &str) -> ResolvConf {
    parse(select_file(host_file, upstream_file))
}

/// Returns the contents of the file that is in effect.
pub(crate) fn select_file<'a>(host_file: &'a str, upstream_file: &'a str) -> &'a str {
    let uses_stub = parse(host_file).nameservers.iter().any(|it| is_stub(it));
    // If systemd-resolved has no upstream servers, keep the stub: `hostNetwork` pods can reach it.
    let has_upstream = parse(upstream_file).nameservers.iter().any(|it| !is_stub(it));
    if uses_stub && has_upstream { upstream_file } else { host_file }
}

/// The nameservers of a resolv.conf, as cluster DNS uses them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct HostNameservers {
    pub usable: Vec<SocketAddr>,
    /// Each `nameserver` line that is not used, with the reason.
    pub ignored: Vec<String>,
}

/// Resolves the `nameserver` lines to addresses. `own_address` is that of cluster DNS, and `interface_index` looks up
/// the zone of an address such as `fe80::1%eth0`.
pub(crate) fn nameservers(
    text: &str,
    own_address: SocketAddr,
    interface_index: impl Fn(&str) -> Option<u32>,
) -> HostNameservers {
    let mut servers = HostNameservers::default();
    for mut words in lines(text) {
        if words.next() != Some("nameserver") {
            continue;
        }
        let value = words.next().unwrap_or_default();
        let reason = match socket_address(value, &interface_index) {
            Ok(it) if servers.usable.contains(&it) => continue,
            Ok(it) if it == own_address => "it is cluster DNS itself",
            Ok(_) if servers.usable.len() == NAMESERVERS_MAX => "only the first three are used",
            Ok(it) => {
                servers.usable.push(it);
                continue;
            }
            Err(reason) => reason,
        };
        if servers.ignored.len() < IGNORED_LINES_MAX {
            servers.ignored.push(format!("nameserver {value:.100}: {reason}"));
        }
    }
    servers
}

fn socket_address(
    text: &str,
    interface_index: impl Fn(&str) -> Option<u32>,
) -> Result<SocketAddr, &'static str> {
    let (address, zone) = text.split_once('%').map_or((text, None), |it| (it.0, Some(it.1)));
    match (address.parse(), zone) {
        (Ok(IpAddr::V6(address)), Some(zone)) => {
            let index = interface_index(zone).or_else(|| zone.parse().ok());
            let index = index.ok_or("the host has no such interface")?;
            Ok(SocketAddrV6::new(address, DNS_PORT, 0, index).into())
        }
        (Ok(IpAddr::V6(address)), None) if address.is_unicast_link_local() => {
            Err("a link-local address needs its interface, as in fe80::1%eth0")
        }
        (Ok(address), None) => Ok(SocketAddr::new(address, DNS_PORT)),
        _ => Err("it is not an IP address"),
    }
}

/// Returns the words of each line, without comments.
fn lines(text: &str) -> impl Iterator<Item = impl Iterator<Item = &str>> {
    let lines = text.trim_start_matches('\u{feff}').lines();
    lines.map(|line| line.split_whitespace().take_while(|it| !it.starts_with(['#', ';'])))
}

/// Parses a resolv.conf. Nameservers accumulate, the last `search` line wins, and so does the last option of each name.
pub fn parse(text: &str) -> ResolvConf {
    let mut config = ResolvConf::default();
    for mut words in lines(text) {
        match words.next() {
            Some("nameserver") => {
                config
                    .nameservers
                    .extend(words.next().filter(|it| is_address(it)).map(str::to_owned));
            }
            Some("search") => config.searches = words.filter_map(normalize_domain).collect(),
            Some("options") => words.for_each(|it| set_option(&mut config.options, it)),
            _ => {}
        }
    }
    dedup_and_truncate(&mut config.nameservers, NAMESERVERS_MAX);
    dedup_and_truncate(&mut config.searches, SEARCHES_MAX);
    let mut len = 0;
    let fitting = config.searches.iter().take_while(|it| {
        len += it.len() + usize::from(len > 0); // Including the separating space.
        len <= SEARCH_LINE_BYTES_MAX
    });
    let n_fitting = fitting.count();
    config.searches.truncate(n_fitting);
    config
}

fn is_stub(nameserver: &str) -> bool {
    nameserver.parse().is_ok_and(|it| STUBS.contains(&it))
}

/// Also accepts an address with a zone, such as `fe80::1%eth0`.
fn is_address(text: &str) -> bool {
    text.split('%').next().is_some_and(|it| it.parse::<IpAddr>().is_ok())
}

/// Strips the trailing dot so that duplicates are detected. Returns `None` for the root, which means "no search
/// domains", and for overlong names.
fn normalize_domain(text: &str) -> Option<String> {
    let name = text.strip_suffix('.').unwrap_or(text);
    (!name.is_empty() && name.len() <= DOMAIN_BYTES_MAX).then(|| name.to_owned())
}

fn set_option(options: &mut Vec<String>, option: &str) {
    match options.iter().position(|it| option_name(it) == option_name(option)) {
        Some(index) => option.clone_into(&mut options[index]),
        None if options.len() < OPTIONS_MAX => options.push(option.to_owned()),
        None => {}
    }
}

/// Returns an option's name, such as `ndots` for `ndots:5`.
fn option_name(option: &str) -> &str {
    option.split(':').next().unwrap_or_default()
}

fn dedup_and_truncate(list: &mut Vec<String>, len_max: usize) {
    let mut seen = BTreeSet::new();
    list.retain(|it| seen.len() < len_max && seen.insert(it.clone()));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asserts that `text`, parsed and printed again, equals `expected`.
    #[track_caller]
    fn check(text: &str, expected: &str) {
        assert_eq!(parse(text).render(), expected, "{text:?}");
    }

    #[test]
    fn parses_unusual_files_like_kubelet() {
        for (text, expected) in [
            ("", ""),
            ("search .\nnameserver 192.0.2.1\n", "nameserver 192.0.2.1\n"),
            ("search a.example. a.example . b.example\n", "search a.example b.example\n"),
            ("search a.example\nsearch b.example\n", "search b.example\n"),
            ("search a.example\nsearch\n", ""),
            (
                "nameserver 192.0.2.1\r\nsearch a.example\r\n",
                "search a.example\nnameserver 192.0.2.1\n",
            ),
            ("\tnameserver\t\t192.0.2.1\t\n", "nameserver 192.0.2.1\n"),
            ("\u{feff}nameserver 192.0.2.1", "nameserver 192.0.2.1\n"),
            ("# nameserver 192.0.2.1\n; nameserver 192.0.2.2\n#\n;", ""),
            (
                "nameserver 192.0.2.1 # comment\nsearch a.example ;b.example\n",
                "search a.example\nnameserver 192.0.2.1\n",
            ),
            (
                "nameserver\nnameserver invalid\nnameserver 2001:db8::1\n",
                "nameserver 2001:db8::1\n",
            ),
            ("nameserver fe80::1%eth0\n", "nameserver fe80::1%eth0\n"),
            ("nameserver 192.0.2.1\nnameserver 192.0.2.1\n", "nameserver 192.0.2.1\n"),
            ("options ndots:2 edns0\noptions ndots:1 rotate\n", "options ndots:1 edns0 rotate\n"),
            ("domain a.example\nsortlist 192.0.2.0\nnameservers 192.0.2.1\n", ""),
        ] {
            check(text, expected);
        }
    }

    #[test]
    fn every_nameserver_line_is_used_or_explained() {
        for (values, usable, ignored) in [
            ("192.0.2.1 2001:db8::1 192.0.2.1", "192.0.2.1:53 [2001:db8::1]:53", ""),
            ("fe80::1%eth0 fe80::2%9", "[fe80::1%4]:53 [fe80::2%9]:53", ""),
            (
                "fe80::1%gone 192.0.2.1",
                "192.0.2.1:53",
                "fe80::1%gone: the host has no such interface",
            ),
            ("fe80::1", "", "needs its interface"),
            ("dns.example", "", "dns.example: it is not an IP address"),
            ("192.0.2.1%eth0", "", "not an IP address"),
            ("10.96.0.10", "", "cluster DNS itself"),
            ("::1 ::2 ::3 ::4", "[::1]:53 [::2]:53 [::3]:53", "::4: only the first three"),
        ] {
            let text = format!("nameserver {}", values.replace(' ', "\nnameserver "));
            let own_address = "10.96.0.10:53".parse().unwrap();
            let it = nameservers(&text, own_address, |name| (name == "eth0").then_some(4));
            let addresses: Vec<String> = it.usable.iter().map(ToString::to_string).collect();
            assert_eq!(addresses.join(" "), usable);
            assert_eq!(it.ignored.len(), usize::from(!ignored.is_empty()), "{values}");
            assert!(it.ignored.concat().contains(ignored), "{:?}", it.ignored);
        }
    }

    #[test]
    fn truncates_lists_to_resolver_limits() {
        let repeat_lines =
            |line: &dyn Fn(usize) -> String, n| (1..=n).map(line).collect::<String>();
        let servers =
            parse(&repeat_lines(&|it| format!("nameserver 192.0.2.{it}\n"), 5)).nameservers;
        assert_eq!(servers, ["192.0.2.1", "192.0.2.2", "192.0.2.3"]);
        let domains = format!("search{}", repeat_lines(&|it| format!(" d{it}.example"), 40));
        let searches = parse(&domains).searches;
        assert_eq!((searches.len(), searches[31].as_str()), (32, "d32.example"));
        let name = |it| format!(" {it:0>9}.{}", "a".repeat(192)); // 202 bytes
        let searches = parse(&format!("search{}", repeat_lines(&name, 20))).searches;
        assert_eq!(searches.len(), 10, "ten domains take 2029 bytes with spaces; eleven take 2232");
        let exact = format!("search {0}1 {0}2 {0}3 {0}4 {0}5 {0}6 {0}7 {0}8", "b".repeat(252));
        assert_eq!(parse(&exact).searches.len(), 8, "2031 bytes");
        assert_eq!(parse(&format!("search {} b.example", "a".repeat(254))).searches, ["b.example"]);
        let options = repeat_lines(&|it| format!("options o{it}\n"), 100);
        assert_eq!(parse(&options).options.len(), OPTIONS_MAX);
    }

    #[test]
    fn replaces_loopback_stub_with_upstream_servers() {
        let stub = "nameserver 127.0.0.53\noptions edns0 trust-ad\nsearch .\n";
        let upstream = "nameserver 192.0.2.1\nnameserver 192.0.2.2\nsearch lan\n";
        for (host, upstream, expected) in [
            (stub, upstream, ["192.0.2.1", "192.0.2.2"].as_slice()),
            ("nameserver 127.0.0.54\n", upstream, &["192.0.2.1", "192.0.2.2"]),
            // Without systemd-resolved or its upstream servers, the host's file is used.
            (stub, "", &["127.0.0.53"]),
            (stub, "# No DNS servers known.\nsearch .\n", &["127.0.0.53"]),
            (stub, stub, &["127.0.0.53"]),
            // The host does not use systemd-resolved's stub, or uses another resolver on loopback.
            ("nameserver 198.51.100.1\n", upstream, &["198.51.100.1"]),
            ("nameserver 127.0.0.1\n", upstream, &["127.0.0.1"]),
            ("", upstream, &[]),
        ] {
            assert_eq!(select(host, upstream).nameservers, expected, "{host:?} {upstream:?}");
        }
        assert_eq!(select(stub, upstream).searches, ["lan"]);
    }
}

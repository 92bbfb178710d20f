//! What this host is: read once from /proc, /etc and the kernel, for the Node object.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;

use kactor_agent::node_object::Machine;
use kactor_agent::pod_files::Resolver;
use kactor_network::host_resolver::{HOST_FILE, UPSTREAM_FILE, choose};
use kactor_objects::quantity::{Format, Quantity};

/// `driver` is what the Node shows as its container runtime, `kubelet` where its kubelet's API is. The name of the node is
/// its host name to the cluster, as with the kubelet's --hostname-override: nodes that share a machine differ in it.
pub fn read(
    node: &str,
    driver: &str,
    addresses: &[IpAddr],
    disk: &Path,
    kubelet: SocketAddr,
) -> Machine {
    let uname = nix::sys::utsname::uname().ok();
    let text = |it: Option<&std::ffi::OsStr>| {
        it.map(|it| it.to_string_lossy().into_owned()).unwrap_or_default()
    };
    let statvfs = nix::sys::statvfs::statvfs(disk).ok();
    let disk_bytes = statvfs.map_or(0, |it| it.blocks() * it.fragment_size());
    Machine {
        hostname: node.to_owned(),
        addresses: addresses.iter().map(ToString::to_string).collect(),
        cpus: std::thread::available_parallelism().map_or(1, |it| it.get() as u32),
        memory_bytes: memory_bytes(&read_file("/proc/meminfo")),
        disk_bytes,
        machine_id: read_file("/etc/machine-id").trim().to_owned(),
        boot_id: read_file("/proc/sys/kernel/random/boot_id").trim().to_owned(),
        kernel_version: text(uname.as_ref().map(|it| it.release())),
        os_image: os_image(&read_file("/etc/os-release")),
        architecture: architecture(&text(uname.as_ref().map(|it| it.machine()))).to_owned(),
        runtime_version: driver.to_owned(),
        kubelet_version: kactor_gateway::version::GIT_VERSION.to_owned(),
        kubelet_port: kubelet.port(),
        serves_dns: false,
        memory_kept_bytes: None,
        huge_pages: huge_pages(Path::new("/sys/kernel/mm/hugepages")),
    }
}

/// Bytes that the host has set aside, by the size of a page.
fn huge_pages(folder: &Path) -> BTreeMap<String, u64> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let pools = entries.filter_map(|it| {
        let name = it.file_name().to_string_lossy().into_owned();
        let kib: i64 = name.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse().ok()?;
        let n_pages = std::fs::read_to_string(it.path().join("nr_hugepages")).ok()?;
        let n_pages: u64 = n_pages.trim().parse().ok()?;
        let page = Quantity::from_units(kib.checked_mul(1024)?, Format::BinarySi).to_string();
        Some((page, n_pages.saturating_mul(u64::try_from(kib).ok()? * 1024)))
    });
    pools.collect()
}

fn read_file(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// The host's name as a node's name: lower case.
pub fn hostname() -> String {
    let name = nix::unistd::gethostname().map(|it| it.to_string_lossy().to_lowercase());
    name.ok().filter(|it| !it.is_empty()).unwrap_or_else(|| "localhost".to_owned())
}

pub fn host_resolver() -> Resolver {
    choose(&read_file(HOST_FILE), &read_file(UPSTREAM_FILE))
}

fn memory_bytes(meminfo: &str) -> u64 {
    let line = meminfo.lines().find(|it| it.starts_with("MemTotal:"));
    let kib =
        line.and_then(|it| it.split_whitespace().nth(1)).and_then(|it| it.parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}

fn os_image(os_release: &str) -> String {
    let line = os_release.lines().find_map(|it| it.strip_prefix("PRETTY_NAME="));
    line.unwrap_or("Linux").trim_matches('"').to_owned()
}

/// As Go names it.
fn architecture(machine: &str) -> &str {
    match machine {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// The addresses by which this node is known: the one it listens on, else those of its interfaces. Loopback is nobody
/// else's address, so it is only the last resort of a host without any interface.
pub fn addresses(listen: IpAddr) -> Vec<IpAddr> {
    if !listen.is_unspecified() && !listen.is_loopback() {
        return vec![listen];
    }
    let first = of_interfaces().next();
    vec![first.unwrap_or(std::net::Ipv4Addr::LOCALHOST.into())]
}

/// The same while the host runs; empty while no interface has an address, where the last resort would be nobody's.
pub fn addresses_now(listen: IpAddr) -> Vec<String> {
    let found = addresses(listen).into_iter().filter(|it| !it.is_loopback());
    found.map(|it| it.to_string()).collect()
}

/// The addresses of a node of a dual-stack cluster: behind its IPv4 address an IPv6 one of the same interface, if that has one.
pub fn with_ipv6(mut addresses: Vec<String>) -> Vec<String> {
    let is_first = |it: IpAddr| addresses.first() == Some(&it.to_string());
    let link = nix::ifaddrs::getifaddrs().into_iter().flatten().find(|it| {
        it.address.is_some_and(|it| it.as_sockaddr_in().is_some_and(|it| is_first(it.ip().into())))
    });
    let found =
        link.and_then(|it| lasting_ipv6(&read_file("/proc/net/if_inet6"), &it.interface_name));
    addresses.extend(found.map(|it| it.to_string()));
    addresses
}

/// Of the link's global addresses one that is usable and lasts, and always the same. The table has address, index, prefix length,
/// scope, flags and link; an address with a network comes before a lone one, which may be a load balancer's.
fn lasting_ipv6(table: &str, link: &str) -> Option<Ipv6Addr> {
    /// `IFA_F_TEMPORARY`, `IFA_F_DADFAILED`, `IFA_F_DEPRECATED` and `IFA_F_TENTATIVE`.
    const UNFIT: u32 = 0x01 | 0x08 | 0x20 | 0x40;
    let fit = table.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [address, _, prefix, "00", flags, name] = fields[..] else { return None };
        let is_fit = name == link && u32::from_str_radix(flags, 16).ok()? & UNFIT == 0;
        is_fit.then_some((prefix == "80", u128::from_str_radix(address, 16).ok()?))
    });
    fit.min().map(|it| Ipv6Addr::from_bits(it.1))
}

/// The addresses of this host's own interfaces.
fn of_interfaces() -> impl Iterator<Item = IpAddr> {
    let all = nix::ifaddrs::getifaddrs().into_iter().flatten();
    all.filter(|it| !it.flags.contains(nix::net::if_::InterfaceFlags::IFF_LOOPBACK))
        .filter(|it| !is_virtual(&it.interface_name))
        .filter_map(|it| it.address?.as_sockaddr_in().map(|it| IpAddr::from(it.ip())))
        .filter(|it| !it.is_loopback())
}

/// Where other hosts reach what listens there: `preferred` where it listens everywhere and that is an address of this host.
pub fn reached_at(listen: SocketAddr, preferred: Option<IpAddr>) -> SocketAddr {
    if !listen.ip().is_unspecified() {
        return listen;
    }
    let kept = preferred.filter(|it| it.is_loopback() || of_interfaces().any(|own| own == *it));
    let address = kept.unwrap_or_else(|| addresses(listen.ip())[0]);
    SocketAddr::new(address, listen.port())
}

/// The address of this host that it speaks to `other` from. Nothing is sent.
pub fn towards(other: SocketAddr) -> Option<IpAddr> {
    let any: SocketAddr = if other.is_ipv4() { ([0; 4], 0).into() } else { ([0_u16; 8], 0).into() };
    let socket = UdpSocket::bind(any).ok()?;
    socket.connect(other).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Bridges and pods' links of container engines are no address of the host.
fn is_virtual(name: &str) -> bool {
    ["docker", "br-", "veth", "cni", "flannel", "kactor", "ka"]
        .iter()
        .any(|it| name.starts_with(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_known_by_a_global_ipv6_address_that_lasts() {
        let table = "\
00000000000000000000000000000001 01 80 10 80       lo
fe800000000000000000000000000001 02 40 20 80     eth0
20010db8000000000000000000000001 02 40 00 01     eth0
20010db8000000000000000000000002 02 80 00 80     eth0
20010db8000000000000000000000003 02 40 00 c0     eth0
20010db8000000000000000000000005 02 40 00 00     eth0
20010db8000000000000000000000004 03 80 00 80     eth1
";
        let found = |link| lasting_ipv6(table, link).map(|it| it.to_string());
        assert_eq!(found("eth0").as_deref(), Some("2001:db8::5"));
        assert_eq!(found("eth1").as_deref(), Some("2001:db8::4"));
        assert_eq!(found("lo"), None);
    }

    #[test]
    fn files_of_the_host_are_read_as_they_are_written() {
        assert_eq!(memory_bytes("MemTotal:       24649032 kB\nMemFree: 1 kB\n"), 24_649_032 * 1024);
        assert_eq!(memory_bytes(""), 0);
        assert_eq!(
            os_image("ID=debian\nPRETTY_NAME=\"Debian GNU/Linux 12\"\n"),
            "Debian GNU/Linux 12"
        );
        assert_eq!(architecture("x86_64"), "amd64");
    }

    #[test]
    fn huge_pages_are_those_that_are_set_aside() {
        let root = tempfile::tempdir().unwrap();
        for (pool, n_pages) in [("hugepages-2048kB", "32\n"), ("hugepages-1048576kB", "0\n")] {
            std::fs::create_dir(root.path().join(pool)).unwrap();
            std::fs::write(root.path().join(pool).join("nr_hugepages"), n_pages).unwrap();
        }
        let expected = [("1Gi".to_owned(), 0), ("2Mi".to_owned(), 64 << 20)];
        assert_eq!(huge_pages(root.path()), BTreeMap::from(expected));
    }

    #[test]
    fn others_reach_a_host_where_it_listens_or_where_it_spoke_from() {
        let there: SocketAddr = "127.0.0.1:7443".parse().unwrap();
        assert_eq!(reached_at(there, Some([192, 0, 2, 7].into())), there);
        let everywhere: SocketAddr = "0.0.0.0:6443".parse().unwrap();
        assert_eq!(towards(there), Some([127, 0, 0, 1].into()));
        assert_eq!(reached_at(everywhere, towards(there)).to_string(), "127.0.0.1:6443");
        let gone = reached_at(everywhere, Some([192, 0, 2, 7].into()));
        assert_ne!(gone.ip(), IpAddr::from([192, 0, 2, 7]), "an address that it no longer has");
        assert_eq!(gone.port(), 6443);
    }

    #[test]
    fn a_node_is_known_by_the_address_it_listens_on() {
        let address = "192.0.2.7".parse().unwrap();
        assert_eq!(addresses(address), [address]);
        assert!(!addresses("0.0.0.0".parse().unwrap()).is_empty());
    }
}

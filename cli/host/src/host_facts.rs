//! Facts about this host for the Node object, read from /proc, /etc and the kernel, and the choice of its addresses.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;

use ipnet::Ipv4Net;
use kactor_agent::node_object::MachineInfo;
use kactor_agent::pod_files::ResolvConf;
use kactor_network::default_route;
use kactor_network::host_resolver::{HOST_FILE, UPSTREAM_FILE, select};
use kactor_objects::quantity::{Format, Quantity};

/// Collects the facts about this host. `runtime_version` is shown as the Node's container runtime, and `kubelet` is the
/// kubelet API's address. The node name is reported as the hostname, as with the kubelet's --hostname-override, so that
/// nodes on the same host differ.
pub fn read_machine_info(
    node: &str,
    runtime_version: &str,
    addresses: &[IpAddr],
    disk_path: &Path,
    kubelet: SocketAddr,
) -> MachineInfo {
    let uname = nix::sys::utsname::uname().ok();
    let text = |it: Option<&std::ffi::OsStr>| {
        it.map(|it| it.to_string_lossy().into_owned()).unwrap_or_default()
    };
    let statvfs = nix::sys::statvfs::statvfs(disk_path).ok();
    let disk_bytes = statvfs.map_or(0, |it| it.blocks() * it.fragment_size());
    MachineInfo {
        hostname: node.to_owned(),
        addresses: addresses.iter().map(ToString::to_string).collect(),
        cpus: std::thread::available_parallelism().map_or(1, |it| it.get() as u32),
        memory_bytes: total_memory_bytes(),
        swap_bytes: total_swap_bytes(),
        disk_bytes,
        machine_id: read_file("/etc/machine-id").trim().to_owned(),
        boot_id: read_file("/proc/sys/kernel/random/boot_id").trim().to_owned(),
        kernel_version: text(uname.as_ref().map(|it| it.release())),
        os_image: os_image(&read_file("/etc/os-release")),
        architecture: architecture(&text(uname.as_ref().map(|it| it.machine()))).to_owned(),
        runtime_version: runtime_version.to_owned(),
        kubelet_version: kactor_apiserver::version::GIT_VERSION.to_owned(),
        kubelet_port: kubelet.port(),
        serves_dns: false,
        tests_paths: false,
        eviction_memory_bytes: None,
        huge_pages: huge_pages(Path::new("/sys/kernel/mm/hugepages")),
        is_in_user_namespace: kactor_drivers::features::is_in_user_namespace(),
    }
}

/// Returns the bytes reserved for huge pages, by page size.
fn huge_pages(dir: &Path) -> BTreeMap<String, u64> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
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

/// Returns the hostname in lowercase, as required for a node name.
pub fn hostname() -> String {
    let name = nix::unistd::gethostname().map(|it| it.to_string_lossy().to_lowercase());
    name.ok().filter(|it| !it.is_empty()).unwrap_or_else(|| "localhost".to_owned())
}

pub fn host_resolver() -> ResolvConf {
    select(&read_file(HOST_FILE), &read_file(UPSTREAM_FILE))
}

/// Returns the size of this host's memory; 0 if it is unknown.
pub fn total_memory_bytes() -> u64 {
    memory_bytes(&read_file("/proc/meminfo"))
}

pub fn total_swap_bytes() -> u64 {
    meminfo_bytes(&read_file("/proc/meminfo"), "SwapTotal:")
}

fn memory_bytes(meminfo: &str) -> u64 {
    meminfo_bytes(meminfo, "MemTotal:")
}

fn meminfo_bytes(meminfo: &str, key: &str) -> u64 {
    let line = meminfo.lines().find(|it| it.starts_with(key));
    let kib =
        line.and_then(|it| it.split_whitespace().nth(1)).and_then(|it| it.parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}

fn os_image(os_release: &str) -> String {
    let line = os_release.lines().find_map(|it| it.strip_prefix("PRETTY_NAME="));
    line.unwrap_or("Linux").trim_matches('"').to_owned()
}

/// Converts a uname machine name to Go's GOARCH.
fn architecture(machine: &str) -> &str {
    match machine {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Returns the node's addresses: the listen address, otherwise that of the default route, otherwise that of any
/// interface. Loopback is used only on a host without any other address.
pub fn addresses(listen: IpAddr) -> Vec<IpAddr> {
    if !listen.is_unspecified() && !listen.is_loopback() {
        return vec![listen];
    }
    let first = default_route_address().or_else(|| interface_addresses().next());
    vec![first.unwrap_or(std::net::Ipv4Addr::LOCALHOST.into())]
}

/// Like `addresses`, but empty instead of loopback while no interface has an address. Used for updates at runtime.
pub fn current_addresses(listen: IpAddr) -> Vec<String> {
    let non_loopback = addresses(listen).into_iter().filter(|it| !it.is_loopback());
    non_loopback.map(|it| it.to_string()).collect()
}

/// For a dual-stack cluster, appends an IPv6 address of the interface that has the IPv4 address, if there is one.
pub fn with_ipv6(mut addresses: Vec<String>) -> Vec<String> {
    let is_first = |it: IpAddr| addresses.first() == Some(&it.to_string());
    let interface = nix::ifaddrs::getifaddrs().into_iter().flatten().find(|it| {
        it.address.is_some_and(|it| it.as_sockaddr_in().is_some_and(|it| is_first(it.ip().into())))
    });
    let ipv6_address =
        interface.and_then(|it| stable_ipv6(&read_file("/proc/net/if_inet6"), &it.interface_name));
    addresses.extend(ipv6_address.map(|it| it.to_string()));
    addresses
}

/// Deterministically picks a usable, non-temporary global address of the interface. The columns of `/proc/net/if_inet6`
/// are address, index, prefix length, scope, flags and interface. A /128 comes last, because it may belong to a load
/// balancer.
fn stable_ipv6(if_inet6: &str, interface: &str) -> Option<Ipv6Addr> {
    /// `IFA_F_TEMPORARY`, `IFA_F_DADFAILED`, `IFA_F_DEPRECATED` and `IFA_F_TENTATIVE`.
    const UNUSABLE_FLAGS: u32 = 0x01 | 0x08 | 0x20 | 0x40;
    let usable = if_inet6.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [address, _, prefix, "00", flags, name] = fields[..] else { return None };
        let is_usable =
            name == interface && u32::from_str_radix(flags, 16).ok()? & UNUSABLE_FLAGS == 0;
        is_usable.then_some((prefix == "80", u128::from_str_radix(address, 16).ok()?))
    });
    usable.min().map(|it| Ipv6Addr::from_bits(it.1))
}

/// Returns the default route interface's address in the gateway's subnet, or else its first address that is not
/// link-local.
fn default_route_address() -> Option<IpAddr> {
    let route = default_route::read()?;
    let interfaces =
        nix::ifaddrs::getifaddrs().ok()?.filter(|it| it.interface_name == route.interface);
    let usable = interfaces.filter_map(|it| {
        let address = it.address?.as_sockaddr_in()?.ip();
        let mask = it.netmask?.as_sockaddr_in()?.ip();
        let is_usable = !address.is_loopback() && !address.is_link_local();
        is_usable.then_some((address & mask != route.gateway & mask, address))
    });
    usable.min_by_key(|it| it.0).map(|it| it.1.into())
}

/// Returns the IPv4 addresses of this host's interfaces, except loopback and container interfaces.
pub fn interface_addresses() -> impl Iterator<Item = IpAddr> {
    interface_networks().into_iter().map(|it| it.addr().into())
}

/// Like `interface_addresses`, with their prefix lengths.
pub(crate) fn interface_networks() -> Vec<Ipv4Net> {
    let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
    interfaces
        .filter(|it| !it.flags.contains(nix::net::if_::InterfaceFlags::IFF_LOOPBACK))
        .filter(|it| !is_container_interface(&it.interface_name))
        .filter_map(|it| {
            let mask = it.netmask?.as_sockaddr_in()?.ip();
            Ipv4Net::with_netmask(it.address?.as_sockaddr_in()?.ip(), mask).ok()
        })
        .filter(|it| !it.addr().is_loopback())
        .collect()
}

/// Returns the address to advertise for a listener. For a wildcard listener, that is `preferred` if this host still has
/// it.
pub fn advertised_address(listen: SocketAddr, preferred: Option<IpAddr>) -> SocketAddr {
    if !listen.ip().is_unspecified() {
        return listen;
    }
    let still_assigned = preferred
        .filter(|it| it.is_loopback() || interface_addresses().any(|address| address == *it));
    let current = addresses(listen.ip())[0];
    // A host that briefly has no address keeps advertising its previous one.
    let address = still_assigned.or(preferred.filter(|_| current.is_loopback())).unwrap_or(current);
    SocketAddr::new(address, listen.port())
}

/// Returns a control host's advertised address. In a multi-host cluster the host keeps the `recorded` address (from its
/// host record) for as long as one of its interfaces has it, because the other hosts may not be able to reach the
/// address of its default route. A single host always uses its Node's address.
pub fn control_address(
    listen: SocketAddr,
    recorded: Option<IpAddr>,
    is_single_host: bool,
) -> SocketAddr {
    let has_address = !current_addresses(listen.ip()).is_empty();
    advertised_address(
        listen,
        recorded.filter(|it| !has_address || !(is_single_host || it.is_loopback())),
    )
}

/// Returns the source address that this host would use to reach `other`. Sends no packets.
pub fn source_address_for(other: SocketAddr) -> Option<IpAddr> {
    let wildcard: SocketAddr =
        if other.is_ipv4() { ([0; 4], 0).into() } else { ([0_u16; 8], 0).into() };
    let socket = UdpSocket::bind(wildcard).ok()?;
    socket.connect(other).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Whether the interface is a bridge, tunnel or veth of a container network, whose addresses are not the host's.
fn is_container_interface(name: &str) -> bool {
    // The prefixes that start with `k` are those of kactor's own interfaces.
    let is_tunnel = name.len() == 15 && ["kx", "ke", "kf"].iter().any(|it| name.starts_with(it));
    let prefixes = ["docker", "br-", "veth", "cni", "flannel", "ka", "kb-", "kb_"];
    is_tunnel || prefixes.iter().any(|it| name.starts_with(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn picks_stable_global_ipv6_address() {
        let if_inet6 = "\
00000000000000000000000000000001 01 80 10 80       lo
fe800000000000000000000000000001 02 40 20 80     eth0
20010db8000000000000000000000001 02 40 00 01     eth0
20010db8000000000000000000000002 02 80 00 80     eth0
20010db8000000000000000000000003 02 40 00 c0     eth0
20010db8000000000000000000000005 02 40 00 00     eth0
20010db8000000000000000000000004 03 80 00 80     eth1
";
        let address_of = |interface| stable_ipv6(if_inet6, interface).map(|it| it.to_string());
        assert_eq!(address_of("eth0").as_deref(), Some("2001:db8::5"));
        assert_eq!(address_of("eth1").as_deref(), Some("2001:db8::4"));
        assert_eq!(address_of("lo"), None);
    }

    #[test]
    fn parses_meminfo_os_release_and_architecture() {
        assert_eq!(memory_bytes("MemTotal:       24649032 kB\nMemFree: 1 kB\n"), 24_649_032 * 1024);
        assert_eq!(memory_bytes(""), 0);
        assert_eq!(
            os_image("ID=debian\nPRETTY_NAME=\"Debian GNU/Linux 12\"\n"),
            "Debian GNU/Linux 12"
        );
        assert_eq!(architecture("x86_64"), "amd64");
    }

    #[test]
    fn reads_reserved_huge_pages() {
        let root = tempfile::tempdir().unwrap();
        for (pool, n_pages) in [("hugepages-2048kB", "32\n"), ("hugepages-1048576kB", "0\n")] {
            std::fs::create_dir(root.path().join(pool)).unwrap();
            std::fs::write(root.path().join(pool).join("nr_hugepages"), n_pages).unwrap();
        }
        let expected = [("1Gi".to_owned(), 0), ("2Mi".to_owned(), 64 << 20)];
        assert_eq!(huge_pages(root.path()), BTreeMap::from(expected));
    }

    #[test]
    fn advertises_listen_address_or_source_address() {
        let local: SocketAddr = "127.0.0.1:7443".parse().unwrap();
        assert_eq!(advertised_address(local, Some([192, 0, 2, 7].into())), local);
        let wildcard: SocketAddr = "0.0.0.0:6443".parse().unwrap();
        assert_eq!(source_address_for(local), Some([127, 0, 0, 1].into()));
        assert_eq!(
            advertised_address(wildcard, source_address_for(local)).to_string(),
            "127.0.0.1:6443"
        );
        let replaced = advertised_address(wildcard, Some([192, 0, 2, 7].into()));
        let has_another = !current_addresses(wildcard.ip()).is_empty();
        assert_eq!(
            replaced.ip() != IpAddr::from([192, 0, 2, 7]),
            has_another,
            "an address that the host no longer has is replaced"
        );
        assert_eq!(replaced.port(), 6443);
    }

    #[test]
    fn node_address_is_listen_address() {
        let address = "192.0.2.7".parse().unwrap();
        assert_eq!(addresses(address), [address]);
        assert!(!addresses("0.0.0.0".parse().unwrap()).is_empty());
    }
}

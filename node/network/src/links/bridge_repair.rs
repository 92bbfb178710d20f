//! Notices a bridge that another program has deleted or changed, and restores what `set_up_bridge` alone would not.

use super::route_socket::{KernelRoute, RouteMark, RouteSocket, ignore_errno};
use super::{LinkError, host_sysctls};
use crate::cidr::{Cidr, IpFamily};
use crate::names::NetworkNames;

/// The marks that the kernel gives to the routes to the pod CIDR and to the Service CIDR.
fn route_marks(family: IpFamily) -> [RouteMark; 2] {
    let (pods, services) = if family == IpFamily::V4 { (0, 0) } else { (256, 1024) };
    [
        RouteMark { protocol: libc::RTPROT_KERNEL, metric: pods },
        RouteMark { protocol: libc::RTPROT_STATIC, metric: services },
    ]
}

fn has_route(netlink: &mut RouteSocket, cidr: Cidr, mark: RouteMark) -> Result<bool, LinkError> {
    Ok(netlink.routes(mark)?.iter().any(|it| it.1.destination == cidr))
}

/// `networks` has the pod and Service CIDRs of each family. A bridge that is gone, is down or has lost its gateway
/// address has lost these routes too.
pub fn is_intact(networks: &[[Cidr; 2]]) -> Result<bool, LinkError> {
    let mut netlink = RouteSocket::open()?;
    for cidrs in networks {
        for (cidr, mark) in cidrs.iter().zip(route_marks(cidrs[0].family())) {
            if !has_route(&mut netlink, *cidr, mark)? {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Restores the routes to the pods and attaches their links, which outlive a bridge. Call it after `set_up_bridge`.
pub fn reconnect_pods(names: &NetworkNames, networks: &[[Cidr; 2]]) -> Result<(), LinkError> {
    let mut netlink = RouteSocket::open()?;
    let bridge = netlink.require_index(&names.bridge)?;
    for &[pod_cidr, _] in networks {
        let [mark, _] = route_marks(pod_cidr.family());
        if !has_route(&mut netlink, pod_cidr, mark)? {
            let route = KernelRoute::new(pod_cidr, None, pod_cidr.address_at(1));
            netlink.add_route(bridge, &KernelRoute { mark: Some(mark), ..route })?;
        }
    }
    let has_ipv6 = networks.iter().any(|it| it[0].family() == IpFamily::V6);
    let mut links = netlink.links()?;
    // A link that is down is still being set up.
    links.retain(|it| names.is_pod_link(&it.name) && it.is_up && it.controller.is_none());
    for link in links {
        host_sysctls::ignore_routers(&names.bridge)?;
        let mut attached = netlink.attach_to_bridge(link.index, bridge, &link.name);
        if has_ipv6 && attached.is_ok() {
            attached = netlink.disable_multicast_flood(link.index, &link.name);
        }
        ignore_errno(attached, &[libc::ENODEV])?; // The pod has just been deleted.
    }
    Ok(())
}

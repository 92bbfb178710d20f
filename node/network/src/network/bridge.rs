//! Sets up the bridge of the built-in network, at the start and after another program has damaged it.

use super::NodeNetwork;
use crate::cidr::Cidr;
use crate::ipam::PodIpam;
use crate::links::{self, BridgeConfig, LinkError, bridge_repair};

impl NodeNetwork {
    pub(super) fn set_up_bridge(&self, ipam: &PodIpam) -> Result<(), LinkError> {
        let bridge = BridgeConfig {
            gateway: ipam.gateway(),
            pod_cidr: ipam.cidr(),
            service_cidr: self.service_cidr,
            dns_address: self.dns_address,
            serves_dns: self.serves_dns(),
        };
        links::set_up_bridge(&self.names, &bridge)?;
        let networks = self.bridge_networks(ipam);
        if let (Some(gateway), Some(&[pod_cidr, service_cidr])) = (ipam.gateway6(), networks.get(1))
        {
            links::ipv6::set_up_bridge(&self.names, gateway, pod_cidr, service_cidr)?;
        }
        bridge_repair::reconnect_pods(&self.names, &networks)
    }

    pub(super) fn is_bridge_intact(&self, ipam: &PodIpam) -> Result<bool, LinkError> {
        bridge_repair::is_intact(&self.bridge_networks(ipam))
    }

    fn bridge_networks(&self, ipam: &PodIpam) -> Vec<[Cidr; 2]> {
        let ipv6 = ipam.cidr6().zip(self.service_cidr6).map(<[Cidr; 2]>::from);
        std::iter::once([ipam.cidr(), self.service_cidr]).chain(ipv6).collect()
    }
}

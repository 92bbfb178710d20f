//! ServiceCIDR projection: the ranges from which cluster IPs are allocated.

use std::net::IpAddr;
use std::sync::Arc;

use serde_json::Value;

use crate::json;
use crate::meta::{Condition, Meta};
use crate::table::Projected;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceCidr {
    pub meta: Arc<Meta>,
    /// `spec.cidrs`, as address and prefix length.
    networks: Vec<(IpAddr, u32)>,
    pub conditions: Vec<Condition>,
}

impl ServiceCidr {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let network = |text: &String| {
            let (address, prefix_len) = text.split_once('/')?;
            address.parse().ok().zip(prefix_len.parse().ok())
        };
        Self {
            meta,
            networks: json::texts(body, "/spec/cidrs").iter().filter_map(network).collect(),
            conditions: Condition::parse_all(body, "/status/conditions"),
        }
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.networks.iter().any(|&(network, prefix_len)| match (network, address) {
            (IpAddr::V4(a), IpAddr::V4(b)) => {
                (a.to_bits() ^ b.to_bits()).leading_zeros() >= prefix_len
            }
            (IpAddr::V6(a), IpAddr::V6(b)) => {
                (a.to_bits() ^ b.to_bits()).leading_zeros() >= prefix_len
            }
            _ => false,
        })
    }
}

impl Projected for ServiceCidr {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}

//! Tracks which Services use each pool address, and decides whether another Service may share it.
//!
//! The conditions are MetalLB's: the same sharing key, no port in common, and a node that can serve all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use kactor_cache::Service;

use super::annotations::sharing_key;

/// Why a Service cannot use an address. Each variant names a Service that has the address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum SharingConflict {
    #[error(
        "already allocated to service {0}; to share it, give both the same annotation metallb.io/allow-shared-ip"
    )]
    Key(String),
    #[error("already allocated to service {owner}, which also uses port {port}/{protocol}")]
    Port { owner: String, port: i64, protocol: String },
    #[error(
        "already allocated to service {0}; with externalTrafficPolicy Local, only services with the same selector \
         can share an address"
    )]
    Selector(String),
}

/// The Services that use each allocated address.
#[derive(Default)]
pub(super) struct Allocations<'a>(BTreeMap<IpAddr, Vec<&'a Service>>);

impl<'a> Allocations<'a> {
    pub fn is_free(&self, address: IpAddr) -> bool {
        !self.0.contains_key(&address)
    }

    fn check(&self, address: IpAddr, service: &Service) -> Result<(), SharingConflict> {
        self.0.get(&address).into_iter().flatten().try_for_each(|it| check_pair(it, service))
    }

    pub fn allocate(
        &mut self,
        address: IpAddr,
        service: &'a Service,
    ) -> Result<(), SharingConflict> {
        self.check(address, service)?;
        self.0.entry(address).or_default().push(service);
        Ok(())
    }

    /// Returns the allocated addresses that the Service could share.
    pub fn shareable(&self, service: &Service) -> Vec<IpAddr> {
        if sharing_key(service).is_none() {
            return Vec::new();
        }
        self.0.keys().copied().filter(|it| self.check(*it, service).is_ok()).collect()
    }
}

fn check_pair(owner: &Service, service: &Service) -> Result<(), SharingConflict> {
    let name = || format!("{}/{}", owner.meta.namespace(), owner.meta.name());
    if sharing_key(owner).is_none_or(|it| Some(it) != sharing_key(service)) {
        return Err(SharingConflict::Key(name()));
    }
    let common = service.ports.iter().find(|port| {
        owner.ports.iter().any(|it| it.port == port.port && it.protocol == port.protocol)
    });
    if let Some(it) = common {
        let (port, protocol) = (it.port, it.protocol.clone());
        return Err(SharingConflict::Port { owner: name(), port, protocol });
    }
    let has_same_pods = owner.selector.is_some()
        && owner.selector == service.selector
        && owner.meta.namespace() == service.meta.namespace();
    if (owner.is_external_local || service.is_external_local) && !has_same_pods {
        return Err(SharingConflict::Selector(name()));
    }
    Ok(())
}

/// Groups the indexes of address lists that have an address in common, directly or through a dual-stack Service. One
/// node must announce a whole group. Empty lists are in no group.
pub(super) fn announcement_groups(addresses: &[&[IpAddr]]) -> Vec<BTreeSet<usize>> {
    let mut users: BTreeMap<IpAddr, Vec<usize>> = BTreeMap::new();
    for (index, list) in addresses.iter().enumerate() {
        list.iter().for_each(|it| users.entry(*it).or_default().push(index));
    }
    let mut groups = Vec::new();
    for list in addresses {
        let (mut group, mut pending) = (BTreeSet::new(), list.to_vec());
        while let Some(address) = pending.pop() {
            for index in users.remove(&address).unwrap_or_default() {
                group.insert(index);
                pending.extend(addresses[index]);
            }
        }
        groups.extend((!group.is_empty()).then_some(group));
    }
    groups
}

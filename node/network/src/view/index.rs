//! Ways into the view that spare a search through all services: each change and each question costs what it concerns.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::{ObjectName, Service, Slice};

/// The services whose objects or endpoints changed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Touched {
    /// Until somebody asks for the first time, so that nothing piles up for nobody.
    #[default]
    All,
    Only(BTreeSet<ObjectName>),
}

#[derive(Debug, Default)]
pub(super) struct Index {
    /// The names of each service's slices.
    pub(super) slices: BTreeMap<ObjectName, BTreeSet<ObjectName>>,
    /// The services that have an address, as their own or an endpoint's; as often as they have it.
    pub(super) addresses: BTreeMap<IpAddr, Vec<Arc<ObjectName>>>,
    /// Services that are announced or have a health check.
    pub(super) balancers: BTreeSet<ObjectName>,
    pub(super) touched: Touched,
}

impl Index {
    pub(super) fn add_service(&mut self, name: &ObjectName, service: &Service) {
        self.add_addresses(name, service.cluster_ips.iter().copied());
        if service.announced.is_some() || service.health_port.is_some() {
            self.balancers.insert(name.clone());
        }
    }

    pub(super) fn remove_service(&mut self, name: &ObjectName, service: &Service) {
        self.remove_addresses(name, service.cluster_ips.iter().copied());
        self.balancers.remove(name);
    }

    pub(super) fn add_slice(&mut self, name: &ObjectName, slice: &Slice) {
        self.add_addresses(&slice.service, slice.endpoints.iter().map(|it| it.address));
        self.slices.entry(slice.service.clone()).or_default().insert(name.clone());
    }

    pub(super) fn remove_slice(&mut self, name: &ObjectName, slice: &Slice) {
        self.remove_addresses(&slice.service, slice.endpoints.iter().map(|it| it.address));
        let names = self.slices.get_mut(&slice.service).expect("`add_slice` put it there");
        names.remove(name);
        if names.is_empty() {
            self.slices.remove(&slice.service);
        }
    }

    fn add_addresses(&mut self, service: &ObjectName, all: impl IntoIterator<Item = IpAddr>) {
        self.touch(service);
        let service = Arc::new(service.clone());
        for address in all {
            self.addresses.entry(address).or_default().push(service.clone());
        }
    }

    fn remove_addresses(&mut self, service: &ObjectName, all: impl IntoIterator<Item = IpAddr>) {
        self.touch(service);
        for address in all {
            let owners = self.addresses.get_mut(&address).expect("`add_addresses` put it there");
            let at = owners.iter().position(|it| **it == *service).expect("and its service");
            owners.swap_remove(at);
            if owners.is_empty() {
                self.addresses.remove(&address);
            }
        }
    }

    fn touch(&mut self, service: &ObjectName) {
        if let Touched::Only(names) = &mut self.touched {
            names.insert(service.clone());
        }
    }
}

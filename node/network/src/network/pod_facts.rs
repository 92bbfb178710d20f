//! The failed lookups and connections of this node's pods: whom to record them for, and reading them on demand.

use std::collections::BTreeMap;
use std::net::IpAddr;

use kactor_facts::{ConnectionFailure, FailedConnection, FailedLookup};
use kactor_pod::pod_files::ResolvConf;
use kactor_protocol::ErrorChain;
use parking_lot::Mutex;

use super::NodeNetwork;
use crate::cidr::IpFamily;
use crate::dns::failed_lookups::{DnsPod, LookupQuery};
use crate::dns::{DNS_PORT, LISTEN_PORT};
use crate::nft::table::failures::{CountedPods, FailureCounter, PodKey};
use crate::nft::{NftError, TableId};
use crate::policies::PolicyRules;
use crate::policies::dns::DnsFilter;

#[derive(Default)]
pub(super) struct FactSources {
    /// Each is locked while its table is replaced, so that no reader misses the counts that are carried over.
    pub(super) services: Mutex<FailureCounter>,
    pub(super) policies: Mutex<FailureCounter>,
    /// By pod UID: the search domains of the pods that query cluster DNS, separated by spaces.
    search_paths: Mutex<BTreeMap<Box<str>, Box<str>>>,
}

impl NodeNetwork {
    /// A CNI plugin may filter or translate packets before kactor sees them, so its pods are not observed.
    fn observed_pods(&self, family: IpFamily) -> Vec<(IpAddr, PodKey)> {
        let ipam = self.ipam();
        let leases = ipam.iter().filter(|_| self.cni.is_none()).flat_map(|it| it.leases());
        leases.filter_map(|(uid, it)| Some((it.address_of(family)?, PodKey::of(uid)))).collect()
    }

    pub(super) fn plan_service_counts(&self, family: IpFamily) -> CountedPods {
        let is_counted = self.proxies_services() && self.cni.is_none();
        let pods = is_counted.then(|| (ConnectionFailure::NoEndpoints, self.observed_pods(family)));
        pods.into_iter().collect()
    }

    /// Counts each failure only for the pods that can have it.
    pub(super) fn plan_policy_counts(
        &self,
        family: IpFamily,
        PolicyRules { ingress, egress, .. }: &PolicyRules,
        dns: Option<&DnsFilter>,
    ) -> CountedPods {
        let has_isolated_peer =
            !ingress.pods.is_empty() || dns.is_some_and(|it| !it.denied_by_server.is_empty());
        let mut counted = CountedPods::new();
        for pod in self.observed_pods(family) {
            for (failure, is_possible) in [
                (ConnectionFailure::EgressDenied, egress.pods.contains_key(&pod.0)),
                (ConnectionFailure::IngressDenied, ingress.pods.contains_key(&pod.0)),
                (ConnectionFailure::DeniedByPeer, has_isolated_peer),
            ] {
                if is_possible {
                    counted.entry(failure).or_default().push(pod);
                }
            }
        }
        counted
    }

    pub(super) async fn read_failed_connections(&self, uid: &str) -> Option<Vec<FailedConnection>> {
        let (network, pod) = (self.this.upgrade()?, PodKey::of(uid));
        let result = self.env.blocking(async move { network.read_failure_counts(pod) }).await?;
        result.unwrap_or_else(|error| {
            tracing::warn!(uid, error = %ErrorChain(&error), "failed to read a pod's failed connections");
            None
        })
    }

    fn read_failure_counts(&self, pod: PodKey) -> Result<Option<Vec<FailedConnection>>, NftError> {
        let services = (&self.facts.services, &self.names.table);
        let policies = (&self.facts.policies, &self.names.policy_table);
        let (mut found, mut is_observed) = (Vec::new(), false);
        for (failure, (counter, name)) in [
            (ConnectionFailure::EgressDenied, policies),
            (ConnectionFailure::IngressDenied, policies),
            (ConnectionFailure::DeniedByPeer, policies),
            (ConnectionFailure::NoEndpoints, services),
        ] {
            for &family in self.families() {
                let table = TableId { family, name };
                let counts = counter.lock().read(table, (failure, pod), self.env.wall())?;
                // Only this set exists for every observed pod.
                is_observed |= failure == ConnectionFailure::NoEndpoints && counts.is_some();
                found.extend(counts.into_iter().flatten());
            }
        }
        // A query to cluster DNS is dropped after its port has been translated.
        let is_query =
            |it: &&mut FailedConnection| it.peer == self.dns_address && it.port == LISTEN_PORT;
        found.iter_mut().filter(is_query).for_each(|it| it.port = DNS_PORT);
        found.sort_by_key(|it| (it.failure, it.peer, it.protocol, it.port));
        // An empty list would claim that nothing failed, although another program may have stopped packets.
        Ok((!found.is_empty() || (is_observed && self.enforces_policies())).then_some(found))
    }

    /// Tells the DNS server about an attached pod. `None` makes it forget the pod.
    pub(super) fn set_pod_resolver(&self, uid: &str, resolver: Option<&ResolvConf>) {
        let Some(feed) = self.zone_feed.get().filter(|_| self.serves_dns()) else { return };
        let server = self.dns_address.to_string();
        let mut search_paths = self.facts.search_paths.lock();
        match resolver.filter(|it| it.nameservers.first() == Some(&server)) {
            Some(it) => search_paths.insert(uid.into(), it.searches.join(" ").into()),
            None => search_paths.remove(uid),
        };
        feed.pods_changed.notify_one();
    }

    /// Returns the pods whose failed lookups the DNS server should record, or `None` if they are not known yet.
    pub(super) fn dns_pods(&self) -> Option<Vec<DnsPod>> {
        let (ipam, search_paths) = (self.ipam(), self.facts.search_paths.lock());
        let leases = ipam.as_ref().filter(|_| self.cni.is_none())?.leases();
        let pods = leases.map(|(uid, lease)| DnsPod {
            uid: uid.into(),
            address: lease.address,
            search_path: search_paths.get(uid).cloned(),
        });
        Some(pods.collect())
    }

    pub(super) async fn read_failed_lookups(
        &self,
        uid: &str,
        has_ended: bool,
    ) -> Option<Vec<FailedLookup>> {
        let read = self.zone_feed.get()?.lookup_reader.get()?;
        if !self.facts.search_paths.lock().contains_key(uid) {
            return None;
        }
        read(LookupQuery { uid: uid.to_owned(), has_ended }).await
    }
}

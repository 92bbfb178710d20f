//! The node's network where the user's plugins connect pods: they have links, routes and translation, this host has services and names.
//!
//! NetworkPolicies are enforced here only behind plugins that are known to have none: two sets of rules would forbid what either of
//! them allows in its own terms.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;

use kactor_agent::pod_link::PodLink;
use kactor_agent::ports::PlumbingError;
use kactor_drivers::error::chain;

use super::Network;
use crate::cidr::{Cidr, ipv4};
use crate::cni::records::Record;
use crate::cni::{Plugins, answer};
use crate::ipam::Ledger;
use crate::links::{self, Bridge};

impl Network {
    /// Pods that are connected keep their part in the rules over a restart.
    pub(super) fn stand_beside(
        &self,
        plugins: &Plugins,
        (pod_cidr, cidr6): (Cidr, Option<Cidr>),
    ) -> Result<(), String> {
        // Held all the while: a pod that is connected meanwhile is in the records, or waits for the ledger.
        let mut known = self.ledger();
        if known.is_none() {
            let mut ledger = Ledger::new(pod_cidr)
                .and_then(|it| it.with_ipv6(cidr6))
                .map_err(|it| it.to_string())?;
            let bridge = Bridge {
                gateway: ledger.gateway(),
                pod_cidr,
                service_cidr: self.service_cidr,
                dns_address: self.dns_address,
            };
            links::set_up_services(&self.names, &bridge).map_err(|it| chain(&it))?;
            if let Some(services) = self.service_cidr6.filter(|_| cidr6.is_some()) {
                links::ipv6::set_up_services(&self.names, services).map_err(|it| chain(&it))?;
            }
            for (uid, record) in plugins.connected() {
                let Some(addresses) = addresses(&record) else { continue };
                if let Err(error) = ledger.hold_addresses(&uid, addresses, record.ports) {
                    tracing::warn!(uid, %error, "a pod's host ports are not served");
                }
            }
            *known = Some(ledger);
        }
        drop(known);
        self.start();
        self.touch();
        Ok(())
    }

    pub(super) async fn link_by_plugins(
        &self,
        plugins: &Arc<Plugins>,
        pod_uid: &str,
        netns: &Path,
        link: PodLink,
    ) -> Result<Vec<IpAddr>, PlumbingError> {
        let failed = |why: String| PlumbingError { why };
        let has_policies = self.leaves_policies();
        if !has_policies {
            self.hear_of_policies(pod_uid).await;
        }
        let (plugins, uid, netns) = (plugins.clone(), pod_uid.to_owned(), netns.to_owned());
        let work = async move {
            links::raise_loopback(&netns).map_err(|it| chain(&it))?;
            plugins.add(&uid, &netns, &link).await.map_err(|it| chain(&it))
        };
        let added = self.on_blocking_lane(work).await.map_err(failed)?;
        let record = added.map_err(failed)?;
        if let Some(addresses) = addresses(&record) {
            // Not known before the node has its pod CIDR; then it is read from the records.
            let held = self
                .ledger()
                .as_mut()
                .map(|it| it.hold_addresses(pod_uid, addresses, record.ports));
            held.transpose().map_err(|it| failed(it.to_string()))?;
            self.touch();
        }
        if !has_policies {
            self.wait_for_policies(pod_uid).await;
        }
        Ok(record.result.as_ref().map(answer::addresses).unwrap_or_default())
    }

    pub(super) async fn detach_by_plugins(
        &self,
        plugins: &Arc<Plugins>,
        pod_uid: &str,
    ) -> Result<(), PlumbingError> {
        let (plugins, uid) = (plugins.clone(), pod_uid.to_owned());
        let work = async move { plugins.del(&uid).await.map_err(|it| chain(&it)) };
        let failed = |why: String| PlumbingError { why };
        self.on_blocking_lane(work).await.map_err(failed)?.map_err(failed)?;
        let had = self.ledger().as_mut().is_some_and(|it| it.release(pod_uid).is_some());
        if had {
            self.touch();
        }
        Ok(())
    }

    /// Whether NetworkPolicies are the plugins' matter; before there are any, no pod is connected.
    pub(super) fn leaves_policies(&self) -> bool {
        self.plugins.as_ref().is_some_and(|it| it.have_policies())
    }
}

/// By which services and policies know the pod.
fn addresses(record: &Record) -> Option<(Ipv4Addr, Option<IpAddr>)> {
    let all = answer::addresses(record.result.as_ref()?);
    Some((all.iter().copied().find_map(ipv4)?, all.into_iter().find(IpAddr::is_ipv6)))
}

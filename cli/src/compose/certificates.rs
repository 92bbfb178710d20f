//! What hosts are certified for, and for which of them a certificate still stands: both follow from their records, never from
//! what a request says of itself.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kactor_api::ServiceRange;
use kactor_cluster::host::{HostRecord, HostRole, Hosts};
use kactor_cluster::records::UnreadHosts;
use kactor_controllers::certificate_requests::{CertificateOrder, Sign};
use kactor_gateway::pki::{Granted, HostCertificate, HostRequest, Requested, Wanted};
use kactor_gateway::{Pki, PkiError, Standing};
use kactor_protocol::HostId;
use kactor_runtime::env::Env;

/// The cluster's authority with the records that it judges by.
pub(super) struct Certifier<'a> {
    pub env: &'a Env,
    pub pki: &'a Pki,
    pub hosts: &'a Hosts,
    pub services: ServiceRange,
}

impl Certifier<'_> {
    /// Certifies the key of a host with this role, which is reached there.
    pub fn certify(
        &self,
        host: &HostId,
        (role, address): (HostRole, IpAddr),
        request: &HostRequest,
    ) -> Result<HostCertificate, PkiError> {
        let named = nameable(address, host, self.hosts, self.services);
        let granted = granted(role, request.wanted(), named.as_slice());
        self.pki.issue_host(self.env, host.as_str(), request, granted)
    }
}

/// How what users ask for is signed: controllers order certificates and never see the key.
pub(super) fn signing(env: &Env, pki: &Arc<Pki>) -> Sign {
    let (env, pki) = (env.clone(), pki.clone());
    Arc::new(move |order: &CertificateOrder| {
        let requested = Requested {
            request: &order.request,
            signer: &order.signer,
            usages: &order.usages,
            lifetime: Duration::from_secs(order.lifetime_seconds),
        };
        let issued = pki.issue_requested(&env, &requested);
        issued.map_err(|it| crate::print::chain(&anyhow::Error::from(it)))
    })
}

/// Control hosts are dialed. A worker is not, but one of kactor 0.1.0 has its one certificate for its kubelet too: it may show
/// that under its own name, by which nobody dials the API.
fn granted<'a>(role: HostRole, wanted: Wanted, named: &'a [IpAddr]) -> Granted<'a> {
    match (role, wanted) {
        (_, Wanted::Kubelet) => Granted::Kubelet(named),
        (HostRole::Control, _) | (HostRole::Worker, Wanted::Both) => Granted::Both,
        (HostRole::Worker, Wanted::Dial) => Granted::Dial,
    }
}

/// The address, if a certificate of this host may name it: whoever dials it for another's sake, the API or a Service,
/// must not take this host for that.
fn nameable(
    address: IpAddr,
    host: &HostId,
    hosts: &Hosts,
    services: ServiceRange,
) -> Option<IpAddr> {
    let is_others = |(name, it): (&HostId, &HostRecord)| name != host && it.address.ip() == address;
    let is_service = services.contains(address);
    let is_own = !(address.is_loopback() || address.is_unspecified() || is_service);
    (is_own && !hosts.iter().any(is_others)).then_some(address)
}

/// Whether a host that shows this key is one of the cluster.
pub(super) fn standing(
    (hosts, unread): (&Hosts, &UnreadHosts),
    name: &str,
    key_hash: &[u8; 32],
) -> Standing {
    let host = HostId::new(name).ok();
    let record = host.as_ref().and_then(|it| hosts.get(it));
    let newer = host.as_ref().and_then(|it| unread.get(it));
    match (record, newer) {
        (Some(it), _) if it.key_hash.0 == *key_hash => Standing::Stands,
        (_, Some(why)) => Standing::Unsure(why.to_string()),
        (Some(_), None) => Standing::Gone("its name belongs to another key".to_owned()),
        (None, None) if hosts.is_empty() => {
            Standing::Unsure("this control host does not know the cluster's hosts yet".to_owned())
        }
        (None, None) => Standing::Gone("it is no host of the cluster any more".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use kactor_cluster::host::KeyHash;
    use kactor_cluster::unread::Unread;
    use kactor_protocol::Timestamp;

    use super::*;

    fn record(last: u8, role: HostRole) -> HostRecord {
        HostRecord {
            key_hash: KeyHash([last; 32]),
            role,
            replica: None,
            cluster: "c".to_owned(),
            address: ([192, 0, 2, last], 6443).into(),
            version: "0.1.0".to_owned(),
            level: 1,
            joined_at: Timestamp(0),
            started_at: Timestamp(0),
            leaving: false,
            awaited: false,
        }
    }

    fn host(name: &str) -> HostId {
        HostId::new(name).unwrap()
    }

    fn hosts() -> Hosts {
        Hosts::from([
            (host("a"), record(1, HostRole::Control)),
            (host("w"), record(2, HostRole::Worker)),
        ])
    }

    #[test]
    fn a_certificate_names_an_address_that_is_nobody_elses() {
        let (hosts, services) = (hosts(), "10.96.0.0/16".parse().unwrap());
        let named = |address: [u8; 4]| nameable(address.into(), &host("w"), &hosts, services);
        assert_eq!(named([192, 0, 2, 2]), Some([192, 0, 2, 2].into()));
        assert_eq!(named([192, 0, 2, 1]), None, "the API's clients dial it");
        assert_eq!(named([10, 96, 0, 1]), None, "a Service");
        assert_eq!(named([127, 0, 0, 1]), None, "everybody has it");
    }

    #[test]
    fn a_worker_is_certified_to_dial_and_its_kubelet_apart_from_that() {
        use {Granted as G, HostRole as H, Wanted as W};
        let at = [IpAddr::from([192, 0, 2, 2])];
        for (role, wanted, expected) in [
            (H::Worker, W::Dial, G::Dial),
            (H::Worker, W::Kubelet, G::Kubelet(&at)),
            (H::Worker, W::Both, G::Both),
            (H::Control, W::Both, G::Both),
            (H::Control, W::Dial, G::Both),
            (H::Control, W::Kubelet, G::Kubelet(&at)),
        ] {
            assert_eq!(granted(role, wanted, &at), expected, "{role} {wanted:?}");
        }
    }

    #[test]
    fn a_certificate_stands_while_the_cluster_has_its_host_with_its_key() {
        let (hosts, none) = (hosts(), UnreadHosts::new());
        let word = |hosts: &Hosts, unread: &UnreadHosts, name: &str, key: u8| match standing(
            (hosts, unread),
            name,
            &[key; 32],
        ) {
            Standing::Stands => "stands",
            Standing::Gone(_) => "gone",
            Standing::Unsure(_) => "unsure",
        };
        assert_eq!(word(&hosts, &none, "w", 2), "stands");
        assert_eq!(word(&hosts, &none, "w", 3), "gone", "another key");
        assert_eq!(word(&hosts, &none, "left", 2), "gone");
        assert_eq!(word(&hosts, &none, "no host's name!", 2), "gone");
        assert_eq!(word(&Hosts::new(), &none, "w", 2), "unsure", "nothing is known yet");
        let newer = UnreadHosts::from([(host("n"), Unread::newer("n", (2, 1), b"{}"))]);
        assert_eq!(word(&hosts, &newer, "n", 2), "unsure");
    }
}

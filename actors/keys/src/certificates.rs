//! Decides which usages and addresses a host certificate gets, and whether a host's certificate is still accepted. Both
//! depend on the host records, never on claims in the request.

use std::net::IpAddr;

use kactor_api::ServiceRange;
use kactor_apiserver::HostMembership;
use kactor_cluster::host::{HostRecord, HostRole, Hosts};
use kactor_cluster::records::UnreadableHosts;
use kactor_control::csr_signer_for;
use kactor_controllers::certificate_requests::SignFn;
use kactor_data_dir::shared_pki::SharedPki;
use kactor_data_dir::tls_san::TlsSan;
use kactor_pki::{GrantedUsage, HostCertificate, HostCsr, Pki, PkiError, RequestedUsage};
use kactor_protocol::HostId;
use kactor_runtime::env::Env;

/// The cluster CA, with the host records that it checks requests against.
pub struct CertificateIssuer<'a> {
    pub env: &'a Env,
    pub pki: &'a Pki,
    pub hosts: &'a Hosts,
    pub services: ServiceRange,
    /// The API's additional names (`--tls-san`).
    pub api_names: &'a [TlsSan],
}

impl CertificateIssuer<'_> {
    /// Issues a certificate for a host with the given role and address.
    pub fn issue(
        &self,
        host: &HostId,
        (role, address): (HostRole, IpAddr),
        request: &HostCsr,
    ) -> Result<HostCertificate, PkiError> {
        let san_address = allowed_san_address(address, host, self.hosts, self.services);
        // A worker that joins under one of the API's names must not get a server certificate from the API's CA.
        let inherited =
            self.pki.inherited_names().iter().filter_map(|it| it.parse::<TlsSan>().ok());
        let has_api_name =
            self.api_names.iter().cloned().chain(inherited).any(|it| it.covers(host.as_str()));
        let requested = match request.usage() {
            RequestedUsage::Both if has_api_name => RequestedUsage::Client,
            usage => usage,
        };
        let granted = granted_usage(role, requested, san_address.as_slice());
        self.pki.issue_host(self.env.wall(), host.as_str(), request, granted)
    }
}

/// Returns the function that signs CertificateSigningRequests, so that controllers never see the CA key.
pub fn csr_signer(env: &Env, pki: &SharedPki) -> SignFn {
    let pki = pki.clone();
    csr_signer_for(env, Box::new(move || pki.current()))
}

/// Control hosts accept connections, so they get a server certificate; workers do not. The exception is a kactor 0.1.0
/// worker, which uses one certificate for its kubelet too. That certificate is valid only for the worker's own name,
/// which no client uses for the API.
fn granted_usage<'a>(
    role: HostRole,
    requested: RequestedUsage,
    san_address: &'a [IpAddr],
) -> GrantedUsage<'a> {
    match (role, requested) {
        (_, RequestedUsage::Kubelet) => GrantedUsage::Kubelet(san_address),
        (HostRole::Control, _) | (HostRole::Worker, RequestedUsage::Both) => GrantedUsage::Both,
        (HostRole::Worker, RequestedUsage::Client) => GrantedUsage::Client,
    }
}

/// Returns the address if this host's certificate may include it. It must not be an address at which clients expect
/// something else, such as the API or a Service.
fn allowed_san_address(
    address: IpAddr,
    host: &HostId,
    hosts: &Hosts,
    services: ServiceRange,
) -> Option<IpAddr> {
    let belongs_to_other =
        |(name, it): (&HostId, &HostRecord)| name != host && it.address.ip() == address;
    let is_service = services.contains(address);
    let is_allowed = !(address.is_loopback() || address.is_unspecified() || is_service);
    (is_allowed && !hosts.iter().any(belongs_to_other)).then_some(address)
}

/// Checks whether the host that presents this key is a member of the cluster.
pub fn host_membership(
    (hosts, unreadable_hosts): (&Hosts, &UnreadableHosts),
    name: &str,
    key_hash: &[u8; 32],
) -> HostMembership {
    let host = HostId::new(name).ok();
    let record = host.as_ref().and_then(|it| hosts.get(it));
    let unreadable = host.as_ref().and_then(|it| unreadable_hosts.get(it));
    match (record, unreadable) {
        (Some(it), _) if it.key_hash.0 == *key_hash => HostMembership::Member,
        (_, Some(reason)) => HostMembership::Unknown(reason.to_string()),
        (Some(_), None) => {
            HostMembership::Removed("its name is registered with a different key".to_owned())
        }
        (None, None) if hosts.is_empty() => HostMembership::Unknown(
            "this control host does not know the cluster's hosts yet".to_owned(),
        ),
        (None, None) => {
            HostMembership::Removed("it is no longer a member of the cluster".to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use kactor_cluster::host::KeyHash;
    use kactor_cluster::unreadable::UnreadableError;
    use kactor_protocol::Timestamp;

    use super::*;

    fn record(last_octet: u8, role: HostRole) -> HostRecord {
        HostRecord {
            key_hash: KeyHash([last_octet; 32]),
            role,
            replica: None,
            cluster: "c".to_owned(),
            address: ([192, 0, 2, last_octet], 6443).into(),
            version: "0.1.0".to_owned(),
            feature_level: 1,
            joined_at: Timestamp(0),
            started_at: Timestamp(0),
            leaving: false,
            is_pending: false,
            next_role: None,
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
    fn certificate_includes_only_hosts_own_address() {
        let (hosts, services) = (hosts(), "10.96.0.0/16".parse().unwrap());
        let san_address =
            |address: [u8; 4]| allowed_san_address(address.into(), &host("w"), &hosts, services);
        assert_eq!(san_address([192, 0, 2, 2]), Some([192, 0, 2, 2].into()));
        assert_eq!(san_address([192, 0, 2, 1]), None, "a control host's address");
        assert_eq!(san_address([10, 96, 0, 1]), None, "a Service");
        assert_eq!(san_address([127, 0, 0, 1]), None, "loopback");
    }

    #[test]
    fn worker_gets_separate_client_and_kubelet_certificates() {
        use {GrantedUsage as Granted, HostRole as Role, RequestedUsage as Requested};
        let addresses = [IpAddr::from([192, 0, 2, 2])];
        for (role, requested, expected) in [
            (Role::Worker, Requested::Client, Granted::Client),
            (Role::Worker, Requested::Kubelet, Granted::Kubelet(&addresses)),
            (Role::Worker, Requested::Both, Granted::Both),
            (Role::Control, Requested::Both, Granted::Both),
            (Role::Control, Requested::Client, Granted::Both),
            (Role::Control, Requested::Kubelet, Granted::Kubelet(&addresses)),
        ] {
            assert_eq!(
                granted_usage(role, requested, &addresses),
                expected,
                "{role} {requested:?}"
            );
        }
    }

    #[test]
    fn certificate_is_accepted_while_host_record_has_its_key() {
        let (hosts, no_unreadable) = (hosts(), UnreadableHosts::new());
        let membership =
            |hosts: &Hosts, unreadable_hosts: &UnreadableHosts, name: &str, key: u8| {
                match host_membership((hosts, unreadable_hosts), name, &[key; 32]) {
                    HostMembership::Member => "member",
                    HostMembership::Removed(_) => "removed",
                    HostMembership::Unknown(_) => "unknown",
                }
            };
        assert_eq!(membership(&hosts, &no_unreadable, "w", 2), "member");
        assert_eq!(membership(&hosts, &no_unreadable, "w", 3), "removed", "another key");
        assert_eq!(membership(&hosts, &no_unreadable, "former-host", 2), "removed");
        assert_eq!(membership(&hosts, &no_unreadable, "invalid name!", 2), "removed");
        assert_eq!(
            membership(&Hosts::new(), &no_unreadable, "w", 2),
            "unknown",
            "nothing is known yet"
        );
        let unreadable =
            UnreadableHosts::from([(host("n"), UnreadableError::newer_format("n", (2, 1), b"{}"))]);
        assert_eq!(membership(&hosts, &unreadable, "n", 2), "unknown");
    }
}

//! This host as a cluster member: its key and certificate, its connections to other hosts, and the actors that maintain
//! them.
//!
//! The host records determine which hosts it connects to. Until the store has caught up, it uses the list saved in the
//! data directory. The certificate is reissued at every start, for the key that is registered for the host's name,
//! unless the clock is known to be wrong.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context;
use kactor_api::{Api, ServiceRange};
use kactor_cluster::host::{HostRecord, HostRole, Hosts, KeyHash, KnownHost, known_hosts};
use kactor_cluster::hosts_actor::{HostInfo, LocalHost, OnHosts};
use kactor_cluster::records::ClusterRecords;
use kactor_cluster::role_actor::RunningRole;
use kactor_control::{HostActorsConfig, directory_entries};
use kactor_data_dir::copies::ProtectedFile;
use kactor_data_dir::host_identity::HostIdentity;
use kactor_data_dir::shared_pki::SharedPki;
use kactor_data_dir::tls_san::TlsSan;
use kactor_data_dir::{DataDir, HOST_KEY};
use kactor_keys::certificates::CertificateIssuer;
use kactor_logging::recent_log_actor::RecentLogActor;
use kactor_pki::{GrantedUsage, HostCertificate, HostCsr, Pki, RequestedUsage};
use kactor_protocol::certificates::{RenewError, check_clock};
use kactor_protocol::ids::Revision;
use kactor_protocol::message::PeerRole;
use kactor_protocol::{ErrorChain, HostId, Incarnation, Timestamp};
use kactor_runtime::ActorSystem;
use kactor_runtime::env::Env;
use kactor_text::format::error_chain;
use kactor_transport::{
    CertificatesActor, ConnectionsActor, HostCertificateIssuer, HostDirectory, HostEntry,
    HostTransport, HostTransportConfig, IssuedCertificate, PeerDiscoveryActor, PemCredentials,
    RenewalActor, RenewalConfig,
};
use parking_lot::Mutex;

use super::serving::ApiServingCert;
use crate::config::{HostConfig, LOCAL_DELIVERY};
use crate::network::nat::recorded_address;
use crate::rejoin::{RejoinFailure, RejoinSetup, RejoinSignal};
use crate::replica::RunningStore;
use crate::role_change::{self, RoleSignal};
use crate::{host_facts, release};

/// This host's actor system and its connections to other hosts.
pub(super) struct LocalControlHost {
    pub system: ActorSystem,
    pub connections: Arc<HostTransport>,
    /// Why this host cannot rejoin its cluster, if that is the case.
    pub rejoin_failure: RejoinFailure,
    pub role_change: RoleSignal,
    key_hash: KeyHash,
    started_at: Timestamp,
    renewal: RenewalConfig,
}

/// Renews host certificates. Any control host can serve a renewal.
struct RenewalSigner {
    env: Env,
    connections: Arc<HostTransport>,
    pki: SharedPki,
    records: ClusterRecords,
    services: ServiceRange,
    api_names: Vec<TlsSan>,
}

impl HostCertificateIssuer for RenewalSigner {
    fn issue(&self, host: &HostId, request: &str) -> Result<IssuedCertificate, RenewError> {
        let rejected = |reason: String| RenewError::Rejected { reason };
        let hosts = self.records.hosts();
        let current = self.pki.current();
        let links = self.connections.status().into_iter().filter(|it| it.host == *host);
        if let Some(not_after) = links.filter_map(|it| it.certificate_expiry).max() {
            current.outlast(not_after);
        }
        let (env, pki, services) = (&self.env, &*current, self.services);
        let issuer =
            CertificateIssuer { env, pki, hosts: &hosts, services, api_names: &self.api_names };
        let request = HostCsr::parse(request);
        let issued = match hosts.get(host) {
            Some(record) => {
                request.and_then(|it| issuer.issue(host, (record.role, record.address.ip()), &it))
            }
            // As at its start. A store may lack the record until it hears from a leader, which needs this certificate.
            None if *host == *self.connections.host() => request
                .and_then(|it| pki.issue_host(env.wall(), host.as_str(), &it, GrantedUsage::Both)),
            None => return Err(rejected(format!("{host} is not a member of this cluster"))),
        };
        let issued = issued.map_err(|it| rejected(ErrorChain(&it).to_string()))?;
        Ok(IssuedCertificate { certificate: issued.pem, key_hash: issued.key_hash, ca: issued.ca })
    }
}

/// Issues and saves this host's certificate, or keeps the saved one if the clock is known to be wrong.
fn startup_certificate(
    now: Timestamp,
    config: &HostConfig,
    pki: &Pki,
    csr: &str,
) -> anyhow::Result<HostCertificate> {
    let saved = std::fs::read_to_string(config.dir.host_certificate()).unwrap_or_default();
    let is_trusted = kactor_pki::is_signed_by(&saved, &pki.ca_set().signing);
    let (_, not_after) = kactor_pki::validity(&saved).filter(|_| is_trusted).unwrap_or_default();
    pki.outlast(not_after);
    let issued = HostCsr::parse(csr)
        .and_then(|it| pki.issue_host(now, &config.node_name, &it, GrantedUsage::Both))
        .context("failed to issue this host's certificate")?;
    let is_usable = not_after >= issued.not_after
        && kactor_pki::key_hash(&saved) == Some(issued.key_hash)
        && kactor_pki::allows_server_auth(&saved)
        && config.identity.as_ref().is_some_and(|it| it.node == config.node_name);
    if is_usable && check_clock(now).is_err() {
        return Ok(HostCertificate { pem: saved, not_after, ..issued });
    }
    ProtectedFile::HostCertificate.write(&config.dir, issued.pem.as_bytes())?;
    Ok(issued)
}

impl LocalControlHost {
    /// `listen` is the API's TCP address; connections between hosts use the same address and port over UDP.
    pub async fn open(
        env: &Env,
        config: &HostConfig,
        shared_pki: &SharedPki,
        listen: SocketAddr,
    ) -> anyhow::Result<Self> {
        let pki = shared_pki.current();
        let name = &config.node_name;
        let host = HostId::new(name).with_context(|| format!("--node-name {name}"))?;
        let is_key_lost =
            config.identity.is_some() && !ProtectedFile::HostKey.path(&config.dir).exists();
        let key = kactor_apiserver::open_host_key(env, &config.dir.host_dir(), HOST_KEY)
            .await
            .context("failed to load the host key")?;
        if is_key_lost {
            // Without its copy, the new key would count as damaged until `hosts.json` names it.
            ProtectedFile::HostKey.write(&config.dir, key.pem().as_bytes())?;
        }
        let request = key.csr(name, RequestedUsage::Both)?;
        let certificate = startup_certificate(env.wall(), config, &pki, &request)?;
        let directory = HostDirectory::new();
        // Without a saved list, as after a restore, peers hear that this host is starting until its store has loaded.
        if let Some(identity) = config.identity.as_ref().filter(|it| !it.hosts.is_empty()) {
            directory.set(directory_entries(identity.hosts.iter(), &host));
        }
        let started_at = env.wall();
        let connections_config = HostTransportConfig {
            host: host.clone(),
            boot_id: Incarnation(started_at.0),
            pems: PemCredentials {
                cert: certificate.pem,
                key: key.pem(),
                ca: pki.ca_pem().to_owned(),
            },
            listen,
            proved_address: config.proved_address(),
        };
        let incarnation = connections_config.boot_id;
        let connections = HostTransport::start(env, connections_config, directory).await?;
        if let Some(saved) =
            config.identity.iter().flat_map(|it| &it.hosts).find(|it| it.host == host)
        {
            connections.set_advertised_address(saved.address);
        }
        let system = ActorSystem::with_transport(
            env.clone(),
            host,
            incarnation,
            LOCAL_DELIVERY,
            connections.clone(),
        );
        connections.attach(&system);
        let dir = config.dir.clone();
        let save = move |pems: &PemCredentials| {
            ProtectedFile::HostCertificate
                .write(&dir, pems.cert.as_bytes())
                .map_err(|it| error_chain(&it))
        };
        let renewal = RenewalConfig {
            transport: connections.clone(),
            key: key.pem(),
            csr: request,
            save: Arc::new(save),
            kubelet: None, // The kubelet's certificate is issued where its server starts.
            is_outdated: false,
            check_clock,
        };
        let (env, name, renewal_config) = (env.clone(), name.clone(), renewal.clone());
        shared_pki.on_change(move |pki| {
            let issued = pki.issue_host(
                env.wall(),
                &name,
                &HostCsr::parse(&renewal_config.csr)?,
                GrantedUsage::Both,
            )?;
            let pems =
                PemCredentials { cert: issued.pem, key: renewal_config.key.clone(), ca: issued.ca };
            renewal_config.transport.set_credentials(&pems)?;
            (renewal_config.save)(&pems).map_err(anyhow::Error::msg)
        });
        let key_hash = KeyHash(certificate.key_hash);
        let (rejoin_failure, role_change) = (RejoinFailure::default(), RoleSignal::default());
        Ok(Self { system, connections, rejoin_failure, role_change, key_hash, started_at, renewal })
    }

    /// Returns the issuer of other hosts' certificates.
    pub fn certificate_issuer(
        &self,
        config: &HostConfig,
        records: &ClusterRecords,
        pki: &SharedPki,
    ) -> anyhow::Result<Arc<dyn HostCertificateIssuer>> {
        Ok(Arc::new(RenewalSigner {
            env: self.system.env().clone(),
            connections: self.connections.clone(),
            pki: pki.clone(),
            records: records.clone(),
            services: config.service_cidr.parse().context("--service-cidr")?,
            api_names: config.saved.tls_sans.clone(),
        }))
    }

    /// Starts the actors that maintain host records, certificates and Raft membership.
    pub fn start_actors(
        &self,
        config: &HostConfig,
        (api, records): (&Api, &ClusterRecords),
        replica: &RunningStore,
        (pki, issuer, serving_cert): (&SharedPki, &Arc<dyn HostCertificateIssuer>, ApiServingCert),
    ) -> anyhow::Result<RejoinSignal> {
        let (members, own_replica) = (replica.members(), replica.id());
        let is_first = !config.identity.as_ref().is_some_and(|it| it.joined);
        let own_host = LocalHost {
            host: self.system.host().clone(),
            key_hash: self.key_hash,
            bootstrap_replica: is_first.then_some(own_replica),
            info: self.host_info(config, records),
            on_hosts: self.on_hosts_changed(config, records, pki, serving_cert),
        };
        CertificatesActor::start(&self.system, issuer, self.connections.directory())?;
        RenewalActor::start(&self.system, self.renewal.clone())?;
        ConnectionsActor::start(&self.system, &self.connections)?;
        crate::vitals_actor::start(&self.system, replica.sync_wait_fn())?;
        RecentLogActor::start(&self.system)?;
        #[cfg(debug_assertions)]
        crate::test_hooks::start_actor_panics(&self.system);
        PeerDiscoveryActor::start(&self.system, &self.connections, config.peers())?;
        let running =
            RunningRole::Control { cluster: records.cluster().to_owned(), replica: own_replica };
        let setup = HostActorsConfig {
            records: records.clone(),
            local_host: own_host,
            members,
            replica_id: own_replica,
            api: api.clone(),
            role: self.role_change.local_role(config, running),
            control_secrets: role_change::secrets_reader(self.system.env(), config),
        };
        kactor_control::start_hosts(&self.system, setup)?;
        let rejoin_setup = RejoinSetup {
            dir: &config.dir,
            records,
            connections: &self.connections,
            host_info: self.host_info(config, records),
            retired_replica: replica.retired_replica_fn(),
            failure: &self.rejoin_failure,
            pod_cidr: &config.pod_cidr,
            service_cidr: &config.service_cidr,
        };
        rejoin_setup.start(&self.system)
    }

    /// Returns a function that reports this host's current address and version. It is called periodically.
    fn host_info(
        &self,
        config: &HostConfig,
        records: &ClusterRecords,
    ) -> Arc<dyn Fn() -> HostInfo + Send + Sync> {
        let (listen, nat, started_at) = (config.preferred_address(), config.nat, self.started_at);
        let (records, host) = (records.clone(), self.system.host().clone());
        let (connections, node_address) = (self.connections.clone(), config.node_address());
        Arc::new(move || {
            let listen = node_address.narrow_wildcard(listen);
            let recorded_ip = records.host(&host).map(|it| it.address.ip());
            let local =
                host_facts::control_address(listen, recorded_ip, records.hosts().len() <= 1);
            let address = recorded_address(nat, local);
            // The record changes only with a quorum, which the search for the other hosts must not wait for.
            connections.set_advertised_address(address);
            HostInfo {
                address,
                version: env!("CARGO_PKG_VERSION").to_owned(),
                feature_level: release::feature_level_max(),
                started_at,
            }
        })
    }

    /// Returns the callback for changed host records, which updates the connections and saves the hosts for the next
    /// start.
    fn on_hosts_changed(
        &self,
        config: &HostConfig,
        records: &ClusterRecords,
        pki: &SharedPki,
        serving_cert: ApiServingCert,
    ) -> OnHosts {
        let sync = HostRecordSync {
            dir: config.dir.clone(),
            host: self.system.host().clone(),
            connections: self.connections.clone(),
            records: records.clone(),
            serving_cert,
            has_new_flags: AtomicBool::new(
                config
                    .identity
                    .as_ref()
                    .is_some_and(|it| (it.listen, it.runtime) != (config.listen, config.runtime)),
            ),
            identity: Mutex::new(HostIdentity {
                node: config.node_name.clone(),
                role: HostRole::Control,
                joined: config.identity.as_ref().is_some_and(|it| it.joined),
                was_in_multi_host_cluster: config
                    .identity
                    .as_ref()
                    .is_some_and(|it| it.was_in_multi_host_cluster),
                ca: pki.current().ca_pem().to_owned(),
                listen: config.listen,
                runtime: config.runtime,
                kubelet: None,
                pod_cidr: config.pod_cidr.clone(),
                service_cidr: config.service_cidr.clone(),
                revision: config.identity.as_ref().map_or(0, |it| it.revision),
                hosts: config.identity.as_ref().map_or(Vec::new(), |it| it.hosts.clone()),
                peers: config.peers().addresses,
                peer_names: config.peers().names,
                joined_from: config.node_address().joined_from,
                joined_through: config.proved_address(),
            }),
        };
        let sync = Arc::new(sync);
        let record_sync = sync.clone();
        pki.on_change(move |pki| record_sync.save_ca(pki.ca_pem()));
        Arc::new(move |hosts, revision| sync.update(hosts, revision))
    }
}

/// Keeps the connections, the API's serving certificate and the saved host list in sync with the host records.
struct HostRecordSync {
    dir: DataDir,
    host: HostId,
    connections: Arc<HostTransport>,
    records: ClusterRecords,
    serving_cert: ApiServingCert,
    /// Whether the flags in `identity` differ from the saved ones. They are saved together with the hosts.
    has_new_flags: AtomicBool,
    identity: Mutex<HostIdentity>,
}

impl HostRecordSync {
    fn save_ca(&self, ca_pem: &str) -> anyhow::Result<()> {
        let mut identity = self.identity.lock();
        ca_pem.clone_into(&mut identity.ca);
        // If no hosts are known yet, `update` writes the file later.
        if identity.hosts.is_empty() { Ok(()) } else { identity.write(&self.dir) }
    }

    fn update(&self, hosts: &Hosts, Revision(read_at): Revision) {
        let mut identity = self.identity.lock();
        // A store that is behind the saved list has outdated addresses, and a new one has no hosts at all.
        if read_at < identity.revision || !hosts.contains_key(&self.host) {
            return;
        }
        self.serving_cert.update_hosts(hosts);
        self.serving_cert.advertise(hosts[&self.host].address);
        let cluster = self.records.cluster();
        let mut directory_hosts = former_control_hosts(hosts, cluster);
        let mut hosts = known_hosts(hosts, cluster);
        // For a record that only a newer kactor can read, keep using the saved entry.
        let unreadable = self.records.unreadable_hosts();
        let is_missing = |it: &&KnownHost| {
            unreadable.contains_key(&it.host) && hosts.iter().all(|other| other.host != it.host)
        };
        let saved_entries: Vec<KnownHost> =
            identity.hosts.iter().filter(is_missing).cloned().collect();
        hosts.extend(saved_entries);
        directory_hosts.extend(directory_entries(hosts.iter(), &self.host));
        directory_hosts.remove(&self.host);
        self.connections.directory().set(directory_hosts);
        let has_changed =
            self.has_new_flags.swap(false, Ordering::Relaxed) || identity.hosts != hosts;
        // The records may be newer than `read_at`, and the next start must not replace them with older ones.
        let Revision(revision) = self.records.store().revision();
        (identity.revision, identity.hosts) = (revision, hosts);
        if has_changed && let Err(error) = identity.write(&self.dir) {
            // Not fatal: the store has the list. The file is needed only to find the other hosts at startup.
            tracing::warn!(error = %ErrorChain(&*error), "failed to save the list of hosts");
        }
    }
}

/// Returns the host directory entries of the control hosts from before a restore. They get only the worker role, so the
/// only request that they may send is a request to rejoin.
fn former_control_hosts(hosts: &Hosts, cluster: &str) -> BTreeMap<HostId, HostEntry> {
    let entry = |it: &HostRecord| HostEntry {
        key_hash: Some(it.key_hash.0),
        roles: vec![PeerRole::Worker],
        address: Some(it.address),
        dial: true,
    };
    let former_hosts = hosts.iter().filter(|(_, it)| it.is_former(cluster) && !it.leaving);
    former_hosts.map(|(host, it)| (host.clone(), entry(it))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_roles_follow_host_role_and_only_control_hosts_are_dialed() {
        let host = |name: &str, role| KnownHost {
            host: HostId::new(name).unwrap(),
            address: ([192, 0, 2, 1], 6443).into(),
            key_hash: KeyHash([7; 32]),
            role,
        };
        let hosts = [
            host("a", HostRole::Control),
            host("b", HostRole::Control),
            host("w", HostRole::Worker),
        ];
        let entries = directory_entries(hosts.iter(), &HostId::new("a").unwrap());
        let described: Vec<String> =
            entries.iter().map(|(host, it)| format!("{host} {:?} {}", it.roles, it.dial)).collect();
        assert_eq!(described, ["b [Replica, Control, Worker] true", "w [Worker] false"]);
        assert!(entries.values().all(|it| it.key_hash == Some([7; 32])));
    }
}

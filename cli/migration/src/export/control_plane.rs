//! The keys and kubeconfigs of the real control plane, and the commands that start it with the cluster's settings.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use anyhow::Context;
use kactor_api::{ServiceRange, TokenKeys};
use kactor_apiserver::kubeconfig;
use kactor_data_dir::identity::kubeadm_pki::{KubeadmPki, ROOT_CA_FILE};
use kactor_data_dir::identity::token_settings::TokenSettings;
use kactor_data_dir::store_swap::create_private_dir;
use kactor_data_dir::stored_file::write_private;
use kactor_data_dir::tls_san::TlsSan;
use kactor_objects::{json, meta};
use kactor_pki::{CertificateSubject, Pki, PrivateKey, ServingNames};
use kactor_protocol::Timestamp;
use kactor_snapshots::encode::{CLUSTER_DOMAIN_SETTING, SHARED_FLAG_PREFIX, TLS_SAN_SETTING};

use crate::inventory::{Inventory, ObjectId};
use crate::plan::Outcome;

pub(super) const SNAPSHOT_FILE: &str = "etcd.snapshot";
pub(super) const ENCRYPTION_FILE: &str = "encryption.yaml";
const ETCD_CLIENT_URL: &str = "https://127.0.0.1:2379";
const ETCD_PEER_URL: &str = "https://127.0.0.1:2380";
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const NODE_PORTS: &str = "--service-node-port-range";
const ISSUERS: &str = "--service-account-issuer";
const AUDIENCES: &str = "--api-audiences";
const JWKS_URI: &str = "--service-account-jwks-uri";

/// What the user chooses about the control plane that will run the export.
#[derive(Debug, Clone)]
pub struct ExportTarget {
    /// The minor version of Kubernetes 1.
    pub minor_version: u32,
    /// Default: the address of one of kactor's control hosts.
    pub advertise_address: Option<IpAddr>,
    pub tls_sans: Vec<TlsSan>,
    /// Empty to keep the issuers that the snapshot records.
    pub issuers: Vec<String>,
}

pub(super) struct ControlPlane {
    address: IpAddr,
    port: i64,
    service_cidr: String,
    pod_cidr: Option<String>,
    node_ports: String,
    names: ServingNames,
    dns_names: Vec<String>,
    token_settings: TokenSettings,
}

impl ControlPlane {
    /// `flags` are those of the snapshot's header. Call this before the rules remove the API's endpoints.
    pub(super) fn derive(
        inventory: &mut Inventory,
        flags: &[(String, String)],
        target: &ExportTarget,
    ) -> anyhow::Result<Self> {
        let flag = |name: &str| flags.iter().find(|it| it.0 == name).map(|it| it.1.as_str());
        let list = |name: &str| -> Vec<String> {
            let values = flag(name).unwrap_or_default().split([',', ' ']);
            values.filter(|it| !it.is_empty()).map(str::to_owned).collect()
        };
        let get = |group: &str, resource: &str, namespace: &str| {
            inventory
                .get(&ObjectId::new(group, resource, namespace, "kubernetes"))
                .unwrap_or_default()
        };
        let stored_cidrs = json::texts(&get("networking.k8s.io", "servicecidrs", ""), "spec.cidrs");
        let service_cidr =
            flag("service_cidr").map_or_else(|| stored_cidrs.join(","), str::to_owned);
        let range: ServiceRange = service_cidr
            .parse()
            .context("the snapshot has no valid Service CIDR; export from the running cluster")?;
        let port = json::integer(&get("", "services", "default"), "/spec/ports/0/targetPort");
        let endpoints = get("", "endpoints", "default");
        let endpoints = json::list(&endpoints, "/subsets/0/addresses").iter();
        let hosts: Vec<IpAddr> =
            endpoints.filter_map(|it| json::text(it, "ip").parse().ok()).collect();
        let address = target.advertise_address.or(hosts.first().copied());
        let address = address.context("the API's address is unknown; pass --advertise-address")?;

        let mut addresses = vec![LOOPBACK, IpAddr::V4(range.first()), address];
        addresses.extend(&hosts);
        let mut dns_names: Vec<String> = Vec::new();
        for (_, node) in inventory.objects("", "nodes") {
            let mut own = json::list(&node, "status.addresses").iter();
            if own.any(|it| {
                json::text(it, "address").parse().is_ok_and(|ip: IpAddr| hosts.contains(&ip))
            }) {
                dns_names.push(meta::name(&node).to_owned());
            }
        }
        let mut tls_sans = target.tls_sans.clone();
        for name in list(TLS_SAN_SETTING) {
            tls_sans.push(name.parse()?);
        }
        for name in tls_sans {
            match name {
                TlsSan::Ip(ip) => addresses.push(ip),
                TlsSan::Dns(name) => dns_names.push(name),
            }
        }
        addresses.sort_unstable();
        addresses.dedup();

        for (name, _) in flags.iter().filter(|it| it.0.starts_with(SHARED_FLAG_PREFIX)) {
            if ![NODE_PORTS, ISSUERS, AUDIENCES, JWKS_URI].contains(&name.as_str()) {
                let reason = "the commands lack this flag of `kactor up`; add its counterpart";
                inventory.report(Outcome::WillNotWork, name, reason);
            }
        }
        // Only a running host records its version among the flags.
        if flag("version").is_none() {
            let reason = "a stopped host does not record them; if you set --service-account-issuer, pass it to \
                the export, and add your authentication, admission and audit flags to the commands";
            inventory.report(Outcome::Note, "the flags of `kactor up`", reason);
        }
        let cluster_domain = flag(CLUSTER_DOMAIN_SETTING).unwrap_or("cluster.local").to_owned();
        Ok(Self {
            address,
            port: port.unwrap_or(6443),
            service_cidr,
            pod_cidr: flag("pod_cidr").map(str::to_owned),
            node_ports: flag(NODE_PORTS).map_or_else(|| used_node_ports(inventory), str::to_owned),
            names: ServingNames { host: "localhost".to_owned(), cluster_domain, addresses },
            dns_names,
            token_settings: TokenSettings {
                issuers: if target.issuers.is_empty() {
                    list(ISSUERS)
                } else {
                    target.issuers.clone()
                },
                audiences: list(AUDIENCES),
                jwks_uri: flag(JWKS_URI).map(str::to_owned),
            },
        })
    }

    pub(super) fn kubeadm_pki<'a>(
        &'a self,
        pki: &'a Pki,
        token_keys: &'a TokenKeys,
    ) -> KubeadmPki<'a> {
        let (names, token_settings) = (&self.names, &self.token_settings);
        KubeadmPki { pki, token_keys, token_settings, names, extra_dns_names: &self.dns_names }
    }

    /// Writes kubeconfigs with kubeadm's file names.
    pub(super) fn write_kubeconfigs(
        &self,
        pki: &Pki,
        now: Timestamp,
        dir: &Path,
    ) -> anyhow::Result<()> {
        let server = format!("https://127.0.0.1:{}", self.port);
        let user = |name: &str| CertificateSubject { user: name.to_owned(), groups: Vec::new() };
        for (file, subject) in [
            ("admin.conf", CertificateSubject::admin()),
            ("controller-manager.conf", user("system:kube-controller-manager")),
            ("scheduler.conf", user("system:kube-scheduler")),
        ] {
            let client = pki.issue_client(now, &subject)?;
            let config = kubeconfig::build("kubernetes", &server, &pki.root_ca_pem(), &client);
            write_private(&dir.join(file), kubeconfig::to_yaml(&config).as_bytes())?;
        }
        Ok(())
    }

    /// Returns each command as a program and its arguments, for an export in `dir`.
    pub(super) fn commands(&self, keys: &KubeadmPki<'_>, dir: &Path) -> Vec<Vec<String>> {
        let file = |flag: &str, name: &str| format!("--{flag}={}", dir.join(name).display());
        let words = |text: &str| -> Vec<String> { text.split(' ').map(str::to_owned).collect() };
        let mut member = vec![file("data-dir", "etcd")];
        member.extend(words(&format!(
            "--name=default --initial-cluster=default={ETCD_PEER_URL} --initial-advertise-peer-urls={ETCD_PEER_URL}"
        )));
        let mut restore = words("etcdutl snapshot restore");
        restore.push(dir.join(SNAPSHOT_FILE).display().to_string());
        restore.extend(member.clone());

        let mut etcd = words(&format!(
            "etcd --listen-peer-urls={ETCD_PEER_URL} --listen-client-urls={ETCD_CLIENT_URL} \
             --advertise-client-urls={ETCD_CLIENT_URL} --enable-grpc-gateway=false"
        ));
        etcd.extend(member);
        for prefix in ["", "peer-"] {
            etcd.extend([
                format!("--{prefix}client-cert-auth=true"),
                file(&format!("{prefix}trusted-ca-file"), "etcd-pki/ca.crt"),
                file(&format!("{prefix}cert-file"), "etcd-pki/server.crt"),
                file(&format!("{prefix}key-file"), "etcd-pki/server.key"),
            ]);
        }

        let service_range = format!("--service-cluster-ip-range={}", self.service_cidr);
        let mut api = words(
            "kube-apiserver --authorization-mode=Node,RBAC --enable-admission-plugins=NodeRestriction \
             --allow-privileged=true --enable-bootstrap-token-auth=true \
             --kubelet-preferred-address-types=InternalIP,ExternalIP,Hostname",
        );
        api.extend([
            format!("--advertise-address={}", self.address),
            format!("--secure-port={}", self.port),
            service_range.clone(),
            format!("{NODE_PORTS}={}", self.node_ports),
            format!("--etcd-servers={ETCD_CLIENT_URL}"),
            file("etcd-cafile", "etcd-pki/ca.crt"),
            file("etcd-certfile", "etcd-pki/client.crt"),
            file("etcd-keyfile", "etcd-pki/client.key"),
            file("encryption-provider-config", ENCRYPTION_FILE),
        ]);
        let key_flags = keys.api_server_flags(&dir.join("pki"));
        api.extend(key_flags.iter().map(|(flag, value)| format!("--{flag}={value}")));

        let mut controllers = words(
            "kube-controller-manager --bind-address=127.0.0.1 --use-service-account-credentials=true \
             --controllers=*,bootstrap-signer-controller,token-cleaner-controller",
        );
        controllers.extend([
            file("kubeconfig", "controller-manager.conf"),
            file("root-ca-file", &format!("pki/{ROOT_CA_FILE}")),
            file("service-account-private-key-file", "pki/sa.key"),
            file("cluster-signing-cert-file", "pki/ca.crt"),
            file("cluster-signing-key-file", "pki/ca.key"),
            service_range,
        ]);
        if let Some(cidr) = &self.pod_cidr {
            controllers.extend([
                "--allocate-node-cidrs=true".to_owned(),
                format!("--cluster-cidr={cidr}"),
            ]);
        }
        let mut scheduler = words("kube-scheduler --bind-address=127.0.0.1");
        scheduler.push(file("kubeconfig", "scheduler.conf"));
        vec![restore, etcd, api, controllers, scheduler]
    }
}

/// etcd trusts every certificate of its CA, so it gets a CA of its own, whose key is not kept.
pub(super) fn write_etcd_keys(now: Timestamp, dir: &Path) -> anyhow::Result<()> {
    create_private_dir(dir)?;
    let key = PrivateKey::generate("the CA of etcd")?;
    let certificate = Pki::named_ca_certificate(now, "etcd-ca", &key)?;
    let pki = Pki::new(certificate, key, PrivateKey::generate("the CA of etcd")?)?;
    write_private(&dir.join("ca.crt"), pki.ca_pem().as_bytes())?;
    let (host, cluster_domain) = ("localhost".to_owned(), "cluster.local".to_owned());
    let names = ServingNames { host, cluster_domain, addresses: vec![LOOPBACK] };
    let client = CertificateSubject { user: "kube-apiserver".to_owned(), groups: Vec::new() };
    for (name, identity) in [
        ("server", pki.issue_serving_with_names(now, &names, &[])?),
        ("client", pki.issue_client(now, &client)?),
    ] {
        write_private(&dir.join(format!("{name}.crt")), identity.cert_pem.as_bytes())?;
        write_private(&dir.join(format!("{name}.key")), identity.key_pem.as_bytes())?;
    }
    Ok(())
}

/// The default range, widened to the ports in use.
fn used_node_ports(inventory: &Inventory) -> String {
    let (mut first, mut last) = (30000_i64, 32767_i64);
    for service in inventory.ids("", "services").iter().filter_map(|it| inventory.get(it)) {
        let ports =
            json::list(&service, "spec.ports").iter().map(|it| json::integer(it, "nodePort"));
        let health_port = json::integer(&service, "spec.healthCheckNodePort");
        for port in ports.chain([health_port]).flatten().filter(|it| *it > 0) {
            (first, last) = (first.min(port), last.max(port));
        }
    }
    format!("{first}-{last}")
}

//! Joining a cluster: `kactor up --join HOST:PORT --token …` on a host that has no cluster yet.
//!
//! First the cluster's CA is fetched over an unverified connection and compared with the hash in the token. Only then
//! are the token and a CSR sent, over a connection that trusts only this CA. The response is saved before anything
//! starts. A marker file exists until the join completes. A host that finds it at startup must join again, so a
//! half-written data directory never becomes a separate cluster. For an older control host, the request falls back to
//! a format that it supports.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use anyhow::{Context, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_client::{ApiClient, ApiResponse};
use kactor_cluster::join::{
    ControlCredentials, FORMAT_MAX, JoinPreview, JoinReply, JoinRequest, KubeletCredentials,
    UNPARSABLE_REQUEST_PREFIX,
};
use kactor_cluster::token::Token;
use kactor_data_dir::ca_file::{CA_FILE, CaFile};
use kactor_data_dir::copies::{ProtectedFile, remove_durably};
use kactor_data_dir::host_identity::HostIdentity;
use kactor_data_dir::integrity::{self, HOSTS_REMEDY};
use kactor_data_dir::runtime_kind::RuntimeKind;
use kactor_data_dir::saved_settings::{JOIN_RESPONSE_FIELD, SavedSettings};
use kactor_data_dir::store_swap::create_private_dir;
use kactor_data_dir::stored_file::write_private;
use kactor_data_dir::{CLUSTER_KEY_FILES, DataDir, HOST_KEY};
use kactor_pki::{HostKey, RequestedUsage};
use kactor_protocol::HostId;
use kactor_replica::data_dir::{ReplicaIdentity, claim};
use kactor_runtime::env::{Env, dial};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::imported_settings::{IMPORTED_FIELD, ImportedSettings};
use crate::network::nat::{self, Nat};
use crate::network::node_address;
use crate::network::node_ip::{self, NodeIp};
use crate::purge_advice::advise_starting_over;
use crate::{host_facts, release};

mod reachability;

/// Maximum number of join attempts while the control host responds with 503.
const ATTEMPTS_MAX: u32 = 5;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The values of `--join` and `--token`.
pub struct JoinTarget {
    pub host: String,
    pub token: Token,
}

impl JoinTarget {
    /// Returns `None` if neither flag was given.
    pub fn parse(host: Option<&str>, token: Option<&str>) -> anyhow::Result<Option<Self>> {
        let (host, token) = match (host, token) {
            (Some(host), Some(token)) => (host.to_owned(), token.parse().context("--token")?),
            (None, None) => return Ok(None),
            (Some(_), None) => {
                bail!(
                    "--join requires --token; `kactor token create` on a control host prints both"
                )
            }
            (None, Some(_)) => {
                bail!(
                    "--token requires --join HOST:PORT; `kactor token create` on a control host prints both"
                )
            }
        };
        Ok(Some(Self { host, token }))
    }

    /// Whether this host last joined with this token.
    pub fn was_used(&self, dir: &DataDir) -> bool {
        std::fs::read_to_string(ProtectedFile::JoinTokenId.path(dir))
            .is_ok_and(|it| it == self.token.id)
    }
}

pub fn check_has_not_left(dir: &DataDir) -> anyhow::Result<()> {
    anyhow::ensure!(
        !dir.left_marker().exists(),
        "the host in {} has left its cluster; to return, run `kactor recover --join-again`, which keeps its \
         volumes, and join with a new token. {}",
        dir.root().display(),
        advise_starting_over(dir)
    );
    Ok(())
}

/// Rejects a start that would create a second cluster or join twice. Changes nothing.
pub fn check_can_start(
    dir: &DataDir,
    host_identity: Option<&HostIdentity>,
    target: Option<&JoinTarget>,
) -> anyhow::Result<()> {
    check_has_not_left(dir)?;
    let member = host_identity.filter(|it| it.joined);
    // The identity file is written last. If it exists, the join completed and only the marker was not removed.
    let was_interrupted = member.is_none() && dir.joining_marker().exists();
    match (member, target) {
        _ if was_interrupted && target.is_none() => bail!(
            "joining a cluster was interrupted in {}; pass --join and --token again. {}",
            dir.root().display(),
            advise_starting_over(dir)
        ),
        (Some(host_identity), Some(target)) => {
            // The token often remains in the service's configuration, long after its CA was revoked.
            let mut own_cas = host_identity.ca.clone();
            for path in [CaFile::control_path(dir), CaFile::worker_path(dir)] {
                own_cas.extend(CaFile::read(&path)?.into_iter().flat_map(|it| it.ca_set.revoked));
            }
            if target.was_used(dir) || find_ca(&own_cas, &target.token).is_some() {
                return Ok(()); // The same cluster that it already joined; nothing to do.
            }
            bail!(
                "{} belongs to a different cluster than the token; use another --data-dir. If the cluster's \
                 CA was rotated while this host was offline, start it without --join and --token",
                dir.root().display()
            )
        }
        (None, Some(target))
            if !was_interrupted && dir.store().exists() && target.was_used(dir) =>
        {
            bail!(
                "{} is missing, and there is no intact copy; {HOSTS_REMEDY}",
                dir.hosts_file().display()
            )
        }
        (None, Some(_)) if !was_interrupted && dir.store().exists() => bail!(
            "{} already contains another cluster. {}",
            dir.root().display(),
            advise_starting_over(dir)
        ),
        _ => Ok(()),
    }
}

/// Asks what a join would result in, without changing the cluster or the directory. Returns `None` if the control host
/// is too old to support dry runs. Fails if the join would be accepted, but this host could not connect afterward.
pub async fn preview(
    env: &Env,
    dir: &DataDir,
    target: &JoinTarget,
    options: &JoinOptions,
) -> anyhow::Result<Option<JoinPreview>> {
    let address = choose_address(env, target).await?;
    let client = ApiClient::anonymous(address, fetch_ca(address, target).await?.as_bytes())?;
    let has_key = dir.host_dir().join(HOST_KEY).exists();
    let key = if has_key { Some(open_key(env, dir).await?) } else { None };
    let request =
        JoinRequest { dry_run: true, ..build_request(address, target, options, key.as_ref())? };
    let response = post_join_request(env, &client, &kactor_json::to_value(&request)?).await?;
    if is_format_unsupported(&response) {
        return Ok(None);
    }
    let response =
        response.json().with_context(|| format!("{address} rejected the join request"))?;
    let preview: JoinPreview =
        kactor_json::from_value(response).context("failed to parse the join response")?;
    reachability::check_udp(env, options.listen, address, &preview.control_hosts).await?;
    Ok(Some(preview))
}

async fn open_key(env: &Env, dir: &DataDir) -> anyhow::Result<HostKey> {
    kactor_apiserver::open_host_key(env, &dir.host_dir(), HOST_KEY)
        .await
        .context("failed to load the host key")
}

/// The address at which the control host can reach this one, unless there is a NAT between them.
fn local_address(control_host: SocketAddr, options: &JoinOptions) -> SocketAddr {
    host_facts::advertised_address(
        node_ip::narrow_wildcard(options.listen, options.node_ip),
        host_facts::source_address_for(control_host),
    )
}

fn build_request(
    control_host: SocketAddr,
    target: &JoinTarget,
    options: &JoinOptions,
    key: Option<&HostKey>,
) -> anyhow::Result<JoinRequest> {
    let csr = |usage| key.map(|it| it.csr(&options.node, usage)).transpose();
    Ok(JoinRequest {
        format: FORMAT_MAX,
        token: target.token.credential(),
        node: HostId::new(&options.node)?,
        csr: csr(RequestedUsage::Client)?.unwrap_or_default(),
        listen: nat::recorded_address(options.nat, local_address(control_host, options)),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        feature_level: release::feature_level_max(),
        worker_unsupported_reason: options.worker_unsupported_reason.clone(),
        kubelet_csr: csr(RequestedUsage::Kubelet)?,
        dry_run: false,
    })
}

/// Joins the cluster and saves what the host needs for later starts. The directory must be locked and checked.
pub async fn join(
    env: &Env,
    dir: &DataDir,
    target: &JoinTarget,
    options: &JoinOptions,
) -> anyhow::Result<HostIdentity> {
    let address = choose_address(env, target).await?;
    let ca = fetch_ca(address, target).await?;
    write_private(&dir.joining_marker(), target.host.as_bytes())?;
    let key = open_key(env, dir).await?;
    let client = ApiClient::anonymous(address, ca.as_bytes())?;
    let request = build_request(address, target, options, Some(&key))?;
    let send = async |request: JoinRequest| {
        post_join_request(env, &client, &kactor_json::to_value(&request)?).await
    };
    let response = send_with_fallback(&request, send).await?;
    let response =
        response.json().with_context(|| format!("{address} rejected the join request"))?;
    let settings =
        response.get(JOIN_RESPONSE_FIELD).cloned().map(kactor_json::from_value::<SavedSettings>);
    let settings =
        settings.transpose().context("failed to parse the settings in the join response")?;
    let imported =
        response.get(IMPORTED_FIELD).cloned().map(kactor_json::from_value::<ImportedSettings>);
    let imported = imported
        .transpose()
        .context("failed to parse the imported settings in the join response")?;
    let reply: JoinReply = kactor_json::from_value(response).context(
        "failed to parse the join response; the control host may be a different kactor version",
    )?;
    let joined_through = reachability::address_to_keep(env, address, options, &reply).await;
    let sent_from = local_address(address, options).ip();
    // A host that joins again has running pods, so its Node keeps its address.
    let joined_from = match HostIdentity::read(dir).ok().flatten() {
        Some(earlier) => earlier.joined_from,
        None => node_address::proved_by_join(sent_from, &reply.hosts, joined_through.as_ref()),
    };
    let host_identity = HostIdentity {
        node: options.node.clone(),
        role: reply.role,
        joined: true,
        was_in_multi_host_cluster: false,
        ca: ca.clone(),
        listen: options.listen,
        runtime: options.runtime,
        kubelet: None,
        pod_cidr: reply.pod_cidr.clone(),
        service_cidr: reply.service_cidr.clone(),
        revision: 0,
        hosts: reply.hosts.clone(),
        peers: Vec::new(),
        peer_names: names_among(std::slice::from_ref(&target.host)),
        joined_from,
        joined_through,
    };
    // A restored cluster may be at an earlier version of the CAs than a worker that joins it again.
    ProtectedFile::WorkerRotatedCas.remove(dir)?;
    ProtectedFile::HostCertificate.write(dir, reply.certificate.as_bytes())?;
    match &reply.kubelet {
        Some(KubeletCredentials { certificate, ca }) => {
            save_kubelet_certificate(dir, certificate, ca)?
        }
        // A certificate left from an earlier join would be served instead of the host's.
        None => ProtectedFile::KubeletCertificate.remove(dir)?,
    }
    if let Some(credentials) = &reply.control {
        save_control_state(env, dir, &reply.cluster, credentials).await?;
    }
    if let Some(settings) = settings {
        settings.save(dir)?;
    }
    // A host that joins again keeps the settings that its pods were started with.
    if let Some(imported) = imported.filter(|_| !dir.hosts_file().exists()) {
        imported.save(dir, host_identity.role)?;
    }
    host_identity.write(dir)?;
    ProtectedFile::JoinTokenId.write(dir, target.token.id.as_bytes())?;
    remove_marker(dir)?;
    Ok(host_identity)
}

/// Removes the marker after a completed join.
pub fn remove_marker(dir: &DataDir) -> anyhow::Result<()> {
    remove_durably(&dir.joining_marker())
}

/// Repeats the request after a 503, which a leader change can cause. That is safe even if the first attempt was
/// committed: a host that asks again with the same key does not consume another use of the token.
async fn post_join_request(
    env: &Env,
    client: &ApiClient,
    body: &kactor_json::Value,
) -> anyhow::Result<ApiResponse> {
    let mut n_attempts = 0;
    loop {
        let response = client.post("/kactor/v1/join", body).await?;
        n_attempts += 1;
        if response.code != 503 || n_attempts == ATTEMPTS_MAX {
            return Ok(response);
        }
        env.sleep(RETRY_INTERVAL).await;
    }
}

/// Sends the request in the newest format that the control host supports. An unsupported format does not consume a use
/// of the token.
async fn send_with_fallback(
    request: &JoinRequest,
    mut send: impl AsyncFnMut(JoinRequest) -> anyhow::Result<ApiResponse>,
) -> anyhow::Result<ApiResponse> {
    for format in (2..=request.format).rev() {
        let response = send(request.to_format(format)).await?;
        if !is_format_unsupported(&response) {
            return Ok(response);
        }
    }
    send(request.to_format(1)).await
}

fn is_format_unsupported(response: &ApiResponse) -> bool {
    response.code == 400 && response.message().starts_with(UNPARSABLE_REQUEST_PREFIX)
}

pub fn save_kubelet_certificate(dir: &DataDir, certificate: &str, ca: &str) -> anyhow::Result<()> {
    let chain = format!("{}\n{ca}", certificate.trim_end());
    ProtectedFile::KubeletCertificate.write(dir, chain.as_bytes())
}

/// The settings that this host joins with, from its flags.
pub struct JoinOptions {
    pub node: String,
    pub listen: SocketAddr,
    pub node_ip: Option<NodeIp>,
    pub nat: Nat,
    pub runtime: RuntimeKind,
    /// Why this host cannot be a worker, if it cannot.
    pub worker_unsupported_reason: Option<String>,
}

/// A part of the rejection of a name that may be free soon. A rejection has only its text.
pub const NAME_OF_A_KUBELET: &str = "belongs to a kubelet that is running or has only just stopped";

/// Returns the HOST:PORT values whose host is a name.
pub fn names_among(hosts: &[String]) -> Vec<String> {
    hosts.iter().filter(|it| it.parse::<SocketAddr>().is_err()).cloned().collect()
}

/// Resolves the HOST:PORT value of a flag to at least one address.
pub fn resolve(flag: &str, host: &str) -> anyhow::Result<Vec<SocketAddr>> {
    let context = || {
        format!(
            "invalid {flag} {host}: expected HOST:PORT of a control host, such as 192.0.2.1:6443"
        )
    };
    let addresses: Vec<SocketAddr> = host.to_socket_addrs().with_context(context)?.collect();
    anyhow::ensure!(!addresses.is_empty(), context());
    Ok(addresses)
}

/// Returns an address of the control host that accepts connections. If none does, the first request will say why.
async fn choose_address(env: &Env, target: &JoinTarget) -> anyhow::Result<SocketAddr> {
    const TIMEOUT: Duration = Duration::from_secs(10);
    let addresses = resolve("--join", &target.host)?;
    let first = addresses[0];
    if addresses.len() == 1 {
        return Ok(first);
    }
    Ok(tokio::select! {
        biased;
        stream = dial::connect_any(addresses) => stream.and_then(|it| it.peer_addr()).unwrap_or(first),
        () = env.sleep(TIMEOUT) => first,
    })
}

/// Fetches the server's CA and verifies it against the token.
async fn fetch_ca(address: SocketAddr, target: &JoinTarget) -> anyhow::Result<String> {
    let response = ApiClient::insecure(address)?.get("/kactor/v1/ca").await?;
    if response.code != 200 {
        bail!(
            "{address} is not a kactor control host: it returned status {} instead of its CA",
            response.code
        );
    }
    let ca = String::from_utf8(response.body.to_vec()).context("the CA is not valid UTF-8")?;
    kactor_pki::key_hash(&ca).context("the CA is not a valid certificate")?;
    let Some(ca) = find_ca(&ca, &target.token) else {
        bail!(
            "{address} belongs to a different cluster than the token: its CA does not match. The token \
                 was not sent. Check the address in --join, and which server is listening there. If the \
                 cluster's CA was rotated, create a new token"
        );
    };
    Ok(ca)
}

/// Returns only the certificate that the token pins, because the token authenticates no other one in the bundle.
fn find_ca(bundle: &str, token: &Token) -> Option<String> {
    let to_pem = |der: CertificateDer<'_>| {
        let lines: Vec<String> = der.chunks(48).map(|it| STANDARD.encode(it)).collect();
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
    };
    let certificates = CertificateDer::pem_slice_iter(bundle.as_bytes()).map_while(Result::ok);
    certificates.map(to_pem).find(|it| kactor_pki::key_hash(it) == Some(token.ca.0))
}

/// Returns what `save_control_state` takes: base64 contents by file name in `pki`.
pub(crate) fn read_cluster_keys(
    env: &Env,
    dir: &DataDir,
) -> anyhow::Result<BTreeMap<String, String>> {
    integrity::ensure_intact(env, dir)?;
    let read = |name: &str| {
        let bytes = std::fs::read(dir.pki().join(name));
        let bytes = bytes.with_context(|| format!("failed to read the cluster's {name}"))?;
        Ok((name.to_owned(), STANDARD.encode(bytes)))
    };
    let rotated = Some(CA_FILE).filter(|it| dir.pki().join(it).exists());
    CLUSTER_KEY_FILES.into_iter().chain(rotated).map(read).collect()
}

/// Saves the cluster's keys and this host's replica identity. The identity is written last, because it makes this a
/// control host's directory.
pub(crate) async fn save_control_state(
    env: &Env,
    dir: &DataDir,
    cluster: &str,
    credentials: &ControlCredentials,
) -> anyhow::Result<()> {
    if !dir.pki().exists() {
        create_private_dir(&dir.pki())?;
    }
    let rotated = Some(CA_FILE).filter(|it| credentials.keys.contains_key(*it));
    for name in CLUSTER_KEY_FILES.into_iter().chain(rotated) {
        let key = credentials
            .keys
            .get(name)
            .with_context(|| format!("the join response is missing {name}"))?;
        let bytes = STANDARD
            .decode(key)
            .with_context(|| format!("failed to decode {name} in the join response"))?;
        write_private(&dir.pki().join(name), &bytes)?;
    }
    let identity = ReplicaIdentity { cluster: cluster.to_owned(), replica: credentials.replica.0 };
    let store = dir.store();
    if store.exists() {
        // Left by an interrupted join. Its replica never participated, and its ID is never reused.
        std::fs::remove_dir_all(&store)
            .with_context(|| format!("failed to remove {}", store.display()))?;
    }
    claim(&env.disk, &store, &identity).await?;
    write_private(&dir.cluster_name_file(), format!("{cluster}\n").as_bytes())
}

#[cfg(test)]
mod tests;

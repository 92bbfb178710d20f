//! Handles join requests and cluster commands on a control host: accepts a new host, issues its certificates and sends
//! it the cluster's settings and, for a control host, keys.
//!
//! The rules for which hosts may join are in `kactor-cluster`; this module holds the keys. Any control host can handle
//! a join, because the decision goes through the Raft log.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_api::{Api, ServiceRange, Status, StatusReason};
use kactor_apiserver::{ClusterHandler, ClusterRequest, HostMembership, LayerRole};
use kactor_client::admin_api::checksum::ChecksumReport;
use kactor_client::admin_api::settings::Setting;
use kactor_client::admin_api::tokens::{CreatedToken, RevokedToken, TokenList, TokenSummary};
use kactor_cluster::host::{HostRecord, HostRole, KeyHash, NO_PORT, known_hosts};
use kactor_cluster::join::{
    ControlCredentials, JoinPreview, JoinReply, JoinRequest, KubeletCredentials,
};
use kactor_cluster::join_policy::JoiningHost;
use kactor_cluster::records::departed::DepartedWorkers;
use kactor_cluster::records::layer_holders::HolderPlace;
use kactor_cluster::records::{ClusterRecords, RecordError};
use kactor_cluster::token::{TokenRecord, TokenRole, split_credential, token_limits};
use kactor_data_dir::DataDir;
use kactor_data_dir::saved_settings::{JOIN_RESPONSE_FIELD, SavedSettings};
use kactor_data_dir::shared_pki::SharedPki;
use kactor_json::{Value, json};
use kactor_keys::ca_rotation::CaRotation;
use kactor_keys::certificates::{CertificateIssuer, host_membership};
use kactor_keys::key_rotation::rotate_key;
use kactor_pki::{HostCertificate, HostCsr, is_api_name, key_hash};
use kactor_protocol::ids::ReplicaId;
use kactor_protocol::time::Deadline;
use kactor_protocol::{ErrorChain, HostId, Timestamp};
use kactor_replica::Replica;
use kactor_runtime::ActorSystem;
use kactor_runtime::env::{Env, Executor};
use kactor_store::MembershipControl;
use kactor_streams::BoxFuture;

use super::snapshot_requests::SnapshotRequests;
use super::{encryption_setting, join_network, kubelet_names};
use crate::imported_settings::{IMPORTED_FIELD, ImportedSettings};
use crate::join::read_cluster_keys;

/// Maximum length of a host's explanation of why it cannot be a worker.
const REASON_LEN_MAX: usize = 1000;

pub(super) struct JoinHandler {
    pub api: Api,
    pub env: Env,
    pub system: ActorSystem,
    pub records: ClusterRecords,
    pub departed_workers: DepartedWorkers,
    pub members: Arc<dyn MembershipControl>,
    pub replica: Arc<Replica>,
    pub pki: SharedPki,
    pub ca_rotation: Arc<CaRotation>,
    pub dir: DataDir,
    pub host: HostId,
    pub pod_cidr: String,
    pub service_cidr: String,
    pub settings: SavedSettings,
    pub effective_settings: Vec<Setting>,
    pub is_api_only: bool,
    pub snapshots: SnapshotRequests,
}

impl ClusterHandler for JoinHandler {
    fn ca_pem(&self) -> String {
        self.pki.current().ca_pem().to_owned()
    }

    fn kubelet_ca_pem(&self) -> String {
        self.pki.current().kubelets_ca_pem()
    }

    fn membership(&self, name: &str, key_hash: &[u8; 32]) -> HostMembership {
        host_membership((&self.records.hosts(), &self.records.unreadable_hosts()), name, key_hash)
    }

    fn has_valid_token(&self, body: &[u8]) -> bool {
        let Some(token) = JoinRequest::parse_token(body) else { return false };
        let Ok((id, secret)) = split_credential(&token) else { return false };
        let now = self.env.wall();
        self.records.token(id).is_some_and(|it| it.admits(&KeyHash::of(secret.as_bytes()), now))
    }

    fn add_layer_holder<'a>(
        &'a self,
        digest: &'a str,
        host: &'a str,
        role: LayerRole,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Vec<String>, Status>> {
        Box::pin(async move {
            let host = HostId::new(host).ok().filter(|it| self.records.hosts().contains_key(it));
            let host = host.ok_or_else(Status::path_not_found)?;
            let place = match role {
                LayerRole::Requester => Some(HolderPlace::Last),
                LayerRole::Waiter => None,
                LayerRole::Downloader => Some(HolderPlace::First),
            };
            if let Some(place) = place {
                self.records.add_layer_holder(digest, &host, place, deadline).await;
            }
            let holders = self.records.layer_holders_before(digest, &host);
            Ok(holders.iter().map(HostId::to_string).collect())
        })
    }

    fn join(
        &self,
        body: Bytes,
        source: IpAddr,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<Value, Status>> {
        Box::pin(async move {
            if self.is_api_only {
                return Err(Status::bad_request(
                    "this cluster runs with --api-only, which allows only one host",
                ));
            }
            let mut request =
                JoinRequest::parse(&body).map_err(|it| Status::bad_request(it.to_string()))?;
            if self.has_valid_token(&body)
                && self.may_become_worker(&request)
                && join_network::is_behind_nat(&self.env, source, request.listen).await
            {
                request.listen.set_port(NO_PORT); // It joins as with `--nat outbound`.
            }
            let node = request.node.clone();
            let log_rejection =
                |status: &Status| tracing::warn!(%node, %status, "rejected join request");
            // Before the token is used and the host is recorded. A caller without a token learns no paths.
            if self.has_valid_token(&body) {
                self.imported_settings().inspect_err(log_rejection)?;
            }
            if request.dry_run {
                let preview = self.preview_join(&request, deadline).await;
                return Ok(json!(preview.inspect_err(log_rejection)?));
            }
            let reply = self.accept_join(request, deadline).await.inspect_err(log_rejection)?;
            tracing::info!(%node, role = %reply.role, "host joined the cluster");
            let mut response = json!(reply);
            if self.settings != SavedSettings::default() {
                response[JOIN_RESPONSE_FIELD] = json!(self.settings);
            }
            if let Some(imported) = self.imported_settings().inspect_err(log_rejection)? {
                response[IMPORTED_FIELD] = json!(imported.for_role(reply.role));
            }
            Ok(response)
        })
    }

    fn handle_request(
        &self,
        request: ClusterRequest,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<Value, Status>> {
        Box::pin(async move {
            match request {
                ClusterRequest::CreateToken { role, ttl_seconds, uses } => {
                    self.create_token(&role, (ttl_seconds, uses), deadline).await
                }
                ClusterRequest::ListTokens => {
                    self.records.store().read_index(deadline).await.map_err(unavailable)?;
                    let now = self.env.wall();
                    let tokens = self.records.tokens();
                    let rows = tokens.iter().map(|(id, it)| summarize_token(id, it, now));
                    Ok(json!(TokenList { tokens: rows.collect() }))
                }
                ClusterRequest::RevokeToken { id } => {
                    match self.records.revoke_token(&id, deadline).await.map_err(to_status)? {
                        true => Ok(json!(RevokedToken { revoked: id })),
                        false => Err(Status::new(
                            StatusReason::NotFound,
                            format!(
                                "token {id} not found; `kactor token list` shows the existing tokens"
                            ),
                        )),
                    }
                }
                ClusterRequest::Leave { host } => {
                    let host = match host {
                        Some(name) => parse_host(&name)?,
                        None => self.host.clone(),
                    };
                    self.records.leave(&host, deadline).await.map_err(to_status)?;
                    Ok(json!({ "leaving": host }))
                }
                ClusterRequest::Promote { host } => {
                    self.change_role(parse_host(&host)?, HostRole::Control, deadline).await
                }
                ClusterRequest::Demote { host } => {
                    self.change_role(parse_host(&host)?, HostRole::Worker, deadline).await
                }
                ClusterRequest::KeepOneVoter => {
                    self.records.accept_one_voter(deadline).await.map_err(to_status)?;
                    Ok(json!({}))
                }
                ClusterRequest::RotateKey { step } => {
                    Ok(json!(rotate_key(&self.api, &self.records, step, deadline).await?))
                }
                ClusterRequest::RotateCa { revoke_old, force } => {
                    Ok(json!(self.ca_rotation.advance(revoke_old, force, deadline).await?))
                }
                ClusterRequest::SaveSnapshot => Ok(json!(self.snapshots.save().await?)),
                ClusterRequest::CompareStates => {
                    let comparison = self.replica.check_consistency_via_leader(deadline).await;
                    Ok(json!(ChecksumReport::from(&comparison.map_err(unavailable)?)))
                }
            }
        })
    }
}

impl JoinHandler {
    fn voters(&self) -> BTreeSet<ReplicaId> {
        self.members.state().voters.into_iter().flatten().collect()
    }

    /// They are read for each join, so that a corrected file needs no restart.
    fn imported_settings(&self) -> Result<Option<ImportedSettings>, Status> {
        ImportedSettings::read(&self.dir, &self.effective_settings).map_err(|error| {
            Status::internal(&format!(
                "{} cannot pass on the cluster's imported settings, which hold its protections: {error:#}; correct \
                 or restore that file there, and join again",
                self.host
            ))
        })
    }

    /// Noticing a NAT must not turn a join into a rejection.
    fn may_become_worker(&self, request: &JoinRequest) -> bool {
        let token = split_credential(&request.token).ok().and_then(|it| self.records.token(it.0));
        token.is_some_and(|it| it.role != TokenRole::Control)
            && request.worker_unsupported_reason.is_none()
            && self.records.host(&request.node).is_none_or(|it| it.role == HostRole::Worker)
    }

    /// A caller without a valid token learns nothing here, and a name with a record is left to the rules for hosts.
    fn check_no_kubelet(&self, joining: &JoiningHost, token_id: &str) -> Result<(), Status> {
        let (token, now) = (self.records.token(token_id), self.env.wall());
        let has_token = token.is_some_and(|it| it.admits(&joining.secret_hash, now));
        if !has_token || self.records.host(&joining.host).is_some() {
            return Ok(());
        }
        match kubelet_names::conflict(&self.records, joining.host.as_str(), now) {
            Some(reason) => Err(Status::new(StatusReason::Forbidden, reason)),
            None => Ok(()),
        }
    }

    async fn preview_join(
        &self,
        request: &JoinRequest,
        deadline: Deadline,
    ) -> Result<JoinPreview, Status> {
        let key_hash = match request.csr.is_empty() {
            true => [0; 32], // Like the key that the host will generate, this matches no record.
            false => parse_csrs(request).map_err(Status::bad_request)?.0.key_hash(),
        };
        let (joining_host, id) =
            validate_request(request, KeyHash(key_hash)).map_err(Status::bad_request)?;
        self.check_no_kubelet(&joining_host, id)?;
        let role = self.records.preview_join(&joining_host, id, &self.voters(), deadline).await;
        let hosts = self.records.hosts();
        let control_hosts = hosts.iter().filter(|(host, it)| {
            **host != request.node && it.is_control_of(self.records.cluster())
        });
        Ok(JoinPreview {
            role: role.map_err(to_status)?,
            pod_encryption: encryption_setting::is_on(&self.records),
            behind_nat: request.listen.port() == NO_PORT,
            control_hosts: control_hosts.map(|(_, it)| it.address).collect(),
            is_new_member: hosts.get(&request.node).is_none_or(|it| it.key_hash.0 != key_hash),
            pod_cidr: self.pod_cidr.clone(),
            service_cidr: self.service_cidr.clone(),
        })
    }

    async fn accept_join(
        &self,
        request: JoinRequest,
        deadline: Deadline,
    ) -> Result<JoinReply, Status> {
        let (host_csr, kubelet) = parse_csrs(&request).map_err(Status::bad_request)?;
        let key_hash = KeyHash(host_csr.key_hash());
        let (joining_host, id) =
            validate_request(&request, key_hash).map_err(Status::bad_request)?;
        self.departed_workers.make_room(&joining_host, id, deadline).await;
        self.check_no_kubelet(&joining_host, id)?;
        let joined = self.records.join(&joining_host, id, &self.voters(), deadline).await;
        let record = joined.map_err(to_status)?;
        let departed = self.departed_workers.clone();
        self.env.spawn(Executor::Control, async move { departed.remove_abandoned().await });
        let control = match record.replica {
            Some(replica) => {
                let keys = read_cluster_keys(&self.env, &self.dir);
                let keys = keys.map_err(|it| unavailable(format_args!("{it:#}")))?;
                Some(ControlCredentials { replica, keys })
            }
            None => None,
        };
        let kubelet = kubelet.filter(|_| record.role == HostRole::Worker);
        let kubelet =
            kubelet.map(|it| self.issue_certificate(&request.node, &record, &it)).transpose()?;
        let hosts = self.records.hosts();
        Ok(JoinReply {
            format: request.format,
            cluster: self.records.cluster().to_owned(),
            role: record.role,
            certificate: self.issue_certificate(&request.node, &record, &host_csr)?.pem,
            hosts: known_hosts(&hosts, self.records.cluster()),
            pod_cidr: self.pod_cidr.clone(),
            service_cidr: self.service_cidr.clone(),
            control,
            kubelet: kubelet.map(|it| KubeletCredentials { certificate: it.pem, ca: it.ca }),
            handled_by: Some(self.host.clone()),
        })
    }

    fn issue_certificate(
        &self,
        host: &HostId,
        record: &HostRecord,
        request: &HostCsr,
    ) -> Result<HostCertificate, Status> {
        let services: ServiceRange = self.service_cidr.parse().map_err(|_| {
            Status::internal(&format!("invalid service CIDR {:?}", self.service_cidr))
        })?;
        let hosts = self.records.hosts();
        let (api_names, pki) = (&self.settings.tls_sans, self.pki.current());
        let issuer =
            CertificateIssuer { env: &self.env, pki: &pki, hosts: &hosts, services, api_names };
        let issued = issuer.issue(host, (record.role, record.address.ip()), request);
        issued.map_err(|it| Status::internal(&ErrorChain(&it).to_string()))
    }

    async fn create_token(
        &self,
        role: &str,
        (ttl_seconds, uses): (u64, u32),
        deadline: Deadline,
    ) -> Result<Value, Status> {
        let role: TokenRole = kactor_json::from_value(json!(role)).map_err(|_| {
            Status::bad_request(format!("invalid role {role:?}: expected any, control or worker"))
        })?;
        let token_options = (role, Duration::from_secs(ttl_seconds), uses);
        let ca = KeyHash(
            key_hash(self.pki.current().ca_pem())
                .ok_or_else(|| Status::internal("failed to parse the CA certificate"))?,
        );
        let token =
            self.records.create_token(ca, token_options, deadline).await.map_err(to_status)?;
        let address = self.records.host(&self.host).map(|it| it.address);
        let address = address.ok_or_else(|| {
            Status::service_unavailable(
                "this host is not registered in the cluster yet; try again in a second",
            )
        })?;
        let (expires_at, uses) = token_limits(token_options, self.env.wall())
            .map_err(|it| Status::bad_request(it.to_string()))?;
        let created = CreatedToken {
            id: token.id.clone(),
            token: token.to_string(),
            role,
            uses,
            expires_at: expires_at.rfc3339(),
            address: address.to_string(),
            join_command: join_command(address, &token.to_string()),
        };
        Ok(json!(created))
    }
}

fn parse_host(name: &str) -> Result<HostId, Status> {
    HostId::new(name).map_err(|it| Status::bad_request(format!("{name:?}: {it}")))
}

/// Validates a join request, and returns the host and the ID of its token.
fn validate_request(
    request: &JoinRequest,
    key_hash: KeyHash,
) -> Result<(JoiningHost, &str), String> {
    let name = request.node.as_str();
    if let Some(problem) = kactor_objects::names::dns1123_subdomain(name).first() {
        return Err(format!("invalid host name {name:?}: {problem}"));
    }
    if is_api_name(name) {
        return Err(format!(
            "the name {name} is reserved for the API or a Service; choose another with --node-name"
        ));
    }
    if request.listen.ip().is_unspecified() {
        return Err(format!("other hosts cannot connect to the address {}", request.listen));
    }
    let (id, secret) = split_credential(&request.token).map_err(|it| it.to_string())?;
    let reason = request.worker_unsupported_reason.as_ref();
    let joining_host = JoiningHost {
        host: request.node.clone(),
        key_hash,
        secret_hash: KeyHash::of(secret.as_bytes()),
        address: request.listen,
        version: request.version.clone(),
        feature_level: request.feature_level,
        worker_unsupported: reason.map(|it| it.chars().take(REASON_LEN_MAX).collect()),
    };
    Ok((joining_host, id))
}

/// Returns the CSR for the host and optionally one for its kubelet, which must be for the same key.
fn parse_csrs(request: &JoinRequest) -> Result<(HostCsr, Option<HostCsr>), String> {
    let parse_csr = |it: &str| HostCsr::parse(it).map_err(|it| it.to_string());
    let host_csr = parse_csr(&request.csr)?;
    let kubelet = request.kubelet_csr.as_deref().map(parse_csr).transpose()?;
    if kubelet.as_ref().is_some_and(|it| it.key_hash() != host_csr.key_hash()) {
        return Err("the kubelet's CSR is for a different key than the host's".to_owned());
    }
    Ok((host_csr, kubelet))
}

fn join_command(address: SocketAddr, token: &str) -> String {
    format!("kactor up --join {address} --token {token}")
}

fn summarize_token(id: &str, token: &TokenRecord, now: Timestamp) -> TokenSummary {
    TokenSummary {
        id: id.to_owned(),
        role: token.role.to_string(),
        state: token.state(now).to_owned(),
        created_at: token.created_at.rfc3339(),
        expires_at: token.expires_at.rfc3339(),
        uses: token.uses_max,
        used_by: token.used_by.iter().map(ToString::to_string).collect(),
    }
}

pub(super) fn unavailable(error: impl std::fmt::Display) -> Status {
    Status::service_unavailable(error.to_string()).retry_after(1)
}

pub(super) fn to_status(error: RecordError) -> Status {
    match error {
        RecordError::Rejected(error) => Status::new(StatusReason::Forbidden, error.to_string()),
        RecordError::Invalid { message } => Status::bad_request(message),
        RecordError::Key(error) => Status::bad_request(error.to_string()),
        RecordError::Unreadable(error) => Status::new(StatusReason::Conflict, error.to_string()),
        RecordError::Read(_) | RecordError::Write(_) | RecordError::Contended => unavailable(error),
    }
}

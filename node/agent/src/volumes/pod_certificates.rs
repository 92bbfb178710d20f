//! Obtains and renews the certificates of `podCertificate` projections.
//!
//! Each mount or refresh of a pod's volumes advances its certificates: generate a key, create a PodCertificateRequest,
//! read the signer's answer. So there is no watch and no timer of their own. Keys exist only in memory and in the
//! volume's tmpfs. After a restart, the agent reads a valid certificate back from there and renews it at once, because
//! its renewal time is not known. A certificate stays in the volume until another one replaces it.
//!
//! Upstream: pkg/kubelet/podcertificate.

use std::time::Duration;

use kactor_json::Value;
use kactor_model::json;
use kactor_mounts::certificate_sources::{CertificateFiles, PodCertificateSource};
use kactor_mounts::volume_spec::Volume;
use kactor_pki::pem_certificates;
use kactor_pki::pod_key::{PodKey, PodKeyType};
use kactor_pod::spec::Pod;
use kactor_protocol::ErrorChain;

use crate::volumes::VolumeContext;
use crate::volumes::error::CertificateError;

mod requests;
mod state;
#[cfg(test)]
mod tests;

pub use state::PodCertificates;
use state::{CertificateState, Credential};

/// Bounds the processor time that one pod can spend on keys.
const CERTIFICATES_PER_POD_MAX: usize = 32;
/// The pauses in which a prompt signer can answer a new request. Later answers are read at the next retry or refresh.
const ANSWER_DELAYS_MS: [u64; 5] = [50, 150, 300, 500, 1000];
/// Spreads the renewals of pods that started together.
const REFRESH_JITTER_MS: u64 = 5 * 60 * 1000;
const OVERDUE_AFTER: Duration = Duration::from_secs(600);
/// More than the longest key and chain.
const FILE_BYTES_MAX: usize = 128 * 1024;

/// A `podCertificate` source and its place in the pod.
pub(super) struct CertificateProjection<'a> {
    pub volume: &'a Volume,
    pub index: usize,
    pub source: &'a PodCertificateSource,
}

/// Advances each certificate, and returns its files or why it has none.
pub(super) async fn sync(
    ctx: &VolumeContext,
    pod: &Pod,
    projections: &[CertificateProjection<'_>],
) -> Vec<Result<CertificateFiles, CertificateError>> {
    if projections.len() > CERTIFICATES_PER_POD_MAX {
        let too_many = || CertificateError::TooMany { max: CERTIFICATES_PER_POD_MAX };
        return projections.iter().map(|_| Err(too_many())).collect();
    }
    let shared = ctx.certificates.pods.lock().entry(pod.metadata.uid.clone()).or_default().clone();
    let mut states = shared.lock().await;
    let mut delays = ANSWER_DELAYS_MS.into_iter();
    let mut has_new_request = false;
    loop {
        let (mut results, mut is_waiting) = (Vec::new(), false);
        for projection in projections {
            let key = (projection.volume.name.clone(), projection.index);
            let recovered = match states.contains_key(&key) {
                true => None,
                false => recover(ctx, pod, projection).await,
            };
            let state = states
                .entry(key)
                .or_insert_with(|| CertificateState { current: recovered, ..Default::default() });
            let had_request = state.request.is_some();
            let result = state.advance(ctx, pod, projection.source).await;
            is_waiting |= result.is_ok() && state.request.is_some();
            has_new_request |= !had_request && state.request.is_some();
            state.report_late_renewal(ctx, pod).await;
            results.push(state.files(projection.source, result));
        }
        match delays.next().filter(|_| has_new_request && is_waiting) {
            Some(delay) => ctx.env.sleep(Duration::from_millis(delay)).await,
            None => return results,
        }
    }
}

impl CertificateState {
    async fn advance(
        &mut self,
        ctx: &VolumeContext,
        pod: &Pod,
        source: &PodCertificateSource,
    ) -> Result<(), CertificateError> {
        if let Some(name) = self.request.clone() {
            if let Some(request) = requests::find(ctx, pod, &name).await? {
                self.read_answer(ctx, pod, &request).await;
                return Ok(());
            }
            self.request = None; // Requests are deleted after 15 minutes, answered or not.
        }
        let is_fresh = self.current.as_ref().is_some_and(|it| ctx.env.wall() < it.refresh_at);
        if is_fresh || self.refusal.is_some() {
            return Ok(());
        }
        let key = match self.next_key.take() {
            Some(it) => it,
            None => generate_key(ctx, &source.key_type).await?,
        };
        let stub_request = &self.next_key.insert(key).stub_request;
        self.request = Some(requests::create(ctx, pod, source, stub_request).await?);
        Ok(())
    }

    async fn read_answer(&mut self, ctx: &VolumeContext, pod: &Pod, request: &Value) {
        // The API allows at most one condition.
        let Some(condition) = json::list(request, "status.conditions").first() else { return };
        let (Some(name), Some(key)) = (self.request.take(), self.next_key.take()) else { return };
        let outcome = json::text(condition, "type");
        if outcome == "Issued" {
            let chain =
                pem_certificates::normalize_chain(json::text(request, "status.certificateChain"));
            let jitter = Duration::from_millis(ctx.env.random_u64() % REFRESH_JITTER_MS);
            let refresh_at = json::time(request, "status.beginRefreshAt");
            let issued =
                refresh_at.and_then(|it| Credential::new(key.private_pem, chain, it.plus(jitter)));
            self.current = issued.or(self.current.take());
            return;
        }
        let message = format!(
            "PodCertificateRequest {}/{name} {}, reason={:?}, message={:?}",
            pod.metadata.namespace,
            if outcome == "Denied" { "was denied" } else { "failed" },
            json::text(condition, "reason"),
            json::text(condition, "message"),
        );
        self.refusal = Some(message.clone());
        requests::record_warning(ctx, pod, outcome, &message).await;
    }

    async fn report_late_renewal(&mut self, ctx: &VolumeContext, pod: &Pod) {
        let (Some(it), now) = (&mut self.current, ctx.env.wall()) else { return };
        if now > it.refresh_at.plus(OVERDUE_AFTER) && !it.has_reported_overdue {
            let (reason, message) =
                ("CertificateOverdueForRefresh", "PodCertificate refresh overdue");
            it.has_reported_overdue = requests::record_warning(ctx, pod, reason, message).await;
        }
        if now > it.not_after && !it.has_reported_expiry {
            let (reason, message) = ("CertificateExpired", "PodCertificate expired");
            it.has_reported_expiry = requests::record_warning(ctx, pod, reason, message).await;
        }
    }

    /// `progress` is the result of `advance`.
    fn files(
        &self,
        source: &PodCertificateSource,
        progress: Result<(), CertificateError>,
    ) -> Result<CertificateFiles, CertificateError> {
        if let Some(it) = &self.current {
            if let Err(error) = progress {
                tracing::warn!(
                    error = %ErrorChain(&error),
                    signer = %source.signer_name,
                    "failed to renew a pod certificate; will retry"
                );
            }
            return Ok(source.files(&it.key, &it.chain));
        }
        progress?;
        Err(match &self.refusal {
            Some(message) => CertificateError::Refused { message: message.clone() },
            None => CertificateError::NotIssued { signer: source.signer_name.clone() },
        })
    }
}

async fn generate_key(ctx: &VolumeContext, name: &str) -> Result<PodKey, CertificateError> {
    let key_type = PodKeyType::from_name(name)
        .ok_or_else(|| CertificateError::KeyType { name: name.to_owned() })?;
    let permit = match key_type.is_slow() {
        true => Some(ctx.certificates.rsa_generation.clone().lock_owned().await),
        false => None,
    };
    let key = ctx.env.blocking(async move {
        let _permit = permit; // The work continues even if the caller is cancelled.
        PodKey::generate(key_type)
    });
    Ok(key.await.ok_or(CertificateError::Stopping)??)
}

/// Reads back a certificate that is in the volume from before the agent started, unless it has expired.
async fn recover(
    ctx: &VolumeContext,
    pod: &Pod,
    projection: &CertificateProjection<'_>,
) -> Option<Credential> {
    let dir = ctx.volumes.host_path(&pod.metadata.uid, projection.volume)?;
    let (mut key, mut chain) = (String::new(), String::new());
    for path in projection.source.paths().cloned().collect::<Vec<String>>() {
        let read = ctx.volumes.read_file_in_volume(dir.clone(), path.into(), FILE_BYTES_MAX);
        let text = String::from_utf8(read.await.ok()??).ok()?;
        // Each file has the key, the chain, or both in that order.
        let parts = text.split_at(text.find("-----BEGIN CERTIFICATE-----").unwrap_or(text.len()));
        for (part, target) in [(parts.0, &mut key), (parts.1, &mut chain)] {
            if !part.is_empty() {
                part.clone_into(target);
            }
        }
    }
    let now = ctx.env.wall();
    Credential::new(key, chain, now).filter(|it| now < it.not_after)
}

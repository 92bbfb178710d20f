//! The `host-certificate` actor, on every host. It renews the host's certificate after two thirds of its lifetime and
//! installs the new one.
//!
//! The actor tries the control hosts in turn, starting with the local host. Connections switch to the new certificate
//! one at a time, so other actors are not affected. If renewal fails, the actor logs a warning and retries, more often
//! as expiry approaches. A certificate that is not yet valid is renewed too, since it may have been issued while the
//! clock was ahead. A worker's kubelet serving certificate is renewed at the same time. Nothing is renewed while the
//! clock is known to be wrong.

use std::sync::Arc;
use std::time::Duration;

use kactor_json::{Value, json};
use kactor_protocol::certificates::{
    RenewCertificate, RenewError, RenewedCertificate, WrongClockError, renewal_time,
};
use kactor_protocol::frame::Rejection;
use kactor_protocol::message::PeerRole;
use kactor_protocol::time::Timestamp;
use kactor_protocol::{ActorAddress, ActorName, ErrorChain, HostId, Incarnation};
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;
use kactor_runtime::{ActorStartError, report};

use crate::certificates_actor::{CERTIFICATES, CertificatesActor};
use crate::host_links::HostLinks;
use crate::host_transport::{PemCredentials, TransportStartError, Validity};

/// The actor's registry name.
pub const HOST_CERTIFICATE: &str = "host-certificate";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the wall clock is checked, since it may jump.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Bounds on the delay between attempts.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(600);

/// Saves renewed credentials.
pub type SaveCredentialsFn = dyn Fn(&PemCredentials) -> Result<(), String> + Send + Sync;
/// Installs and saves a kubelet's serving certificate.
pub type SaveServingCertFn = dyn Fn(&RenewedCertificate) -> Result<(), String> + Send + Sync;

/// Why the certificate was not renewed.
#[derive(Debug, thiserror::Error)]
enum RenewalError {
    #[error("no control host is known")]
    NoControlHost,
    #[error("{host}: {source}")]
    Unreachable { host: HostId, source: Rejection },
    #[error("{host}: {source}")]
    NotIssued { host: HostId, source: RenewError },
    #[error(transparent)]
    Install(#[from] TransportStartError),
    /// The message of the caller's save function, which includes the causes.
    #[error("{0}")]
    Save(String),
    #[error("the new certificate is not valid yet; this host's clock is behind the control host's")]
    NotYetValid,
    #[error("the new certificate is already old; this host's clock is ahead of the control host's")]
    AlreadyDue,
    #[error(
        "the new certificate ends before the current one, which is kept; check the control hosts' clocks"
    )]
    EndsEarlier,
}

/// The actor's configuration. It does not implement `Debug`, so that the key is never logged.
#[derive(Clone)]
pub struct RenewalConfig {
    pub transport: Arc<dyn HostLinks>,
    /// The host's private key, in PEM.
    pub key: String,
    /// The CSR for that key (PKCS #10, PEM).
    pub csr: String,
    /// Saves the new certificate for the next start and passes it to other components that present it.
    pub save: Arc<SaveCredentialsFn>,
    /// Set on a worker, whose kubelet has its own serving certificate.
    pub kubelet: Option<KubeletRenewal>,
    /// The current certificate is of a kind that is no longer issued, so it is renewed at startup.
    pub is_outdated: bool,
    /// Fails for a time that cannot be right. A simulation begins before kactor's release, which no real clock does.
    pub check_clock: fn(Timestamp) -> Result<(), WrongClockError>,
}

/// The configuration for renewing a kubelet's serving certificate.
#[derive(Clone)]
pub struct KubeletRenewal {
    /// The serving certificate's CSR for the host's key (PKCS #10, PEM).
    pub csr: String,
    pub save: Arc<SaveServingCertFn>,
    /// Returns whether the current certificate contains an address that the host no longer has.
    pub is_stale: Arc<dyn Fn() -> bool + Send + Sync>,
}

pub struct RenewalActor {
    system: ActorSystem,
    config: RenewalConfig,
    validity: (Timestamp, Timestamp),
    /// Whether the current certificate is saved for the next start.
    is_saved: bool,
    n_renewed: u64,
    /// The number of consecutive failed attempts.
    n_failed: u32,
    last_error: Option<String>,
}

impl RenewalActor {
    pub fn start(
        system: &ActorSystem,
        config: RenewalConfig,
    ) -> Result<ActorRef<Self>, ActorStartError> {
        let actor_system = system.clone();
        system.start(ChildSpec::new(HOST_CERTIFICATE, Executor::Control), move || Self {
            system: actor_system.clone(),
            validity: config.transport.certificate_validity(),
            is_saved: !config.is_outdated,
            config: config.clone(),
            n_renewed: 0,
            n_failed: 0,
            last_error: None,
        })
    }

    fn schedule_check(&self, ctx: &mut Context<Self>) {
        self.check_after(ctx, next_delay(self.system.env().wall(), self.validity, self.n_failed));
    }

    fn check_after(&self, ctx: &mut Context<Self>, delay: Duration) {
        let env = self.system.env().clone();
        ctx.spawn(async move { env.sleep(delay).await }.into_actor(self).map(|(), actor, ctx| {
            actor.check_and_renew(ctx);
        }));
    }

    fn check_and_renew(&mut self, ctx: &mut Context<Self>) {
        if let Err(error) = (self.config.check_clock)(self.system.env().wall()) {
            if self.last_error.replace(error.to_string()).is_none() {
                tracing::warn!("{error}");
            }
            return self.check_after(ctx, RETRY_DELAY_MIN);
        }
        let (_, not_after) = self.validity;
        let is_stale = self.config.kubelet.as_ref().is_some_and(|it| (it.is_stale)());
        if !is_due(self.system.env().wall(), self.validity) && self.is_saved && !is_stale {
            (self.n_failed, self.last_error) = (0, None);
            report::success();
            return self.schedule_check(ctx);
        }
        let (system, csr) = (self.system.clone(), self.config.csr.clone());
        let (candidates, kubelet) = (self.candidates(), self.config.kubelet.clone());
        let renewal = async move {
            let host_certificate = request_renewal(&system, &candidates, csr).await?;
            let serving = match kubelet {
                Some(it) => Some(request_renewal(&system, &candidates, it.csr).await?),
                None => None,
            };
            Ok::<_, RenewalError>((host_certificate, serving))
        };
        ctx.spawn(renewal.into_actor(self).map(move |result, actor, ctx| {
            let installed = result.and_then(|it| actor.install(it));
            if let Err(error) = &installed {
                tracing::warn!(error = %ErrorChain(error), not_after = %not_after.rfc3339(), "failed to renew this host's certificate; will retry");
            }
            actor.last_error = installed.err().map(|it| ErrorChain(&it).to_string());
            report::attempt("failed to renew the certificate", actor.last_error.as_ref());
            actor.n_failed = if actor.last_error.is_some() { actor.n_failed + 1 } else { 0 };
            actor.schedule_check(ctx);
        }));
    }

    /// Returns the control hosts in order of preference: this one, connected ones, then the rest.
    fn candidates(&self) -> Vec<HostId> {
        let connected = self.config.transport.connected();
        let hosts = self.config.transport.directory().snapshot().into_iter();
        let mut control_hosts: Vec<_> = hosts
            .filter(|(_, it)| it.roles.contains(&PeerRole::Control))
            .map(|(host, _)| host)
            .collect();
        if self.system.find::<CertificatesActor>(CERTIFICATES).is_some() {
            control_hosts.push(self.system.host().clone());
        }
        control_hosts.sort(); // The directory may include this host too.
        control_hosts.dedup();
        control_hosts.sort_by_key(|it| match it {
            it if it == self.system.host() => 0,
            it if connected.contains(it) => 1,
            _ => 2,
        });
        control_hosts
    }

    fn install(
        &mut self,
        (renewed, serving): (RenewedCertificate, Option<RenewedCertificate>),
    ) -> Result<(), RenewalError> {
        let key = self.config.key.clone();
        let pems = PemCredentials { cert: renewed.certificate, key, ca: renewed.ca };
        let (now, offered) =
            (self.system.env().wall(), self.config.transport.check_credentials(&pems)?);
        if !may_replace(now, self.validity, offered) {
            // A serving certificate for a lost address is of no use, however long it lasts.
            if let (Some(kubelet), Some(serving)) = (&self.config.kubelet, &serving)
                && (kubelet.is_stale)()
                && !is_due(now, offered)
            {
                (kubelet.save)(serving).map_err(RenewalError::Save)?;
            }
            return Err(RenewalError::EndsEarlier);
        }
        self.config.transport.set_credentials(&pems)?;
        self.validity = self.config.transport.certificate_validity();
        self.n_renewed += 1;
        tracing::info!(until = %self.validity.1.rfc3339(), "this host's certificate was renewed");
        // The certificate is in use even if saving it fails (a full disk). Renewal is repeated until a certificate is
        // saved.
        let mut saved = (self.config.save)(&pems);
        if let (Some(kubelet), Some(serving)) = (&self.config.kubelet, serving) {
            saved = saved.and((kubelet.save)(&serving));
        }
        self.is_saved = saved.is_ok();
        saved.map_err(RenewalError::Save)?;
        check_new(self.system.env().wall(), self.validity)
    }
}

/// A new certificate that is already due counts as a failure, so that the next request waits.
fn check_new(now: Timestamp, validity: Validity) -> Result<(), RenewalError> {
    match is_due(now, validity) {
        true if now < validity.0 => Err(RenewalError::NotYetValid),
        true => Err(RenewalError::AlreadyDue),
        false => Ok(()),
    }
}

/// Returns whether the certificate needs renewal: it is old enough, or it is not valid yet.
fn is_due(now: Timestamp, (not_before, not_after): (Timestamp, Timestamp)) -> bool {
    now < not_before || now >= renewal_time(not_before, not_after)
}

/// A certificate may end earlier only if this host and the issuer agree that the current one is from the future.
fn may_replace(now: Timestamp, current: Validity, offered: Validity) -> bool {
    offered.1 >= current.1 || (now < current.0 && !is_due(now, offered))
}

/// Returns the delay until the next check. After failures it backs off exponentially, but stays short when expiry is
/// near.
fn next_delay(
    now: Timestamp,
    (not_before, not_after): (Timestamp, Timestamp),
    n_failed: u32,
) -> Duration {
    if n_failed > 0 {
        let backoff = RETRY_DELAY_MIN * 2_u32.saturating_pow(n_failed - 1);
        return (not_after.since(now) / 10).min(backoff).clamp(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
    }
    match renewal_time(not_before, not_after).since(now) {
        Duration::ZERO => Duration::ZERO,
        remaining => remaining.clamp(RETRY_DELAY_MIN, CHECK_INTERVAL),
    }
}

async fn request_renewal(
    system: &ActorSystem,
    candidates: &[HostId],
    request: String,
) -> Result<RenewedCertificate, RenewalError> {
    let mut last_error = RenewalError::NoControlHost;
    for host in candidates {
        let name = ActorName::new(CERTIFICATES).expect("built-in actor names are valid");
        let address = ActorAddress { host: host.clone(), name, incarnation: Incarnation(0) };
        let certificates = system.remote::<CertificatesActor>(address);
        let request = RenewCertificate { request: request.clone() };
        match certificates.ask(request, system.deadline(REQUEST_TIMEOUT)).await {
            Ok(Ok(renewed)) => return Ok(renewed),
            Ok(Err(source)) => last_error = RenewalError::NotIssued { host: host.clone(), source },
            Err(source) => last_error = RenewalError::Unreachable { host: host.clone(), source },
        }
    }
    Err(last_error)
}

impl Actor for RenewalActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.check_and_renew(ctx);
    }
}

impl Inspect for RenewalActor {
    const KIND: &'static str = "HostCertificate";

    fn state(&self) -> Value {
        let (not_before, not_after) = self.validity;
        json!({
            "valid_from": not_before.rfc3339(),
            "valid_until": not_after.rfc3339(),
            "renews_at": renewal_time(not_before, not_after).rfc3339(),
            "renewed": self.n_renewed,
            "last_error": self.last_error,
        })
    }
}

#[cfg(test)]
mod tests {
    use kactor_protocol::time::Timestamp;

    use super::{check_new, is_due, may_replace, next_delay};

    #[test]
    fn clock_that_is_behind_or_far_ahead_renews_with_pauses() {
        let validity = (Timestamp(1_000), Timestamp(4_000));
        let accepted =
            [999, 1_000, 2_999, 3_000].map(|it| check_new(Timestamp(it), validity).is_ok());
        assert_eq!(accepted, [false, true, true, false]);
    }

    #[test]
    fn issuer_with_an_old_clock_cannot_shorten_a_certificate() {
        let from = |start: u64| (Timestamp(start), Timestamp(start + 30));
        for (now, offered, expected) in
            [(125, 125, true), (125, 10, false), (101, 99, false), (50, 10, false), (10, 10, true)]
        {
            assert_eq!(
                may_replace(Timestamp(now), from(100), from(offered)),
                expected,
                "{now} {offered}"
            );
        }
    }

    #[test]
    fn delay_backs_off_and_shrinks_near_expiry() {
        let validity = (Timestamp(0), Timestamp(3_000_000_000));
        let delay_seconds =
            |now: u64, n_failed| next_delay(Timestamp(now), validity, n_failed).as_secs();
        assert_eq!(delay_seconds(0, 0), 60, "the delay is capped, because the wall clock may jump");
        assert_eq!(delay_seconds(1_995_000_000, 0), 60);
        assert_eq!(delay_seconds(1_999_995_000, 0), 5);
        assert_eq!(delay_seconds(2_000_000_000, 0), 0);
        assert_eq!([1, 2, 3, 99].map(|it| delay_seconds(2_000_000_000, it)), [1, 2, 4, 600]);
        assert_eq!(delay_seconds(2_999_900_000, 99), 10);
        assert_eq!(delay_seconds(4_000_000_000, 99), 1);
    }

    #[test]
    fn renewal_is_due_when_old_or_not_yet_valid() {
        let validity = (Timestamp(1_000), Timestamp(4_000));
        let due = [0, 999, 1_000, 2_999, 3_000, 9_000].map(|it| is_due(Timestamp(it), validity));
        assert_eq!(due, [true, true, false, false, true, true]);
    }
}

//! Rotates the serving certificates of a long-running host. A certificate is reissued after two thirds of its lifetime,
//! or when the clock was set back to before it became valid, because clients would then reject it.

use std::sync::Arc;
use std::time::Duration;

use kactor_pki::{PkiError, TlsIdentity, validity};
use kactor_protocol::certificates::renewal_time;
use kactor_protocol::time::Timestamp;
use kactor_runtime::env::{Env, Executor, TaskHandle};
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec, Value, json};
use rustls::ServerConfig;

use crate::tls::{self, ClientCertChecker, ServingCertificate, TlsError};

const TASK: TaskSpec =
    TaskSpec::new("serving-certificate", Executor::Control, "renews a serving certificate")
        .with_start_delay(CHECK_INTERVAL_MIN)
        .with_backoff(RETRY_INTERVAL, RETRY_INTERVAL);
/// How often the wall clock is checked, because it may jump.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// How long to wait after a failed attempt.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// Issues a serving certificate. Called for every renewal.
pub type IssueServingCertFn = Arc<dyn Fn() -> Result<TlsIdentity, PkiError> + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub enum ServingCertError {
    #[error("failed to issue the serving certificate")]
    Issue(#[from] PkiError),
    #[error("failed to set up TLS")]
    Tls(#[from] TlsError),
}

/// When a certificate becomes valid, and when it should be renewed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RenewalSchedule {
    not_before: Timestamp,
    renew_at: Timestamp,
}

impl RenewalSchedule {
    /// Reads the schedule from a PEM certificate. One that cannot be parsed is due immediately.
    pub fn from_pem(certificate: &str) -> Self {
        let (not_before, not_after) = validity(certificate).unwrap_or_default();
        Self { not_before, renew_at: renewal_time(not_before, not_after) }
    }

    /// A certificate that is not valid yet is also due: it was issued while the clock was ahead.
    pub fn is_due(&self, now: Timestamp) -> bool {
        now < self.not_before || now >= self.renew_at
    }

    /// The time until the next check.
    fn next_check_in(&self, now: Timestamp) -> Duration {
        self.renew_at.since(now).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL)
    }
}

/// Builds a listener's TLS configuration with a certificate from `issue`, which is renewed until the process exits.
pub fn server(
    env: &Env,
    ca_pem: &str,
    issue: IssueServingCertFn,
) -> Result<(Arc<ServerConfig>, ClientCertChecker), ServingCertError> {
    let first = issue()?;
    let serving = Arc::new(ServingCertificate::new(&first)?);
    let tls = tls::server_with_rotation(&serving, ca_pem)?;
    spawn_renewal(env, serving, &first, issue);
    Ok(tls)
}

/// Renews `serving`, which currently holds `first`, whenever it is due. Runs until the task is aborted.
pub fn spawn_renewal(
    env: &Env,
    serving: Arc<ServingCertificate>,
    first: &TlsIdentity,
    issue: IssueServingCertFn,
) -> TaskHandle {
    let schedule = RenewalSchedule::from_pem(&first.cert_pem);
    let renewal = ServingRenewal { env: env.clone(), serving, issue, schedule };
    env.start_task(TASK, move || renewal.clone()).into()
}

#[derive(Clone)]
struct ServingRenewal {
    env: Env,
    serving: Arc<ServingCertificate>,
    issue: IssueServingCertFn,
    schedule: RenewalSchedule,
}

impl Task for ServingRenewal {
    async fn activate(&mut self) -> TaskResult {
        const FAILED: &str = "failed to renew a serving certificate";
        if self.schedule.is_due(self.env.wall()) {
            let identity = (self.issue)().map_err(TaskError::context(FAILED))?;
            self.serving.set(&identity).map_err(TaskError::context(FAILED))?;
            self.schedule = RenewalSchedule::from_pem(&identity.cert_pem);
            let next = self.schedule.renew_at.rfc3339();
            tracing::info!(next, "renewed a serving certificate");
        }
        Ok(Next::After(self.schedule.next_check_in(self.env.wall())))
    }

    fn state(&self) -> Value {
        json!({ "renewAt": self.schedule.renew_at.rfc3339() })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use kactor_pki::ServingNames;
    use kactor_runtime::env::{BoxFuture, Clock, HostRuntime};
    use tokio::sync::watch;

    use super::*;

    #[test]
    fn certificate_is_due_after_two_thirds_and_before_validity() {
        let schedule = RenewalSchedule { not_before: Timestamp(1_000), renew_at: Timestamp(3_000) };
        let due = [999, 1_000, 2_999, 3_000].map(|it| schedule.is_due(Timestamp(it)));
        assert_eq!(due, [true, false, false, true]);
        assert!(RenewalSchedule::from_pem("no certificate").is_due(Timestamp(0)));
    }

    /// The host's clock with an adjustable offset, and sleeps that end almost immediately.
    struct SkewedClock {
        clock: Arc<dyn Clock>,
        ahead_ms: AtomicU64,
    }

    impl Clock for SkewedClock {
        fn wall(&self) -> Timestamp {
            Timestamp(self.clock.wall().0 + self.ahead_ms.load(Ordering::SeqCst))
        }

        fn monotonic(&self) -> Duration {
            self.clock.monotonic()
        }

        fn sleep_until(&self, _: Duration) -> BoxFuture<()> {
            self.clock.sleep_until(self.clock.monotonic() + Duration::from_millis(1))
        }
    }

    #[test]
    fn reissues_certificate_after_clock_is_set_back() {
        let runtime = HostRuntime::with_http_executors(1);
        let year_ms = 366 * 24 * 60 * 60 * 1000;
        let clock = runtime.env().clock.clone();
        let skewed = Arc::new(SkewedClock { clock, ahead_ms: AtomicU64::new(year_ms) });
        let env = Env { clock: skewed.clone(), ..runtime.env().clone() };
        let dir = tempfile::tempdir().unwrap();
        let pki = runtime.block_on(crate::open_pki(&env, dir.path())).unwrap().unwrap();
        // Clients check the CA's validity too.
        let (not_before, _) = validity(pki.ca_pem()).unwrap();
        assert!(not_before < runtime.env().wall(), "{not_before}");
        let names = ServingNames {
            host: "test".to_owned(),
            cluster_domain: "cluster.local".to_owned(),
            addresses: Vec::new(),
        };
        let (sender, mut schedules) = watch::channel(None);
        let task_env = env.clone();
        let issue: IssueServingCertFn = Arc::new(move || {
            let identity = pki.issue_serving(task_env.wall(), &names)?;
            sender.send_replace(Some(RenewalSchedule::from_pem(&identity.cert_pem)));
            Ok(identity)
        });
        let first = issue().unwrap();
        let now = runtime.env().wall();
        assert!(
            RenewalSchedule::from_pem(&first.cert_pem).is_due(now)
                && !RenewalSchedule::from_pem(&first.cert_pem).is_due(env.wall())
        );
        let serving = Arc::new(ServingCertificate::new(&first).unwrap());
        let renewal = spawn_renewal(&env, serving, &first, issue);
        skewed.ahead_ms.store(0, Ordering::SeqCst);
        let replaced =
            async { schedules.wait_for(|it| it.is_some_and(|it| !it.is_due(now))).await.map(drop) };
        runtime.block_on(replaced).unwrap().unwrap();
        renewal.abort();
    }
}

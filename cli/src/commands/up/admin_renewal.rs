//! Keeps the admin kubeconfigs valid for as long as kactor runs.

use std::convert::Infallible;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_apiserver::rotation::RenewalSchedule;
use kactor_data_dir::DataDir;
use kactor_host::control::AdminKubeconfigIssuer;
use kactor_json::Value;
use kactor_protocol::ErrorChain;
use kactor_runtime::env::Env;

use crate::kubeconfig_file;

/// How often the wall clock is checked, because it may jump.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long to wait after a file could not be updated.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// Renews the admin certificate in the data directory and in the user's kubeconfigs. It is renewed when it nears
/// expiry, when it is not yet valid because the clock was set back, and when the cluster has a new CA. The file
/// in the data directory is also written again if its credentials are damaged.
pub(super) async fn keep_renewed(
    env: &Env,
    dir: &DataDir,
    issuer: &AdminKubeconfigIssuer,
    initial_kubeconfig: &Value,
) -> Infallible {
    let mut schedule = certificate_validity(initial_kubeconfig);
    let mut ca = trusted_ca(initial_kubeconfig);
    let mut current = initial_kubeconfig.clone();
    loop {
        let has_new_ca = tokio::select! {
            biased;
            () = issuer.wait_until_replaced(&ca) => true,
            () = env.sleep(CHECK_INTERVAL) => false,
        };
        if !has_new_ca && !schedule.is_due(env.wall()) {
            restore_if_damaged(dir, &current);
            continue;
        }
        let earlier_cas = issuer.earlier_cas();
        let renewed = issuer.issue().and_then(|admin_kubeconfig| {
            if has_new_ca {
                // `kactor rotate ca` waits for the file in the data directory, so write it last. Errors are retried.
                kubeconfig_file::renew(dir, &admin_kubeconfig, &earlier_cas, env.wall());
            }
            kubeconfig_file::write(&dir.kubeconfig(), &admin_kubeconfig)?;
            Ok(admin_kubeconfig)
        });
        match renewed {
            Ok(admin_kubeconfig) => {
                tracing::info!("renewed the admin certificate");
                schedule = certificate_validity(&admin_kubeconfig);
                ca = trusted_ca(&admin_kubeconfig);
                current = admin_kubeconfig.clone();
                tokio::select! {
                    biased;
                    () = update_kubeconfigs(env, dir, &admin_kubeconfig, &earlier_cas) => {}
                    () = issuer.wait_until_replaced(&ca) => {}
                }
            }
            Err(error) => {
                tracing::warn!(error = %ErrorChain(&*error), "failed to renew the admin certificate; will retry");
                env.sleep(if has_new_ca { CHECK_INTERVAL } else { RETRY_INTERVAL }).await;
            }
        }
    }
}

/// Local commands such as `kactor status` need this file. Other changes, such as a default namespace, are the user's.
fn restore_if_damaged(dir: &DataDir, expected: &Value) {
    let path = dir.kubeconfig();
    let text = std::fs::read_to_string(&path).unwrap_or_default();
    let found: Value = serde_saphyr::from_str(&text).unwrap_or_default();
    let is_intact = trusted_ca(&found) == trusted_ca(expected)
        && found["users"][0]["user"] == expected["users"][0]["user"];
    if is_intact || !dir.is_owned_by_kactor() {
        return;
    }
    match kubeconfig_file::write(&path, expected) {
        Ok(()) => tracing::warn!("{} is missing or damaged; wrote it again", path.display()),
        Err(error) => {
            tracing::warn!(error = %ErrorChain(&*error), "failed to repair the admin kubeconfig; will retry")
        }
    }
}

/// Retries until every kubeconfig has this certificate or a later one.
async fn update_kubeconfigs(
    env: &Env,
    dir: &DataDir,
    admin_kubeconfig: &Value,
    earlier_cas: &[String],
) {
    let schedule = certificate_validity(admin_kubeconfig);
    loop {
        let errors = kubeconfig_file::renew(dir, admin_kubeconfig, earlier_cas, env.wall());
        if errors.is_empty() || schedule.is_due(env.wall()) {
            return;
        }
        for error in errors {
            tracing::warn!(
                error,
                "failed to update a kubeconfig with the renewed admin certificate; will retry"
            );
        }
        env.sleep(RETRY_INTERVAL).await;
    }
}

fn certificate_validity(kubeconfig: &Value) -> RenewalSchedule {
    RenewalSchedule::from_pem(&pem(&kubeconfig["users"][0]["user"]["client-certificate-data"]))
}

fn trusted_ca(kubeconfig: &Value) -> String {
    pem(&kubeconfig["clusters"][0]["cluster"]["certificate-authority-data"])
}

fn pem(data: &Value) -> String {
    let pem = data.as_str().and_then(|it| String::from_utf8(STANDARD.decode(it).ok()?).ok());
    pem.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use kactor_pki::CERTIFICATE_LIFETIME;
    use kactor_protocol::Timestamp;
    use kactor_runtime::env::{BoxFuture, Clock, HostRuntime};

    use super::*;

    const DAY_MS: u64 = 24 * 60 * 60 * 1000;

    /// The host's clock shifted by a number of days, with sleeps that end almost immediately.
    struct ShiftedClock {
        clock: Arc<dyn Clock>,
        days: AtomicU64,
    }

    impl Clock for ShiftedClock {
        fn wall(&self) -> Timestamp {
            Timestamp(self.clock.wall().0 + self.days.load(Ordering::SeqCst) * DAY_MS)
        }

        fn monotonic(&self) -> Duration {
            self.clock.monotonic()
        }

        fn sleep_until(&self, _: Duration) -> BoxFuture<()> {
            self.clock.sleep_until(self.clock.monotonic() + Duration::from_millis(1))
        }
    }

    #[test]
    fn renews_before_expiry_and_after_clock_is_set_back() {
        let (temp, runtime) = (tempfile::tempdir().unwrap(), HostRuntime::start());
        let clock = runtime.env().clock.clone();
        let shifted = Arc::new(ShiftedClock { clock, days: AtomicU64::new(200) });
        let env = Env { clock: shifted.clone(), ..runtime.env().clone() };
        let dir = DataDir::find(Some(&temp.path().join("data"))).unwrap();
        std::fs::create_dir(dir.root()).unwrap();
        let pki = runtime.block_on(kactor_apiserver::open_pki(&env, &dir.pki())).unwrap().unwrap();
        let listen = ([127, 0, 0, 1], 6443).into();
        let pki = kactor_data_dir::shared_pki::SharedPki::open(&dir, pki).unwrap();
        let issuer = AdminKubeconfigIssuer::new(&env, &pki, listen, CERTIFICATE_LIFETIME);
        let first = issuer.issue().unwrap();
        let file = temp.path().join("config");
        kubeconfig_file::write(&dir.kubeconfig(), &first).unwrap();
        kubeconfig_file::add_context(&dir, std::slice::from_ref(&file), &first).unwrap();
        let validity_in = |file: &std::path::Path| {
            certificate_validity(
                &serde_saphyr::from_str(&std::fs::read_to_string(file).unwrap()).unwrap(),
            )
        };
        // Not due after half a year; due after two thirds of the year; due again when the clock is set back.
        let check_renewals = async {
            for (days, is_due) in [(380, false), (450, true), (0, true)] {
                shifted.days.store(days, Ordering::SeqCst);
                let before = validity_in(&file);
                assert_eq!(before.is_due(env.wall()), is_due, "{days}");
                while validity_in(&file).is_due(env.wall())
                    || validity_in(&dir.kubeconfig()).is_due(env.wall())
                {
                    env.sleep(CHECK_INTERVAL).await;
                }
                assert_eq!(validity_in(&file) != before, is_due, "{days}");
            }
        };
        let result = runtime.block_on(async {
            tokio::select! {
                never = keep_renewed(&env, &dir, &issuer, &first) => match never {},
                () = check_renewals => {}
            }
        });
        result.unwrap();
        runtime.stop();
    }
}

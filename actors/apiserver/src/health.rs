//! `/healthz`, `/livez` and `/readyz`, with individual checks in upstream's text format.
//!
//! `cli/host` provides the checks; this module adds `ping` and, for readiness, `shutdown`. As upstream, the summary
//! does not reveal why a check failed ("reason withheld"); the reason is logged.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kactor_api::Status;
use kactor_metrics::{MetricType, MetricsPage};

use crate::query::Query;
use crate::reply::{self, Reply};
use crate::route::HealthEndpoint;

/// A named health check. It must not block.
#[derive(Clone)]
pub struct HealthCheck {
    pub name: String,
    /// Which endpoints run this check.
    pub scope: CheckScope,
    pub probe: Arc<dyn Fn() -> Result<(), HealthError> + Send + Sync>,
}

/// The reason why a health check failed.
#[derive(Debug, thiserror::Error)]
pub enum HealthError {
    #[error("the default objects are still being written")]
    Bootstrapping,
    #[error("no leader is known")]
    NoLeader,
    #[error("no quorum is available to confirm reads")]
    NoQuorum,
    #[error("writes are rejected because of a split brain")]
    SplitBrain,
    #[error("the process is shutting down")]
    ShuttingDown,
}

/// A readiness-only check fails while the host starts, drains or lacks a quorum. None of these is a reason to restart
/// it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckScope {
    Always,
    ReadinessOnly,
}

pub struct Health {
    checks: Vec<HealthCheck>,
    draining: Arc<AtomicBool>,
}

impl Health {
    pub fn new(checks: Vec<HealthCheck>) -> Self {
        let draining = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&draining);
        let mut all_checks = vec![HealthCheck {
            name: "ping".to_owned(),
            scope: CheckScope::Always,
            probe: Arc::new(|| Ok(())),
        }];
        all_checks.extend(checks);
        all_checks.push(HealthCheck {
            name: "shutdown".to_owned(),
            scope: CheckScope::ReadinessOnly,
            probe: Arc::new(move || match flag.load(Ordering::Relaxed) {
                true => Err(HealthError::ShuttingDown),
                false => Ok(()),
            }),
        });
        Self { checks: all_checks, draining }
    }

    /// Fails readiness from now on, so that load balancers move away while in-flight requests finish.
    pub fn drain(&self) {
        self.draining.store(true, Ordering::Relaxed);
    }

    /// Runs all checks and renders the results for `/metrics/slis`.
    pub fn metrics(&self) -> String {
        let mut page = MetricsPage::default();
        let help = "1 if the health check passes, otherwise 0.";
        let mut family = page.family("kubernetes_healthcheck", MetricType::Gauge, help);
        for check in &self.checks {
            let value = f64::from((check.probe)().is_ok());
            let livez = (check.scope == CheckScope::Always).then_some("livez");
            for endpoint in ["healthz", "readyz"].into_iter().chain(livez) {
                family.sample(&[("name", &check.name), ("type", endpoint)], value, None);
            }
        }
        page.into_text()
    }

    pub fn respond(&self, endpoint: HealthEndpoint, check: Option<&str>, query: &Query) -> Reply {
        let selected: Vec<&HealthCheck> = self
            .checks
            .iter()
            .filter(|it| it.scope == CheckScope::Always || endpoint != HealthEndpoint::Livez)
            .collect();
        match check {
            Some(name) => match selected.iter().find(|it| it.name == name) {
                Some(it) => run_one(it),
                None => reply::status(&Status::path_not_found()),
            },
            None => run_all(endpoint, &selected, query),
        }
    }
}

fn run_one(check: &HealthCheck) -> Reply {
    match (check.probe)() {
        Ok(()) => reply::text(200, "ok"),
        Err(reason) => {
            tracing::warn!(check = check.name, %reason, "health check failed");
            reply::text(500, format!("internal server error: {reason}"))
        }
    }
}

fn run_all(endpoint: HealthEndpoint, checks: &[&HealthCheck], query: &Query) -> Reply {
    let name = endpoint.name();
    let excluded: Vec<&str> = query.all("exclude").collect();
    let mut lines = String::new();
    let mut failed = false;
    for check in checks {
        if excluded.contains(&check.name.as_str()) {
            lines.push_str(&format!("[+]{} excluded: ok\n", check.name));
            continue;
        }
        match (check.probe)() {
            Ok(()) => lines.push_str(&format!("[+]{} ok\n", check.name)),
            Err(reason) => {
                failed = true;
                tracing::debug!(check = check.name, %reason, "health check failed");
                lines.push_str(&format!("[-]{} failed: reason withheld\n", check.name));
            }
        }
    }
    match failed {
        true => reply::text(500, format!("{lines}{name} check failed\n")),
        false if query.get("verbose").is_some() => {
            reply::text(200, format!("{lines}{name} check passed\n"))
        }
        false => reply::text(200, "ok"),
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use http_body_util::BodyExt;

    use super::*;

    fn health() -> Health {
        Health::new(vec![
            HealthCheck {
                name: "store".to_owned(),
                scope: CheckScope::ReadinessOnly,
                probe: Arc::new(|| Err(HealthError::NoLeader)),
            },
            HealthCheck {
                name: "log".to_owned(),
                scope: CheckScope::Always,
                probe: Arc::new(|| Ok(())),
            },
        ])
    }

    fn call(
        health: &Health,
        endpoint: HealthEndpoint,
        check: Option<&str>,
        query: &str,
    ) -> (u16, String) {
        let reply = health.respond(endpoint, check, &Query::parse(query));
        let code = reply.status().as_u16();
        let body = block_on(reply.into_body().collect()).unwrap().to_bytes();
        (code, String::from_utf8(body.to_vec()).unwrap())
    }

    #[test]
    fn responses_match_upstream_format() {
        let health = health();
        assert_eq!(call(&health, HealthEndpoint::Livez, None, ""), (200, "ok".to_owned()));
        assert_eq!(
            call(&health, HealthEndpoint::Livez, None, "verbose"),
            (200, "[+]ping ok\n[+]log ok\nlivez check passed\n".to_owned())
        );
        assert_eq!(
            call(&health, HealthEndpoint::Readyz, None, ""),
            (
                500,
                "[+]ping ok\n[-]store failed: reason withheld\n[+]log ok\n[+]shutdown ok\nreadyz check failed\n".to_owned()
            )
        );
        assert_eq!(call(&health, HealthEndpoint::Readyz, None, "exclude=store").0, 200);
        assert_eq!(call(&health, HealthEndpoint::Readyz, Some("ping"), ""), (200, "ok".to_owned()));
        assert_eq!(call(&health, HealthEndpoint::Readyz, Some("store"), "").0, 500);
        assert_eq!(call(&health, HealthEndpoint::Readyz, Some("nonsense"), "").0, 404);
    }

    #[test]
    fn draining_host_is_live_but_not_ready() {
        let health = Health::new(Vec::new());
        assert_eq!(call(&health, HealthEndpoint::Readyz, None, "").0, 200);
        health.drain();
        assert_eq!(call(&health, HealthEndpoint::Readyz, None, "").0, 500);
        assert_eq!(call(&health, HealthEndpoint::Livez, None, "").0, 200);
    }
}

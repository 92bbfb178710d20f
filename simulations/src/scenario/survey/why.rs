//! Runs the checks of `kactor why` against a simulated cluster's API.

use std::sync::Arc;

use http::Method;
use kactor_apiserver::ApiServer;
use kactor_json::Value;
use kactor_objects::json;
use kactor_protocol::Timestamp;
use kactor_runtime::env::Env;
use kactor_why::{ApiReadError, ApiReader, Confidence, HealthVerdict, ProblemList};

use super::findings::join;
use crate::cluster::{SimApiClient, SimCluster};
use crate::scenario::finding::{Finding, FindingStatus, Gate};

struct SimReader {
    client: SimApiClient,
    env: Env,
    server: Option<Arc<ApiServer>>,
}

#[async_trait::async_trait]
impl ApiReader for SimReader {
    async fn get(&self, path: &str) -> Result<Option<Value>, ApiReadError> {
        let error = |cause: &str| ApiReadError { message: format!("GET {path}: {cause}") };
        let target = (&self.env, self.server.clone());
        match self.client.request(target, Method::GET, path, ("application/json", None)).await {
            Ok(response) if response.is_success() => Ok(Some(response.body)),
            Ok(response) if response.code == 404 => Ok(None),
            Ok(response) => Err(error(json::text(&response.body, "message"))),
            Err(cause) => Err(error(&cause.to_string())),
        }
    }

    fn is_simulated(&self) -> bool {
        true
    }

    fn now(&self) -> Option<Timestamp> {
        Some(self.env.wall())
    }
}

pub(super) async fn find_problems(cluster: &SimCluster) -> ProblemList {
    let client_env = cluster.world.host("why").env().clone();
    let host = cluster.most_up_to_date();
    let reader = SimReader {
        env: host.as_ref().map_or(&client_env, |it| it.host().env()).clone(),
        server: host.and_then(|it| it.api_server()),
        client: SimApiClient::new(client_env),
    };
    kactor_why::find_problems(&reader, None).await
}

/// They never fail a run: the rest of the real cluster, which may have what they miss, is not simulated.
pub(super) fn findings(problems: &ProblemList, gate: &Gate) -> Vec<Finding> {
    let findings = problems.groups.iter().map(|group| {
        let cause = format!("{}: {}", join(&group.objects), group.cause);
        let is_problem = group.verdict == HealthVerdict::Problem;
        Finding {
            confidence: if is_problem { Confidence::Likely } else { Confidence::Note },
            objects: group.objects.clone(),
            fix: group.fix.clone(),
            ..gate.finding(kactor_why::code::UNEXPLAINED, FindingStatus::Reported, cause)
        }
    });
    findings.collect()
}

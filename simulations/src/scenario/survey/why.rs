//! Runs the checks of `kactor why` against a simulated cluster's API.

use std::sync::Arc;

use http::Method;
use kactor_apiserver::ApiServer;
use kactor_json::Value;
use kactor_objects::json;
use kactor_protocol::Timestamp;
use kactor_runtime::env::Env;
use kactor_why::code::NO_CONTROLLER;
use kactor_why::{ApiReadError, ApiReader, Confidence, ProblemList};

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
            Ok(response) if response.is_success() => {
                Ok(Some(without_missing_metrics(response.body)))
            }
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
        let status = if group.accepted { FindingStatus::Accepted } else { FindingStatus::Reported };
        Finding {
            // An ingress controller is seldom among an application's manifests.
            confidence: if group.code == NO_CONTROLLER {
                Confidence::Note
            } else {
                group.confidence
            },
            objects: group.objects.clone(),
            fix: group.fix.clone(),
            ..gate.finding(group.code, status, cause)
        }
    });
    findings.collect()
}

/// No program runs, so no autoscaler gets metrics. That says nothing about the manifests.
fn without_missing_metrics(mut list: Value) -> Value {
    if list["kind"] == "HorizontalPodAutoscalerList" {
        for autoscaler in json::each_mut(&mut list, "items") {
            let mut conditions = json::list(autoscaler, "status.conditions").to_vec();
            conditions.retain(|it| !json::text(it, "reason").ends_with("Metric"));
            json::set(autoscaler, "status.conditions", conditions);
        }
    }
    list
}

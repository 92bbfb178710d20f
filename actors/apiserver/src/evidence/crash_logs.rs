//! `/kactor/v1/evidence/crash-logs`: collects the logs that the nodes have kept of crashed, deleted pods.
//!
//! No object says where a deleted pod ran, so all hosts are asked.

use std::cmp::Reverse;

use futures::future::join_all;
use kactor_api::{Caller, Operation, Options, Request, Resource, Status, User};
use kactor_json::{Value, json};
use kactor_model::hosts::is_kactor_host;
use kactor_model::labels::LabelSelector;
use kactor_model::path_pairs::HOST_NETWORK_CONDITION;
use kactor_model::{json, meta};

use crate::api_server::ApiServer;
use crate::http_request::HttpRequest;
use crate::stream_target::LOOKUP_USER_AGENT;

const NODES_MAX: usize = 64;
const LOGS_MAX: usize = 8;

impl ApiServer {
    /// `logs` is `pods/log` in the namespace. The permissions are those of `kubectl logs POD` or `kubectl logs -l`.
    pub(super) async fn read_crash_logs(
        &self,
        request: &HttpRequest,
        logs: Resource,
    ) -> Result<Value, Status> {
        let namespace = logs.namespace.clone().unwrap_or_default();
        let [name, selector] = ["name", "labelSelector"].map(|it| request.query.get_non_empty(it));
        if name.is_none() || selector.is_some() {
            let pods = Resource::new("", "v1", "pods").in_namespace(&namespace);
            self.authorize(request, "list", &pods).await?;
        }
        let logs = Resource { name: name.as_deref().map(str::to_owned), ..logs };
        self.authorize(request, "get", &logs).await?;
        let selector = selector.as_deref().unwrap_or_default();
        LabelSelector::parse(selector)
            .map_err(|it| Status::bad_request(format!("invalid labelSelector: {it}")))?;

        // An earlier namespace with this name may have been someone else's.
        let resource = Resource::new("", "v1", "namespaces").named(&namespace);
        let created_at = meta::creation_timestamp(
            &self.read_as_server(request, resource, Operation::Get).await?,
        );
        let nodes =
            self.read_as_server(request, Resource::new("", "v1", "nodes"), Operation::List).await?;
        let hosts =
            Vec::from_iter(json::list(&nodes, "items").iter().filter(|it| has_real_pods(it)));
        let parameters = [("namespace", namespace.as_str()), ("labelSelector", selector)];
        let parameters = parameters.into_iter().chain(name.as_deref().map(|it| ("name", it)));
        let query =
            form_urlencoded::Serializer::new(String::new()).extend_pairs(parameters).finish();
        let reachable = hosts.iter().filter(|it| !is_unreachable(it));
        let calls = Vec::from_iter(reachable.take(NODES_MAX).map(|node| {
            self.ask_node(request, meta::name(node), format!("/crash-logs?{query}"), "these logs")
        }));
        let answers = Vec::from_iter(join_all(calls).await.into_iter().flatten());

        let mut found = Vec::from_iter(answers.iter().flat_map(|it| json::list(it, "")).cloned());
        found.retain(|it| json::time(it, "time") >= created_at);
        found.sort_by_key(|it| Reverse(json::time(it, "time")));
        found.truncate(LOGS_MAX);
        let mut body = json!({ "crashLogs": Value::Array(found) });
        if answers.len() < hosts.len() {
            body["incomplete"] =
                format!("only {} of {} nodes answered", answers.len(), hosts.len()).into();
        }
        Ok(body)
    }

    pub(super) async fn read_as_server(
        &self,
        request: &HttpRequest,
        resource: Resource,
        operation: Operation,
    ) -> Result<Value, Status> {
        let lookup = Request {
            caller: Caller::internal(User::api_server(), LOOKUP_USER_AGENT, request.caller.trace),
            resource,
            operation,
            options: Options::default(),
            body: None,
            deadline: request.deadline,
        };
        Ok(self.api.handle(lookup).await?.object.to_json())
    }
}

/// A call to such a node could delay every `kactor why` of a workload by its whole timeout.
fn is_unreachable(node: &Value) -> bool {
    let mut conditions = json::list(node, "status.conditions").iter();
    conditions.any(|it| it["type"] == "Ready" && it["status"] == "Unknown")
}

fn has_real_pods(node: &Value) -> bool {
    let mut conditions = json::list(node, "status.conditions").iter();
    is_kactor_host(node) && conditions.any(|it| it["type"] == HOST_NETWORK_CONDITION)
}

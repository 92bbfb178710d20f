//! Calls scheduler extenders through the API's egress client: filter, prioritize, preempt and bind.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::{Either, select};
use kactor_api::egress::{EgressAddress, EgressTarget};
use kactor_api::{Operation, Options, Request, Resource, Status};
use kactor_cache::json::text;
use kactor_protocol::store::Key;
use kactor_protocol::work::RequestStage;
use kactor_protocol::{Deadline, Uid};
use serde_json::{Value, json};

use crate::api_client::SchedulerClient;
use crate::extender_api::{Extender, ExtenderResult, check_response_error};
use crate::plugin::dry_run::PreemptionCandidate;
use crate::scheduler::{BindRequest, ExtenderQuery, PreemptionQuery};

impl SchedulerClient {
    /// Calls each extender's filter and prioritize verbs in order. Fails if the filter call of a non-ignorable extender
    /// fails.
    pub(crate) async fn call_extenders(
        &self,
        query: &ExtenderQuery,
    ) -> Result<ExtenderResult, String> {
        let pod = self.get_or_list(pod_resource(&query.pod)).await.map_err(|it| it.message)?;
        let needs_node_objects = query.extenders.iter().any(|it| it.needs_node_objects());
        let nodes = if needs_node_objects {
            self.fetch_nodes(&query.nodes).await?
        } else {
            BTreeMap::new()
        };
        let mut result = ExtenderResult::new(query.nodes.clone());
        for it in query.extenders.iter().filter(|it| !it.filter.is_empty()) {
            if result.nodes.is_empty() {
                return Ok(result);
            }
            let args = it.build_args(&pod, &result.nodes, &nodes);
            let response = self.call(it, &it.filter, &args).await;
            if let Err(error) =
                response.and_then(|response| result.apply_filter_response(it, &response))
            {
                let error = format!("extender {}: {error}", it.url);
                if !it.is_ignorable {
                    return Err(error);
                }
                tracing::warn!(error, "skipping ignorable extender after failed filter call");
            }
        }
        for it in query.extenders.iter().filter(|it| !it.prioritize.is_empty()) {
            let args = it.build_args(&pod, &result.nodes, &nodes);
            let response = self.call(it, &it.prioritize, &args).await;
            // A node can still be chosen without this extender's scores.
            if let Err(error) =
                response.and_then(|response| result.apply_prioritize_response(it, &response))
            {
                tracing::warn!(
                    error,
                    extender = it.url,
                    "extender prioritize call failed; ignoring its scores"
                );
            }
        }
        Ok(result)
    }

    /// Passes the preemption candidates through each extender in order. Fails if a non-ignorable extender fails.
    pub(crate) async fn call_preempt_extenders(
        &self,
        query: &PreemptionQuery,
    ) -> Result<Vec<PreemptionCandidate>, String> {
        let pod = self.get_or_list(pod_resource(&query.pod)).await.map_err(|it| it.message)?;
        let (mut candidates, mut victim_pods) = (query.candidates.clone(), BTreeMap::new());
        for it in &query.extenders {
            if candidates.is_empty() {
                break;
            }
            if !it.is_node_cache_capable() {
                self.read_victims(&candidates, &mut victim_pods).await?;
            }
            let response = self
                .call(it, &it.preempt, &it.build_preemption_args(&pod, &candidates, &victim_pods))
                .await;
            let response = response
                .and_then(|response| it.parse_preemption_response(&response, &query.pods_by_node));
            match response.map_err(|error| format!("extender {}: {error}", it.url)) {
                Ok(remaining) => candidates = remaining,
                Err(error) if it.is_ignorable => {
                    tracing::warn!(error, "skipping ignorable extender after failed preempt call")
                }
                Err(error) => return Err(error),
            }
        }
        Ok(candidates)
    }

    /// Fetches the victims that are missing from `victim_pods` and still exist.
    async fn read_victims(
        &self,
        candidates: &[PreemptionCandidate],
        victim_pods: &mut BTreeMap<Uid, Value>,
    ) -> Result<(), String> {
        for candidate in candidates {
            for (key, uid) in &candidate.victims {
                if victim_pods.contains_key(uid) {
                    continue;
                }
                match self.get_or_list(pod_resource(key)).await {
                    Ok(it) => drop(victim_pods.insert(Uid::from(text(&it, "/metadata/uid")), it)),
                    Err(status) if status.code == 404 => {}
                    Err(status) => return Err(status.message),
                }
            }
        }
        Ok(())
    }

    /// Calls the extender to bind the pod, then verifies that the pod is bound, because the bindings of other pods to
    /// that node wait for this one.
    pub(crate) async fn bind_via_extender(
        &self,
        extender: &Extender,
        request: &BindRequest,
    ) -> Result<(), String> {
        let args = json!({
            "PodName": request.pod.name(),
            "PodNamespace": request.pod.namespace(),
            "PodUID": request.uid.as_str(),
            "Node": &*request.node,
        });
        let response = self.call(extender, &extender.bind, &args).await;
        response
            .and_then(|it| check_response_error(&it))
            .map_err(|error| format!("extender {}: {error}", extender.url))?;
        let pod = self.get_or_list(pod_resource(&request.pod)).await.map_err(|it| it.message)?;
        if *text(&pod, "/spec/nodeName") == *request.node {
            return Ok(());
        }
        Err(format!("extender {} reported success, but the pod is not bound", extender.url))
    }

    async fn call(&self, extender: &Extender, verb: &str, args: &Value) -> Result<Value, String> {
        let env = self.api.env();
        let url = format!("{}/{verb}", extender.url);
        let _stage = env.work.track_call(RequestStage::SchedulerExtender, &url);
        let endpoint = if url.starts_with("http:") {
            EgressAddress::PlainHttp(url)
        } else {
            EgressAddress::Url(url)
        };
        let target = EgressTarget { address: endpoint, ca_bundle: extender.ca_bundle.clone() };
        let deadline = Deadline::after(env.monotonic(), extender.timeout);
        let timeout = env.clock.sleep_until(deadline.at());
        let body = args.to_string().into();
        let call = self.api.config().egress.call(target, body, deadline);
        let reply = match select(call, timeout).await {
            Either::Left((reply, _)) => reply.map_err(|it| it.to_string())?,
            Either::Right(_) => return Err("context deadline exceeded".to_owned()),
        };
        serde_json::from_slice(&reply).map_err(|it| format!("response is not valid JSON: {it}"))
    }

    async fn fetch_nodes(&self, names: &[Arc<str>]) -> Result<BTreeMap<String, Value>, String> {
        let nodes_resource = Resource::new("", "v1", "nodes");
        let mut list = self.get_or_list(nodes_resource).await.map_err(|it| it.message)?;
        let Value::Array(items) = list["items"].take() else { return Ok(BTreeMap::new()) };
        let names: BTreeSet<&str> = names.iter().map(|it| &**it).collect();
        let nodes_by_name =
            items.into_iter().map(|it| (text(&it, "/metadata/name").to_owned(), it));
        Ok(nodes_by_name.filter(|it| names.contains(it.0.as_str())).collect())
    }

    /// Gets an object, or lists the resource if it has no name.
    async fn get_or_list(&self, resource: Resource) -> Result<Value, Status> {
        let operation = if resource.name.is_some() { Operation::Get } else { Operation::List };
        let request = self.build_request(resource, operation, Options::default(), Value::Null);
        let response = self.api.handle(Request { body: None, ..request }).await?;
        Ok(response.object.to_json().to_serde())
    }
}

fn pod_resource(key: &Key) -> Resource {
    Resource::new("", "v1", "pods").in_namespace(key.namespace()).named(key.name())
}

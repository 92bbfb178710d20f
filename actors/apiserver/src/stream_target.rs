//! Resolves the node, pod and container that a log, exec, attach or port-forward request targets, with the errors that
//! can occur on the way.
//!
//! The order of checks and the messages are those of kubernetes pkg/registry/core/pod/strategy.go.

use std::net::IpAddr;

use kactor_api::{Caller, Operation, Options, Request, Resource, Status, User};
use kactor_json::Value;
use kactor_protocol::ids::TraceId;
use kactor_protocol::time::Deadline;
use kactor_streams::{ContainerTarget, PodTarget, StreamError};

use crate::api_server::ApiServer;
use crate::http_request::HttpRequest;

/// The user agent of internal pod lookups. They run as the API server, because an authorized stream does not require
/// the user to have `get pods`.
pub(crate) const LOOKUP_USER_AGENT: &str = "kactor-gateway";

/// The trace and deadline for an internal lookup.
#[derive(Clone, Copy)]
pub(crate) struct RequestContext {
    pub trace: TraceId,
    pub deadline: Deadline,
}

impl From<&HttpRequest> for RequestContext {
    fn from(request: &HttpRequest) -> Self {
        Self { trace: request.caller.trace, deadline: request.deadline }
    }
}

/// The pod that a stream targets.
pub(crate) struct StreamPod {
    object: Value,
    namespace: String,
    name: String,
}

/// Authorizes `verb` on the subresource, then looks up the pod.
pub(crate) async fn find_pod(
    api_server: &ApiServer,
    request: &HttpRequest,
    verb: &str,
    resource: &Resource,
) -> Result<StreamPod, Status> {
    api_server.authorize(request, verb, resource).await?;
    let namespace = resource.namespace.as_deref().unwrap_or_default();
    look_up_pod(api_server, request.into(), namespace, resource.name.as_deref().unwrap_or_default())
        .await
}

/// Looks up the pod for a stream that is already authorized.
pub(crate) async fn look_up_pod(
    api_server: &ApiServer,
    context: RequestContext,
    namespace: &str,
    name: &str,
) -> Result<StreamPod, Status> {
    let request = Request {
        caller: Caller::internal(User::api_server(), LOOKUP_USER_AGENT, context.trace),
        resource: Resource::new("", "v1", "pods").in_namespace(namespace).named(name),
        operation: Operation::Get,
        options: Options::default(),
        body: None,
        deadline: context.deadline,
    };
    let object = api_server.api.handle(request).await?.object.to_json();
    Ok(StreamPod { object, namespace: namespace.to_owned(), name: name.to_owned() })
}

impl StreamPod {
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The node that the pod is bound to.
    pub fn node(&self) -> Option<&str> {
        self.object["spec"]["nodeName"].as_str().filter(|it| !it.is_empty())
    }

    pub fn is_on_host_network(&self) -> bool {
        self.object["spec"]["hostNetwork"] == true
    }

    /// The first port declared by any of its containers.
    pub fn first_port(&self) -> Option<u16> {
        let containers = self.object["spec"]["containers"].as_array()?;
        let port = containers.iter().find_map(|it| it["ports"][0]["containerPort"].as_u64())?;
        u16::try_from(port).ok()
    }

    /// The pod's IP addresses, the primary one first.
    pub fn ips(&self) -> impl Iterator<Item = IpAddr> {
        let status = &self.object["status"];
        let listed = status["podIPs"].as_array().into_iter().flatten().map(|it| &it["ip"]);
        std::iter::once(&status["podIP"]).chain(listed).filter_map(|it| it.as_str()?.parse().ok())
    }

    pub fn target(&self) -> Result<PodTarget, Status> {
        let node = self.node().ok_or_else(|| {
            Status::bad_request(format!("pod {} does not have a host assigned", self.name))
        })?;
        Ok(PodTarget {
            node: node.to_owned(),
            namespace: self.namespace.clone(),
            pod: self.name.clone(),
            uid: self.object["metadata"]["uid"].as_str().unwrap_or_default().to_owned(),
        })
    }

    /// Returns the requested container, or the only one.
    pub fn container(&self, requested: Option<&str>) -> Result<String, Status> {
        choose_container(&self.object, &self.name, requested)
    }

    pub fn container_target(&self, requested: Option<&str>) -> Result<ContainerTarget, Status> {
        let container = self.container(requested)?;
        Ok(ContainerTarget { pod: self.target()?, container })
    }
}

fn choose_container(pod: &Value, name: &str, requested: Option<&str>) -> Result<String, Status> {
    let names = |field: &str| -> Vec<String> {
        let list = pod["spec"][field].as_array().map_or(&[][..], Vec::as_slice);
        list.iter().filter_map(|it| it["name"].as_str().map(str::to_owned)).collect()
    };
    let (main, init) = (names("containers"), names("initContainers"));
    if let Some(requested) = requested.filter(|it| !it.is_empty()) {
        let exists = main.iter().chain(&init).any(|it| it == requested)
            || names("ephemeralContainers").iter().any(|it| it == requested);
        return match exists {
            true => Ok(requested.to_owned()),
            false => Err(Status::bad_request(format!(
                "container {requested} is not valid for pod {name}"
            ))),
        };
    }
    match main.as_slice() {
        [only] => Ok(only.clone()),
        [] => {
            Err(Status::bad_request(format!("a container name must be specified for pod {name}")))
        }
        containers => {
            let mut text = format!(
                "a container name must be specified for pod {name}, choose one of: [{}]",
                containers.join(" ")
            );
            if !init.is_empty() {
                text.push_str(&format!(" or one of the init containers: [{}]", init.join(" ")));
            }
            Err(Status::bad_request(text))
        }
    }
}

/// Converts a node's stream error to the `Status` for the client.
pub(crate) fn stream_error_status(error: StreamError) -> Status {
    match error {
        StreamError::BadRequest(message) => Status::bad_request(message),
        StreamError::NotFound { .. } => {
            Status::new(kactor_api::StatusReason::NotFound, error.to_string())
        }
        StreamError::NodeUnreachable { .. } | StreamError::Failed(_) => {
            Status::internal(&error.to_string())
        }
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn chooses_requested_or_only_container() {
        let one = json!({"spec": {"containers": [{"name": "app"}], "initContainers": [{"name": "init"}]}});
        let two = json!({"spec": {
            "containers": [{"name": "app"}, {"name": "log"}],
            "initContainers": [{"name": "init"}],
            "ephemeralContainers": [{"name": "debug"}],
        }});
        let choose =
            |pod, requested| choose_container(pod, "web", requested).map_err(|it| it.message);
        assert_eq!(choose(&one, None).as_deref(), Ok("app"));
        assert_eq!(choose(&one, Some("init")).as_deref(), Ok("init"));
        assert_eq!(choose(&two, Some("debug")).as_deref(), Ok("debug"));
        assert_eq!(
            choose(&two, None).unwrap_err(),
            "a container name must be specified for pod web, choose one of: [app log] or one of the init containers: [init]"
        );
        assert_eq!(choose(&one, Some("no")).unwrap_err(), "container no is not valid for pod web");
    }
}

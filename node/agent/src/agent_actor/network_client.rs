//! The API client and Event recorder that the node's network uses on the node's behalf.

use kactor_interfaces::NetworkNodeClient;
use kactor_protocol::ErrorChain;
use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi};
use kactor_runtime::ActorSystem;
use kactor_runtime::env::Executor;

use crate::dependencies::AgentDependencies;
use crate::node::object_event::node_event;

pub(crate) fn new_network_client(
    deps: &AgentDependencies,
    system: &ActorSystem,
) -> NetworkNodeClient {
    let (control_plane, deps, system) = (deps.control_plane.clone(), deps.clone(), system.clone());
    let warn = move |reason: &str, message: &str| {
        let (env, node) = (&deps.env, &deps.config.node_name);
        system.record_trace_event(format!("//nodes//{node}"), message);
        let body = node_event(env, node, ("Warning", reason), message);
        let target = ApiTarget {
            group: String::new(),
            version: "v1".to_owned(),
            resource: "events".to_owned(),
            subresource: None,
            namespace: Some("default".to_owned()),
            name: None,
        };
        let body = body.to_string().into();
        let call = CallApi { verb: ApiVerb::Create, target, options: vec![], body };
        let control_plane = deps.control_plane.clone();
        env.spawn(Executor::Node, async move {
            if let Err(error) = control_plane.call(call).await {
                tracing::debug!(error = %ErrorChain(&error), "failed to record a network event");
            }
        });
    };
    NetworkNodeClient { control_plane, warn: Box::new(warn) }
}

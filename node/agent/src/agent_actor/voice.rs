//! How the node's network speaks in the node's name.

use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi};
use kactor_runtime::ActorSystem;
use kactor_runtime::env::Lane;

use super::host_look::event;
use crate::perform::Host;
use crate::ports::Voice;

pub(crate) fn of(host: &Host, system: &ActorSystem) -> Voice {
    let (control, host, system) = (host.control.clone(), host.clone(), system.clone());
    let warn = move |reason: &str, message: &str| {
        let (env, node) = (&host.env, &host.config.node_name);
        system.note(format!("//nodes//{node}"), message);
        let at = env.wall().to_string();
        let body = event(("Warning", reason), message, node, &at, env.random_u64());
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
        let control = host.control.clone();
        env.spawn(Lane::Node, async move {
            if let Err(error) = control.call(call).await {
                tracing::debug!(%error, "an event of the node's network is lost");
            }
        });
    };
    Voice { control, warn: Box::new(warn) }
}

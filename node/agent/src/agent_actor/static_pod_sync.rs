//! Periodically syncs static pods from their manifest files.

use std::time::Duration;

use kactor_json::{Value, json};
use kactor_model::well_known::MIRROR_POD_ANNOTATION;
use kactor_pod::admission::admit;
use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi};
use kactor_runtime::prelude::*;

use super::AgentActor;
use crate::api::{ApiCallError, get_object};
use crate::dependencies::AgentDependencies;
use crate::node::static_pods::{
    MirrorPodAction, error_prefix, plan_mirror_pod_actions, set_owner_and_config_seen_annotation,
};

const SYNC_INTERVAL: Duration = Duration::from_secs(5);

impl AgentActor {
    /// Starts the sync loop. Called once the pod watch has synced.
    pub(super) fn start_static_pod_sync(&mut self, ctx: &mut Context<Self>) {
        if !std::mem::replace(&mut self.housekeeping.static_pods.is_started, true) {
            self.sync_static_pods(ctx);
        }
    }

    fn sync_static_pods(&mut self, ctx: &mut Context<Self>) {
        if self.housekeeping.shutdown.is_some() {
            return; // Static pods that the shutdown terminates are recreated on the next start.
        }
        let source = self.deps.static_pod_source.clone();
        // Without a manifest directory, static pods from an earlier run are deleted.
        let files = source.as_ref().map(|it| it.read()).unwrap_or_default();
        self.housekeeping.static_pods.update(&files, &self.deps.config.node_name);
        let is_mirror = |it: &&bytes::Bytes| {
            std::str::from_utf8(it).is_ok_and(|text| text.contains(MIRROR_POD_ANNOTATION))
        };
        let mirror_pods = self.pod_objects.values().map(|it| &it.json).filter(is_mirror);
        let mirror_pods: Vec<Value> =
            mirror_pods.filter_map(|it| serde_json::from_slice(it).ok()).collect();
        let node = &self.deps.config.node_name;
        let actions = plan_mirror_pod_actions(&files, node, &mirror_pods, |it| self.fits(it));
        if source.is_none() && actions.is_empty() {
            return;
        }
        let deps = self.deps.clone();
        let mut errors = files.errors.clone();
        let work = async move {
            for action in actions {
                let prefix = error_prefix(&files, &deps.config.node_name, &action);
                errors.extend(
                    apply_mirror_pod_action(&deps, action)
                        .await
                        .err()
                        .map(|it| format!("{prefix}{it}")),
                );
            }
            errors
        };
        ctx.spawn(work.into_actor(self).map(|errors, actor, ctx| {
            actor.report_static_pod_errors(errors);
            ctx.run_later(SYNC_INTERVAL, |actor, ctx| actor.sync_static_pods(ctx));
        }));
    }

    /// Whether the node's labels, ports and resources would admit the pod now.
    fn fits(&self, object: &Value) -> bool {
        let constraints = self.pending_admission.constraints.as_ref();
        constraints.is_some_and(|it| it.admit(object).is_ok())
            && kactor_pod::spec::parse(&object.to_vec()).is_ok_and(|pod| {
                let others = self.other_active_pods(&pod.metadata.uid);
                let sysctls = &self.node_state.options.unsafe_sysctls;
                admit(&pod, &others, self.allocatable(), sysctls).is_ok()
            })
    }

    /// Logs the errors that the previous sync did not have.
    pub(super) fn report_static_pod_errors(&mut self, errors: Vec<String>) {
        let known = &mut self.housekeeping.static_pods.errors;
        for error in errors.iter().filter(|it| !known.contains(it)) {
            tracing::warn!(error, "failed to sync static pod; will retry");
        }
        *known = errors;
    }
}

async fn apply_mirror_pod_action(
    deps: &AgentDependencies,
    action: MirrorPodAction,
) -> Result<(), ApiCallError> {
    let (verb, target, body) = match action {
        MirrorPodAction::Create(mut pod) => {
            let node = &deps.config.node_name;
            let node_object =
                get_object(deps.control_plane.as_ref(), core_api_target("nodes", None, Some(node)))
                    .await?;
            let node_object = node_object.ok_or(ApiCallError::NodeNotRegistered)?;
            let uid = node_object["metadata"]["uid"].as_str().unwrap_or_default();
            set_owner_and_config_seen_annotation(&mut pod, node, uid, &deps.env.wall().to_string());
            let namespace = pod["metadata"]["namespace"].as_str();
            (ApiVerb::Create, core_api_target("pods", namespace, None), pod)
        }
        MirrorPodAction::Delete { namespace, name, uid } => {
            let body = json!({
                "apiVersion": "v1", "kind": "DeleteOptions", "preconditions": { "uid": uid },
            });
            (ApiVerb::Delete, core_api_target("pods", Some(&namespace), Some(&name)), body)
        }
    };
    let is_removal = verb == ApiVerb::Delete;
    let call = CallApi { verb, target, options: vec![], body: body.to_string().into() };
    let reply = deps.control_plane.call(call).await?;
    match reply.code {
        ..300 => Ok(()),
        404 | 409 if is_removal => Ok(()), // The pod is already deleted, or another pod has its name.
        code => Err(ApiCallError::rejected(code, &reply.body)),
    }
}

fn core_api_target(resource: &str, namespace: Option<&str>, name: Option<&str>) -> ApiTarget {
    ApiTarget {
        group: String::new(),
        version: "v1".to_owned(),
        resource: resource.to_owned(),
        subresource: None,
        namespace: namespace.map(str::to_owned),
        name: name.map(str::to_owned),
    }
}

//! The agent's regular look at the pods that stand in files beside it.

use std::time::Duration;

use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi};
use kactor_runtime::prelude::*;
use serde_json::{Value, json};

use super::AgentActor;
use crate::perform::{Host, read, refusal};
use crate::static_pods::{MIRROR, Step, sign, steps_at};

const LOOK_EVERY: Duration = Duration::from_secs(5);

impl AgentActor {
    /// Begins when it is known which pods of this node the API has.
    pub(super) fn follow_manifests(&mut self, ctx: &mut Context<Self>) {
        if !std::mem::replace(&mut self.upkeep.manifests.has_begun, true) {
            self.look_at_manifests(ctx);
        }
    }

    fn look_at_manifests(&mut self, ctx: &mut Context<Self>) {
        if self.upkeep.is_going_down {
            return; // What the shutdown ends is made anew by the next start.
        }
        let source = self.host.manifests.clone();
        // Without a folder, what an earlier start had from one goes.
        let files = source.as_ref().map(|it| it.read()).unwrap_or_default();
        self.upkeep.manifests.take(&files, &self.host.config.node_name);
        let is_mirror =
            |it: &&bytes::Bytes| std::str::from_utf8(it).is_ok_and(|text| text.contains(MIRROR));
        let present = self.objects.values().filter(is_mirror);
        let present: Vec<Value> =
            present.filter_map(|it| serde_json::from_slice(it).ok()).collect();
        let place = self.doubts.place.as_ref();
        let steps = steps_at(&files, &self.host.config.node_name, &present, place);
        if source.is_none() && steps.is_empty() {
            return;
        }
        let host = self.host.clone();
        let mut complaints = files.complaints;
        let work = async move {
            for step in steps {
                complaints.extend(carry_out(&host, step).await.err());
            }
            complaints
        };
        ctx.spawn(work.into_actor(self).map(|complaints, actor, ctx| {
            let known = std::mem::replace(&mut actor.upkeep.manifests.complaints, complaints);
            for why in &actor.upkeep.manifests.complaints {
                if !known.contains(why) {
                    tracing::warn!(why, "a pod of this node's own files; tried again");
                }
            }
            ctx.run_later(LOOK_EVERY, |actor, ctx| actor.look_at_manifests(ctx));
        }));
    }
}

async fn carry_out(host: &Host, step: Step) -> Result<(), String> {
    let (verb, target, body) = match step {
        Step::Create(mut pod) => {
            let node = &host.config.node_name;
            let found = read(host, target("nodes", None, Some(node))).await?;
            let found = found.ok_or("the node is not registered")?;
            let uid = found["metadata"]["uid"].as_str().unwrap_or_default();
            sign(&mut pod, node, uid, &host.env.wall().to_string());
            let namespace = pod["metadata"]["namespace"].as_str();
            (ApiVerb::Create, target("pods", namespace, None), pod)
        }
        Step::Delete { namespace, name, uid } => {
            let body = json!({
                "apiVersion": "v1", "kind": "DeleteOptions", "preconditions": { "uid": uid },
            });
            (ApiVerb::Delete, target("pods", Some(&namespace), Some(&name)), body)
        }
    };
    let is_removal = verb == ApiVerb::Delete;
    let call = CallApi { verb, target, options: vec![], body: body.to_string().into() };
    let reply = host.control.call(call).await.map_err(|it| it.to_string())?;
    match reply.code {
        ..300 => Ok(()),
        404 | 409 if is_removal => Ok(()), // It is gone, or another one has its name.
        code => Err(refusal(code, &reply.body)),
    }
}

fn target(resource: &str, namespace: Option<&str>, name: Option<&str>) -> ApiTarget {
    ApiTarget {
        group: String::new(),
        version: "v1".to_owned(),
        resource: resource.to_owned(),
        subresource: None,
        namespace: namespace.map(str::to_owned),
        name: name.map(str::to_owned),
    }
}

//! The commands' requests to hosts, and the hosts' calls to the control plane. A request or its reply can be lost.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use bytes::Bytes;
use kactor_api::{Body, Caller, Operation, Options, PatchType, Request, Resource, User};
use kactor_interfaces::{
    ControlPlaneClient, NoResponseError, SessionClient, VolumeReply, VolumeRequest,
    VolumeRequestHandler,
};
use kactor_json::json;
use kactor_protocol::node::{
    ApiReply, ApiVerb, CallApi, Heartbeat, StartNodeWatch, StartNodeWatchReply,
};
use kactor_protocol::node_calls::{BackupCall, BackupReply, NodeCallError};
use kactor_protocol::{Deadline, HostId, TraceId};
use kactor_runtime::env::Executor;
use kactor_volume_model::records::BackupRecord;
use kactor_volume_owner::VolumeOwner;

use crate::control::Control;
use crate::model::{HostPorts, Model, Process};

/// Reaches the hosts until another store is restored.
#[derive(Clone)]
pub(crate) struct Connector {
    pub model: Arc<Model>,
    pub store_id: String,
}

impl Connector {
    pub async fn send(&self, host: &str, request: VolumeRequest) -> anyhow::Result<(u16, Bytes)> {
        let Process { env, owner, .. } = self.model.process(host).context("the host is down")?;
        let (connector, host) = (self.clone(), host.to_owned());
        let (sender, receiver) = tokio::sync::oneshot::channel();
        env.spawn(Executor::Node, async move {
            let Connector { model, store_id } = &connector;
            if model.carry(&host, store_id).await {
                let response = connector.serve(&host, &owner, request).await;
                if model.carry(&host, store_id).await {
                    let _ = sender.send(response); // The command may have ended.
                }
            }
        });
        receiver.await.ok().context("the connection was lost")
    }

    async fn serve(&self, host: &str, owner: &VolumeOwner, request: VolumeRequest) -> (u16, Bytes) {
        let error = match owner.handle(request).await {
            Ok(VolumeReply::Json(reply)) => return (200, Bytes::from(reply.to_string())),
            Ok(VolumeReply::Stream(mut parts)) => {
                return (200, parts.try_recv().unwrap_or_default());
            }
            Err(error) => error.to_string(),
        };
        self.model.note_refusal(host, &error, None);
        (500, Bytes::from(error))
    }
}

impl HostPorts {
    async fn carry(&self, control: &Control) -> Result<(), NoResponseError> {
        match self.model.carry(self.host, &control.store_id).await {
            true => Ok(()),
            false => Err(NoResponseError { message: "the session was lost".to_owned() }),
        }
    }
}

#[async_trait]
impl ControlPlaneClient for HostPorts {
    async fn call(&self, call: CallApi) -> Result<ApiReply, NoResponseError> {
        let (control, CallApi { verb, target, body, .. }) = (self.model.control(), call);
        self.carry(&control).await?;
        let mut resource = Resource::new(&target.group, &target.version, &target.resource);
        (resource.namespace, resource.name) = (target.namespace, target.name);
        let request = Request {
            caller: Caller::internal(User::node(self.host), "kubelet", TraceId::NONE),
            resource,
            operation: match verb {
                ApiVerb::Get => Operation::Get,
                ApiVerb::Create => Operation::Create,
                ApiVerb::MergePatch => Operation::Patch(PatchType::Merge),
                other => unreachable!("the owner sends no {other:?}"),
            },
            options: Options::default(),
            body: (verb != ApiVerb::Get).then(|| Body::encoded_json(body)),
            deadline: Deadline::after(self.model.env.monotonic(), Duration::from_secs(30)),
        };
        let reply = match control.client.api.handle(request).await {
            Ok(response) => ApiReply { code: response.code, body: response.object.to_bytes() },
            Err(status) => {
                let message = status.to_string();
                self.model.truth().log(format_args!("api refuses {}: {message}", self.host));
                ApiReply {
                    code: status.code,
                    body: json!({ "message": message }).to_string().into(),
                }
            }
        };
        self.carry(&control).await.map(|()| reply)
    }
}

#[async_trait]
impl SessionClient for HostPorts {
    async fn start_watch(&self, _: StartNodeWatch) -> Result<StartNodeWatchReply, NoResponseError> {
        unreachable!("only the agent watches")
    }

    async fn call_backups(&self, call: BackupCall) -> Result<BackupReply, NodeCallError> {
        let control = self.model.control();
        self.carry(&control).await?;
        if let BackupCall::SaveRecord { volume, record } = &call
            && let Some(BackupRecord { last_success: Some(started), no_guarantee: None, .. }) =
                BackupRecord::parse(Some(record.as_str()))
        {
            self.model.truth().check_counted_backup(volume, started);
        }
        if !matches!(call, BackupCall::ListVolumes { .. } | BackupCall::ReadCluster) {
            self.model.truth().log(format_args!("{} calls {call:?}", self.host));
        }
        let reply = (control.node_calls)(self.host, call).await;
        self.carry(&control).await?;
        reply
    }

    fn host(&self) -> Option<HostId> {
        None
    }

    async fn send_heartbeat(&self, _: Heartbeat) {}
}

//! Serves the volume operation `transfer`, with which the leader moves and clones local volumes.

use std::io;

use bytes::Bytes;
use kactor_interfaces::{VolumeReply, VolumeRequest, VolumeRequestError};
use kactor_model::volume_transfer::request::{TransferRequest, TransferStep};
use kactor_model::{json, meta};
use kactor_protocol::ErrorChain;
use kactor_protocol::node::LOCAL_PV_NODE_LABEL;

use crate::api::get_object;
use crate::volumes::local_volumes::volume_target;
use crate::volumes::{VolumeContext, trash};

fn failed(error: &dyn std::error::Error) -> VolumeRequestError {
    VolumeRequestError::Failed(ErrorChain(error).to_string())
}

pub(crate) async fn serve(
    ctx: &VolumeContext,
    request: VolumeRequest,
) -> Result<VolumeReply, VolumeRequestError> {
    let Some(transfers) = ctx.volumes.transfers() else {
        let message = "this node only simulates pods, so it has no volume data";
        return Err(VolumeRequestError::BadRequest(message.to_owned()));
    };
    let VolumeRequest { body, data, .. } = request;
    let request: TransferRequest = kactor_json::from_value(body)
        .map_err(|it| VolumeRequestError::BadRequest(format!("invalid transfer request: {it}")))?;
    let (now, kubelet_dir) = (ctx.env.monotonic(), ctx.volumes.kubelet_dir());
    let (sent, config) = (request.clone(), ctx.kubelet_config.clone());
    let result = ctx.env.blocking(async move {
        transfers.handle(&sent, &data, &kubelet_dir, &config.thresholds, now)
    });
    let result = result.await.unwrap_or_else(|| Err(io::Error::other("kactor is stopping")));
    let (reply, output) = result.map_err(|it| failed(&it))?;
    match request.step {
        TransferStep::Read => {
            let (sender, receiver) = tokio::sync::mpsc::channel(1);
            let _ = sender.try_send(Bytes::from(output)); // The new channel has room.
            return Ok(VolumeReply::Stream(receiver));
        }
        // 0 means that the directory is gone, but its move into the trash may not be synced yet.
        TransferStep::Retire { inode } if reply.inode == inode || reply.inode == 0 => {
            retire(ctx, request.volume).await?
        }
        _ => {}
    }
    Ok(VolumeReply::Json(kactor_json::json!(reply)))
}

/// Moves the old data of a moved volume into the trash.
async fn retire(
    ctx: &VolumeContext,
    mut volume: kactor_json::Value,
) -> Result<(), VolumeRequestError> {
    let target = volume_target(meta::name(&volume));
    // A node is not allowed to read another node's PV, so an error is the usual answer.
    if let Ok(Some(current)) = get_object(ctx.control_plane.as_ref(), target).await
        && meta::label(&current, LOCAL_PV_NODE_LABEL) == Some(ctx.config.node_name.as_str())
    {
        return Err(VolumeRequestError::Failed("the volume belongs to this host".to_owned()));
    }
    // No claim can have this name, so an undo never brings back this outdated data in place of the current.
    let claim = format!("{} (moved)", json::text(&volume, "spec.claimRef.name"));
    json::set(&mut volume, "spec.claimRef.name", claim);
    trash::discard(ctx, &volume).await.map_err(|it| failed(&it))
}

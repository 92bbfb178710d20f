//! Passes the requests of `kactor volume` to the owner of the volumes, or answers for a node with simulated pods.

use async_trait::async_trait;
use kactor_interfaces::{VolumeReply, VolumeRequest, VolumeRequestError, VolumeRequestHandler};
use kactor_json::json;
use kactor_volume_model::report::{
    COPIES_OPERATION, HostReport, TrashReport, USAGE_OPERATION, VolumeUsage,
};
use kactor_volume_model::transfer::TRANSFER_OPERATION;

use crate::volumes::VolumeContext;

const NO_DATA: &str = "this node only simulates pods, so it has no volume data";

#[async_trait]
impl VolumeRequestHandler for VolumeContext {
    async fn handle(&self, request: VolumeRequest) -> Result<VolumeReply, VolumeRequestError> {
        if let Some(owner) = &self.owner {
            return owner.handle(request).await;
        }
        let report = HostReport { is_simulated: true, ..HostReport::default() };
        match request.operation.as_str() {
            "" => Ok(VolumeReply::Json(json!(TrashReport::default()))),
            USAGE_OPERATION => Ok(VolumeReply::Json(json!(VolumeUsage::default()))),
            COPIES_OPERATION => Ok(VolumeReply::Json(json!(report))),
            TRANSFER_OPERATION => Err(VolumeRequestError::BadRequest(NO_DATA.to_owned())),
            _ => Err(VolumeRequestError::NotFound(NO_DATA.to_owned())),
        }
    }
}

//! Executes image requests, on a control host or a worker.

use std::sync::Arc;

use kactor_api::Status;
use kactor_apiserver::ImageRequest;
use kactor_drivers::driver::Driver;
use kactor_json::Value;
use kactor_protocol::ErrorChain;

/// Executes a `kactor image` command.
pub async fn run_image_command(
    runtime: &Arc<dyn Driver>,
    command: ImageRequest,
) -> Result<Value, Status> {
    let to_status =
        |it: kactor_drivers::DriverError| Status::bad_request(ErrorChain(&it).to_string());
    let images = match command {
        ImageRequest::Import { path } => runtime.import_images(&path).await.map_err(to_status)?,
        ImageRequest::List => runtime.images().await.map_err(to_status)?,
        ImageRequest::Remove { reference } => {
            runtime.remove_image(&reference).await.map_err(to_status)?;
            Vec::new()
        }
    };
    kactor_json::to_value(images).map_err(|it| Status::bad_request(it.to_string()))
}

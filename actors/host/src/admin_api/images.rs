//! Executes image requests, on a control host or a worker.

use std::sync::Arc;

use kactor_apiserver::ImageRequest;
use kactor_drivers::driver::Driver;
use kactor_json::Value;
use kactor_protocol::ErrorChain;

/// Executes a `kactor image` command.
pub async fn run_image_command(
    runtime: &Arc<dyn Driver>,
    command: ImageRequest,
) -> Result<Value, String> {
    let to_message = |it: kactor_drivers::DriverError| ErrorChain(&it).to_string();
    let images = match command {
        ImageRequest::Import { path } => runtime.import_images(&path).await.map_err(to_message)?,
        ImageRequest::List => runtime.images().await.map_err(to_message)?,
        ImageRequest::Remove { reference } => {
            runtime.remove_image(&reference).await.map_err(to_message)?;
            Vec::new()
        }
    };
    kactor_json::to_value(images).map_err(|it| it.to_string())
}

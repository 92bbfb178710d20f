//! Executes image requests, on a control host or a worker.

use std::sync::Arc;

use kactor_api::Status;
use kactor_apiserver::ImageRequest;
use kactor_data_dir::DataDir;
use kactor_drivers::driver::Driver;
use kactor_json::Value;
use kactor_protocol::ErrorChain;
use kactor_runtime::env::Env;

use crate::uploads;

/// Executes a `kactor image` command.
pub async fn run_image_command(
    env: &Env,
    dir: &DataDir,
    runtime: &Arc<dyn Driver>,
    command: ImageRequest,
) -> Result<Value, Status> {
    let to_status =
        |it: kactor_drivers::DriverError| Status::bad_request(ErrorChain(&it).to_string());
    let images = match command {
        ImageRequest::Import { path } => runtime.import_images(&path).await.map_err(to_status)?,
        ImageRequest::Upload { id, offset, content } => {
            let (task_env, path) = (env.clone(), uploads::path(dir, id));
            let append = async move { uploads::append(&task_env, &path, offset, &content) };
            let result = env.blocking(append).await;
            let result = result.ok_or_else(|| Status::internal("this host is stopping"))?;
            result.map_err(|it| Status::bad_request(format!("{it:#}")))?;
            Vec::new()
        }
        ImageRequest::ImportUpload { id } => {
            let path = uploads::path(dir, id);
            let imported = runtime.import_images(&path).await;
            let _ = std::fs::remove_file(path); // If it is missing, the import has said so.
            imported.map_err(to_status)?
        }
        ImageRequest::List => runtime.images().await.map_err(to_status)?,
        ImageRequest::Remove { reference } => {
            runtime.remove_image(&reference).await.map_err(to_status)?;
            Vec::new()
        }
    };
    kactor_json::to_value(images).map_err(|it| Status::bad_request(it.to_string()))
}

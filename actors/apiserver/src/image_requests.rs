//! `/kactor/v1/images`: runs a request of `kactor image` on this host, or relays it to the node in the `node` query
//! parameter.

use http::Request;
use http::header::HOST;
use kactor_api::Status;
use kactor_streams::node_streams::{IMAGE_REQUESTS_PATH, OWN_REQUEST_HOST};

use crate::admin_backend::ImageRequest;
use crate::api_server::ApiServer;
use crate::http_request::HttpRequest;
use crate::kubelet_post::call_kubelet;
use crate::reply::{self, Reply};

impl ApiServer {
    pub(crate) async fn serve_images(&self, request: HttpRequest) -> Result<Reply, Status> {
        let body = self.read_body(&request).await?;
        let Some(node) = request.query.get_non_empty("node") else {
            let image_request: ImageRequest = serde_json::from_slice(&body)
                .map_err(|it| Status::bad_request(format!("invalid image request: {it}")))?;
            return Ok(reply::json(200, &self.admin_backend.images(image_request).await?));
        };
        let head = Request::post(IMAGE_REQUESTS_PATH).header(HOST, OWN_REQUEST_HOST);
        let response = call_kubelet(&self.env, &*self.node_streams, &node, head, body).await;
        match response.map_err(|it| Status::service_unavailable(it.to_string()))? {
            (200, images) => Ok(reply::bytes(200, "application/json", images)),
            (404, _) => Err(Status::bad_request("the node does not run kactor 0.3 or later")),
            (_, message) => Err(Status::bad_request(String::from_utf8_lossy(&message))),
        }
    }
}

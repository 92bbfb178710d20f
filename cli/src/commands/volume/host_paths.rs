//! Where the commands reach the volumes of a host.

/// The API path of a host's volume operation: a POST with a JSON body. An empty `operation` is the GET of its report.
pub(super) fn operation_path(host: &str, operation: &str) -> String {
    let separator = if operation.is_empty() { "" } else { "/" };
    format!("/api/v1/nodes/{host}/proxy/volumes{separator}{operation}")
}

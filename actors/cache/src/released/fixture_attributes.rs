//! Former attribute names in the text format of test fixtures (`pod/a node=n1`). They stay valid because the tests of
//! scheduler plugins may use them.

/// Returns the current name of a renamed attribute, and any other name unchanged.
pub(crate) fn current_name(name: &str) -> &str {
    match name {
        "at" => "selected-node",
        "availables" => "available-replicas",
        "bare" => "no-selector",
        "blocks" => "block-owner-deletion",
        "by" => "provisioner",
        "delayed" => "wait-for-consumer",
        "deleted" => "when-deleted",
        "desired" => "desired-replicas",
        "have" => "status-replicas",
        "is" => "condition",
        "last" => "last-schedule",
        "limit" => "backoff-limit",
        "max" => "max-replicas",
        "maxfailed" => "max-failed-indexes",
        "measured" => "storage-capacity",
        "min" => "min-replicas",
        "minready" => "min-ready",
        "most" => "volume-limit",
        "notready" => "publish-not-ready",
        "observed" => "observed-generation",
        "on" => "node",
        "perindex" => "backoff-limit-per-index",
        "readies" => "ready-replicas",
        "rev" => "revision-hash",
        "scaled" => "when-scaled",
        "selects" => "node-selector",
        _ => name,
    }
}

//! Why the node terminates or rejects a pod.

/// Why a pod is terminated although its object is not deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TerminationReason {
    /// `Evicted`, `DeadlineExceeded`, `UnexpectedAdmissionError`, …
    pub reason: String,
    pub message: String,
}

/// `status.reason` of a pod that was terminated by a node shutdown (`TERMINATED_REASON`), and of a pod that was
/// rejected during a shutdown (`NODE_SHUTDOWN_REASON`).
pub const TERMINATED_REASON: &str = "Terminated";

/// Also the reason of a container's exit if a shutdown stopped it until the next boot.
pub const NODE_SHUTDOWN_REASON: &str = "NodeShutdown";

/// Returns the status reason and message for a pod that is terminated by a node shutdown.
pub fn shutdown_termination() -> TerminationReason {
    let message = "Pod was terminated in response to imminent node shutdown.";
    TerminationReason { reason: TERMINATED_REASON.to_owned(), message: message.to_owned() }
}

/// Returns the status reason and message for a pod that is rejected during a node shutdown.
pub fn shutdown_rejection() -> TerminationReason {
    let message = "Pod was rejected: Pod was rejected as the node is shutting down.";
    TerminationReason { reason: NODE_SHUTDOWN_REASON.to_owned(), message: message.to_owned() }
}

/// The lowest priority of critical pods (system-cluster-critical), which are never evicted and terminate last.
pub const CRITICAL_PRIORITY: i32 = 2_000_000_000;

//! Describes the hosts that run on two machines at once.

use kactor_transport::{DuplicateHost, HostTransport};

/// Describes each host that runs on two machines at once.
pub fn describe_duplicates(connections: &HostTransport) -> Vec<String> {
    let describe = |DuplicateHost { host, admitted, rejected }| {
        format!(
            "two machines claim to be host {host}: {admitted} was first, and {rejected} is refused. One is a copy \
             of the other, so stop kactor on the one with the older data; if that is the first, then restart kactor \
             on the other"
        )
    };
    connections.duplicate_hosts().into_iter().map(describe).collect()
}

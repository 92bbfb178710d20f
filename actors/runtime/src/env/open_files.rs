//! Raises this process's open file limit, and derives the limit on client connections from it.
//!
//! Debian's soft limit of 1,024 exists for programs that use `select`. A thousand idle clients would leave no
//! descriptors for the Raft log, which terminates the process when it cannot write. So the soft limit is raised towards
//! the hard limit, and connections get at most half of it.

use kactor_protocol::ErrorChain;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// The soft limit is raised to at most this. Some systems have a hard limit of a billion, which would waste memory in
/// code that sizes a per-descriptor table by the limit.
const OPEN_FILES_MAX: u64 = 65_536;
/// The highest connection limit. It is enough because one HTTP/2 connection carries all requests and watches of a
/// client.
const CONNECTIONS_MAX: u64 = 8192;

/// Raises the open file limit and returns how many connections fit within it.
pub fn connections_max() -> usize {
    let limit = raise_limit().unwrap_or_else(|error| {
        tracing::warn!(error = %ErrorChain(&error), "failed to read or raise the open file limit; assuming 1024");
        1024
    });
    usize::try_from(connection_share(limit))
        .expect("the connection limit is at most a few thousand")
}

fn connection_share(open_files: u64) -> u64 {
    (open_files / 2).clamp(1, CONNECTIONS_MAX)
}

fn raise_limit() -> nix::Result<u64> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    let target = hard.min(OPEN_FILES_MAX);
    if target <= soft {
        return Ok(soft);
    }
    setrlimit(Resource::RLIMIT_NOFILE, target, hard)?;
    Ok(target)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_use_at_most_half_of_open_files() {
        for (open_files, connections) in [(256, 128), (1024, 512), (65_536, 8192), (1, 1)] {
            assert_eq!(connection_share(open_files), connections);
        }
    }
}

//! Read consistency: converts `resourceVersion` and `resourceVersionMatch` to a revision to read at.
//!
//! Absent or empty means a consistent read, using the store's read index. "0" means any local state. N means at least
//! N, waiting up to three seconds. `Exact`, or N with a limit, means the state at N. Reference: Kubernetes API
//! concepts, "Resource versions", and apimachinery's validation of list and watch options.

use std::time::Duration;

use kactor_objects::status::Status;
use kactor_protocol::ids::Revision;
use kactor_protocol::time::Deadline;

use crate::api::Api;
use crate::commit::read_error_status;
use crate::invalid_field::invalid_options;
use crate::request::VersionMatch;

/// How long a read waits for a revision that has not been applied locally.
const REVISION_WAIT_TIMEOUT: Duration = Duration::from_secs(3);

/// The `resourceVersion` that a client requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestedVersion {
    /// Absent or empty.
    Latest,
    /// `"0"`: any version.
    Any,
    At(Revision),
}

impl RequestedVersion {
    pub fn parse(text: Option<&str>) -> Result<Self, Status> {
        match text {
            None | Some("") => Ok(Self::Latest),
            Some("0") => Ok(Self::Any),
            Some(text) => match text.parse::<u64>() {
                Ok(revision) => Ok(Self::At(Revision(revision))),
                Err(_) => Err(invalid_options(
                    "ListOptions",
                    "resourceVersion",
                    &format!(
                        "Invalid value: {text:?}: strconv.ParseUint: parsing {text:?}: invalid syntax"
                    ),
                )),
            },
        }
    }
}

/// The revision that a list is read at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadAt {
    /// The newest local state, after waiting.
    Now,
    /// The state at this revision.
    Exactly(Revision),
}

/// Validates a list's options as Kubernetes does, and returns the revision to read at.
pub(crate) fn list_read_at(
    version: RequestedVersion,
    version_match: Option<VersionMatch>,
    limit: u64,
) -> Result<ReadAt, Status> {
    match (version, version_match) {
        (RequestedVersion::Latest, Some(_)) => Err(invalid_options(
            "ListOptions",
            "resourceVersionMatch",
            "Forbidden: resourceVersionMatch is forbidden unless resourceVersion is provided",
        )),
        (RequestedVersion::Any, Some(VersionMatch::Exact)) => Err(invalid_options(
            "ListOptions",
            "resourceVersionMatch",
            "Forbidden: resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"",
        )),
        (RequestedVersion::At(revision), Some(VersionMatch::Exact)) => {
            Ok(ReadAt::Exactly(revision))
        }
        (RequestedVersion::At(revision), None) if limit > 0 => Ok(ReadAt::Exactly(revision)),
        _ => Ok(ReadAt::Now),
    }
}

impl Api {
    /// Waits until the local state is at least as new as `version` requires.
    pub(crate) async fn wait_for_version(
        &self,
        version: RequestedVersion,
        deadline: Deadline,
    ) -> Result<(), Status> {
        match version {
            RequestedVersion::Any => Ok(()),
            RequestedVersion::Latest => {
                self.store().read_index(deadline).await.map(drop).map_err(read_error_status)
            }
            RequestedVersion::At(revision) => {
                if revision <= self.store().revision() {
                    return Ok(());
                }
                let timeout = Deadline::after(self.env().monotonic(), REVISION_WAIT_TIMEOUT);
                let waited = self.store().wait_applied(revision, deadline.earlier(timeout)).await;
                waited.map_err(|_| {
                    Status::resource_version_too_large(revision.0, self.store().revision().0)
                })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_list_options_like_kubernetes() {
        let version_7 = RequestedVersion::At(Revision(7));
        for (version, version_match, limit, expected) in [
            (RequestedVersion::Latest, None, 5, Some(ReadAt::Now)),
            (RequestedVersion::Latest, Some(VersionMatch::Exact), 0, None),
            (RequestedVersion::Any, Some(VersionMatch::Exact), 0, None),
            (RequestedVersion::Any, Some(VersionMatch::NotOlderThan), 0, Some(ReadAt::Now)),
            (version_7, None, 0, Some(ReadAt::Now)),
            (version_7, None, 5, Some(ReadAt::Exactly(Revision(7)))),
            (version_7, Some(VersionMatch::NotOlderThan), 5, Some(ReadAt::Now)),
            (version_7, Some(VersionMatch::Exact), 0, Some(ReadAt::Exactly(Revision(7)))),
        ] {
            assert_eq!(
                list_read_at(version, version_match, limit).ok(),
                expected,
                "{version:?} {version_match:?} {limit}"
            );
        }
        assert!(
            RequestedVersion::parse(Some("-1")).is_err()
                && RequestedVersion::parse(Some("x")).is_err()
        );
    }
}

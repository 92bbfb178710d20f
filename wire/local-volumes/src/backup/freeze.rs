//! How long a backup may freeze a pod, and what came of it.

use std::time::Duration;

use kactor_quantity::duration;
use serde::{Deserialize, Serialize};

/// On a pod: the limit as a duration, or `false`.
pub const FREEZE_ANNOTATION: &str = "kactor.dev/backup-freeze";
pub const FREEZE_LIMIT_DEFAULT: Duration = Duration::from_secs(10);
const FREEZE_LIMIT_MAX: Duration = Duration::from_secs(5 * 60);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid annotation kactor.dev/backup-freeze: expected false, or a duration such as 30s")]
pub struct InvalidFreezeLimit;

/// Takes the annotation's value. Returns `None` if the pod must not be frozen, so the limit of several pods is the
/// minimum of theirs.
pub fn parse_freeze_limit(value: Option<&str>) -> Result<Option<Duration>, InvalidFreezeLimit> {
    match value {
        None | Some("" | "true") => Ok(Some(FREEZE_LIMIT_DEFAULT)),
        Some("false") => Ok(None),
        Some(text) => {
            let nanos = duration::parse_nanos(text).and_then(|it| u64::try_from(it).ok());
            let limit =
                Duration::from_nanos(nanos.ok_or(InvalidFreezeLimit)?).min(FREEZE_LIMIT_MAX);
            Ok((!limit.is_zero()).then_some(limit))
        }
    }
}

/// A freeze that has ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    pub length: Duration,
    /// Whether all pods stayed frozen until the backup asked to thaw them.
    pub has_held: bool,
}

/// Why volumes that changed were not captured at one instant. The texts are untrusted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CaptureFailure {
    #[error("a pod's annotation kactor.dev/backup-freeze does not allow freezing it")]
    FreezeNotAllowed,
    #[error("failed to freeze the pods: {0}")]
    FreezeFailed(String),
    #[error(
        "reading the changed files takes longer than the pods may be frozen; raise the limit with the annotation \
         kactor.dev/backup-freeze"
    )]
    TooSlow,
    #[error("the freeze ended early, for example because a container had to stop")]
    Interrupted,
    #[error("the volume's disk has too little free space for the changed blocks")]
    NoSpace,
    #[error("files changed although the pods were frozen")]
    OtherWriter,
    #[error("{0}")]
    ReadFailed(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn annotation_is_a_bounded_duration_or_false() {
        for (value, expected_ms) in [
            (None, Ok(Some(10_000))),
            (Some("true"), Ok(Some(10_000))),
            (Some("1.5s"), Ok(Some(1500))),
            (Some("24h"), Ok(Some(300_000))),
            (Some("false"), Ok(None)),
            (Some("0s"), Ok(None)),
            (Some("30"), Err(InvalidFreezeLimit)),
            (Some("-1s"), Err(InvalidFreezeLimit)),
            (Some("no"), Err(InvalidFreezeLimit)),
        ] {
            let expected = expected_ms.map(|it| it.map(Duration::from_millis));
            assert_eq!(parse_freeze_limit(value), expected, "{value:?}");
        }
    }
}

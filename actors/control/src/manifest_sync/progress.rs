//! Decides when the manifests are synced. No IO.

use std::time::Duration;

use super::POLL_INTERVAL;
use super::directory::Listing;

const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct SyncProgress {
    previous: Option<Listing>,
    /// `None` once `previous` has been synced without errors.
    due_at: Option<Duration>,
    retry_interval: Duration,
    errors: Vec<String>,
}

impl SyncProgress {
    /// The state after the directory could not be listed.
    pub fn unlisted(errors: Vec<String>) -> Self {
        Self { errors, ..Self::default() }
    }

    /// Returns whether to sync now. A listing must be seen twice: while files are being written, a sync could prune
    /// objects that are only temporarily missing.
    pub fn observe(&mut self, listing: &Listing, now: Duration) -> bool {
        if self.previous.as_ref() == Some(listing) {
            return self.due_at.is_some_and(|it| it <= now);
        }
        (self.previous, self.due_at, self.retry_interval) =
            (Some(listing.clone()), Some(now), POLL_INTERVAL);
        false
    }

    pub fn record_sync(&mut self, errors: Vec<String>, now: Duration) {
        assert!(self.due_at.is_some());
        self.due_at = (!errors.is_empty()).then(|| now + self.retry_interval);
        self.retry_interval = (self.retry_interval * 2).min(RETRY_INTERVAL_MAX);
        self.errors = errors;
    }

    pub fn errors(&self) -> &[String] {
        &self.errors
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest_sync::directory::EntryState;

    /// Each letter is the listing of one second, and `x` fails to sync.
    #[test]
    fn syncs_stable_listings_and_retries_with_backoff() {
        for (listings, expected) in [
            ("aaaa", ".S.."),
            ("abab", "...."),
            ("aabbb", ".S.S."),
            ("xxxxxxxxx", ".SS.S...S"),
            ("xxxxxaaa", ".SS.S.S."),
        ] {
            let mut progress = SyncProgress::default();
            let step = |(second, name): (u64, char)| {
                let (listing, now) =
                    ([(name.to_string(), EntryState::Skipped)].into(), Duration::from_secs(second));
                if !progress.observe(&listing, now) {
                    return '.';
                }
                progress.record_sync(Vec::from_iter((name == 'x').then(String::new)), now);
                'S'
            };
            assert_eq!((0..).zip(listings.chars()).map(step).collect::<String>(), expected);
        }
    }
}

//! Records the first fatal disk error of this replica.
//!
//! After a failed sync the disk's contents are unknown (<https://wiki.postgresql.org/wiki/Fsync_Errors>), so it is not
//! retried and the process must exit. A full disk is fatal only for operations that cannot wait.

use std::error::Error;
use std::io;
use std::sync::Arc;

use kactor_runtime::watch;

/// Clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct DiskFailure(watch::Sender<Option<Arc<str>>>);

impl DiskFailure {
    /// Records `error` unless one is recorded already. Later errors are consequences of the first.
    pub fn report(&self, error: &(dyn Error + 'static)) {
        self.0.send_if_modified(|recorded| {
            let is_first = recorded.is_none();
            recorded.get_or_insert_with(|| describe_failure(error).into());
            is_first
        });
    }

    /// Returns the error message, with its causes and a remedy.
    pub fn message(&self) -> Option<Arc<str>> {
        self.0.borrow().clone()
    }

    /// Resolves once a failure has been reported.
    pub async fn reported(&self) -> Arc<str> {
        let mut message = self.0.subscribe();
        let result = message.wait_for(Option::is_some).await;
        result.ok().and_then(|it| it.clone()).expect("`self` still holds the sender")
    }
}

fn describe_failure(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut io_kind = None;
    let mut next = Some(error);
    while let Some(it) = next {
        io_kind = it.downcast_ref::<io::Error>().map(io::Error::kind).or(io_kind);
        next = it.source();
        if let Some(cause) = next {
            text.push_str(&format!(": {cause}"));
        }
    }
    // Errors that are not I/O errors include their own remedy.
    let remedy = match io_kind {
        None => return text,
        Some(io::ErrorKind::InvalidData) => {
            return format!(
                "{text}. Check the data directory's disk for errors (`dmesg`), then restart kactor"
            );
        }
        Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
            "free up space on the data directory's disk"
        }
        Some(_) => "check the data directory's disk for errors (`dmesg`)",
    };
    format!("{text}. All acknowledged writes are on disk; {remedy}, then restart kactor")
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::journal::JournalError;

    fn failure_message(source: io::Error) -> String {
        let failure = DiskFailure::default();
        let path = PathBuf::from("/data/journal/1.journal");
        failure.report(&JournalError::Io { operation: "writing", path, source });
        failure.report(&JournalError::Poisoned);
        failure.message().unwrap().to_string()
    }

    #[test]
    fn message_includes_cause_and_remedy() {
        const ENOSPC: i32 = 28;
        assert_eq!(
            failure_message(io::Error::from_raw_os_error(ENOSPC)),
            "writing /data/journal/1.journal failed: No space left on device (os error 28). All \
                 acknowledged writes are on disk; free up space on the data directory's disk, then restart \
                 kactor"
        );
        assert_eq!(
            failure_message(io::Error::from_raw_os_error(libc::EIO)),
            "writing /data/journal/1.journal failed: Input/output error (os error 5). All acknowledged \
                 writes are on disk; check the data directory's disk for errors (`dmesg`), then restart kactor"
        );
    }
}

//! Checks that the backups in a repository can be restored.

use kactor_volume_model::backup::{Phase, Verification};
use rustic_core::{CheckOptions, FileType, ReadBackend, ReadSubsetOption};

use crate::backend::Backend;
use crate::error::{Error, ErrorKind, from_rustic};
use crate::repository::OpenRepository;
use crate::status::Status;

/// A sample consists of whole packs, so a smaller one could be empty.
const SAMPLE_BYTES_MIN: u64 = 128 << 20;
const FINDINGS_MAX: usize = 3;

pub(crate) fn verify(
    repository: &OpenRepository,
    level: Verification,
    backend: &Backend,
    status: &Status,
) -> Result<(), Error> {
    status.start(Phase::Verifying, 0);
    let mut options = CheckOptions::default().read_data(level != Verification::Structure);
    if let Verification::Sample { percent: percent @ ..100 } = level {
        let packs = backend.list_with_size(FileType::Pack).map_err(from_rustic)?;
        let total: u64 = packs.iter().map(|it| u64::from(it.1)).sum();
        let bytes = (total / 100 * u64::from(percent)).max(SAMPLE_BYTES_MIN);
        options = options.read_data_subset(ReadSubsetOption::Size(bytes));
    }
    let findings = match repository.check(options) {
        // Unused packs of an interrupted backup are only warnings.
        Ok(results) if results.is_ok().is_ok() => return status.check(),
        Ok(results) => {
            // rustic does not export the type of the level.
            let errors = results.0.iter().filter(|it| format!("{:?}", it.0) == "Error");
            let lines: Vec<String> = errors.take(FINDINGS_MAX).map(|it| it.1.to_string()).collect();
            lines.join("; ")
        }
        Err(error) => from_rustic(error).message,
    };
    let findings: Vec<&str> = findings.split_whitespace().take(100).collect();
    Err(Error::new(
        ErrorKind::Damaged,
        format!("the repository is damaged: {}", findings.join(" ")),
    ))
}

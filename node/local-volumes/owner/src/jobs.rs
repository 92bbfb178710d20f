//! The backups that wait, and the progress of the backups and restores that commands follow.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};

use anyhow::Context;
use kactor_protocol::Timestamp;
use kactor_text::format::error_chain;
use kactor_volume_model::backup::Event;
use kactor_volume_model::commands::{JobResult, JobStatus};
use kactor_volume_model::records::BackupRecord;
use parking_lot::Mutex;

/// How many jobs are remembered, and how many may be unfinished.
const JOBS_MAX: usize = 256;

pub(crate) struct RequestedBackup {
    pub job: String,
    pub volume: String,
    pub verify_all: bool,
}

#[derive(Default)]
pub(crate) struct BackupQueue {
    /// Held during a backup, because each takes a process with its memory.
    pub turn: tokio::sync::Mutex<()>,
    pub requested: RefCell<Vec<RequestedBackup>>,
    /// When each volume got a backup that was stored but then failed. Retries would pile up, or displace older backups.
    pub stored_but_failed: RefCell<BTreeMap<String, Timestamp>>,
    /// By volume, the records that the cluster has not accepted yet, for example because its disk is full.
    pub unsaved: RefCell<BTreeMap<String, BackupRecord>>,
    /// The time from which the next round is scheduled. `None` while a backup is missing.
    pub complete_at: Cell<Option<Timestamp>>,
}

/// Oldest first.
#[derive(Default)]
pub(crate) struct Jobs(Mutex<VecDeque<(String, JobStatus)>>);

fn is_finished(status: &JobStatus) -> bool {
    matches!(status, JobStatus::Succeeded(_) | JobStatus::Failed(_))
}

impl Jobs {
    pub fn add(&self, job: &str, waits_for: &str) -> anyhow::Result<()> {
        let mut jobs = self.0.lock();
        jobs.retain(|it| it.0 != job);
        if jobs.len() >= JOBS_MAX {
            let finished = jobs.iter().position(|it| is_finished(&it.1));
            jobs.remove(finished.context("too many backups are waiting on this host")?);
        }
        jobs.push_back((job.to_owned(), JobStatus::Waiting(waits_for.to_owned())));
        Ok(())
    }

    pub fn update(&self, job: &str, status: JobStatus) {
        if let Some(entry) = self.0.lock().iter_mut().find(|it| it.0 == job && !is_finished(&it.1))
        {
            entry.1 = status;
        }
    }

    pub fn report(&self, job: &str, event: Event) {
        if let Event::Progress(progress) = event {
            self.update(job, JobStatus::Running(progress));
        } else if event == Event::WaitingForStore {
            self.update(job, JobStatus::Waiting("the bucket to respond".to_owned()));
        }
    }

    pub fn finish(&self, job: &str, result: &anyhow::Result<JobResult>) {
        let status = match result {
            Ok(result) => JobStatus::Succeeded(result.clone()),
            Err(error) => JobStatus::Failed(error_chain(error)),
        };
        self.update(job, status);
    }

    pub fn status(&self, job: &str) -> Option<JobStatus> {
        self.0.lock().iter().find(|it| it.0 == job).map(|it| it.1.clone())
    }
}

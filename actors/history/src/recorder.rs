//! Records the object change history: takes changes from the `ChangeFeed` queue and writes them to disk in batches
//! (frames). It skips status-only changes, and reads from the store any changes that the queue dropped.

use std::path::PathBuf;
use std::time::Duration;

use kactor_api::Api;
use kactor_api::request::USER_API_SERVER;
use kactor_disk_budget::HOST_FILES_BYTES;
use kactor_json::{JsonIndex, JsonNode};
use kactor_protocol::Timestamp;
use kactor_protocol::ids::Revision;
use kactor_store::{Change, StoredObject};

use crate::feed::{ChangeFeed, FeedItem, is_recorded};
use crate::frame::{ChangeKind, ChangeRecord, FrameBuilder, Position};
use crate::segments::{Limits, SegmentLog, SegmentReader};

/// An empty frame is written after this many unrecorded changes, which is fewer than the store compacts at a time.
/// Otherwise a crash would look like a gap.
const UNWRITTEN_REVISIONS_MAX: u64 = 1000;
const CATCH_UP_PAGE_LEN: usize = 256;
/// The store records the time of a revision only at this interval.
const TIME_SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// The user name prefix of the Endpoints and EndpointSlice controllers, whose updates only mirror pod status.
const ENDPOINT_CONTROLLERS: &str = "system:serviceaccount:kube-system:endpoint";

pub(crate) struct Recorder {
    api: Api,
    dir: PathBuf,
    log: SegmentLog,
    frame: FrameBuilder,
    /// Where `frame` starts.
    written: Position,
    /// Every change up to here has been processed.
    processed: Position,
    failure: Option<String>,
    /// Still set after a panic, which has lost the changes that were taken from the feed.
    is_flushing: bool,
}

impl Recorder {
    pub fn processed(&self) -> Position {
        self.processed
    }

    /// Continues the history in `dir`, or begins one at `start`.
    pub fn open(api: Api, dir: PathBuf, cluster: &str, limits: Limits, start: Position) -> Self {
        let log = SegmentLog::open(dir.clone(), cluster, limits);
        let written = log.last_position().unwrap_or(start);
        let frame = FrameBuilder::default();
        Self {
            api,
            dir,
            log,
            frame,
            written,
            processed: written,
            failure: None,
            is_flushing: false,
        }
    }

    /// Writes the changes in the feed.
    pub fn flush(&mut self, feed: &ChangeFeed) {
        let (mut items, applied) = feed.take();
        let mut filter = ChangeFilter::default();
        if std::mem::replace(&mut self.is_flushing, true) {
            (self.frame, self.processed) = (FrameBuilder::default(), self.written);
            items = vec![FeedItem::Missed(applied.revision)];
        }
        for item in items {
            match item {
                FeedItem::Change { change, time, author } => {
                    let author = author.as_ref().map_or("", |it| it.encoded());
                    self.record(&mut filter, &change, time, author);
                }
                FeedItem::Missed(until) => self.catch_up(&mut filter, until),
            }
        }
        if applied.revision > self.processed.revision {
            self.processed = applied;
        }
        let n_unwritten = self.processed.revision.0 - self.written.revision.0;
        if !self.frame.changes.is_empty() || n_unwritten >= UNWRITTEN_REVISIONS_MAX {
            self.write_frame();
        }
        self.is_flushing = false;
    }

    /// Persists the last processed position, and deletes history that exceeds the age limit.
    pub fn checkpoint(&mut self) {
        let now = self.api.env().wall();
        self.log.prune(0, now);
        if self.processed != self.written
            || self.failure.is_some()
            || self.log.needs_new_segment(now)
        {
            self.write_frame();
        }
    }

    pub fn reader(&self) -> SegmentReader {
        self.log.reader(self.written, self.api.env().wall())
    }

    fn record(
        &mut self,
        filter: &mut ChangeFilter,
        change: &Change,
        time: Timestamp,
        author: &str,
    ) {
        // After a restart, the store replays entries that are already recorded.
        if change.revision <= self.processed.revision {
            return;
        }
        let position = Position { revision: change.revision, time };
        // In the history, a damaged body would get a valid checksum. Leave a gap, so that readers are warned.
        let mut versions = change.previous.iter().chain(&change.current);
        if is_recorded(&change.key) && versions.any(|it| it.verify_body().is_err()) {
            self.write_frame();
            (self.written, self.processed) = (position, position);
            return;
        }
        self.processed = position;
        let Some(kind) = filter.classify(&self.api, change, author) else { return };
        let [before, after] = [&change.previous, &change.current]
            .map(|it| it.as_ref().map(|it| self.frame.add_body(&it.value)));
        let (revision, key, author) = (change.revision, change.key.clone(), author.to_owned());
        self.frame.changes.push(ChangeRecord { revision, time, key, kind, author, before, after });
        if self.frame.is_full() {
            self.write_frame();
        }
    }

    /// Records the changes that the store still has, without an author and with an approximate time.
    fn catch_up(&mut self, filter: &mut ChangeFilter, until: Revision) {
        let now = self.api.env().wall();
        while self.processed.revision < until {
            // `time_marks` holds periodic (timestamp, revision) samples.
            let (page, time_marks) = {
                let state = self.api.store().shared_state().read();
                let page = state.changes_after(self.processed.revision, CATCH_UP_PAGE_LEN);
                (page, state.meta_record().time_marks)
            };
            let time_of = |revision: Revision| {
                let sample = time_marks.iter().rev().find(|it| it.1 < revision);
                sample.or(time_marks.first()).map_or(now, |it| it.0)
            };
            match page {
                Ok(page) if page.first().is_some_and(|it| it.revision <= until) => {
                    for change in page.iter().take_while(|it| it.revision <= until) {
                        let time = time_of(change.revision).max(self.processed.time);
                        self.record(filter, change, time, "");
                    }
                }
                Ok(_) => return,
                Err(compacted) => {
                    self.write_frame();
                    let revision = compacted.oldest.min(until);
                    let time = time_of(revision).plus(TIME_SAMPLE_INTERVAL).min(now);
                    self.processed = Position { revision, time: time.max(self.processed.time) };
                    self.written = self.processed;
                }
            }
        }
    }

    /// A frame that cannot be written is dropped, which readers see as a gap.
    fn write_frame(&mut self) {
        let frame = std::mem::take(&mut self.frame).encode(self.written, self.processed);
        self.written = self.processed;
        let env = self.api.env();
        let free_bytes = env.disk.free_bytes(self.dir.parent().unwrap_or(&self.dir));
        let missing_bytes = free_bytes.map_or(0, |it| HOST_FILES_BYTES.saturating_sub(it));
        let freed_bytes = self.log.free_space(missing_bytes);
        if freed_bytes > 0 {
            tracing::warn!(freed_bytes, "removed old history, because the disk is nearly full");
        }
        if freed_bytes < missing_bytes {
            let mib = HOST_FILES_BYTES >> 20;
            return self.report_failure(&format!("the disk has less than {mib} MiB free"));
        }
        match self.log.append(&frame, env.wall()) {
            Ok(()) => self.failure = None,
            Err(error) => self.report_failure(&error),
        }
    }

    /// Why the last frame was not written.
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    fn report_failure(&mut self, cause: &dyn std::fmt::Display) {
        self.failure = Some(cause.to_string());
    }
}

/// Decides which changes are recorded. Holds the buffers for comparing two versions.
#[derive(Default)]
struct ChangeFilter {
    before: JsonIndex,
    after: JsonIndex,
}

impl ChangeFilter {
    fn classify(&mut self, api: &Api, change: &Change, author: &str) -> Option<ChangeKind> {
        if !is_recorded(&change.key) {
            return None;
        }
        match (&change.previous, &change.current) {
            (None, None) => None,
            // The hundreds of default objects would hide users' changes.
            (None, Some(_)) if author.split('|').next() == Some(USER_API_SERVER) => None,
            (None, Some(_)) => Some(ChangeKind::Create),
            (Some(_), None) => Some(ChangeKind::Delete),
            _ if author.starts_with(ENDPOINT_CONTROLLERS) => None,
            (Some(before), Some(after)) => self.classify_update(api, before, after),
        }
    }

    fn classify_update(
        &mut self,
        api: &Api,
        before: &StoredObject,
        after: &StoredObject,
    ) -> Option<ChangeKind> {
        // A key rotation changes only the ciphertext.
        self.before.load(api.decrypt_stored(before).unwrap_or_default());
        self.after.load(api.decrypt_stored(after).unwrap_or_default());
        let (Some(before), Some(after)) = (self.before.root(), self.after.root()) else {
            return Some(ChangeKind::Update);
        };
        let (before, after) = (significant_fields(before), significant_fields(after));
        if after.is_terminating && !before.is_terminating {
            return Some(ChangeKind::MarkDeleted);
        }
        (before.texts != after.texts).then_some(ChangeKind::Update)
    }
}

struct SignificantFields<'a> {
    /// The names and values of all fields except `status`, `metadata.managedFields` and `metadata.generation`.
    texts: Vec<[&'a [u8]; 2]>,
    is_terminating: bool,
}

fn significant_fields(object: JsonNode<'_>) -> SignificantFields<'_> {
    let mut fields = SignificantFields { texts: Vec::with_capacity(16), is_terminating: false };
    for (name, value) in object.members() {
        match name.text() {
            b"\"status\"" => {}
            b"\"metadata\"" => {
                for (name, value) in value.members() {
                    let name = name.text();
                    fields.is_terminating |= name == b"\"deletionTimestamp\"";
                    if name != b"\"managedFields\"" && name != b"\"generation\"" {
                        fields.texts.push([name, value.text()]);
                    }
                }
            }
            name => fields.texts.push([name, value.text()]),
        }
    }
    fields
}

//! Captures a group of volumes as of one instant, and freezes their pods only if nothing else achieves that.
//!
//! ```text
//! one Btrfs snapshot ─────────────────────────────────────────────────► snapshot
//! first scan ──► catch-up rounds ──► a round without changes ─────────► unchanged
//!                       └──────────► freeze, scan, compare, thaw ─────► frozen
//! ```

use std::path::Path;
use std::time::{Duration, Instant};

use kactor_mounts::capture::FILE_CLOCK_TICK;
use kactor_volume_model::backup::{CaptureFailure, Consistency, Event, Pause};

use crate::capture::Capture;
use crate::error::Error;
use crate::{btrfs, clock};

const ROUNDS_MAX: u32 = 4;
/// The pause will be about as long as the last round, and this is short enough.
const SHORT_ROUND: Duration = Duration::from_millis(200);
/// A round competes with the application, so only one of this many times the limit shows that a freeze is in vain.
const HOPELESS_FACTOR: u32 = 3;

/// What an operation needs from the process that has started it.
pub trait Caller: Sync {
    fn on_event(&self, event: Event);

    /// Returns once no process of the volumes' pods runs, or with the reason why not. Called at most once.
    fn freeze(&self) -> Result<(), String>;

    /// Follows each successful `freeze`.
    fn thaw(&self) -> Pause;

    /// Whether the pre hooks were in effect during the whole read. Called at most once, before the post hooks.
    fn have_hooks_held(&self) -> bool {
        false
    }
}

pub(crate) struct GroupCapture<'a, 'b> {
    pub captures: &'a mut [Capture<'b>],
    pub freeze_limit: Option<Duration>,
    pub caller: &'a dyn Caller,
    pub pause: Option<Duration>,
    /// Whether hooks stand in for the freeze. After `run`, only if that was needed and confirmed.
    pub is_quiesced: bool,
}

impl<'b> GroupCapture<'_, 'b> {
    /// On success, the scanners' listings are from one instant.
    pub fn run(&mut self) -> Result<Consistency, CaptureFailure> {
        self.sync();
        if self.take_snapshot() {
            self.is_quiesced = false;
            self.caller.on_event(Event::Captured);
            self.members().into_iter().for_each(Capture::upload);
            return Ok(Consistency::Snapshot);
        }
        self.members().into_iter().for_each(Capture::begin);
        let result = self.converge();
        self.is_quiesced = self.is_quiesced && result.is_err() && self.caller.have_hooks_held();
        self.caller.on_event(Event::Captured);
        result
    }

    /// A volume whose backup has failed does not hold up the others.
    fn members(&mut self) -> Vec<&mut Capture<'b>> {
        self.captures.iter_mut().filter(|it| it.input.status.check().is_ok()).collect()
    }

    fn sync(&mut self) {
        self.members().into_iter().for_each(|it| it.scanner.sync());
    }

    fn take_snapshot(&mut self) -> bool {
        let inputs = self.captures.iter().map(|it| it.input);
        let volumes: Vec<&Path> = inputs.map(|it| it.root.path.as_path()).collect();
        if !btrfs::share_subvolume(&volumes) {
            return false;
        }
        let first = &mut self.captures[0];
        match first.scratch().clear().and_then(|it| btrfs::snapshot(&volumes, it)) {
            Ok(dirs) => {
                for (capture, dir) in self.captures.iter_mut().zip(dirs) {
                    capture.scanner.dir = dir;
                }
                true
            }
            Err(error) => {
                first.input.status.warn(&format!("failed to take a Btrfs snapshot: {error}"));
                false
            }
        }
    }

    fn converge(&mut self) -> Result<Consistency, CaptureFailure> {
        let Some(limit) = self.freeze_limit else {
            self.caller.on_event(Event::CatchingUp);
            // The scan only compares.
            self.members().into_iter().for_each(|it| it.scratch().spool_bytes_max = 0);
            return match self.catch_up()? {
                true => Err(CaptureFailure::FreezeNotAllowed),
                false => Ok(Consistency::Unchanged),
            };
        };
        let mut shortest = Duration::MAX;
        for round in 1..=ROUNDS_MAX {
            self.caller.on_event(Event::CatchingUp);
            self.sync();
            let start = clock::instant();
            if !self.catch_up()? {
                return Ok(Consistency::Unchanged);
            }
            let length = start.elapsed();
            if self.has_overflowed() {
                if round > 1 {
                    return Err(CaptureFailure::NoSpace);
                }
                // The first scan may have taken hours. Less will change during a second upload.
                let full = self.members().into_iter().filter(|it| it.has_overflowed());
                full.for_each(Capture::empty_spool);
                continue;
            }
            let is_improving = length + length / 4 < shortest;
            shortest = shortest.min(length);
            if length < SHORT_ROUND || !is_improving {
                break;
            }
        }
        if shortest / HOPELESS_FACTOR > limit {
            return Err(CaptureFailure::TooSlow);
        }
        self.capture_frozen(limit).map(|()| Consistency::Frozen)
    }

    fn has_overflowed(&mut self) -> bool {
        self.members().iter().any(|it| it.has_overflowed())
    }

    /// Returns whether any volume has changed.
    fn catch_up(&mut self) -> Result<bool, CaptureFailure> {
        let mut has_changed = false;
        for capture in self.members() {
            match capture.catch_up() {
                Ok(is_different) => has_changed |= is_different,
                Err(_) if capture.input.status.check().is_err() => {}
                Err(error) => return Err(read_failure(error)),
            }
        }
        Ok(has_changed)
    }

    fn capture_frozen(&mut self, limit: Duration) -> Result<(), CaptureFailure> {
        self.caller.freeze().map_err(CaptureFailure::FreezeFailed)?;
        self.set_deadline(clock::instant().checked_add(limit));
        let result = self.scan_and_compare();
        let pause = self.caller.thaw();
        self.set_deadline(None);
        self.pause = Some(pause.length);
        match (pause.has_held, result) {
            _ if self.has_overflowed() => Err(CaptureFailure::NoSpace),
            (true, Ok(())) => Ok(()),
            _ if pause.length >= limit => Err(CaptureFailure::TooSlow),
            (false, _) => Err(CaptureFailure::Interrupted),
            (true, failure) => failure,
        }
    }

    fn set_deadline(&mut self, deadline: Option<Instant>) {
        self.captures.iter_mut().for_each(|it| it.scanner.reader.deadline = deadline);
    }

    fn scan_and_compare(&mut self) -> Result<(), CaptureFailure> {
        // From then on, any write gives a file another time than the pods have left.
        std::thread::sleep(FILE_CLOCK_TICK);
        self.catch_up()?;
        // A writer outside the pods must not hide within one tick.
        std::thread::sleep(FILE_CLOCK_TICK);
        for capture in self.members() {
            if !capture.scanner.is_listing_current().map_err(read_failure)? {
                return Err(CaptureFailure::OtherWriter);
            }
        }
        Ok(())
    }
}

fn read_failure(error: Error) -> CaptureFailure {
    CaptureFailure::ReadFailed(error.message)
}

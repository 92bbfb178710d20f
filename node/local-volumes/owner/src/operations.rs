//! The operations that the leader has started on this host, and their results. Pure.
//!
//! The leader repeats a request that was lost, and most steps must not run twice. So each slot keeps the result of its
//! latest operation until the leader starts the next one there.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_protocol::volumes::{OperationId, OperationStatus, VolumeError, VolumeOutput};

const SLOTS_MAX: usize = 256;
/// Longer than the leader repeats a request.
const RESULT_AGE_MAX: Duration = Duration::from_secs(600);

pub(crate) type OperationReply = Result<OperationStatus, VolumeError>;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The caller must run it, and then call `finish`.
    New,
    Repeated,
}

struct Slot {
    sequence: u64,
    /// `None` while it runs.
    end: Option<OperationEnd>,
}

struct OperationEnd {
    at: Duration,
    result: Result<VolumeOutput, VolumeError>,
}

/// Times are monotonic.
#[derive(Default)]
pub(crate) struct Operations {
    slots: BTreeMap<u64, Slot>,
}

impl Operations {
    pub fn admit(&mut self, id: OperationId) -> Result<Admission, VolumeError> {
        match self.slots.get(&id.slot) {
            Some(slot) if slot.sequence == id.sequence => return Ok(Admission::Repeated),
            Some(slot) if slot.sequence > id.sequence => return Err(VolumeError::Superseded),
            Some(slot) if slot.end.is_none() => return Err(VolumeError::Busy),
            None if self.slots.len() >= SLOTS_MAX => {
                let (_, oldest) = self.oldest_result().ok_or(VolumeError::Busy)?;
                self.slots.remove(&oldest);
            }
            _ => {}
        }
        self.slots.insert(id.slot, Slot { sequence: id.sequence, end: None });
        Ok(Admission::New)
    }

    pub fn finish(
        &mut self,
        id: OperationId,
        result: Result<VolumeOutput, VolumeError>,
        now: Duration,
    ) {
        let slot = self.slots.get_mut(&id.slot).expect("a running operation keeps its slot");
        assert_eq!(slot.sequence, id.sequence);
        slot.end = Some(OperationEnd { at: now, result });
    }

    pub fn is_running(&self, id: OperationId) -> bool {
        self.slots.get(&id.slot).is_some_and(|it| it.sequence == id.sequence && it.end.is_none())
    }

    pub fn status(&self, id: OperationId) -> OperationReply {
        match self.slots.get(&id.slot) {
            Some(slot) if slot.sequence > id.sequence => Err(VolumeError::Superseded),
            Some(slot) if slot.sequence == id.sequence => match &slot.end {
                Some(end) => end.result.clone().map(OperationStatus::Done),
                None => Ok(OperationStatus::Running),
            },
            _ => Err(VolumeError::UnknownOperation),
        }
    }

    /// Returns the time until the next result expires.
    pub fn expire(&mut self, now: Duration) -> Option<Duration> {
        self.slots.retain(|_, it| it.end.as_ref().is_none_or(|it| now < it.at + RESULT_AGE_MAX));
        self.oldest_result().map(|(at, _)| at + RESULT_AGE_MAX - now)
    }

    /// Its time and its slot.
    fn oldest_result(&self) -> Option<(Duration, u64)> {
        self.slots.iter().filter_map(|(id, slot)| Some((slot.end.as_ref()?.at, *id))).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(slot: u64, sequence: u64) -> OperationId {
        OperationId { slot, sequence }
    }

    #[test]
    fn operation_runs_once_however_its_requests_arrive() {
        let (mut operations, now) = (Operations::default(), Duration::ZERO);
        assert_eq!(operations.status(id(1, 5)), Err(VolumeError::UnknownOperation));
        assert_eq!(operations.admit(id(1, 5)), Ok(Admission::New));
        assert_eq!(operations.admit(id(1, 5)), Ok(Admission::Repeated));
        assert_eq!(operations.admit(id(1, 6)), Err(VolumeError::Busy));
        assert_eq!(operations.status(id(1, 5)), Ok(OperationStatus::Running));
        operations.finish(id(1, 5), Ok(VolumeOutput::Done), now);
        assert_eq!(operations.admit(id(1, 5)), Ok(Admission::Repeated));
        assert_eq!(operations.status(id(1, 5)), Ok(OperationStatus::Done(VolumeOutput::Done)));
        assert_eq!(operations.admit(id(1, 6)), Ok(Admission::New));
        assert_eq!(operations.admit(id(1, 5)), Err(VolumeError::Superseded));
    }

    #[test]
    fn only_results_give_way_or_expire() {
        let (mut operations, now) = (Operations::default(), Duration::ZERO);
        for slot in 0..SLOTS_MAX as u64 {
            operations.admit(id(slot, 0)).unwrap();
        }
        assert_eq!(operations.admit(id(999, 0)), Err(VolumeError::Busy));
        operations.finish(id(7, 0), Ok(VolumeOutput::Done), now);
        assert_eq!(operations.admit(id(999, 0)), Ok(Admission::New));
        operations.finish(id(8, 0), Ok(VolumeOutput::Done), now);
        assert_eq!(operations.expire(now), Some(RESULT_AGE_MAX));
        assert_eq!(operations.expire(RESULT_AGE_MAX), None);
        assert_eq!(operations.slots.len(), SLOTS_MAX - 1);
    }
}

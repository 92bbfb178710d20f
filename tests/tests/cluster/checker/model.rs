//! What a single server without concurrency answers to a request on one object.

use super::history::{ApiAnswer, ApiCall, ApiOperation, ObjectState, WriteVerb};

enum WriteEffect {
    Store { value: u64, status: u64 },
    Remove,
    Fail(ApiAnswer),
}

fn effect(write: WriteVerb, state: Option<ObjectState>) -> WriteEffect {
    let Some(ObjectState { uid, revision, value, status, .. }) = state else {
        return match write {
            WriteVerb::Create(value) => WriteEffect::Store { value, status: 0 },
            _ => WriteEffect::Fail(ApiAnswer::NotFound),
        };
    };
    match write {
        WriteVerb::Create(_) => WriteEffect::Fail(ApiAnswer::AlreadyExists),
        WriteVerb::Replace { if_revision, .. } if if_revision != revision => {
            WriteEffect::Fail(ApiAnswer::Conflict)
        }
        WriteVerb::Delete { if_uid: Some(required) } if required != uid => {
            WriteEffect::Fail(ApiAnswer::Conflict)
        }
        WriteVerb::Patch(value)
        | WriteVerb::PatchScale(value)
        | WriteVerb::Replace { value, .. } => WriteEffect::Store { value, status },
        WriteVerb::PatchStatus(status) => WriteEffect::Store { value, status },
        WriteVerb::Delete { .. } => WriteEffect::Remove,
    }
}

pub fn has_precondition(write: WriteVerb) -> bool {
    matches!(write, WriteVerb::Replace { .. } | WriteVerb::Delete { if_uid: Some(_) })
}

/// Whether the answer says something about the state.
pub fn is_observation(call: &ApiCall) -> bool {
    let ApiOperation::Write { write, is_dry_run, .. } = call.operation else {
        return call.answer.is_definite();
    };
    match call.answer {
        // kube-apiserver lets a dry-run create succeed whenever it fails to read the object (`DryRunnableStorage`).
        ApiAnswer::Object(_) if is_dry_run => !matches!(write, WriteVerb::Create(_)),
        // A server may give up on a write that keeps colliding with others.
        ApiAnswer::Conflict => has_precondition(write),
        _ => call.answer.is_definite(),
    }
}

/// Whether the call gets its answer from an object in `state` and leaves it as it is.
pub fn is_answer_without_change(call: &ApiCall, state: Option<ObjectState>) -> bool {
    let ApiOperation::Write { write, is_dry_run, .. } = call.operation else {
        return call.answer == state.map_or(ApiAnswer::NotFound, ApiAnswer::Object);
    };
    match (effect(write, state), state) {
        (WriteEffect::Fail(answer), _) => call.answer == answer,
        (WriteEffect::Store { value, status }, Some(old)) => {
            let new = ObjectState { value, status, ..old };
            (is_dry_run || new == old) && call.answer == ApiAnswer::Object(new)
        }
        (WriteEffect::Remove, Some(old)) => {
            is_dry_run && call.answer == ApiAnswer::Deleted { uid: old.uid }
        }
        (_, None) => false,
    }
}

/// Whether `write` can turn `old` into `new`. A write of the current value may make a new version, since it can change
/// `managedFields`.
pub fn can_cause(write: WriteVerb, old: Option<ObjectState>, new: Option<ObjectState>) -> bool {
    match (effect(write, old), new) {
        (WriteEffect::Store { value, status }, Some(new)) => {
            (value, status) == (new.value, new.status)
        }
        (WriteEffect::Remove, None) => true,
        _ => false,
    }
}

/// Whether the call gets its answer by turning `old` into `new`.
pub fn is_answer_to_change(
    call: &ApiCall,
    old: Option<ObjectState>,
    new: Option<ObjectState>,
) -> bool {
    let answer = new.map(ApiAnswer::Object).or(old.map(|it| ApiAnswer::Deleted { uid: it.uid }));
    call.operation.real_write().is_some_and(|it| can_cause(it, old, new))
        && answer.as_ref() == Some(&call.answer)
}

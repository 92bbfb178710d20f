//! The steps of an update without admission, for tests.

use kactor_json::Value;

use super::Update;
use crate::descriptor::Kind;
use crate::field_error::FieldError;
use crate::status::Status;

pub(crate) fn prepare_update(kind: &Kind, new: &mut Value, old: &Value) -> Result<(), Status> {
    accept_and_prepare(&Update::new(kind, None, old), new)
}

pub(crate) fn check_update(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    Update::new(kind, None, old).check(new)
}

pub(crate) fn prepare_subresource(
    kind: &Kind,
    name: &str,
    new: &mut Value,
    old: &Value,
) -> Result<(), Status> {
    let subresource = kind.subresource(name).ok_or_else(Status::path_not_found)?;
    accept_and_prepare(&Update::new(kind, Some(subresource), old), new)
}

pub(crate) fn check_subresource(
    kind: &Kind,
    name: &str,
    new: &Value,
    old: &Value,
) -> Vec<FieldError> {
    Update::new(kind, kind.subresource(name), old).check(new)
}

fn accept_and_prepare(update: &Update<'_>, new: &mut Value) -> Result<(), Status> {
    update.accept(new)?;
    update.prepare(new)
}

//! Dispatches a kind's operations to its built-in strategy, or to its CRD.

use kactor_json::Value;
use kactor_protocol::Timestamp;

use super::Kind;
use crate::field_error::{self, FieldError};
use crate::printer::Column;

impl Kind {
    /// Applies defaults; idempotent.
    pub fn apply_defaults(&self, object: &mut Value) {
        match &self.custom {
            Some(custom) => custom.apply_defaults(object),
            None => (self.strategy.apply_defaults)(object),
        }
    }

    /// Validates an object except for its metadata. `old` is `None` for a create.
    pub fn validate(&self, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
        if let Some(custom) = &self.custom {
            return custom.validate(new, old);
        }
        let mut errors = match old {
            None => (self.strategy.validate)(new),
            Some(old) => field_error::ratcheted_errors(self.strategy.validate, new, old),
        };
        errors.extend(match old {
            None => (self.strategy.validate_create)(new),
            Some(old) => (self.strategy.validate_update)(new, old),
        });
        errors
    }

    /// Warnings about fields that are accepted but deprecated or ineffective.
    pub fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        (self.strategy.warnings)(new, old)
    }

    /// The table columns.
    pub fn columns(&self) -> &[Column] {
        match &self.custom {
            Some(custom) => custom.columns(),
            None => self.printer.columns,
        }
    }

    /// The table cells of an object, one for each column.
    pub fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        match &self.custom {
            Some(custom) => custom.cells(object, now),
            None => (self.printer.cells)(object, now),
        }
    }
}

//! Converts CEL values to JSON, for the patches of mutating policies.
//!
//! Subvalues can be shared, so a short expression can describe an exponentially large value. Check the size here before
//! storing or serializing a value.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kactor_json::{Number, Value as Json};

use super::{ListValue, MapKey, MapValue, Value};
use crate::error::EvaluateError;
use crate::limits::VALUE_LEN_MAX;
use crate::time;

/// Maximum recursion depth.
const DEPTH_MAX: usize = 200;
/// Doubles up to 2^53 represent integers exactly.
const SAFE_INTEGER_MAX: f64 = 9_007_199_254_740_992.0;

impl Value<'_> {
    /// Converts the value to JSON.
    ///
    /// # Errors
    /// Fails if the value has no JSON representation, or is too large or too deep.
    pub fn to_json(&self) -> Result<Json, EvaluateError> {
        JsonWriter { remaining: VALUE_LEN_MAX }.write_value(self, DEPTH_MAX)
    }

    /// Whether the value is small and shallow enough to traverse. Borrowed JSON values do not count.
    pub fn is_bounded(&self) -> bool {
        let mut remaining = VALUE_LEN_MAX;
        is_bounded(self, &mut remaining, DEPTH_MAX)
    }
}

fn is_bounded(value: &Value<'_>, remaining: &mut usize, remaining_depth: usize) -> bool {
    let (Some(rest), Some(child_depth)) =
        (remaining.checked_sub(1), remaining_depth.checked_sub(1))
    else {
        return false;
    };
    *remaining = rest;
    match value {
        Value::List(ListValue::Owned(it)) => {
            it.iter().all(|it| is_bounded(it, remaining, child_depth))
        }
        Value::Map(MapValue::Owned(it) | MapValue::EmptyByDefault(it)) => {
            it.values().all(|it| is_bounded(it, remaining, child_depth))
        }
        Value::Optional(Some(it)) => is_bounded(it, remaining, child_depth),
        _ => true,
    }
}

fn too_large() -> EvaluateError {
    EvaluateError::TooLarge { len_max: VALUE_LEN_MAX }
}

struct JsonWriter {
    /// The remaining budget of characters and elements.
    remaining: usize,
}

impl JsonWriter {
    fn spend(&mut self, size: usize) -> Result<(), EvaluateError> {
        self.remaining = self.remaining.checked_sub(size).ok_or_else(too_large)?;
        Ok(())
    }

    fn write_value(
        &mut self,
        value: &Value<'_>,
        remaining_depth: usize,
    ) -> Result<Json, EvaluateError> {
        self.spend(1)?;
        let child_depth = remaining_depth.checked_sub(1).ok_or_else(too_large)?;
        Ok(match value {
            Value::Null => Json::Null,
            Value::Bool(it) => Json::from(*it),
            Value::Int(it) => Json::from(*it),
            Value::Uint(it) => Json::from(*it),
            Value::Double(it) => number_to_json(*it)?,
            Value::String(it) => self.write_string(it.as_str().to_owned())?,
            Value::Bytes(it) => self.write_string(BASE64_STANDARD.encode(it))?,
            Value::Duration(it) => Json::from(time::format_duration(*it)),
            Value::Timestamp(it) => Json::from(it.to_string()),
            Value::List(ListValue::Json(items, _)) => {
                items.iter().try_for_each(|it| self.charge_json(it))?;
                Json::Array(items.to_vec())
            }
            Value::List(ListValue::Owned(items)) => {
                let items = items.iter().map(|it| self.write_value(it, child_depth));
                Json::Array(items.collect::<Result<_, _>>()?)
            }
            Value::Map(MapValue::Json(entries, _)) => {
                self.charge_entries(entries)?;
                Json::Object((*entries).clone())
            }
            Value::Map(MapValue::Owned(entries) | MapValue::EmptyByDefault(entries)) => {
                let mut object = kactor_json::Map::new();
                for (key, value) in entries.iter() {
                    let key = key_to_string(key);
                    self.spend(key.len())?;
                    object.insert(key, self.write_value(value, child_depth)?);
                }
                Json::Object(object)
            }
            Value::Optional(Some(it)) => self.write_value(it, child_depth)?,
            other => {
                let type_name = other.type_name();
                return Err(EvaluateError::failed(format!(
                    "cannot convert a value of type '{type_name}' to JSON"
                )));
            }
        })
    }

    fn write_string(&mut self, text: String) -> Result<Json, EvaluateError> {
        self.spend(text.len())?;
        Ok(Json::String(text.into()))
    }

    /// Charges the size of a borrowed JSON value before it is copied.
    fn charge_json(&mut self, json: &Json) -> Result<(), EvaluateError> {
        self.spend(1)?;
        match json {
            Json::String(it) => self.spend(it.len()),
            Json::Array(items) => items.iter().try_for_each(|it| self.charge_json(it)),
            Json::Object(entries) => self.charge_entries(entries),
            _ => Ok(()),
        }
    }

    fn charge_entries(&mut self, entries: &kactor_json::Map) -> Result<(), EvaluateError> {
        for (key, value) in entries {
            self.spend(key.len())?;
            self.charge_json(value)?;
        }
        Ok(())
    }
}

fn number_to_json(value: f64) -> Result<Json, EvaluateError> {
    if value.fract() == 0.0 && value.abs() <= SAFE_INTEGER_MAX {
        return Ok(Json::from(value as i64));
    }
    let number = Number::from_f64(value).map(Json::Number);
    number
        .ok_or_else(|| EvaluateError::failed(format!("cannot convert the number {value} to JSON")))
}

fn key_to_string(key: &MapKey) -> String {
    match key {
        MapKey::Bool(it) => it.to_string(),
        MapKey::Int(it) => it.to_string(),
        MapKey::Uint(it) => it.to_string(),
        MapKey::String(it) => it.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;
    use crate::{Bindings, CelEnv, CostBudget, Program, Type};

    fn eval_to_json(source: &str) -> Result<Json, String> {
        let cel_env = CelEnv::new().variable("object", Type::Dyn).message_type("Object");
        let object = json!({"spec": {"ports": [{"port": 80}], "name": "a"}});
        let dyn_type = Type::Dyn;
        let bindings = Bindings::new().bind("object", &object, &dyn_type);
        let program = Program::compile(source, &cel_env).map_err(|it| it.to_string())?;
        let value = program.evaluate(&bindings, &mut CostBudget::new(1_000_000));
        value.and_then(|it| it.to_json()).map_err(|it| it.to_string())
    }

    #[test]
    fn converts_values_to_json() {
        for (source, expected) in [
            ("object.spec", json!({"ports": [{"port": 80}], "name": "a"})),
            (
                "Object{spec: Object.spec{replicas: 3, labels: {'a/b': 'c'}}}",
                json!({"spec": {"replicas": 3, "labels": {"a/b": "c"}}}),
            ),
            ("[1.0, 2.5]", json!([1, 2.5])),
            ("object.spec.ports + []", json!([{"port": 80}])),
            ("duration('90s')", json!("90s")),
            ("b'ab'", json!("YWI=")),
            ("'/labels/' + jsonpatch.escapeKey('a/b~c')", json!("/labels/a~1b~0c")),
        ] {
            assert_eq!(eval_to_json(source), Ok(expected), "{source}");
        }
        assert_eq!(
            eval_to_json("type(1)"),
            Err("cannot convert a value of type 'type' to JSON".to_owned())
        );
    }

    #[test]
    fn rejects_exponentially_large_and_deep_values() {
        let doubled = |value: Value<'static>| Value::list(vec![value.clone(), value]);
        let wide = (0..60).fold(Value::Int(1), |value, _| doubled(value));
        let deep = (0..300).fold(Value::Int(1), |value, _| Value::list(vec![value]));
        for value in [wide, deep] {
            assert!(!value.is_bounded());
            assert_eq!(value.to_json(), Err(too_large()));
        }
        assert!(Value::list(vec![Value::Int(1)]).is_bounded());
    }
}

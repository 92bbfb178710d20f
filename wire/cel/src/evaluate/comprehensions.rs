//! Evaluates CEL comprehensions over lists and maps.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Interpreter, insert_unique};
use crate::error::EvaluateError;
use crate::estimate::loop_overhead;
use crate::functions::lists::sort_by_keys;
use crate::syntax::{Comprehension, ComprehensionKind};
use crate::value::{EvalResult, ListValue, MapValue, Value};

/// The intermediate result of a comprehension.
#[derive(Default)]
struct Accumulator<'a> {
    count: u64,
    values: Vec<Value<'a>>,
    /// Sort keys with their values.
    pairs: Vec<(Value<'a>, Value<'a>)>,
    entries: BTreeMap<crate::value::MapKey, Value<'a>>,
    /// The first error in `all` or `exists`, which is ignored if another element decides the result.
    error: Option<EvaluateError>,
}

/// The collection being iterated.
enum IterRange<'a> {
    List(ListValue<'a>),
    /// A map and its keys.
    Map(MapValue<'a>, Vec<Value<'a>>),
}

impl<'a> IterRange<'a> {
    fn from_value(value: Value<'a>) -> Result<IterRange<'a>, EvaluateError> {
        match value {
            Value::List(list) => Ok(IterRange::List(list)),
            Value::Map(map) => {
                let keys = map.keys();
                Ok(IterRange::Map(map, keys))
            }
            _ => Err(EvaluateError::no_overload()),
        }
    }

    fn len(&self) -> usize {
        match self {
            IterRange::List(list) => list.len(),
            IterRange::Map(_, keys) => keys.len(),
        }
    }

    /// The value of a single iteration variable: the list element or the map key.
    fn single(&self, index: usize) -> EvalResult<'a> {
        match self {
            IterRange::List(list) => list.get(index),
            IterRange::Map(_, keys) => Ok(keys[index].clone()),
        }
    }

    /// The values of two iteration variables: the index or key, and the element.
    fn pair(&self, index: usize) -> Result<(Value<'a>, Value<'a>), EvaluateError> {
        match self {
            IterRange::List(list) => {
                Ok((Value::Int(i64::try_from(index).unwrap_or(i64::MAX)), list.get(index)?))
            }
            IterRange::Map(map, keys) => {
                let value = map.get(&keys[index])?.unwrap_or(Value::Null);
                Ok((keys[index].clone(), value))
            }
        }
    }
}

impl<'a> Interpreter<'a, '_> {
    pub(super) fn eval_comprehension(
        &mut self,
        comprehension: &'a Comprehension,
    ) -> EvalResult<'a> {
        let range = IterRange::from_value(self.eval(&comprehension.range)?)?;
        let (fixed_cost, _) = loop_overhead(comprehension.kind);
        self.spend(fixed_cost)?;
        let mut accumulator = Accumulator::default();
        let depth = self.locals.len();
        for index in 0..range.len() {
            let outcome = self.iterate(comprehension, &range, index, &mut accumulator);
            self.locals.truncate(depth);
            if let Some(result) = outcome? {
                return Ok(result);
            }
        }
        if let Some(error) = accumulator.error {
            return Err(error);
        }
        let value = match comprehension.kind {
            ComprehensionKind::All => Value::Bool(true),
            ComprehensionKind::Exists => Value::Bool(false),
            ComprehensionKind::ExistsOne => Value::Bool(accumulator.count == 1),
            ComprehensionKind::Filter | ComprehensionKind::Map => Value::list(accumulator.values),
            ComprehensionKind::SortBy => {
                let len = accumulator.pairs.len() as u64;
                self.spend(len.saturating_mul(len).saturating_mul(2))?;
                sort_by_keys(accumulator.pairs)?
            }
            ComprehensionKind::TransformMap | ComprehensionKind::TransformMapEntry => {
                Value::Map(MapValue::Owned(Arc::new(accumulator.entries)))
            }
        };
        self.track_allocation(&value)?;
        Ok(value)
    }

    /// Runs one iteration. Returns a value if it decides the result.
    fn iterate(
        &mut self,
        comprehension: &'a Comprehension,
        range: &IterRange<'a>,
        index: usize,
        accumulator: &mut Accumulator<'a>,
    ) -> Result<Option<Value<'a>>, EvaluateError> {
        self.spend(loop_overhead(comprehension.kind).1)?;
        match comprehension.variables.as_slice() {
            [first] => self.locals.push((first, range.single(index)?)),
            [first, second] => {
                let (key, element) = range.pair(index)?;
                self.locals.push((first, key));
                self.locals.push((second, element));
            }
            _ => return Err(EvaluateError::no_overload()),
        }
        if let Some(condition) = &comprehension.condition
            && !self.eval_bool(condition)?
        {
            return Ok(None);
        }
        match comprehension.kind {
            ComprehensionKind::All | ComprehensionKind::Exists => {
                let short_circuit_on = comprehension.kind == ComprehensionKind::Exists;
                match self.eval_bool(&comprehension.body) {
                    Ok(result) if result == short_circuit_on => {
                        return Ok(Some(Value::Bool(short_circuit_on)));
                    }
                    Ok(_) => {}
                    Err(error) if error.is_fatal() => return Err(error),
                    Err(error) => accumulator.error = accumulator.error.take().or(Some(error)),
                }
            }
            ComprehensionKind::ExistsOne => {
                accumulator.count += u64::from(self.eval_bool(&comprehension.body)?)
            }
            ComprehensionKind::Filter => {
                if self.eval_bool(&comprehension.body)? {
                    accumulator.values.push(range.single(index)?);
                }
            }
            ComprehensionKind::Map => accumulator.values.push(self.eval(&comprehension.body)?),
            ComprehensionKind::SortBy => {
                let key = self.eval(&comprehension.body)?;
                accumulator.pairs.push((key, range.single(index)?));
            }
            ComprehensionKind::TransformMap => {
                let value = self.eval(&comprehension.body)?;
                insert_unique(&mut accumulator.entries, &range.pair(index)?.0, value)?;
            }
            ComprehensionKind::TransformMapEntry => {
                let Value::Map(map) = self.eval(&comprehension.body)? else {
                    return Err(EvaluateError::no_overload());
                };
                for key in map.keys() {
                    let value = map.get(&key)?.unwrap_or(Value::Null);
                    insert_unique(&mut accumulator.entries, &key, value)?;
                }
            }
        }
        Ok(None)
    }
}

//! Matches devices against classes and requests: CEL selectors and taints.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_cache::{devices, json};
use kactor_cel::value::{MapKey, MapValue};
use kactor_cel::{Bindings, CelEnv, CostBudget, Program, Type, Value as Cel};
use serde_json::Value;

use super::SliceDevice;

/// Cost limit of one expression for one device (CELSelectorExpressionMaxCost in resource/v1).
const COST_MAX: u64 = 1_000_000;

/// CEL expressions over a device, all of which must be true.
#[derive(Debug, Default)]
pub struct DeviceSelectors(Vec<Program>);

impl DeviceSelectors {
    /// Compiles the selectors of a class spec or request. `source` is the prefix of error messages.
    pub fn add(&mut self, spec: &Value, source: &str) -> Result<(), String> {
        let declarations = CelEnv::new().variable("device", Type::Dyn).with_bind();
        for (index, it) in json::list(spec, "/selectors").iter().enumerate() {
            let text = json::text(it, "/cel/expression");
            let program = Program::compile(text, &declarations).map_err(|error| {
                format!("{source}: selector #{index}: CEL compile error: {error}")
            })?;
            self.0.push(program);
        }
        Ok(())
    }

    /// Whether the device matches. A failing expression is an error, not a mismatch. The evaluation cost is subtracted
    /// from `cost_left`.
    pub fn select(&self, device: &Cel<'static>, cost_left: &Cell<u64>) -> Result<bool, String> {
        let bindings = Bindings::new().bind_value("device", device.clone());
        for program in &self.0 {
            let mut budget = CostBudget::new(COST_MAX.min(cost_left.get()));
            let value = program.evaluate(&bindings, &mut budget);
            cost_left.set(cost_left.get().saturating_sub(budget.spent()));
            let value = value.map_err(|error| format!("CEL runtime error: {error}"))?;
            match value.as_bool() {
                Some(true) => {}
                Some(false) => return Ok(false),
                None => {
                    return Err("CEL runtime error: expression did not return a bool".to_owned());
                }
            }
        }
        Ok(true)
    }
}

fn text(it: &str) -> Arc<str> {
    Arc::from(it)
}

/// Builds the `device` variable of CEL expressions. Any domain can be looked up, so `domains` may be empty: it only
/// adds keys.
pub fn to_cel(device: &SliceDevice<'_>, domains: &BTreeSet<&str>) -> Cel<'static> {
    let by_domain = |field: &str, value: fn(&Value) -> Option<Cel<'static>>| {
        let mut values_by_domain: BTreeMap<&str, BTreeMap<MapKey, Cel<'static>>> =
            domains.iter().map(|it| (*it, BTreeMap::new())).collect();
        for (name, it) in device.device[field].as_object().into_iter().flatten() {
            let (domain, name) =
                name.split_once('/').unwrap_or((device.slice.driver.as_str(), name.as_str()));
            if let Some(value) = value(it) {
                values_by_domain
                    .entry(domain)
                    .or_default()
                    .insert(MapKey::String(text(name)), value);
            }
        }
        let values_by_domain = values_by_domain
            .into_iter()
            .map(|(domain, it)| (MapKey::String(text(domain)), Cel::map(it)));
        Cel::Map(MapValue::EmptyByDefault(Arc::new(values_by_domain.collect())))
    };
    let is_shared = json::is_true(device.device, "/allowMultipleAllocations");
    let fields = [
        ("driver", Cel::text(device.slice.driver.as_str())),
        ("attributes", by_domain("attributes", attribute)),
        ("capacity", by_domain("capacity", |it| Cel::quantity(json::text(it, "/value")))),
        ("allowMultipleAllocations", Cel::Bool(is_shared)),
    ];
    Cel::map(fields.into_iter().map(|(name, it)| (MapKey::String(text(name)), it)).collect())
}

fn attribute(attribute: &Value) -> Option<Cel<'static>> {
    let (kind, value) = attribute.as_object()?.iter().next()?;
    let to_scalar = |kind: &str, value: &Value| match kind {
        "bool" | "bools" => value.as_bool().map(Cel::Bool),
        "int" | "ints" => value.as_i64().map(Cel::Int),
        "string" | "strings" => value.as_str().map(Cel::text),
        "version" | "versions" => Cel::version(value.as_str()?),
        _ => None,
    };
    match value {
        Value::Array(list) => {
            Some(Cel::list(list.iter().filter_map(|it| to_scalar(kind, it)).collect()))
        }
        single => to_scalar(kind, single),
    }
}

/// Looks up an attribute by its qualified name, `DOMAIN/NAME`.
pub fn attribute_of<'a>(device: &SliceDevice<'a>, name: &str) -> Option<&'a Value> {
    let attributes = device.device["attributes"].as_object()?;
    let unqualified_name = || name.strip_prefix(device.slice.driver.as_str())?.strip_prefix('/');
    attributes.get(name).or_else(|| attributes.get(unqualified_name()?))
}

/// Whether the request tolerates the device's taints.
pub fn tolerates(request: &Value, device: &Value) -> bool {
    json::list(device, "/taints").iter().all(|it| tolerates_taint(request, it))
}

/// Whether the taint lets the request allocate a device. An unknown effect counts as `None`.
pub(super) fn tolerates_taint(request: &Value, taint: &Value) -> bool {
    !matches!(json::text(taint, "/effect"), "NoSchedule" | "NoExecute")
        || json::list(request, "/tolerations").iter().any(|it| devices::tolerates(it, taint))
}

/// Whether the device has neither shared counters nor binding conditions. The allocator supports both; this function
/// remains for released plugins.
pub fn is_supported(device: &Value) -> bool {
    ["consumesCounters", "bindingConditions"].iter().all(|it| device[*it].is_null())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn expressions_share_cost_limit() {
        let spec = json!({"selectors": [{"cel": {"expression": "[1, 2, 3].all(it, device)"}}]});
        let mut selectors = DeviceSelectors::default();
        selectors.add(&spec, "claim c").unwrap();
        let cost_left = Cell::new(1000);
        assert_eq!(selectors.select(&Cel::Bool(true), &cost_left), Ok(true));
        assert!(cost_left.get() < 1000);
        assert!(selectors.select(&Cel::Bool(true), &Cell::new(0)).is_err());
    }
}

//! ServiceCIDR: a range from which Service IPs are allocated.

use kactor_json::{Value, json};

use crate::descriptor::{Kind, Scope, Storage, Strategy, Subresource, SubresourceStrategy};
use crate::field_error::{FieldError, FieldPath};
use crate::ip_warnings;
use crate::json;
use crate::meta;
use crate::names;
use crate::preparation;
use crate::printer::{self, Column, Printer};

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "networking.k8s.io",
    kind: "ServiceCIDR",
    resource: "servicecidrs",
    singular: "servicecidr",
    scope: Scope::Cluster,
    subresources: &[Subresource::status("networking.k8s.io", "v1", "ServiceCIDR", STATUS)],
    storage: Storage::new(
        "networking.k8s.io",
        "networking.k8s.io/v1",
        "servicecidrs",
        "ServiceCIDR",
    ),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const STRATEGY: Strategy = Strategy {
    prepare_create: preparation::reset_status,
    prepare_update: |new, old| json::copy(new, old, "status"),
    validate,
    validate_update,
    warnings: |service_cidr, _| {
        let cidrs = json::list(service_cidr, "spec.cidrs").iter().filter_map(Value::as_str);
        let path = FieldPath::new("spec.cidrs");
        let warning = |(index, it): (usize, &str)| ip_warnings::for_cidr(&path.index(index), it);
        cidrs.enumerate().filter_map(warning).collect()
    },
    ..Strategy::DEFAULT
};

const STATUS: SubresourceStrategy =
    SubresourceStrategy { prepare: preparation::prepare_status, validate: |_, _| Vec::new() };

const PRINTER: Printer = Printer {
    columns: &[Column::NAME, Column::text("CIDRs", "The IP ranges."), Column::AGE],
    cells: |service_cidr, now| {
        let cidrs: Vec<&str> =
            json::list(service_cidr, "spec.cidrs").iter().filter_map(Value::as_str).collect();
        vec![
            json!(meta::name(service_cidr)),
            json!(cidrs.join(",")),
            printer::age(service_cidr, now),
        ]
    },
};

fn validate(service_cidr: &Value) -> Vec<FieldError> {
    let (cidrs, path) = (json::list(service_cidr, "spec.cidrs"), FieldPath::new("spec.cidrs"));
    let parse = |it: &Value| ip_warnings::parse_cidr(it.as_str().unwrap_or(""));
    let invalid_list =
        |detail: &str| vec![FieldError::invalid(path.clone(), cidrs.to_vec(), detail)];
    match cidrs {
        [] => return vec![FieldError::required(path, "at least one CIDR required")],
        [_] => {}
        [first, second] => {
            let is_ipv4 = |it| parse(it).map(|(ip, _)| ip.is_ipv4());
            if is_ipv4(first).is_some() && is_ipv4(first) == is_ipv4(second) {
                return invalid_list(
                    "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64",
                );
            }
        }
        _ => return invalid_list("may only hold up to 2 values"),
    }
    let mut errors = Vec::new();
    for (index, it) in cidrs.iter().enumerate() {
        errors.extend(FieldError::check(
            &path.index(index),
            json::text(it, ""),
            names::canonical_cidr,
        ));
    }
    errors
}

/// The CIDR of the second IP family may be added; existing ones are immutable.
fn validate_update(new: &Value, old: &Value) -> Vec<FieldError> {
    let (new, old) = (json::list(new, "spec.cidrs"), json::list(old, "spec.cidrs"));
    let path = FieldPath::new("spec.cidrs");
    let detail = meta::validate::FIELD_IS_IMMUTABLE;
    if new.len() < old.len() {
        return vec![FieldError::invalid(path, new.to_vec(), detail)];
    }
    let pairs = new.iter().zip(old).enumerate().filter(|(_, (new, old))| new != old);
    pairs
        .map(|(index, (new, _))| FieldError::invalid(path.index(index), new.clone(), detail))
        .collect()
}

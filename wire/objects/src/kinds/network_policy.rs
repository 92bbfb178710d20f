//! NetworkPolicy: the allowed ingress and egress traffic of the selected pods.

use kactor_json::{Value, json};

use crate::descriptor::{Kind, Storage, Strategy};
use crate::field_error::{FieldError, FieldPath};
use crate::ip_warnings;
use crate::json;
use crate::labels;
use crate::meta;
use crate::names;
use crate::preparation;
use crate::printer::{self, Column, Printer};

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "networking.k8s.io",
    kind: "NetworkPolicy",
    resource: "networkpolicies",
    singular: "networkpolicy",
    short_names: &["netpol"],
    storage: Storage::new(
        "networking.k8s.io",
        "networking.k8s.io/v1",
        "networkpolicies",
        "NetworkPolicy",
    ),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

/// The rule lists, each with the name of the peer list in its rules.
const DIRECTIONS: [(&str, &str); 2] = [("ingress", "from"), ("egress", "to")];
const POLICY_TYPES: &[&str] = &["Egress", "Ingress"];
const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];

const STRATEGY: Strategy = Strategy {
    apply_defaults: |policy| {
        let spec = json::entry_mut(policy, "spec");
        for (rules, _) in DIRECTIONS {
            for rule in json::each_mut(spec, rules) {
                for port in json::each_mut(rule, "ports") {
                    json::default_if_missing(port, "protocol", "TCP");
                }
            }
        }
        if json::list(spec, "policyTypes").is_empty() {
            let types = match json::list(spec, "egress").is_empty() {
                true => json!(["Ingress"]),
                false => json!(["Ingress", "Egress"]),
            };
            json::set(spec, "policyTypes", types);
        }
    },
    prepare_create: |policy| meta::set_generation(policy, 1),
    prepare_update: |new, old| {
        preparation::bump_generation(new, old, json::get(new, "spec") != json::get(old, "spec"));
    },
    validate,
    warnings,
    ..Strategy::DEFAULT
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Pod-Selector", "The pods that the policy applies to."),
        Column::AGE,
    ],
    cells: |policy, now| {
        vec![
            json!(meta::name(policy)),
            json!(labels::print_object(json::get(policy, "spec.podSelector"))),
            printer::age(policy, now),
        ]
    },
};

fn validate(policy: &Value) -> Vec<FieldError> {
    let (spec, path) = (json::get(policy, "spec"), FieldPath::new("spec"));
    let mut errors = labels::validate(json::get(spec, "podSelector"), &path.child("podSelector"));
    for (rules, peers) in DIRECTIONS {
        for (index, rule) in json::list(spec, rules).iter().enumerate() {
            let path = path.child(rules).index(index);
            for (index, it) in json::list(rule, "ports").iter().enumerate() {
                errors.extend(validate_port(it, &path.child("ports").index(index)));
            }
            for (index, it) in json::list(rule, peers).iter().enumerate() {
                errors.extend(validate_peer(it, &path.child(peers).index(index)));
            }
        }
    }
    let (types, path) = (json::list(spec, "policyTypes"), path.child("policyTypes"));
    if types.len() > POLICY_TYPES.len() {
        let detail = "may not specify more than two policyTypes";
        errors.push(FieldError::invalid(path, types.to_vec(), detail));
        return errors;
    }
    for (index, it) in types.iter().enumerate() {
        let it = it.as_str().unwrap_or("");
        if !POLICY_TYPES.contains(&it) {
            errors.push(FieldError::not_supported(path.index(index), it, POLICY_TYPES));
        }
    }
    errors
}

fn validate_port(port: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let protocol = json::text(port, "protocol");
    if !PROTOCOLS.contains(&protocol) {
        errors.push(FieldError::not_supported(path.child("protocol"), protocol, PROTOCOLS));
    }
    let (end_port, end_port_path) = (json::integer(port, "endPort"), path.child("endPort"));
    match json::get(port, "port") {
        Value::Null => {
            if let Some(end_port) = end_port {
                let detail = "may not be specified when `port` is not specified";
                errors.push(FieldError::invalid(end_port_path, end_port, detail));
            }
        }
        Value::String(name) => {
            if let Some(end_port) = end_port {
                let detail = "may not be specified when `port` is non-numeric";
                errors.push(FieldError::invalid(end_port_path, end_port, detail));
            }
            errors.extend(FieldError::each_invalid(
                &path.child("port"),
                name,
                names::port_name(name),
            ));
        }
        number => {
            let number = number.as_i64().unwrap_or(0);
            for detail in names::port_number(number) {
                errors.push(FieldError::invalid(path.child("port"), number, detail));
            }
            if let Some(end_port) = end_port {
                if end_port < number {
                    let detail = "must be greater than or equal to `port`";
                    errors.push(FieldError::invalid(end_port_path.clone(), number, detail));
                }
                for detail in names::port_number(end_port) {
                    errors.push(FieldError::invalid(end_port_path.clone(), end_port, detail));
                }
            }
        }
    }
    errors
}

fn validate_peer(peer: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (mut errors, mut n_selectors) = (Vec::new(), 0);
    for field in ["podSelector", "namespaceSelector"] {
        let selector = json::get(peer, field);
        if !selector.is_null() {
            n_selectors += 1;
            errors.extend(labels::validate(selector, &path.child(field)));
        }
    }
    let block = json::get(peer, "ipBlock");
    if !block.is_null() {
        errors.extend(validate_ip_block(block, &path.child("ipBlock")));
        if n_selectors > 0 {
            let detail = "may not specify both ipBlock and another peer";
            errors.push(FieldError::forbidden(path.clone(), detail));
        }
    } else if n_selectors == 0 {
        errors.push(FieldError::required(path.clone(), "must specify a peer"));
    }
    errors
}

fn validate_ip_block(block: &Value, path: &FieldPath) -> Vec<FieldError> {
    let (cidr, cidr_path) = (json::text(block, "cidr"), path.child("cidr"));
    if cidr.is_empty() {
        return vec![FieldError::required(cidr_path, "")];
    }
    let mut errors = FieldError::check(&cidr_path, cidr, names::cidr);
    let Some(network) = ip_warnings::parse_cidr(cidr) else { return errors };
    for (index, it) in json::list(block, "except").iter().enumerate() {
        let (path, it) = (path.child("except").index(index), it.as_str().unwrap_or(""));
        errors.extend(FieldError::check(&path, it, names::cidr));
        if let Some(excepted) = ip_warnings::parse_cidr(it)
            && (excepted.1 <= network.1 || !ip_warnings::contains(network, excepted.0))
        {
            errors.push(FieldError::invalid(path, it, "must be a strict subset of `cidr`"));
        }
    }
    errors
}

fn warnings(policy: &Value, _: Option<&Value>) -> Vec<String> {
    let (mut warnings, spec) = (Vec::new(), FieldPath::new("spec"));
    for (rules, peers) in DIRECTIONS {
        for (index, rule) in json::list(json::get(policy, "spec"), rules).iter().enumerate() {
            let path = spec.child(rules).index(index).child(peers);
            for (index, peer) in json::list(rule, peers).iter().enumerate() {
                let (block, path) =
                    (json::get(peer, "ipBlock"), path.index(index).child("ipBlock"));
                let cidr = json::text(block, "cidr");
                warnings.extend(ip_warnings::for_cidr(&path.child("cidr"), cidr));
                for (index, it) in json::list(block, "except").iter().enumerate() {
                    let path = path.child("except").index(index);
                    warnings.extend(ip_warnings::for_cidr(&path, it.as_str().unwrap_or("")));
                }
            }
        }
    }
    warnings
}

//! Ingress: routes external HTTP requests to Services.

use kactor_json::{Value, json};
use kactor_model::well_known::INGRESS_CLASS_ANNOTATION;

use crate::descriptor::{Kind, Storage, Strategy, Subresource, SubresourceStrategy};
use crate::field_error::{FieldError, FieldPath};
use crate::ip_warnings;
use crate::json;
use crate::meta;
use crate::names;
use crate::preparation;
use crate::printer::{self, Column, Printer};

mod validate;

pub(super) use validate::validate_reference;

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "networking.k8s.io",
    kind: "Ingress",
    resource: "ingresses",
    singular: "ingress",
    short_names: &["ing"],
    subresources: &[Subresource::status("networking.k8s.io", "v1", "Ingress", STATUS)],
    storage: Storage::new("networking.k8s.io", "networking.k8s.io/v1", "ingresses", "Ingress"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const PRINTED_HOSTS_MAX: usize = 3;

const STRATEGY: Strategy = Strategy {
    prepare_create: |ingress| {
        json::set(ingress, "status", json!({"loadBalancer": {}}));
        meta::set_generation(ingress, 1);
    },
    prepare_update: |new, old| {
        json::copy(new, old, "status");
        preparation::bump_generation(new, old, json::get(new, "spec") != json::get(old, "spec"));
    },
    validate: validate::validate_ingress,
    validate_create: |ingress| {
        let annotation_class = meta::annotation(ingress, INGRESS_CLASS_ANNOTATION);
        let class = json::get(ingress, "spec.ingressClassName").as_str();
        match (annotation_class, class) {
            (Some(annotation_class), Some(class)) if annotation_class != class => {
                let path = FieldPath::new("annotations").child(INGRESS_CLASS_ANNOTATION);
                let detail = "must match `ingressClassName` when both are specified";
                vec![FieldError::invalid(path, annotation_class, detail)]
            }
            _ => Vec::new(),
        }
    },
    status_warnings: |it| ip_warnings::for_ip_lists(it, &["status.loadBalancer.ingress"]),
    warnings: |ingress, old| {
        let is_annotated = meta::annotation(ingress, INGRESS_CLASS_ANNOTATION).is_some();
        let has_class = !json::get(ingress, "spec.ingressClassName").is_null();
        if old.is_some() || !is_annotated || has_class {
            return Vec::new();
        }
        vec![format!(
            "annotation \"{INGRESS_CLASS_ANNOTATION}\" is deprecated, please use 'spec.ingressClassName' instead"
        )]
    },
    ..Strategy::DEFAULT
};

const STATUS: SubresourceStrategy = SubresourceStrategy {
    prepare: preparation::prepare_status,
    validate: |new, _| {
        let path = FieldPath::new("status.loadBalancer.ingress");
        let mut errors = Vec::new();
        for (index, it) in json::list(new, path.as_str()).iter().enumerate() {
            let (ip, host) = (json::text(it, "ip"), json::text(it, "hostname"));
            let path = path.index(index);
            if !ip.is_empty() {
                errors.extend(FieldError::each_invalid(&path.child("ip"), ip, names::ip(ip)));
            }
            let path = path.child("hostname");
            if !host.is_empty() {
                errors.extend(FieldError::each_invalid(
                    &path,
                    host,
                    names::dns1123_subdomain(host),
                ));
                errors.extend(validate::validate_not_ip(host, &path));
            }
        }
        errors
    },
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Class", "The IngressClass."),
        Column::text("Hosts", "The hosts of the rules."),
        Column::text("Address", "The load balancer addresses."),
        Column::text("Ports", "The open ports."),
        Column::AGE,
    ],
    cells: |ingress, now| {
        vec![
            json!(meta::name(ingress)),
            printer::or_none(json::text(ingress, "spec.ingressClassName")),
            json!(format_hosts(json::list(ingress, "spec.rules"))),
            json!(format_addresses(ingress)),
            json!(if json::list(ingress, "spec.tls").is_empty() { "80" } else { "80, 443" }),
            printer::age(ingress, now),
        ]
    },
};

fn format_hosts(rules: &[Value]) -> String {
    let hosts: Vec<&str> =
        rules.iter().map(|it| json::text(it, "host")).filter(|it| !it.is_empty()).collect();
    match hosts.len() {
        0 => "*".to_owned(),
        len if len > PRINTED_HOSTS_MAX => {
            let n_hidden = rules.len() - PRINTED_HOSTS_MAX;
            format!("{} + {n_hidden} more...", hosts[..PRINTED_HOSTS_MAX].join(","))
        }
        _ => hosts.join(","),
    }
}

fn format_addresses(ingress: &Value) -> String {
    let mut addresses: Vec<&str> = json::list(ingress, "status.loadBalancer.ingress")
        .iter()
        .map(|it| match json::text(it, "ip") {
            "" => json::text(it, "hostname"),
            ip => ip,
        })
        .filter(|it| !it.is_empty())
        .collect();
    addresses.sort_unstable();
    addresses.dedup();
    addresses.join(",")
}

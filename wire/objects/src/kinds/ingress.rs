//! Ingresses: which requests from outside go to which Service.

use serde_json::{Value, json};

use crate::address_forms;
use crate::field_error::{FieldError, Path};
use crate::meta;
use crate::names;
use crate::registry::{Kind, Storage, Strategy, Subresource, SubresourceStrategy};
use crate::table::{self, Column, Printer};
use crate::tree;
use crate::writes;

mod validate;

pub(super) use validate::validate_reference;

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "networking.k8s.io",
    kind: "Ingress",
    resource: "ingresses",
    singular: "ingress",
    short_names: &["ing"],
    subresources: &[Subresource::status("networking.k8s.io", "v1", "Ingress", STATUS)],
    storage: Storage::of("networking.k8s.io", "networking.k8s.io/v1", "ingresses", "Ingress"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::PLAIN
}];

/// Named the class before there was `ingressClassName`; controllers still read it.
const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";
const HOSTS_SHOWN_MAX: usize = 3;

const STRATEGY: Strategy = Strategy {
    prepare_create: |ingress| {
        tree::put(ingress, "status", json!({"loadBalancer": {}}));
        meta::put_generation(ingress, 1);
    },
    prepare_update: |new, old| {
        tree::copy(new, old, "status");
        writes::bump_generation(new, old, tree::at(new, "spec") != tree::at(old, "spec"));
    },
    validate: validate::ingress,
    validate_create: |ingress| {
        let annotated = meta::annotation(ingress, CLASS_ANNOTATION);
        let class = tree::at(ingress, "spec.ingressClassName").as_str();
        match (annotated, class) {
            (Some(annotated), Some(class)) if annotated != class => {
                let path = Path::new("annotations").child(CLASS_ANNOTATION);
                let why = "must match `ingressClassName` when both are specified";
                vec![FieldError::invalid(path, annotated, why)]
            }
            _ => Vec::new(),
        }
    },
    status_warnings: |it| address_forms::of_ips_in(it, &["status.loadBalancer.ingress"]),
    warnings: |ingress, old| {
        let is_annotated = meta::annotation(ingress, CLASS_ANNOTATION).is_some();
        let has_class = !tree::at(ingress, "spec.ingressClassName").is_null();
        if old.is_some() || !is_annotated || has_class {
            return Vec::new();
        }
        vec![format!(
            "annotation \"{CLASS_ANNOTATION}\" is deprecated, please use 'spec.ingressClassName' instead"
        )]
    },
    ..Strategy::PLAIN
};

const STATUS: SubresourceStrategy = SubresourceStrategy {
    prepare: writes::only_status,
    validate: |new, _| {
        let path = Path::new("status.loadBalancer.ingress");
        let mut errors = Vec::new();
        for (at, it) in tree::list(new, path.as_str()).iter().enumerate() {
            let (ip, host) = (tree::text(it, "ip"), tree::text(it, "hostname"));
            let path = path.index(at);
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
                errors.extend(validate::no_address(host, &path));
            }
        }
        errors
    },
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Class", "Which controller serves it."),
        Column::text("Hosts", "The hosts that it is for."),
        Column::text("Address", "Where it can be reached."),
        Column::text("Ports", "The ports that it listens on."),
        Column::AGE,
    ],
    cells: |ingress, now| {
        vec![
            json!(meta::name(ingress)),
            table::or_none(tree::text(ingress, "spec.ingressClassName")),
            json!(hosts(tree::list(ingress, "spec.rules"))),
            json!(addresses(ingress)),
            json!(if tree::list(ingress, "spec.tls").is_empty() { "80" } else { "80, 443" }),
            table::age(ingress, now),
        ]
    },
};

fn hosts(rules: &[Value]) -> String {
    let named: Vec<&str> =
        rules.iter().map(|it| tree::text(it, "host")).filter(|it| !it.is_empty()).collect();
    match named.len() {
        0 => "*".to_owned(),
        len if len > HOSTS_SHOWN_MAX => {
            let more = rules.len() - HOSTS_SHOWN_MAX;
            format!("{} + {more} more...", named[..HOSTS_SHOWN_MAX].join(","))
        }
        _ => named.join(","),
    }
}

fn addresses(ingress: &Value) -> String {
    let mut found: Vec<&str> = tree::list(ingress, "status.loadBalancer.ingress")
        .iter()
        .map(|it| match tree::text(it, "ip") {
            "" => tree::text(it, "hostname"),
            ip => ip,
        })
        .filter(|it| !it.is_empty())
        .collect();
    found.sort_unstable();
    found.dedup();
    found.join(",")
}

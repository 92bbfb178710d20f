//! The PodTemplate kind: a pod template stored as a standalone object.

use kactor_json::json;

use super::pod_template;
use crate::descriptor::{Kind, Storage, Strategy};
use crate::field_error::FieldPath;
use crate::json;
use crate::labels::LabelSelector;
use crate::meta;
use crate::preparation;
use crate::printer::{self, Column, Printer};

pub(crate) const KINDS: &[Kind] = &[Kind {
    kind: "PodTemplate",
    resource: "podtemplates",
    singular: "podtemplate",
    storage: Storage::new("", "v1", "podtemplates", "PodTemplate"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const STRATEGY: Strategy = Strategy {
    apply_defaults: |it| pod_template::apply_defaults(json::entry_mut(it, "template")),
    prepare_create: |it| meta::set_generation(it, 1),
    prepare_update: |new, old| {
        preparation::bump_generation(
            new,
            old,
            json::get(new, "template") != json::get(old, "template"),
        );
    },
    validate: |it| pod_template::validate(json::get(it, "template"), &FieldPath::new("template")),
    warnings: |new, old| pod_template::template_warnings(new, old, "template"),
    pod_spec: Some("template.spec"),
    ..Strategy::DEFAULT
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("Containers", "Names of the containers in the template."),
        Column::text("Images", "Images of the containers in the template."),
        Column::text("Pod Labels", "The labels of the template."),
    ],
    cells: |it, _| {
        let template = json::get(it, "template");
        let (containers, images) = pod_template::names_and_images(template);
        let labels = LabelSelector::from_map(json::get(template, "metadata.labels"));
        vec![
            json!(meta::name(it)),
            json!(containers),
            json!(images),
            printer::or_none(labels.to_string()),
        ]
    },
};

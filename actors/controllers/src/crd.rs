//! CRD controller: accepts names that do not conflict, establishes CRDs, and deletes their custom resources before the
//! CRD is removed.
//!
//! Follows the status (naming), establish and finalizer controllers in apiextensions-apiserver's pkg/controller. Names
//! are unique within a group, and a CRD keeps the names that were accepted for it. A CRD is established one reconcile
//! after its names are accepted, so that every control host has seen them by then. The API rejects new objects of a
//! terminating CRD.
//!
//! `Definition` is the cached form of a CustomResourceDefinition.

use std::collections::BTreeSet;
use std::sync::Arc;

use kactor_cache::definitions::{self, CrdNames};
use kactor_cache::watches::Watches;
use kactor_cache::{ClusterCache, Condition, Definition, Meta, Object, ObjectChange, kinds};
use kactor_protocol::store::Key;
use serde_json::{Value, json};

use crate::conditions::{self, WholeSeconds};
use crate::controller::{Controller, NoState, ReconcileContext};
use crate::plan::{Plan, SendMode};

const NAMES_ACCEPTED: &str = "NamesAccepted";
const ESTABLISHED: &str = "Established";
const TERMINATING: &str = "Terminating";
const FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";
/// Maximum number of deletions per reconcile. Observing them triggers the next reconcile.
const DELETES_PER_RECONCILE_MAX: usize = 200;

pub struct CrdController;

impl Controller for CrdController {
    const NAME: &'static str = kactor_api::Caller::CRD_CONTROLLER;
    /// A terminating CRD waits for its custom resources.
    const WATCHES: Watches = Watches::All;
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        if let Some(Object::Definition(crd)) = change.object() {
            if !releases_names(change) {
                return vec![crd.meta.key.clone()];
            }
            // Another CRD in the group may be waiting for the released names.
            let group = cache.definitions().iter().filter(|it| it.group == crd.group);
            return group.map(|it| it.meta.key.clone()).collect();
        }
        if cache.definitions().is_empty() {
            return Vec::new();
        }
        let crd_key = definitions::key_of(change.key.group(), change.key.resource());
        let crd = crd_key.and_then(|it| cache.definitions().get(&it));
        let terminating = crd.filter(|it| it.meta.is_terminating());
        terminating.map(|it| it.meta.key.clone()).into_iter().collect()
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        match ctx.cache.definitions().get(ctx.key) {
            Some(it) if it.meta.is_terminating() => finalize(&mut plan, it, ctx),
            Some(it) => sync_names(&mut plan, it, ctx),
            None => {}
        }
        plan
    }
}

fn releases_names(change: &ObjectChange) -> bool {
    let names = |it: &Option<Object>| match it {
        Some(Object::Definition(it)) => it.accepted.clone(),
        _ => CrdNames::default(),
    };
    let previous = names(&change.before);
    previous != CrdNames::default() && previous != names(&change.after)
}

/// Accepts the names that are free, and establishes the CRD once all are accepted.
fn sync_names(plan: &mut Plan, crd: &Definition, ctx: &ReconcileContext<'_>) {
    let (names, conflict) = accept_names(crd, ctx.cache);
    let accepted = match conflict {
        None => condition(NAMES_ACCEPTED, "True", "NoConflicts", "no conflicts found"),
        Some((reason, message)) => condition(NAMES_ACCEPTED, "False", reason, &message),
    };
    let find_condition = |kind: &str| Condition::find(&crd.conditions, kind);
    let is_true = |kind: &str| find_condition(kind).is_some_and(Condition::is_true);
    let initial = "the initial names have been accepted";
    let established = match find_condition(ESTABLISHED) {
        Some(it) if it.is_true() => it.clone(),
        _ if !accepted.is_true() => {
            condition(ESTABLISHED, "False", "NotAccepted", "not all names are accepted")
        }
        _ if is_true(NAMES_ACCEPTED) => {
            condition(ESTABLISHED, "True", "InitialNamesAccepted", initial)
        }
        _ => condition(ESTABLISHED, "False", "Installing", initial),
    };
    let conditions = with_conditions(&crd.conditions, [accepted, established], ctx);
    if names != crd.accepted || conditions != crd.conditions {
        let status = json!({"acceptedNames": to_value(&names), "conditions": conditions::values(&conditions)});
        plan.patch_status_if_unchanged(&crd.meta, status);
    }
}

/// Deletes the custom resources, then removes the finalizer.
fn finalize(plan: &mut Plan, crd: &Definition, ctx: &ReconcileContext<'_>) {
    let meta = &crd.meta;
    // Without accepted names, the CRD has no objects; any that exist under the requested name belong to another
    // resource.
    let resource = &crd.accepted.plural;
    let objects: Vec<&Arc<Meta>> = match resource.is_empty() {
        true => Vec::new(),
        false => ctx.cache.of_resource(&crd.group, resource).collect(),
    };
    if objects.is_empty() && meta.has_finalizer(FINALIZER) {
        let remaining: Vec<&String> =
            meta.finalizers.iter().filter(|it| *it != FINALIZER).collect();
        plan.patch_if_unchanged(meta, json!({"metadata": {"finalizers": remaining}}));
        return;
    }
    plan.send_mode = SendMode::Concurrent;
    for object in objects.iter().filter(|it| !it.is_terminating()).take(DELETES_PER_RECONCILE_MAX) {
        plan.delete(object);
    }
    let (status, reason, message) = match objects.is_empty() {
        true => ("False", "InstanceDeletionCompleted", "removed all instances"),
        false => ("True", "InstanceDeletionInProgress", "CustomResource deletion is in progress"),
    };
    let terminating = condition(TERMINATING, status, reason, message);
    let conditions = with_conditions(&crd.conditions, [terminating], ctx);
    if conditions != crd.conditions {
        plan.patch_status_if_unchanged(
            meta,
            json!({"conditions": conditions::values(&conditions)}),
        );
    }
}

/// The reason and message of a name conflict.
type NameConflict = (&'static str, String);

/// Computes the accepted names. Of several conflicts, the last one is reported.
fn accept_names(crd: &Definition, cache: &ClusterCache) -> (CrdNames, Option<NameConflict>) {
    let UsedNames { resources, kinds } = UsedNames::by_others(crd, cache);
    let (requested, mut names) = (&crd.names, crd.accepted.clone());
    let plural = accept_name(&requested.plural, &mut names.plural, &resources);
    let singular = accept_name(&requested.singular, &mut names.singular, &resources);
    let short_names = accept_all_names(&requested.short_names, &mut names.short_names, &resources);
    let kind = accept_name(&requested.kind, &mut names.kind, &kinds);
    let list_kind = accept_name(&requested.list_kind, &mut names.list_kind, &kinds);
    names.categories.clone_from(&requested.categories);
    let conflict = list_kind
        .map(|it| ("ListKindConflict", it))
        .or(kind.map(|it| ("KindConflict", it)))
        .or(short_names.map(|it| ("ShortNamesConflict", it)))
        .or(singular.map(|it| ("SingularConflict", it)))
        .or(plural.map(|it| ("PluralConflict", it)));
    (names, conflict)
}

/// Accepts the name if it is free, or else returns the conflict message.
fn accept_name(requested: &str, accepted: &mut String, used: &BTreeSet<String>) -> Option<String> {
    if requested != accepted.as_str() && used.contains(requested) {
        return Some(in_use(requested));
    }
    *accepted = requested.to_owned();
    None
}

/// Accepts all of the names or none.
fn accept_all_names(
    requested: &[String],
    accepted: &mut Vec<String>,
    used: &BTreeSet<String>,
) -> Option<String> {
    let conflicts = requested.iter().filter(|it| !accepted.contains(it) && used.contains(*it));
    let conflicts: Vec<String> = conflicts.map(|it| in_use(it)).collect();
    match &conflicts[..] {
        [] => {
            *accepted = requested.to_vec();
            None
        }
        [one] => Some(one.clone()),
        several => Some(format!("[{}]", several.join(", "))),
    }
}

fn in_use(name: &str) -> String {
    format!("{name:?} is already in use")
}

/// The names in a group that built-in kinds and other CRDs use.
#[derive(Default)]
struct UsedNames {
    resources: BTreeSet<String>,
    kinds: BTreeSet<String>,
}

impl UsedNames {
    fn by_others(crd: &Definition, cache: &ClusterCache) -> Self {
        let mut used = Self::default();
        for it in kinds::KINDS.iter().filter(|it| it.group == crd.group) {
            used.resources.extend([it.resource.to_owned(), it.kind.to_lowercase()]);
            used.kinds.extend([it.kind.to_owned(), format!("{}List", it.kind)]);
        }
        let is_other = |it: &&Arc<Definition>| it.group == crd.group && it.meta.key != crd.meta.key;
        for it in cache.definitions().iter().filter(is_other) {
            let CrdNames { plural, singular, kind, list_kind, short_names, .. } =
                it.accepted.clone();
            used.resources.extend([plural, singular]);
            used.resources.extend(short_names);
            used.kinds.extend([kind, list_kind]);
        }
        used
    }
}

/// Builds a merge patch that also removes the names that are now empty.
fn to_value(names: &CrdNames) -> Value {
    let text = |it: &str| if it.is_empty() { Value::Null } else { it.into() };
    let list = |it: &[String]| if it.is_empty() { Value::Null } else { it.into() };
    json!({
        "plural": names.plural,
        "singular": text(&names.singular),
        "kind": names.kind,
        "listKind": text(&names.list_kind),
        "shortNames": list(&names.short_names),
        "categories": list(&names.categories),
    })
}

/// Returns the conditions with these set. `lastTransitionTime` changes only when the status does.
fn with_conditions<const N: usize>(
    current: &[Condition],
    updates: [Condition; N],
    ctx: &ReconcileContext<'_>,
) -> Vec<Condition> {
    let mut conditions = current.to_vec();
    for mut it in updates {
        let now = Some(ctx.now.whole_seconds());
        match conditions.iter_mut().find(|old| old.kind == it.kind) {
            Some(old) => {
                let is_same = old.status == it.status;
                it.last_transition = old.last_transition.filter(|_| is_same).or(now);
                *old = it;
            }
            None => conditions.push(Condition { last_transition: now, ..it }),
        }
    }
    conditions
}

fn condition(kind: &str, status: &str, reason: &str, message: &str) -> Condition {
    Condition {
        kind: kind.to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message: message.to_owned(),
        last_transition: None,
        last_update: None,
        last_heartbeat: None,
        observed_generation: None,
    }
}

// Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.
#[cfg(test)]
mod tests {
    use expect_test::expect;
    use kactor_cache::fixture::{self, key_of};

    use super::*;
    use crate::testing::{self, FakeCluster};

    const WIDGETS: &str = "crd/widgets.example.com";
    const ACCEPTED: &str = r#".status.acceptedNames={"plural":"widgets","singular":"widget","kind":"Widget","listKind":"WidgetList"}"#;

    fn status(fake: &FakeCluster, crd: &str) -> Value {
        fake.fixture.body(&key_of(crd)).expect(crd)["status"].clone()
    }

    fn describe_conditions(fake: &FakeCluster, crd: &str) -> String {
        let status = status(fake, crd);
        let conditions = status["conditions"].as_array().expect("conditions").iter();
        let lines = conditions.map(|it| {
            let text = |field: &str| it[field].as_str().unwrap_or_default().to_owned();
            [text("type"), text("status"), text("reason"), text("message")].join(" ") + "\n"
        });
        lines.collect()
    }

    #[test]
    fn establishes_crd_after_names_are_accepted() {
        let mut fake = FakeCluster::new(WIDGETS);
        fake.reconcile(&CrdController, &key_of(WIDGETS));
        expect![[r#"
            NamesAccepted True NoConflicts no conflicts found
            Established False Installing the initial names have been accepted
        "#]]
        .assert_eq(&describe_conditions(&fake, WIDGETS));
        fake.settle(&CrdController);
        expect![[r#"
            NamesAccepted True NoConflicts no conflicts found
            Established True InitialNamesAccepted the initial names have been accepted
        "#]]
        .assert_eq(&describe_conditions(&fake, WIDGETS));
        assert_eq!(fake.log.len(), 2);
        assert_eq!(status(&fake, WIDGETS)["acceptedNames"]["listKind"], "WidgetList");
    }

    #[test]
    fn rejects_conflicting_names_until_released() {
        let gadgets = r#"crd/gadgets.example.com .spec.names.kind=Widget .spec.names.shortNames=["widget","gd"]"#;
        let mut fake = FakeCluster::new(WIDGETS);
        fake.settle(&CrdController);
        fake.fixture.apply_line(gadgets);
        fake.settle(&CrdController);
        expect![[r#"
            NamesAccepted False KindConflict "Widget" is already in use
            Established False NotAccepted not all names are accepted
        "#]]
        .assert_eq(&describe_conditions(&fake, "crd/gadgets.example.com"));
        let names = &status(&fake, "crd/gadgets.example.com")["acceptedNames"];
        assert_eq!((&names["plural"], &names["shortNames"]), (&json!("gadgets"), &Value::Null));

        fake.fixture.delete(&key_of(WIDGETS));
        fake.settle(&CrdController);
        assert!(describe_conditions(&fake, "crd/gadgets.example.com").contains("Established True"));
    }

    #[test]
    fn only_released_names_requeue_other_crds() {
        let gadgets = "crd/gadgets.example.com";
        let mut fixture = fixture::parse(&format!("{WIDGETS} {ACCEPTED}\n{gadgets}"));
        let labeled = fixture.apply_line(&format!("{WIDGETS} {ACCEPTED} label=a:b"));
        assert_eq!(
            crate::testing::affected_keys(&CrdController, &labeled, fixture.cache()),
            [key_of(WIDGETS)]
        );
        let deletion = fixture.delete(&key_of(WIDGETS));
        assert_eq!(
            crate::testing::affected_keys(&CrdController, &deletion, fixture.cache()),
            [key_of(gadgets)]
        );
    }

    #[test]
    fn rejects_names_of_built_in_kinds() {
        let mut fake = FakeCluster::new("crd/ingresses.networking.k8s.io .spec.names.kind=Own");
        fake.settle(&CrdController);
        let conditions = describe_conditions(&fake, "crd/ingresses.networking.k8s.io");
        assert!(conditions.starts_with("NamesAccepted False PluralConflict"), "{conditions}");
    }

    #[test]
    fn deletes_custom_resources_before_crd() {
        let cluster = format!(
            "{WIDGETS} {ACCEPTED} finalizer={FINALIZER} deleting=9 <- subject\nwidget/a\nwidget/b finalizer=example.com/hold\ncm/c"
        );
        expect![[r#"
            delete widget/a
            delete widget/b
            status crd/widgets.example.com {"conditions":[{"lastTransitionTime":"1970-01-01T00:00:20Z","message":"CustomResource deletion is in progress","reason":"InstanceDeletionInProgress","status":"True","type":"Terminating"}]}
        "#]]
        .assert_eq(&testing::plan(&CrdController, &cluster, 20).to_string());

        let mut fake = FakeCluster::new(&cluster);
        fake.settle(&CrdController);
        assert!(fake.fixture.body(&key_of("widget/a")).is_none());
        assert!(fake.fixture.body(&key_of(WIDGETS)).is_some(), "one object still has a finalizer");
        let deletion = fake.fixture.delete(&key_of("widget/b"));
        assert_eq!(
            crate::testing::affected_keys(&CrdController, &deletion, fake.fixture.cache()),
            [key_of(WIDGETS)]
        );
        fake.settle(&CrdController);
        assert!(fake.fixture.body(&key_of(WIDGETS)).is_none());
        assert!(fake.fixture.body(&key_of("cm/c")).is_some());
    }

    /// The cache has its own table, because it does not depend on the registry.
    #[test]
    fn cache_lists_the_built_in_kinds_as_the_registry_stores_them() {
        let registry = kactor_objects::registry::registry();
        let stored: BTreeSet<_> = registry
            .iter()
            .filter(|it| it.storage_info().is_some_and(|info| info.api_version == it.api_version()))
            .map(|it| (it.group, it.version, it.kind, it.resource, it.is_namespaced()))
            .collect();
        let listed: BTreeSet<_> = kinds::KINDS
            .iter()
            .map(|it| (it.group, it.version, it.kind, it.resource, it.namespaced))
            .collect();
        let differences: Vec<_> = stored.symmetric_difference(&listed).collect();
        assert!(differences.is_empty(), "in only one of the two tables: {differences:?}");
    }
}

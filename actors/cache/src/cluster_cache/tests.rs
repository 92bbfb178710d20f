//! Tests that the cache's indexes agree with a full scan, for any order of changes.
//!
//! Test clusters use the text format of `crate::fixture`, with one object per line.

use super::*;
use crate::fixture::{self, key_of};
use crate::selector::Selector;
use proptest::prelude::*;

fn names<'a>(pods: impl IntoIterator<Item = &'a Arc<Pod>>) -> Vec<&'a str> {
    pods.into_iter().map(|it| it.name()).collect()
}

#[test]
fn an_internal_record_does_not_hide_the_object_whose_uid_it_carries() {
    let service = key_of("svc/web");
    let address = Key::new(INTERNAL_GROUP, "clusterips", "", "10.96.0.7").unwrap();
    let uid = Uid::from("shared");
    for keys in [[&service, &address], [&address, &service]] {
        let mut cache = ClusterCache::default();
        for (revision, key) in (1..).map(Revision).zip(keys) {
            let value = CurrentValue { uid: &uid, modified: revision, body: &Value::Null };
            cache.apply(revision, key, Some(value));
        }
        assert_eq!(cache.by_uid(&uid).map(|it| &it.key), Some(&service));
        cache.apply(Revision(3), &address, None);
        assert_eq!(cache.by_uid(&uid).map(|it| &it.key), Some(&service));
    }
}

#[test]
fn pods_are_found_by_owner_node_and_label() {
    let fixture = fixture::parse(
        "
rs/web
pod/a  owner=rs/web node=n1
pod/b  owner=rs/web node=n2
pod/c  app=db node=n1
pod/other/d  owner=rs/web app=web
",
    );
    let pods = fixture.cache().pods();
    let web = Uid::from("uid-rs-web");
    assert_eq!(names(pods.owned_by("default", &web)), ["a", "b"]);
    assert_eq!(names(pods.owned_by("other", &web)), ["d"]);
    assert_eq!(names(pods.on_node("n1")), ["a", "c"]);
    let web = Selector::from_map([("app".to_owned(), "web".to_owned())].into());
    assert_eq!(names(pods.selected("default", &web)), ["a", "b"]);
    assert_eq!(names(pods.selected("other", &web)), ["d"]);
    assert_eq!(names(pods.in_namespace("other")), ["d"]);
}

#[test]
fn replicas_share_a_spec_only_if_it_is_equal() {
    let fixture = fixture::parse(
        "
rs/web
pod/a  owner=rs/web node=n1
pod/b  owner=rs/web
pod/c  owner=rs/web .spec.priority=7
",
    );
    let specs: Vec<_> = fixture.cache().pods().iter().map(|it| &it.spec).collect();
    assert!(Arc::ptr_eq(specs[0], specs[1]));
    assert_eq!((specs[0].priority, specs[2].priority), (0, 7));
}

#[test]
fn finds_objects_by_reference() {
    let mut fixture = fixture::parse(
        r#"
pod/a  claim=data
pod/b  claim=other
pod/c  .spec.resourceClaims=[{"name":"g","resourceClaimTemplateName":"gpu"}]
pod/other/d  claim=data
claim/x .status.reservedFor=[{"resource":"pods","name":"a","uid":"uid-pod-a"}]
"#,
    );
    let pods = fixture.cache().pods();
    assert_eq!(names(pods.referring_to("default", "data")), ["a"]);
    assert_eq!(names(pods.referring_to("default", "gpu")), ["c"]);
    let reserved = fixture.cache().resource_claims().referring_to("default", "uid-pod-a").count();
    assert_eq!(reserved, 1);
    fixture.apply_line("pod/a claim=other");
    assert_eq!(names(fixture.cache().pods().referring_to("default", "data")), [""; 0]);
    assert_eq!(names(fixture.cache().pods().referring_to("default", "other")), ["a", "b"]);
}

#[test]
fn change_has_old_and_new_state() {
    let mut fixture = fixture::parse("pod/a node=n1");
    let change = fixture.apply_line("pod/a node=n2");
    let node = |it: &Option<Object>| it.as_ref().unwrap().as_pod().unwrap().node.clone().unwrap();
    assert_eq!((&*node(&change.before), &*node(&change.after)), ("n1", "n2"));
    assert_eq!(names(fixture.cache().pods().on_node("n1")), [""; 0]);
    let deletion = fixture.delete(&key_of("pod/a"));
    assert!(deletion.before.is_some() && deletion.after.is_none());
    assert!(fixture.cache().pods().is_empty());
    assert!(fixture.cache().by_uid(&Uid::from("uid-pod-a")).is_none());
}

#[test]
fn snapshot_is_immutable() {
    let mut fixture = fixture::parse("pod/a node=n1");
    let snapshot = fixture.cache().clone();
    fixture.apply_line("pod/b node=n1");
    assert_eq!(names(snapshot.pods().on_node("n1")), ["a"]);
    assert_eq!(names(fixture.cache().pods().on_node("n1")), ["a", "b"]);
}

#[test]
fn tracks_dependents_of_missing_owners() {
    let fixture =
        fixture::parse("cm/a owner=rs/gone\nsecret/b ref=rs/gone\nwidget/w owner=widget/v");
    let dependents: Vec<_> = fixture
        .cache()
        .dependents(&Uid::from("uid-rs-gone"))
        .map(|it| fixture::format_key(&it.key))
        .collect();
    assert_eq!(dependents, ["cm/a", "secret/b"]);
    let widget = fixture.cache().meta(&key_of("widget/w")).unwrap();
    let (owner, version) = fixture.cache().owner_key(&widget.owners[0], "default").unwrap();
    assert_eq!(
        (owner, version.as_str()),
        (key_of("widget/v"), "v1"),
        "the kind is resolved from existing objects"
    );
}

#[test]
fn resolves_custom_kinds_through_crd() {
    let fixture = fixture::parse(
        r#"
crd/widgets.example.com .status.acceptedNames={"plural":"widgets","kind":"Widget"} .spec.versions=[{"name":"v1","served":false},{"name":"v2","served":true}]
widget/a owner=widget/gone
"#,
    );
    let cache = fixture.cache();
    assert_eq!(cache.version_of(&key_of("widget/a")), "v2", "v1 is not served");
    let owner = &cache.meta(&key_of("widget/a")).unwrap().owners[0];
    assert_eq!(cache.owner_key(owner, "default"), Some((key_of("widget/gone"), "v2".to_owned())));
    assert_eq!(cache.owner_key(owner, ""), None, "Widgets are namespaced");
}

#[test]
fn computes_effective_requests() {
    let fixture = fixture::parse(
        r#"pod/a cpu=100m .spec.initContainers=[{"name":"i","resources":{"requests":{"cpu":"1"}}},{"name":"s","restartPolicy":"Always","resources":{"requests":{"cpu":"50m"}}}] .spec.overhead={"cpu":"10m"}"#,
    );
    let pod = fixture.cache().pods().get(&key_of("pod/a")).unwrap();
    assert_eq!(
        pod.spec.requests.get("cpu"),
        1010,
        "the init container's request exceeds the sum of the others"
    );
}

#[test]
fn template_equality_ignores_hash_label() {
    let fixture = fixture::parse(
        "rs/a app=web hash=1 image=v1\nrs/b app=web hash=2 image=v1\nrs/c app=web image=v2",
    );
    let template = |name| &fixture.cache().replica_sets().get(&key_of(name)).unwrap().template.json;
    assert_eq!(template("rs/a"), template("rs/b"));
    assert_ne!(template("rs/a"), template("rs/c"));
}

#[test]
fn contents_excludes_other_namespaces() {
    let fixture = fixture::parse(
        "ns/a\nnode/a\npod/a/x\npod/a/y\npod/a-b/x\npod/a0/x\npod/b/x\nsvc/b/x\nsa/a/x\nrs/a/x\nwidget/a/x",
    );
    for namespace in ["a", "a-b", "a0", "b", "c", ""] {
        let is_in_namespace =
            |it: &&Arc<Meta>| !namespace.is_empty() && it.namespace() == namespace;
        let full_scan: Vec<_> =
            fixture.cache().objects().map(Object::meta).filter(is_in_namespace).collect();
        assert_eq!(
            fixture.cache().contents(namespace).collect::<Vec<_>>(),
            full_scan,
            "{namespace}"
        );
    }
    assert_eq!(fixture.cache().contents("a").count(), 5);
}

#[test]
fn indexes_reflect_in_place_updates() {
    let mut fixture =
        fixture::parse("pod/a node=n owner=rs/r claim=c\npod/b phase=Failed created=5");
    fixture.apply_line("pod/a node=n owner=rs/r claim=c ready");
    let (pods, uid) = (fixture.cache().pods(), Uid::from("uid-rs-r"));
    let selector = Selector::from_map([("app".to_owned(), "r".to_owned())].into());
    let indexed = pods
        .on_node("n")
        .chain(pods.owned_by("default", &uid))
        .chain(pods.referring_to("default", "c"));
    let indexed = indexed.chain(pods.selected("default", &selector));
    assert_eq!(indexed.map(|it| it.is_ready()).collect::<Vec<_>>(), [true; 4]);
    fixture.apply_line("pod/a node=n owner=rs/r claim=c phase=Succeeded");
    assert_eq!(names(fixture.cache().pods().terminal()), ["a", "b"]);
    fixture.apply_line("pod/a node=n owner=rs/r claim=c uid=next");
    fixture.delete(&key_of("pod/b"));
    assert_eq!(fixture.cache().pods().terminal().len(), 0);
}

proptest! {
    #[test]
    fn indexes_agree_with_full_scan(steps in prop::collection::vec((0..6_u8, 0..3_u8, 0..3_u8, any::<bool>()), 0..60)) {
        let mut fixture = fixture::parse("");
        for (name, node, app, delete) in steps {
            if delete {
                fixture.delete(&key_of(&format!("pod/p{name}")));
            } else {
                fixture.apply_line(&format!("pod/p{name} node=n{node} app=a{app} owner=rs/r{app}"));
            }
        }
        let pods = fixture.cache().pods();
        for index in 0..3 {
            let (node, app, uid) = (format!("n{index}"), format!("a{index}"), format!("uid-rs-r{index}"));
            let scan = |keep: &dyn Fn(&Pod) -> bool| -> Vec<Key> {
                pods.iter().filter(|it| keep(it)).map(|it| it.meta.key.clone()).collect()
            };
            let keys = |it: Vec<&Arc<Pod>>| it.into_iter().map(|it| it.meta.key.clone()).collect::<Vec<_>>();
            let selector = Selector::from_map([("app".to_owned(), app.clone())].into());
            prop_assert_eq!(keys(pods.on_node(&node).collect()), scan(&|it| it.node.as_deref() == Some(&node)));
            prop_assert_eq!(keys(pods.selected("default", &selector)), scan(&|it| it.meta.labels["app"] == app));
            prop_assert_eq!(keys(pods.owned_by("default", &uid.as_str().into()).collect()), scan(&|it| it.meta.owners[0].uid.as_str() == uid));
        }
    }
}

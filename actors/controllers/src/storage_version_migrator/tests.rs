//! Migration tests against a fake API that stores every patched custom resource as `v2`.

use super::*;
use crate::plan::{Observations, PlannedRequestOutcome};
use crate::testing::{FakeCluster, failed_outcome};

const GROUP: &str = "example.com";

fn migration_key(name: &str) -> Key {
    Key::new("storagemigration.k8s.io", "storageversionmigrations", "", name).unwrap()
}

fn crd_key() -> Key {
    definitions::key_of(GROUP, "shirts").unwrap()
}

struct Harness {
    fake: FakeCluster,
    progress: MigrationProgress,
    observations: Observations,
    /// The status code with which patches of custom resources fail.
    error: Option<u16>,
    n_patches: usize,
}

impl Harness {
    /// A CRD with objects in `v1`, and the migration `m`.
    fn new(n_objects: usize) -> Self {
        let mut harness = Self {
            fake: FakeCluster::new(""),
            progress: MigrationProgress::default(),
            observations: Observations::default(),
            error: None,
            n_patches: 0,
        };
        let versions = json!([{"name": "v1", "served": true}, {"name": "v2", "storage": true}]);
        let crd = json!({
            "metadata": {"uid": "crd", "generation": 2},
            "spec": {"group": GROUP, "names": {"plural": "shirts"}, "versions": versions},
            "status": {"storedVersions": ["v1", "v2"], "conditions": [{"type": "Established", "status": "True"}]},
        });
        harness.fake.fixture.put(&crd_key(), crd);
        (0..n_objects).for_each(|it| harness.store(&it.to_string(), "v1"));
        harness.add_migration("m", GROUP, "shirts");
        harness
    }

    fn add_migration(&mut self, name: &str, group: &str, resource: &str) {
        let spec = json!({"resource": {"group": group, "resource": resource}});
        self.fake
            .fixture
            .put(&migration_key(name), json!({"metadata": {"uid": name}, "spec": spec}));
    }

    fn store(&mut self, name: &str, version: &str) {
        let body = json!({"apiVersion": format!("{GROUP}/{version}"), "metadata": {"uid": name}});
        self.fake.fixture.put(&Key::new(GROUP, "shirts", "", name).unwrap(), body);
    }

    fn reconcile(&mut self, name: &str, n_times: usize) {
        self.reconcile_key(&migration_key(name), n_times);
    }

    fn reconcile_key(&mut self, key: &Key, n_times: usize) {
        for _ in 0..n_times {
            let observations = std::mem::take(&mut self.observations);
            let ctx = ReconcileContext {
                cache: self.fake.fixture.cache(),
                key,
                observations: &observations,
                now: Timestamp::from_seconds(self.fake.now),
            };
            let plan = StorageVersionMigrator.reconcile(&ctx, &mut self.progress);
            self.send(&plan);
        }
    }

    fn send(&mut self, plan: &Plan) {
        for request in &plan.requests {
            let (key, verb) = (request.key.clone(), request.operation.verb());
            if let PlanOperation::Query(query) = &request.operation {
                let crd = Arc::new(self.fake.fixture.body(&crd_key()).unwrap().clone());
                self.observations.query_results.insert(query.clone(), Ok(crd));
            } else if verb == RequestVerb::PatchStatus {
                self.fake.apply(plan);
            } else if let Some(code) = self.error {
                self.observations.outcomes.push(failed_outcome(request, code, "Test", "refused"));
            } else {
                self.n_patches += 1;
                self.store(key.name(), "v2");
                self.observations.outcomes.push(PlannedRequestOutcome {
                    key,
                    verb,
                    result: Ok(None),
                });
            }
        }
    }

    /// The types of the migration's true conditions.
    fn state(&self, name: &str) -> String {
        let migration = self.fake.fixture.cache().storage_migrations().get(&migration_key(name));
        let conditions = migration.unwrap().conditions.iter().filter(|it| it.is_true());
        conditions.map(|it| it.kind.as_str()).collect::<Vec<_>>().join(",")
    }

    /// The reason of `StorageMigrating`, and the stored versions.
    fn crd_state(&self) -> String {
        let crd = self.fake.fixture.body(&crd_key()).unwrap();
        let versions = json::texts(crd, "/status/storedVersions").join(",");
        format!("{} {versions}", json::text(crd, "/status/conditions/1/reason"))
    }
}

#[test]
fn new_leader_continues_without_repeating_a_batch() {
    let mut harness = Harness::new(BATCH_LEN_MAX + 1);
    harness.reconcile("m", 3);
    assert_eq!((harness.n_patches, harness.state("m").as_str()), (BATCH_LEN_MAX, "Running"));
    assert_eq!(harness.crd_state(), "MigrationRunning v1,v2");
    (harness.progress, harness.observations) = Default::default();
    harness.reconcile("m", 10);
    assert_eq!((harness.n_patches, harness.state("m").as_str()), (BATCH_LEN_MAX + 1, "Succeeded"));
    assert_eq!(harness.crd_state(), "MigrationSucceeded v2");
}

#[test]
fn late_write_in_the_old_version_is_migrated() {
    let mut harness = Harness::new(1);
    harness.reconcile("m", 3);
    harness.store("0", "v1");
    harness.reconcile("m", 10);
    assert_eq!((harness.n_patches, harness.crd_state().as_str()), (2, "MigrationSucceeded v2"));
}

#[test]
fn changed_crd_keeps_its_stored_versions() {
    let mut harness = Harness::new(1);
    harness.reconcile("m", 3);
    harness.fake.set_field(&crd_key(), "/metadata/generation", json!(3));
    harness.reconcile("m", 10);
    assert_eq!(harness.state("m"), "Succeeded");
    assert_eq!(harness.crd_state(), "MigrationSucceeded v1,v2");
}

#[test]
fn deleted_migration_unmarks_the_crd_and_keeps_its_stored_versions() {
    let mut harness = Harness::new(1);
    harness.reconcile("m", 2);
    harness.reconcile_key(&crd_key(), 1);
    assert_eq!(harness.crd_state(), "MigrationRunning v1,v2");
    let change = harness.fake.fixture.delete(&migration_key("m"));
    let keys = StorageVersionMigrator.affected_keys(&change, harness.fake.fixture.cache());
    assert_eq!(keys, [crd_key()]);
    harness.reconcile_key(&crd_key(), 1);
    assert_eq!(harness.crd_state(), "MigrationCanceled v1,v2");
}

#[test]
fn only_temporary_errors_are_retried() {
    for (code, state, crd_state) in [
        (500, "Succeeded", "MigrationSucceeded v2"),
        (429, "Succeeded", "MigrationSucceeded v2"),
        (403, "Failed", "MigrationFailed v1,v2"),
    ] {
        let mut harness = Harness::new(2);
        harness.error = Some(code);
        harness.reconcile("m", 5);
        harness.error = None;
        harness.reconcile("m", 10);
        assert_eq!(harness.state("m"), state, "{code}");
        assert_eq!(harness.crd_state(), crd_state, "{code}");
    }
}

#[test]
fn migrations_of_one_resource_take_turns() {
    let mut harness = Harness::new(1);
    harness.reconcile("m", 2);
    harness.add_migration("a", GROUP, "shirts");
    harness.reconcile("a", 10);
    assert_eq!(harness.state("a"), "");
    harness.reconcile("m", 10);
    harness.reconcile("a", 10);
    assert_eq!(harness.state("a"), "Succeeded");
}

#[test]
fn unknown_and_unstored_resources_fail() {
    for (group, resource, now, state) in [
        ("", "secrets", 1, "Succeeded"),
        ("", "componentstatuses", 1, "Failed"),
        (GROUP, "hats", 59, ""),
        (GROUP, "hats", 60, "Failed"),
    ] {
        let mut harness = Harness::new(0);
        harness.fake.now = now;
        harness.add_migration("a", group, resource);
        harness.reconcile("a", 5);
        assert_eq!(harness.state("a"), state, "{resource}");
    }
}

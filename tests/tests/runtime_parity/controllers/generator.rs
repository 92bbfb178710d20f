//! Turns a seed into operations.
//!
//! A seed picks a few subjects and changes them in turns. The generator does not know the state, so some operations
//! are refused, and both clusters must refuse them. It avoids what Kubernetes leaves to chance.

use serde_json::{Value, json};

use super::kinds::Kind;
use super::operation::{Operation, PodChange, Propagation, Target};
use super::stub_node::{CLASSES, NAMESPACE_LABEL, NODES, UNREADY_VERSION};
use crate::runtime_parity::seeds::Choices;

const CHANGES: usize = 10;
/// Enough for any rollout.
const ALL_ROUNDS: usize = 30;
/// The version whose pods select no node.
pub const HOMELESS_VERSION: &str = "v4";
const VERSIONS: [&str; 7] = ["v0", "v1", "v2", "v0", "v1", UNREADY_VERSION, HOMELESS_VERSION];
/// How the names of pods with an ephemeral volume start.
pub const EPHEMERAL_PREFIX: &str = "scratch-";
const SERVICE: &str = "front";
const CLAIMS: [&str; 2] = ["left", "right"];
const OWNERS: [&str; 4] = ["top", "side", "middle", "bottom"];
const HOLD: &str = "example.test/hold";
const FATAL_CODE: u8 = 42;

#[derive(Clone, Copy)]
enum Subject {
    Workload(Kind),
    Service,
    Claims,
    Owners,
}

struct Generator<'a> {
    choices: Choices,
    namespace: &'a str,
    workload: Kind,
    /// Of the Job that was created last.
    is_indexed: bool,
    /// Of each StatefulSet, because a successor cannot add volumes to the pods that it adopts.
    is_parallel: bool,
    has_claims: bool,
    /// The pairs of owner and dependent that this seed may connect.
    ownerships: Vec<(Target, Target)>,
    operations: Vec<Operation>,
}

pub fn generate(seed: u64, namespace: &str) -> Vec<Operation> {
    // Any five seeds in a row cover all kinds of workloads, and any three all other subjects.
    let workload = Kind::WORKLOADS[(seed % 5) as usize];
    let other = [Subject::Service, Subject::Claims, Subject::Owners][(seed % 3) as usize];
    let mut it = Generator {
        choices: Choices::new(seed),
        namespace,
        workload,
        is_indexed: false,
        is_parallel: false,
        has_claims: false,
        ownerships: Vec::new(),
        operations: Vec::new(),
    };
    it.is_parallel = workload == Kind::StatefulSet && it.one_in(3);
    it.has_claims = !it.is_parallel && !it.one_in(3);
    it.create_workload(workload);
    match other {
        Subject::Service => it.create_service(),
        Subject::Claims => it.create_claim(CLAIMS[0]),
        _ => it.create_owners(),
    }
    it.play_node(ALL_ROUNDS);
    for _ in 0..CHANGES {
        match it.pick(&[Subject::Workload(workload), Subject::Workload(workload), other]) {
            Subject::Workload(kind) => it.change_workload(kind),
            Subject::Service => it.change_service(),
            Subject::Claims => it.change_claims(),
            Subject::Owners => it.change_owners(),
        }
        let rounds = it.pick(&[0, 1, 2, ALL_ROUNDS]);
        it.play_node(rounds);
    }
    it.delete(Target::workload(workload));
    it.play_node(ALL_ROUNDS);
    it.operations
}

impl Generator<'_> {
    fn pick<T: Clone>(&self, options: &[T]) -> T {
        self.choices.pick(options)
    }

    fn below(&self, limit: usize) -> usize {
        self.choices.number(0..=limit as u64 - 1) as usize
    }

    fn one_in(&self, n: usize) -> bool {
        self.below(n) == 0
    }

    fn create(&mut self, target: Target, object: Value) {
        self.operations.push(Operation::Create(target, object));
    }

    fn patch_spec(&mut self, target: Target, spec: Value) {
        self.operations.push(Operation::Patch(target, json!({"spec": spec})));
    }

    fn delete(&mut self, target: Target) {
        let propagation =
            self.pick(&[Propagation::Background, Propagation::Foreground, Propagation::Orphan]);
        let propagation = match (target.kind, propagation) {
            // Kubernetes deletes the orphaned slices if it looks at the Service before that is gone.
            (Kind::Service, Propagation::Orphan) => Propagation::Background,
            _ => propagation,
        };
        self.operations.push(Operation::Delete(target, propagation));
    }

    fn play_node(&mut self, rounds: usize) {
        self.operations.extend((rounds > 0).then_some(Operation::PlayNode { rounds }));
    }

    /// Kubernetes does not watch claims. If a StatefulSet needs one that is being deleted, it may stall.
    fn let_claims_go(&mut self, kind: Kind) {
        if kind == Kind::StatefulSet && self.has_claims {
            self.play_node(ALL_ROUNDS);
        }
    }

    fn create_workload(&mut self, kind: Kind) {
        self.let_claims_go(kind);
        let target = Target::workload(kind);
        let mut spec = match kind {
            Kind::Job => self.job_spec(),
            Kind::StatefulSet => self.stateful_set_spec(),
            Kind::Deployment => json!({"strategy": self.strategy(kind)}),
            Kind::DaemonSet => json!({"updateStrategy": self.strategy(kind)}),
            _ => json!({}),
        };
        spec["template"] = template(kind, self.pick(&VERSIONS[..3]));
        if kind != Kind::Job {
            spec["selector"] = json!({"matchLabels": {"app": target.name}});
        }
        if !matches!(kind, Kind::Job | Kind::DaemonSet) {
            spec["replicas"] = json!(1 + self.below(3));
        }
        if !matches!(kind, Kind::Job | Kind::ReplicaSet) {
            // With 0, pausing a Deployment races with the deletion of the ReplicaSet that it scales up again.
            let least = usize::from(kind == Kind::Deployment);
            spec["revisionHistoryLimit"] = json!(self.pick(&[least, 1, 10]));
        }
        self.create(target, json!({"spec": spec}));
    }

    fn stateful_set_spec(&self) -> Value {
        let mut spec = json!({
            "serviceName": SERVICE,
            "podManagementPolicy": if self.is_parallel { "Parallel" } else { "OrderedReady" },
            "updateStrategy": self.strategy(Kind::StatefulSet),
        });
        if self.has_claims {
            let claim = json!({"metadata": {"name": "data"}, "spec": claim_spec(CLASSES[0])});
            spec["volumeClaimTemplates"] = json!([claim]);
            spec["persistentVolumeClaimRetentionPolicy"] = self.retention();
        }
        spec
    }

    fn retention(&self) -> Value {
        let choices = ["Retain", "Delete"];
        json!({"whenDeleted": self.pick(&choices), "whenScaled": self.pick(&choices)})
    }

    fn job_spec(&mut self) -> Value {
        self.is_indexed = self.one_in(2);
        let mut spec = json!({
            "parallelism": 1 + self.below(3),
            "backoffLimit": self.below(4),
            "suspend": self.one_in(6),
        });
        if self.is_indexed || !self.one_in(4) {
            spec["completions"] = json!(1 + self.below(4));
        }
        if self.is_indexed {
            spec["completionMode"] = json!("Indexed");
            match self.below(3) {
                0 => spec["backoffLimitPerIndex"] = json!(self.below(2)),
                1 => spec["successPolicy"] = json!({"rules": [{"succeededCount": 1}]}),
                _ => {}
            }
        }
        match self.below(4) {
            0 => spec["podReplacementPolicy"] = json!("Failed"),
            1 => {
                let codes = json!({"operator": "In", "values": [FATAL_CODE]});
                let action = self.pick(&["FailJob", "Ignore", "Count"]);
                spec["podFailurePolicy"] =
                    json!({"rules": [{"action": action, "onExitCodes": codes}]});
            }
            _ => {}
        }
        spec
    }

    fn strategy(&self, kind: Kind) -> Value {
        // The list of differences explains the case of the parallel StatefulSet.
        if self.one_in(4) || self.is_parallel {
            let name = if kind == Kind::Deployment { "Recreate" } else { "OnDelete" };
            return json!({"type": name, "rollingUpdate": null});
        }
        let limits = |surge: Value, unavailable: Value| json!({"maxSurge": surge, "maxUnavailable": unavailable});
        let amount = match kind {
            // With less, Kubernetes picks the nodes at random.
            Kind::DaemonSet => json!(NODES.len()),
            _ => self.pick(&[json!(1), json!(2), json!("25%"), json!("50%")]),
        };
        let rolling = match (kind, self.below(3)) {
            (Kind::StatefulSet, partition) => json!({"partition": partition}),
            (Kind::Deployment, 0) => limits(amount.clone(), amount),
            (_, 1) => limits(amount, json!(0)),
            _ => limits(json!(0), amount),
        };
        json!({"type": "RollingUpdate", "rollingUpdate": rolling})
    }

    fn change_workload(&mut self, kind: Kind) {
        let target = Target::workload(kind);
        let spec = match (kind, self.below(12)) {
            (_, 0) => {
                self.delete(target);
                let rounds = self.pick(&[0, ALL_ROUNDS]);
                self.play_node(rounds);
                return self.create_workload(kind);
            }
            (_, 1..=3) | (Kind::Job, 4..=8) => return self.change_pod(kind),
            (Kind::Job, 9 | 10) => json!({"suspend": self.one_in(2)}),
            // Which indexes a Job stops depends on the second in which their pods were created.
            (Kind::Job, _) if self.is_indexed => json!({"parallelism": self.pick(&[0, 4])}),
            (Kind::Job, _) => json!({"parallelism": self.below(4)}),
            (_, 4..=6) | (Kind::DaemonSet, 7..=9) => {
                json!({"template": template(kind, self.pick(&VERSIONS))})
            }
            (_, 7..=9) => json!({"replicas": self.below(5)}),
            (Kind::Deployment, 10) => json!({"paused": !self.one_in(3)}),
            (Kind::Deployment, _) => json!({"paused": false, "strategy": self.strategy(kind)}),
            (Kind::StatefulSet, 10) if self.one_in(2) => {
                json!({"ordinals": {"start": self.below(3)}})
            }
            (Kind::StatefulSet, 10) => {
                json!({"persistentVolumeClaimRetentionPolicy": self.retention()})
            }
            (Kind::ReplicaSet, _) => return self.create_adoptable_pod(),
            _ => json!({"updateStrategy": self.strategy(kind)}),
        };
        if spec.get("replicas").or(spec.get("ordinals")).is_some() {
            self.let_claims_go(kind);
        }
        self.patch_spec(target, spec);
    }

    fn change_pod(&mut self, kind: Kind) {
        use PodChange::{Delete, Exit, ForceDelete, LoseReadiness, Relabel};
        let (success, failure) = (Exit { code: 0 }, Exit { code: 1 });
        let change = match kind {
            Kind::Job => self.pick(&[success, success, failure, Exit { code: FATAL_CODE }, Delete]),
            _ if self.is_parallel => self.pick(&[LoseReadiness, failure, Delete, ForceDelete]),
            _ => self.pick(&[LoseReadiness, success, failure, Delete, ForceDelete, Relabel]),
        };
        let (app, nth) = (Target::workload(kind).name, self.below(4));
        self.operations.push(Operation::ChangePod { app, nth, change });
    }

    fn create_adoptable_pod(&mut self) {
        let nth = 1 + self.below(2);
        let mut pod = template(Kind::ReplicaSet, VERSIONS[0]);
        pod["metadata"]["annotations"][DELETION_COST] = json!(format!("-{nth}"));
        // Otherwise the scheduler would race with the ReplicaSet's deletion.
        pod["spec"]["nodeName"] = json!(NODES[0]);
        self.create(Target::new(Kind::Pod, &format!("bare-{nth}")), pod);
    }

    fn create_service(&mut self) {
        let mut spec = json!({"selector": self.selector(), "ports": self.ports()});
        match self.below(4) {
            0 => spec["clusterIP"] = json!("None"),
            1 => spec["type"] = json!("NodePort"),
            _ => {}
        }
        self.create(Target::new(Kind::Service, SERVICE), json!({"spec": spec}));
    }

    fn selector(&self) -> Value {
        let app = Target::workload(self.workload).name;
        json!({"app": app, "version": self.pick(&[None, None, Some("v0"), Some("v1")])})
    }

    fn ports(&self) -> Value {
        let targets = [json!(80), json!("http"), json!("http"), json!("absent")];
        let ports = (0..=self.below(2)).map(|nth| {
            json!({"name": format!("p{nth}"), "port": 80 + nth, "targetPort": self.pick(&targets)})
        });
        ports.collect()
    }

    fn change_service(&mut self) {
        let target = Target::new(Kind::Service, SERVICE);
        let spec = match self.below(9) {
            0 => return self.delete(target),
            1 => {
                self.delete(target);
                return self.create_service();
            }
            2 => {
                let labels = json!({"tier": self.pick(&[None, Some("gold"), Some("tin")])});
                let patch = json!({"metadata": {"labels": labels}});
                return self.operations.push(Operation::Patch(target, patch));
            }
            3 => json!({"selector": self.selector()}),
            4 => json!({"ports": self.ports()}),
            5 => json!({"publishNotReadyAddresses": !self.one_in(3)}),
            6 => json!({"type": self.pick(&["ClusterIP", "NodePort"]), "externalName": null}),
            7 => json!({"type": "ExternalName", "externalName": "example.test"}),
            _ => json!({"sessionAffinity": self.pick(&["None", "ClientIP"])}),
        };
        self.patch_spec(target, spec);
    }

    /// A claim without a class fits only the volume of its name, so no two claims race for a volume.
    fn create_claim(&mut self, name: &str) {
        let class = self.pick(&["", "", CLASSES[0], CLASSES[1]]);
        let mut spec = claim_spec(class);
        if class.is_empty() {
            spec["selector"] = json!({"matchLabels": self.volume_labels(name)});
            if !self.one_in(3) {
                self.create_volume(name);
            }
        }
        self.create(Target::new(Kind::PersistentVolumeClaim, name), json!({"spec": spec}));
    }

    fn volume_labels(&self, claim: &str) -> Value {
        json!({NAMESPACE_LABEL: self.namespace, "claim": claim})
    }

    fn volume(&self, claim: &str) -> Target {
        Target::new(Kind::PersistentVolume, &format!("{}-{claim}", self.namespace))
    }

    fn create_volume(&mut self, claim: &str) {
        let spec = json!({
            "capacity": {"storage": self.pick(&["1Gi", "1Gi", "2Gi", "500Mi"])},
            "accessModes": ["ReadWriteOnce"],
            "nfs": {"server": "nfs.test", "path": "/"},
        });
        let volume = json!({"metadata": {"labels": self.volume_labels(claim)}, "spec": spec});
        self.create(self.volume(claim), volume);
    }

    fn change_claims(&mut self) {
        let name = self.pick(&[CLAIMS[0], CLAIMS[0], CLAIMS[1]]);
        let claim = Target::new(Kind::PersistentVolumeClaim, name);
        let is_ephemeral = self.one_in(3);
        let prefix = if is_ephemeral { EPHEMERAL_PREFIX } else { "user-" };
        let user = Target::new(Kind::Pod, &format!("{prefix}{name}"));
        match self.below(10) {
            0 => self.create_claim(name),
            1 | 2 => self.delete(claim),
            3 => {
                self.operations.push(Operation::Delete(self.volume(name), Propagation::Background))
            }
            4 => self.patch_spec(self.volume(name), json!({"claimRef": null})),
            6 => self.create_volume(name),
            5 => self.operations.push(Operation::Delete(user, Propagation::Background)),
            _ => {
                let mut volume = json!({"name": "data"});
                if is_ephemeral {
                    let template = json!({"spec": claim_spec(self.pick(&CLASSES))});
                    volume["ephemeral"] = json!({"volumeClaimTemplate": template});
                } else {
                    volume["persistentVolumeClaim"] = json!({"claimName": name});
                }
                let mut pod = template(Kind::Pod, VERSIONS[0]);
                pod["spec"]["volumes"] = json!([volume]);
                self.create(user, pod);
            }
        }
    }

    /// No object has two paths to one owner, because the garbage collector would follow both at once.
    fn create_owners(&mut self) {
        let [top, side, middle, bottom] = OWNERS.map(|it| Target::new(Kind::ConfigMap, it));
        for target in [&top, &side, &middle, &bottom] {
            let finalizers = Vec::from_iter(self.one_in(3).then_some(HOLD));
            self.create(target.clone(), json!({"metadata": {"finalizers": finalizers}}));
        }
        let workload = Target::workload(self.workload);
        let mut pairs = vec![(&top, &middle), (&side, &middle), (&middle, &bottom)];
        match self.below(2) {
            0 => pairs.push((&middle, &workload)),
            _ => pairs.extend([(&top, &workload), (&side, &workload)]),
        }
        self.ownerships = pairs.into_iter().map(|(a, b)| (a.clone(), b.clone())).collect();
        // It keeps `side` waiting in a foreground deletion, which would otherwise race with the deletion of the
        // dependents that do not block it.
        let anchor = Target::new(Kind::ConfigMap, "anchor");
        self.create(anchor.clone(), json!({"metadata": {"finalizers": [HOLD]}}));
        let (dependent, blocks_deletion) = (anchor, true);
        self.operations.push(Operation::AddOwner { dependent, owner: side, blocks_deletion });
        for _ in 0..4 {
            self.add_owner();
        }
    }

    fn add_owner(&mut self) {
        let (owner, dependent) = self.pick(&self.ownerships);
        let blocks_deletion = owner.name != OWNERS[1] || self.one_in(3);
        self.operations.push(Operation::AddOwner { dependent, owner, blocks_deletion });
    }

    fn change_owners(&mut self) {
        let target = Target::new(Kind::ConfigMap, self.pick(&OWNERS));
        match self.below(6) {
            0 => self.add_owner(),
            1 => {
                let field = self.pick(&["finalizers", "ownerReferences"]);
                self.operations.push(Operation::Patch(target, json!({"metadata": {field: null}})));
            }
            _ => self.delete(target),
        }
    }
}

const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// The kind and the version determine the whole template, so the version can stand for its hash.
///
/// The scheduler has no choice of nodes, and a ReplicaSet none among pods that differ.
fn template(kind: Kind, version: &str) -> Value {
    let number: usize = version[1..].parse().unwrap();
    let node = match (kind, version) {
        (_, HOMELESS_VERSION) => Some("absent"),
        (Kind::DaemonSet, "v2") => Some(NODES[1]),
        (Kind::DaemonSet, _) => None,
        _ => Some(NODES[number % 2]),
    };
    // The last node has this taint.
    let toleration = json!({"key": "reserved", "operator": "Exists"});
    let ports = json!([{"name": "http", "containerPort": 8080 + number % 2}]);
    json!({
        "metadata": {
            "labels": {"app": Target::workload(kind).name, "version": version},
            "annotations": {DELETION_COST: number.to_string()},
        },
        "spec": {
            "containers": [{"name": "main", "image": format!("app:{version}"), "ports": ports}],
            "nodeSelector": node.map(|it| json!({"kubernetes.io/hostname": it})),
            "tolerations": (version == "v1").then_some([toleration]),
            "restartPolicy": if kind == Kind::Job { "Never" } else { "Always" },
        },
    })
}

fn claim_spec(class: &str) -> Value {
    json!({
        "storageClassName": class,
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "1Gi"}},
    })
}

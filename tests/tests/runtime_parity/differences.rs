//! The one list of ways in which kactor may differ from Kubernetes' real components, and the comparison that uses it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use serde_json::Value;

/// The heading in `docs/compatibility.md` of the table that must agree with [`KNOWN_DIFFERENCES`].
const HEADING: &str = "## Beside the real components";
/// The value of a fact that one side does not have.
pub const ABSENT: &str = "absent";

/// A deliberate difference. `subject` and `reason` are its row in the manual.
struct KnownDifference {
    subject: &'static str,
    reason: &'static str,
    cases: &'static [DifferingFact],
}

/// Patterns in which `*` stands for any text.
struct DifferingFact {
    name: &'static str,
    kactor: &'static str,
    kubernetes: &'static str,
}

const fn fact(name: &'static str, kactor: &'static str, kubernetes: &'static str) -> DifferingFact {
    DifferingFact { name, kactor, kubernetes }
}

const KNOWN_DIFFERENCES: &[KnownDifference] = &[
    // Pods, beside the kubelet. A status is that of a `blocked-pod`, a running `pod` or an `ended-pod`.
    KnownDifference {
        subject: "Fields and Events that are newer than 1.34",
        reason: "kactor implements 1.37, and is compared with components of 1.34",
        cases: &[
            fact("*pod.status.allocatedResources*", "*", ABSENT),
            fact("event.pod.ResizeStarted", "Normal", ABSENT),
        ],
    },
    KnownDifference {
        subject: "A container's `user`",
        reason: "It is in the status, as with containerd 2.0; the comparison has containerd 1.6",
        cases: &[fact("*pod.status.*Statuses.*.user.*", "*", ABSENT)],
    },
    KnownDifference {
        subject: "A container's `image`",
        reason: "The status has the name in the spec, and containerd any of the image's full names",
        cases: &[fact(
            "*pod.status.*Statuses.*.image",
            "busybox:latest",
            "docker.io/library/busybox:latest",
        )],
    },
    KnownDifference {
        subject: "A Secret or projected volume",
        reason: "Its directory has mode 755 and not 1777, which sshd refuses; both are read-only",
        cases: &[
            fact("file.*./secret", "40755 0:0 ", "41777 0:0 "),
            fact("file.*./secret", "40755 0:3000 ", "43777 0:3000 "),
        ],
    },
    KnownDifference {
        subject: "The cgroup of a Guaranteed pod",
        reason: "It is in `kubepods/guaranteed`, whose CPU weight is the sum of its pods' weights",
        cases: &[fact("cgroup.pod.parent", "guaranteed", "kubepods")],
    },
    KnownDifference {
        subject: "A container that a signal has killed",
        reason: "Its state has the `signal`, which CRI does not pass on",
        cases: &[fact("*pod.status.*.terminated.signal", "*", ABSENT)],
    },
    KnownDifference {
        subject: "A container's `lastState`",
        reason: "It stays; the kubelet drops it when it removes that container",
        cases: &[
            fact("*pod.status.*.lastState", ABSENT, "{}"),
            fact("*pod.status.*.lastState.terminated.exitCode", "*", ABSENT),
            fact("*pod.status.*.lastState.terminated.containerID", "*", ABSENT),
            fact("*pod.status.*.lastState.terminated.reason", "*", ABSENT),
            fact("*pod.status.*.lastState.terminated.message", "*", ABSENT),
            fact("*pod.status.*.lastState.terminated.*At", "*", ABSENT),
        ],
    },
    KnownDifference {
        subject: "`observedGeneration` of an ended pod",
        reason: "It follows a deletion; the kubelet no longer writes such a pod's status",
        cases: &[fact("ended-pod.status*.observedGeneration", "*", "*")],
    },
    KnownDifference {
        subject: "A pod whose volume cannot be mounted",
        reason: "Its status has the cause that the kubelet puts in an Event",
        cases: &[fact("blocked-pod.status.*.state.waiting.message", "MountVolume.*", ABSENT)],
    },
    KnownDifference {
        subject: "A container that has never started",
        reason: "It has `resources` and keeps its cause; the kubelet ends it with 137",
        cases: &[
            fact("blocked-pod.status.*esources*", "*", ABSENT),
            fact("ended-pod.status.*Statuses.*esources*", "*", ABSENT),
            fact("ended-pod.status.containerStatuses.*.state.waiting.*", "*", ABSENT),
            fact("ended-pod.status.*.state.terminated.exitCode", ABSENT, "137"),
            fact("ended-pod.status.*.state.terminated.reason", ABSENT, "ContainerStatusUnknown"),
            fact("ended-pod.status.*.state.terminated.message", ABSENT, "The container could not*"),
            fact("ended-pod.status.conditions.*Ready.reason", "PodFailed", "ContainersNotReady"),
            fact("ended-pod.status.conditions.*Ready.message", ABSENT, "containers with unready*"),
        ],
    },
    // Workloads, Services, claims and owners, beside the controller manager and the scheduler.
    KnownDifference {
        subject: "Claims and suspended Jobs",
        reason: "As after 1.34, claims have `Unused`, and suspension clears `startTime`",
        cases: &[
            fact("PersistentVolumeClaim *.status.conditions.Unused", "*", ABSENT),
            fact("Job *.suspendedStartTime", ABSENT, "*"),
        ],
    },
    KnownDifference {
        subject: "Owner references",
        reason: "A controller that edits them omits `blockOwnerDeletion: false`, which is the default",
        cases: &[fact("*.ownerReferences.*.blockOwnerDeletion", ABSENT, "false")],
    },
    KnownDifference {
        subject: "ExternalName Services",
        reason: "They never have `internalTrafficPolicy`. Kubernetes hides it in reads, but not in watches",
        cases: &[fact("Service *.externalNameSpec.internalTrafficPolicy", ABSENT, "Cluster")],
    },
    KnownDifference {
        subject: "A StatefulSet that is being deleted",
        reason: "Its ControllerRevision is not recreated, so its `status` stays",
        cases: &[
            fact("ControllerRevision * of a deleted owner.*", ABSENT, "*"),
            fact("StatefulSet *.lastStatus.*", "*", "*"),
        ],
    },
    KnownDifference {
        subject: "Events of a StatefulSet",
        reason: "None reports a changed owner of a claim, or the wait for a claim that is being deleted",
        cases: &[
            fact("StatefulSet * event SuccessfulUpdate", ABSENT, "*"),
            fact("StatefulSet * event FailedCreate", ABSENT, "*"),
        ],
    },
    KnownDifference {
        subject: "Endpoints",
        reason: "The same addresses and ports may be grouped into other `subsets`",
        // Each pair of an address and a port is compared instead.
        cases: &[],
    },
    KnownDifference {
        subject: "Parallel StatefulSets",
        reason: "One pod that is unavailable or cannot be created does not hold up the repair of the others",
        // All later steps would differ too, so the generator avoids these states.
        cases: &[],
    },
];

/// What one side has shown, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Facts(BTreeMap<String, String>);

impl Facts {
    pub fn insert(&mut self, name: impl Into<String>, value: impl ToString) {
        self.0.insert(name.into(), value.to_string());
    }

    /// Adds each leaf of a JSON tree, as `name.key.0.key`. Nulls and empty lists count as absent.
    pub fn insert_json(&mut self, name: &str, value: &Value) {
        match value {
            Value::Null => {}
            Value::Object(fields) if fields.is_empty() => self.insert(name, "{}"),
            Value::Object(fields) => {
                fields.iter().for_each(|(key, it)| self.insert_json(&format!("{name}.{key}"), it));
            }
            Value::Array(items) => {
                for (index, item) in items.iter().enumerate() {
                    self.insert_json(&format!("{name}.{index}"), item);
                }
            }
            Value::String(text) => self.insert(name, text),
            other => self.insert(name, other),
        }
    }

    fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or(ABSENT, String::as_str)
    }
}

/// Returns a line for each fact that differs without a listed reason.
pub fn unexplained(kactor: &Facts, kubernetes: &Facts) -> Vec<String> {
    let names: BTreeSet<&String> = kactor.0.keys().chain(kubernetes.0.keys()).collect();
    let differences = names.into_iter().filter_map(|name| {
        let (ours, theirs) = (kactor.get(name), kubernetes.get(name));
        let mut cases = KNOWN_DIFFERENCES.iter().flat_map(|it| it.cases);
        let is_explained = ours == theirs
            || cases.any(|it| {
                matches(it.name, name) && matches(it.kactor, ours) && matches(it.kubernetes, theirs)
            });
        (!is_explained).then(|| format!("{name}: kactor has {ours:?}, Kubernetes {theirs:?}"))
    });
    differences.collect()
}

fn matches(pattern: &str, text: &str) -> bool {
    let Some((prefix, rest)) = pattern.split_once('*') else { return pattern == text };
    let Some(text) = text.strip_prefix(prefix) else { return false };
    (0..=text.len()).filter_map(|it| text.get(it..)).any(|it| matches(rest, it))
}

#[test]
fn only_listed_differences_are_excused() {
    let facts = |json: Value| {
        let mut facts = Facts::default();
        facts.insert_json("pod", &json);
        facts
    };
    let ours =
        facts(serde_json::json!({"status": {"allocatedResources": {"cpu": 1}, "ips": ["a"]}}));
    let theirs = facts(serde_json::json!({"status": {"ips": ["b"]}}));
    assert_eq!(
        unexplained(&ours, &theirs),
        [r#"pod.status.ips.0: kactor has "a", Kubernetes "b""#]
    );
    assert_eq!(unexplained(&theirs, &ours).len(), 2, "a reason holds in one direction");
}

#[test]
fn the_manual_lists_the_same_differences() {
    let mut expected = "| Subject | Difference and reason |\n|---|---|\n".to_owned();
    for it in KNOWN_DIFFERENCES {
        writeln!(expected, "| {} | {} |", it.subject, it.reason).unwrap();
    }
    let page = kactor_tests::tidy::root().join("docs/compatibility.md");
    let page = std::fs::read_to_string(page).unwrap();
    let (_, section) = page.split_once(HEADING).expect(HEADING);
    let rows = section.lines().skip_while(|it| !it.starts_with('|'));
    let actual: Vec<&str> = rows.take_while(|it| it.starts_with('|')).collect();
    assert!(actual.join("\n") == expected.trim_end(), "the table must be:\n{expected}");
}

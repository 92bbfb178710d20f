//! Checks the settings of a pod that only a running container would trip over: its image, command, probes, mounts,
//! user and resources. A problem counts if the workload's earlier pod did not have it.

use kactor_json::Value;
use kactor_model::{json, quantity};
use kactor_why::near_miss::closest;

use super::report::{Category, ChangeReport};
use super::services::{SERVICES, addresses};
use super::slips::{has_any, is_any};
use super::state::{
    ClusterObjects, Workload, command_line, containers, image_name, mounts, security, writes_claim,
};

/// Official images that start as root and write outside their volumes.
const ROOT_IMAGES: &str = "nginx|httpd|postgres|mysql|mariadb|mongo|tomcat|wordpress";
const SYSTEM_DIRECTORIES: &str =
    "|/etc|/usr|/bin|/sbin|/lib|/usr/bin|/usr/lib|/usr/local|/usr/local/bin";

fn tag(container: &Value) -> &str {
    json::text(container, "image").get(image_name(container).len() + 1..).unwrap_or("latest")
}

/// How long the container may take to start before a probe kills it.
fn startup_seconds(container: &Value) -> Option<i64> {
    let probe = json::find(container, "startupProbe").or(json::find(container, "livenessProbe"))?;
    let number = |field: &str, default| probe[field].as_i64().unwrap_or(default);
    let failing = number("periodSeconds", 10).saturating_mul(number("failureThreshold", 3));
    Some(number("initialDelaySeconds", 0).saturating_add(failing))
}

fn listed(problems: &[(bool, &'static str)]) -> Vec<&'static str> {
    problems.iter().filter(|it| it.0).map(|it| it.1).collect()
}

fn defects(pod: &Value, container: &Value) -> Vec<&'static str> {
    let (spec, mounts, image) = (&pod["spec"], mounts(pod, container), image_name(container));
    let is_init = json::list(pod, "spec.initContainers").contains(container)
        && container["restartPolicy"] != "Always";
    let is_root_image =
        is_any(image.trim_start_matches("docker.io/").trim_start_matches("library/"), ROOT_IMAGES);
    let hook = json::texts(container, "lifecycle.preStop.exec.command").join(" ");
    let sleep =
        hook.split_once("sleep ").and_then(|it| it.1.split([' ', ';']).next()?.parse().ok());
    let sleep = sleep.or(json::integer(container, "lifecycle.preStop.sleep.seconds"));
    let grace = spec["terminationGracePeriodSeconds"].as_i64().unwrap_or(30);
    let program = container["command"][0].as_str().unwrap_or_default();
    let shares_port = |other: &Value| {
        let is_same = |a: &Value, b: &Value| {
            a["containerPort"] == b["containerPort"] && a["protocol"] == b["protocol"]
        };
        other["name"] != container["name"]
            && json::list(other, "ports")
                .iter()
                .any(|a| json::list(container, "ports").iter().any(|b| is_same(a, b)))
    };
    let (mut hides_system, mut hides_file) = (false, false);
    for (mount, volume) in mounts.iter().filter(|it| json::text(it.0, "subPath").is_empty()) {
        let path = json::text(mount, "mountPath").trim_end_matches('/');
        let is_config = !volume["configMap"].is_null() || !volume["secret"].is_null();
        hides_system |= is_config
            && (is_any(path, SYSTEM_DIRECTORIES)
                || (path == "/app" && program.is_empty() && container["args"].is_null()));
        hides_file |= is_config
            && path
                .rsplit_once('.')
                .is_some_and(|it| is_any(it.1, "conf|yaml|yml|json|properties|toml|ini|xml|env"));
    }
    let capabilities = &container["securityContext"]["capabilities"];
    let limit = |name: &str| {
        quantity::from_json(&container["resources"]["limits"][name]).ok().filter(|it| !it.is_zero())
    };
    listed(&[
        (program.contains(' '), "has a program and its arguments in one word of its command"),
        (
            is_init && has_any(&command_line(container), "sleep infinity|tail -f|tail -F"),
            "is an init container that never ends",
        ),
        (
            !is_init
                && spec["restartPolicy"] != "Always"
                && !spec["restartPolicy"].is_null()
                && container["restartPolicy"].is_null()
                && json::list(pod, "spec.containers").len() > 1
                && has_any(image, "proxy|envoy|fluent"),
            "keeps the Job from completing; make it an init container with restartPolicy Always",
        ),
        (
            sleep.is_some_and(|it| it >= grace),
            "sleeps in preStop for its whole grace period, and is then killed",
        ),
        (
            !is_init && json::list(pod, "spec.containers").iter().any(shares_port),
            "declares the same port as another container",
        ),
        (
            hides_system,
            "mounts a ConfigMap or Secret over a directory with the image's own programs or settings",
        ),
        (hides_file, "mounts a directory in place of a file, because subPath is missing"),
        (
            spec["hostNetwork"] != true
                && ["startupProbe", "readinessProbe", "livenessProbe"].iter().any(|it| {
                    is_any(
                        container[*it]["httpGet"]["host"].as_str().unwrap_or_default(),
                        "localhost|127.0.0.1",
                    )
                }),
            "has a probe with the host localhost, which is the node",
        ),
        (
            is_root_image
                && security(pod, container, "runAsNonRoot") == true
                && security(pod, container, "runAsUser").is_null(),
            "has runAsNonRoot without runAsUser, but its image runs as root",
        ),
        (
            is_root_image
                && program.is_empty()
                && security(pod, container, "readOnlyRootFilesystem") == true
                && mounts.iter().all(|it| it.1["emptyDir"].is_null()),
            "has a read-only root and no emptyDir, but its image writes files when it starts",
        ),
        (
            is_root_image
                && program.is_empty()
                && security(pod, container, "runAsUser").as_i64().unwrap_or(0) == 0
                && capabilities["drop"][0] == "ALL"
                && capabilities["add"].is_null(),
            "drops all capabilities, but its image starts as root and then changes its user",
        ),
        (
            limit("ephemeral-storage").is_some_and(|it| it.value() < 1 << 20),
            "has an ephemeral-storage limit under 1Mi, so it is evicted",
        ),
    ])
}

/// Whether `image` already runs in a container with another job. A canary has the same job: it shares a
/// Service with the workload, or ends with this change.
fn is_other_program(
    [before, after]: [&ClusterObjects; 2],
    workload: &Workload,
    image: &str,
) -> bool {
    let is_canary = |other: &Workload| {
        let mut services = before.list(SERVICES, workload.namespace());
        after.workloads.get(&other.path).is_none_or(|it| it.replicas == 0)
            || services.any(|service| {
                let backends = before.backends(service);
                [workload, other].iter().all(|a| backends.iter().any(|b| a.path == b.path))
            })
    };
    before
        .active()
        .any(|it| it.programs().contains(&image) && (it.path == workload.path || !is_canary(it)))
}

fn moves_to_latest([earlier, later]: [&Value; 2]) -> bool {
    tag(later) == "latest" && tag(earlier) != "latest"
}

fn regressions(
    states: [&ClusterObjects; 2],
    workload: &Workload,
    [old, new]: [&Value; 2],
    [earlier, later]: [&Value; 2],
) -> Vec<&'static str> {
    let (from, to) = (image_name(earlier), image_name(later));
    let is_same_program = earlier["image"] == later["image"]
        && ["command", "args", "env"].iter().all(|it| earlier[*it] == later[*it]);
    let loses = |field: &str| {
        !json::is_empty(json::get(earlier, field)) && json::is_empty(json::get(later, field))
    };
    let major = |it: &Value| tag(it).split(['.', '-', '@']).next()?.parse::<u32>().ok();
    let (has_data, program) =
        (writes_claim(old, earlier), to.rsplit('/').next().unwrap_or_default());
    let is_unreadable = major(earlier).zip(major(later)).is_some_and(|(a, b)| {
        (a != b && is_any(program, "postgres|postgresql|postgis"))
            || ((b < a || b - a > 1) && is_any(program, "mysql|mongo|mongodb|elasticsearch"))
    });
    let cpu = |it: &Value| {
        quantity::from_json(&it["resources"]["limits"]["cpu"])
            .ok()
            .map(|it| it.milli_value())
            .filter(|it| *it > 0)
    };
    let probes = ["startupProbe", "readinessProbe", "livenessProbe"]
        .map(|it| (&earlier[it]["httpGet"], &later[it]["httpGet"]));
    let is_typo = |a: &str, b: &str| {
        a != b && a.len().abs_diff(b.len()) < 2 && closest(b, [a].into_iter()).is_some()
    };
    let is_probe_wrong = probes.iter().any(|(a, b)| {
        !a.is_null()
            && a["port"] == b["port"]
            && (a["scheme"] != b["scheme"] || is_typo(json::text(a, "path"), json::text(b, "path")))
    });
    let is_privileged = |it: &Value| it["securityContext"]["privileged"] == true;
    let is_impatient =
        |it: &Value| it["livenessProbe"]["failureThreshold"] == 1 && it["startupProbe"].is_null();
    let user = security(new, later, "runAsUser");
    listed(&[
        (
            has_data && from == to && is_unreadable,
            "gets a major version of its database that cannot open the data on its volume",
        ),
        (
            from != to
                && command_line(earlier) == command_line(later)
                && earlier["env"] == later["env"]
                && is_other_program(states, workload, to)
                && from.rsplit('/').next() != Some(program),
            "gets the image of another container, but keeps its own settings",
        ),
        // Writing `latest` is a choice, and only a warning. A missing tag is a slip, and data may not survive a version.
        (
            moves_to_latest([earlier, later]) && (has_data || later["image"] == to),
            "loses its pinned image version, and now runs `latest`",
        ),
        (
            later["imagePullPolicy"] == "Never" && earlier["imagePullPolicy"] != "Never",
            "gets imagePullPolicy Never, so it cannot start on a node without the image",
        ),
        (
            is_same_program && is_probe_wrong,
            "keeps its program, but a probe gets another scheme or a slightly different path",
        ),
        (
            earlier["image"] == later["image"] && loses("command") && later["args"].is_null(),
            "loses its command, and runs the image's default",
        ),
        (
            is_privileged(later) && !is_privileged(earlier),
            "becomes privileged, which gives it control of its host",
        ),
        (
            is_impatient(later) && !is_impatient(earlier),
            "is now killed after one failed livenessProbe",
        ),
        (
            loses("readinessProbe"),
            "loses its readinessProbe, so it gets traffic before it is ready",
        ),
        (
            startup_seconds(earlier)
                .zip(startup_seconds(later))
                .is_some_and(|(a, b)| b < 60 && b <= a / 4),
            "has a quarter or less of its earlier time to start before a probe kills it",
        ),
        (
            loses("resources.requests") && loses("resources") && new["spec"]["resources"].is_null(),
            "loses all requests and limits, so it is evicted first",
        ),
        (
            cpu(later).is_some_and(|it| {
                it < 10 && cpu(earlier).is_none()
                    || it <= 100 && it <= cpu(earlier).unwrap_or(0) / 8
            }),
            "gets a CPU limit that is a small fraction of what it had",
        ),
        (
            loses("restartPolicy") && json::list(new, "spec.initContainers").contains(later),
            "is no longer a sidecar, so the pod waits for it to end",
        ),
        (
            has_data
                && !writes_claim(new, later)
                && mounts(old, earlier).len() == mounts(new, later).len(),
            "can no longer write to its claim",
        ),
        (
            has_data
                && user.as_i64().is_some_and(|it| it > 0)
                && user != security(old, earlier, "runAsUser")
                && new["spec"]["securityContext"]["fsGroup"].is_null()
                && json::list(new, "spec.initContainers").is_empty(),
            "runs as another user without an fsGroup, so it may not open the files on its volume",
        ),
    ])
}

fn pod_defects(state: &ClusterObjects, workload: &Workload) -> Vec<&'static str> {
    let spec = &workload.pod["spec"];
    let has_node_dns = spec["dnsPolicy"] == "Default"
        || (spec["hostNetwork"] == true
            && is_any(spec["dnsPolicy"].as_str().unwrap_or_default(), "|ClusterFirst"));
    let has_single_claim = workload.kind() == "Deployment"
        && json::list(&workload.pod, "spec.volumes").iter().any(|it| {
            let name = json::text(it, "persistentVolumeClaim.claimName");
            let claim = state
                .get("//persistentvolumeclaims/", workload.namespace(), name)
                .unwrap_or_default();
            json::texts(claim, "spec.accessModes") == ["ReadWriteOnce"]
        });
    let schedule = json::text(&workload.object, "spec.schedule");
    listed(&[
        (
            has_node_dns && !addresses(state, workload).is_empty(),
            "It names a Service, but with its dnsPolicy and hostNetwork it uses the node's DNS.",
        ),
        (
            has_single_claim && workload.replicas > 1,
            "Its replicas share a ReadWriteOnce claim, which only one node can mount.",
        ),
        (
            schedule.strip_prefix("* ").is_some_and(|it| {
                it.starts_with(|it: char| it.is_ascii_digit()) || it.starts_with("*/")
            }) && !schedule.contains('-'),
            "Its schedule has * for the minute, so it runs 60 times in each of its hours.",
        ),
        (
            has_any(schedule, " 30 2 *| 31 2 *| 31 4 *| 31 6 *| 31 9 *| 31 11 *"),
            "Its schedule names a day that does not exist.",
        ),
        (
            workload.object["spec"]["startingDeadlineSeconds"].as_i64().is_some_and(|it| it < 10),
            "With startingDeadlineSeconds under 10, runs can be skipped.",
        ),
    ])
}

pub(super) fn compare(before: &ClusterObjects, after: &ClusterObjects, report: &mut ChangeReport) {
    for new in after.active() {
        let old = before.workloads.get(&new.path);
        let known = old.map(|it| pod_defects(before, it)).unwrap_or_default();
        for problem in pod_defects(after, new).into_iter().filter(|it| !known.contains(it)) {
            report.harm(Category::Broken, &new.path, problem.to_owned());
        }
        // Admission adds a LimitRange's defaults, but is comparable only if it accepted both pods.
        let is_admitted =
            [before, after].iter().all(|it| matches!(it.replacements.get(&new.path), Some(Ok(_))));
        let [from, to] = match old {
            Some(old) if is_admitted => [before.admitted(old), after.admitted(new)],
            _ => [old.map(|it| &it.pod).unwrap_or_default(), &new.pod],
        };
        for later in containers(to) {
            let earlier = containers(from).find(|it| it["name"] == later["name"]);
            let known = earlier.map(|it| defects(from, it)).unwrap_or_default();
            let mut problems = defects(to, later);
            problems.retain(|it| !known.contains(it));
            if let Some(earlier) = earlier {
                problems.extend(regressions([before, after], new, [from, to], [earlier, later]));
                if problems.is_empty() && moves_to_latest([earlier, later]) {
                    let name = json::text(later, "name");
                    let message = format!(
                        "container {name} now runs `latest`, so any restart can change its version."
                    );
                    report.warn(&new.path, &message);
                }
            }
            for problem in problems {
                let message = format!("Container {} {problem}.", json::text(later, "name"));
                report.harm(Category::Broken, &new.path, message);
            }
        }
    }
}

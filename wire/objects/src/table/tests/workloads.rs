//! Tests for the table output of workloads, quotas and autoscalers.

use super::*;

#[test]
fn prints_jobs_and_cron_jobs() {
    let job = json!({
        "metadata": {"name": "a"}, "spec": {"completions": 3},
        "status": {"succeeded": 1, "startTime": ago(60)},
    });
    let finished = json!({
        "metadata": {"name": "b"}, "spec": {"parallelism": 2},
        "status": {"startTime": ago(60), "completionTime": ago(15), "conditions": [{"type": "Complete", "status": "True"}]},
    });
    let daily = json!({
        "metadata": {"name": "c"}, "spec": {"schedule": "@daily", "suspend": false},
        "status": {"active": [{"name": "c-1"}], "lastScheduleTime": ago(90)},
    });
    let out = print_table("jobs", vec![job, finished]) + &print_table("cronjobs", vec![daily]);
    expect_test::expect![[r#"
        NAME | STATUS | COMPLETIONS | DURATION | AGE | [CONTAINERS] | [IMAGES] | [SELECTOR]
        a | Running | 1/3 | 60s | 3m10s |  |  | <none>
        b | Complete | 0/1 of 2 | 45s | 3m10s |  |  | <none>
        NAME | SCHEDULE | TIMEZONE | SUSPEND | ACTIVE | LAST SCHEDULE | AGE | [CONTAINERS] | [IMAGES] | [SELECTOR]
        c | @daily | <none> | False | 1 | 90s | 3m10s |  |  | <none>
    "#]].assert_eq(&out);
}

#[test]
fn prints_stateful_sets_daemon_sets_and_revisions() {
    let pod =
        json!({"containers": [{"name": "c", "image": "i"}], "nodeSelector": {"disk": "fast"}});
    let set = json!({
        "metadata": {"name": "a"}, "spec": {"replicas": 3, "template": {"spec": pod}},
        "status": {"readyReplicas": 1, "desiredNumberScheduled": 2, "numberReady": 1},
    });
    let owner =
        json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "a", "controller": true});
    let revision = json!({"metadata": {"name": "a-1", "ownerReferences": [owner]}, "revision": 2});
    let mut out = print_table("statefulsets", vec![set.clone()]);
    out += &print_table("daemonsets", vec![set]);
    out += &print_table("controllerrevisions", vec![revision]);
    expect_test::expect![[r#"
        NAME | READY | AGE | [CONTAINERS] | [IMAGES]
        a | 1/3 | 3m10s | c | i
        NAME | DESIRED | CURRENT | READY | UP-TO-DATE | AVAILABLE | NODE SELECTOR | AGE | [CONTAINERS] | [IMAGES] | [SELECTOR]
        a | 2 | 0 | 1 | 0 | 0 | disk=fast | 3m10s | c | i | <none>
        NAME | CONTROLLER | REVISION | AGE
        a-1 | statefulset.apps/a | 2 | 3m10s
    "#]].assert_eq(&out);
}

#[test]
fn prints_quotas_and_autoscalers() {
    let quota = json!({
        "metadata": {"name": "a"},
        "status": {"hard": {"cpu": "2", "limits.cpu": "4", "pods": "5"}, "used": {"cpu": "1", "limits.cpu": "1"}},
    });
    let cpu = json!({"type": "Resource", "resource": {"name": "cpu", "target": {"averageUtilization": 50}}});
    let hits = json!({"type": "Object", "object": {"target": {"averageValue": "10"}}});
    let current = json!({"type": "Resource", "resource": {"current": {"averageUtilization": 40}}});
    let hpa = json!({
        "metadata": {"name": "a"},
        "spec": {
            "scaleTargetRef": {"kind": "Deployment", "name": "web"}, "minReplicas": 1, "maxReplicas": 3,
            "metrics": [cpu, hits, cpu],
        },
        "status": {"currentReplicas": 2, "currentMetrics": [current]},
    });
    let mut out = print_table("resourcequotas", vec![quota]);
    out += &print_table("horizontalpodautoscalers", vec![hpa]);
    expect_test::expect![[r#"
        NAME | REQUEST | LIMIT | AGE
        a | cpu: 1/2, pods: 0/5 | limits.cpu: 1/4 | 3m10s
        NAME | REFERENCE | TARGETS | MINPODS | MAXPODS | REPLICAS | AGE
        a | Deployment/web | cpu: 40%/50%, <unknown>/10 (avg) + 1 more... | 1 | 3 | 2 | 3m10s
    "#]]
    .assert_eq(&out);
}

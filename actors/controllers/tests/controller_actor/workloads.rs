//! Deployments, Jobs and cascading deletion.

use kactor_api::{Operation, PatchType, Status};
use serde_json::{Value, json};

use crate::fixture::{block_on, deployment, items};

#[test]
fn deployment_creates_pods_endpoints_and_status() {
    block_on(async |cluster| {
        cluster.start_all();
        cluster.wait_until("serviceaccounts/default/default", Result::is_ok).await;
        cluster.wait_until("configmaps/default/kube-root-ca.crt", Result::is_ok).await;
        cluster.create("deployments/default", deployment(3, "v1")).await;
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}});
        cluster.create("services/default", service).await;
        let pods = cluster.wait_until("pods/default", |it| items(it).len() == 3).await;
        for pod in pods["items"].as_array().unwrap() {
            cluster.make_ready(pod["metadata"]["name"].as_str().unwrap()).await;
        }
        // Annotation changes can increment the generation too, so compare instead of expecting 1.
        let is_rolled_out = |it: &Value| {
            it["status"]["availableReplicas"] == 3
                && it["status"]["observedGeneration"] == it["metadata"]["generation"]
        };
        let deployment = cluster
            .wait_until("deployments/default/web", |it| it.as_ref().is_ok_and(is_rolled_out))
            .await;
        assert_eq!(deployment["metadata"]["annotations"]["deployment.kubernetes.io/revision"], "1");
        cluster
            .wait_until("endpointslices/default", |it| {
                items(it)
                    .iter()
                    .any(|it| it["endpoints"].as_array().is_some_and(|it| it.len() == 3))
            })
            .await;
        cluster
            .wait_until("endpoints/default/web", |it| {
                it.as_ref().is_ok_and(|it| {
                    it["subsets"][0]["addresses"].as_array().is_some_and(|it| it.len() == 3)
                })
            })
            .await;
        cluster
            .wait_until("events/default", |it| {
                items(it).iter().any(|it| {
                    it["reason"] == "SuccessfulCreate"
                        && it["involvedObject"]["kind"] == "ReplicaSet"
                })
            })
            .await;
    });
}

#[test]
fn deleting_deployment_or_namespace_cascades() {
    block_on(async |cluster| {
        cluster.start_all();
        cluster.wait_until("serviceaccounts/default/default", Result::is_ok).await;
        cluster.create("deployments/default", deployment(2, "v1")).await;
        cluster.wait_until("pods/default", |it| items(it).len() == 2).await;
        cluster.request(Operation::Delete, "deployments/default/web", None).await.unwrap();
        cluster.wait_until("replicasets/default", |it| items(it).is_empty()).await;
        cluster.wait_until("pods/default", |it| items(it).is_empty()).await;

        cluster.create("namespaces", json!({"metadata": {"name": "shop"}})).await;
        cluster.wait_until("serviceaccounts/shop/default", Result::is_ok).await;
        cluster
            .create("secrets/shop", json!({"metadata": {"name": "s"}, "data": {"a": "Yg=="}}))
            .await;
        cluster.request(Operation::Delete, "namespaces//shop", None).await.unwrap();
        cluster
            .wait_until("namespaces//shop", |it| it.as_ref().is_err_and(|it| it.code == 404))
            .await;
    });
}

#[test]
fn job_counts_pods_and_completes() {
    block_on(async |cluster| {
        cluster.start_all();
        cluster.wait_until("serviceaccounts/default/default", Result::is_ok).await;
        let template = json!({"spec": {"restartPolicy": "Never",
            "containers": [{"name": "main", "image": "v1"}]}});
        let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "sum"},
            "spec": {"completions": 2, "parallelism": 2, "completionMode": "Indexed", "template": template}});
        cluster.create("jobs/default", job).await;
        let pods = cluster.wait_until("pods/default", |it| items(it).len() == 2).await;
        for pod in pods["items"].as_array().unwrap() {
            let path = format!("pods/default/{}/status", pod["metadata"]["name"].as_str().unwrap());
            let succeeded = json!({"status": {"phase": "Succeeded"}});
            cluster
                .request(Operation::Patch(PatchType::Merge), &path, Some(succeeded))
                .await
                .unwrap();
        }
        let is_complete = |it: &Result<Value, Status>| {
            it.as_ref().is_ok_and(|it| it["status"]["completionTime"].is_string())
        };
        let job = cluster.wait_until("jobs/default/sum", is_complete).await;
        assert_eq!(job["status"]["completedIndexes"], "0,1");
        assert_eq!(job["status"]["succeeded"], 2);
        let pods = cluster.request(Operation::List, "pods/default", None).await;
        for pod in items(&pods) {
            let finalizers = pod["metadata"]["finalizers"].as_array().cloned();
            assert_eq!(finalizers.unwrap_or_default(), Vec::<Value>::new());
        }
    });
}

#[test]
fn running_job_suspends_and_resumes() {
    block_on(async |cluster| {
        cluster.start_all();
        cluster.wait_until("serviceaccounts/default/default", Result::is_ok).await;
        let template = json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "main", "image": "v1"}]}});
        cluster
            .create(
                "jobs/default",
                json!({"metadata": {"name": "sum"}, "spec": {"template": template}}),
            )
            .await;
        let (path, merge) = ("jobs/default/sum", Operation::Patch(PatchType::Merge));
        cluster
            .wait_until(path, |it| it.as_ref().is_ok_and(|it| it["status"]["active"] == 1))
            .await;
        for (suspend, reason) in [(true, "JobSuspended"), (false, "JobResumed")] {
            cluster
                .request(merge, path, Some(json!({"spec": {"suspend": suspend}})))
                .await
                .unwrap();
            let is_reported = |it: &Value| it["status"]["conditions"][0]["reason"] == reason;
            let job = cluster.wait_until(path, |it| it.as_ref().is_ok_and(is_reported)).await;
            assert_eq!(job["status"]["startTime"].is_null(), suspend, "{job}");
        }
    });
}

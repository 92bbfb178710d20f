//! Tests that the registry matches Kubernetes' discovery document and is consistent.

use super::*;

#[test]
fn registry_matches_discovery() {
    let mut out = String::new();
    for it in registry().iter() {
        let verbs: Vec<&str> = it.verbs.iter().map(|it| it.as_str()).collect();
        out.push_str(&format!(
            "{} {} {} {:?} {:?} {:?} [{}]\n",
            it.api_version(),
            it.resource,
            it.kind,
            it.scope,
            it.short_names,
            it.categories,
            verbs.join(",")
        ));
        for subresource in it.subresources {
            let verbs: Vec<&str> = subresource.verbs.iter().map(|it| it.as_str()).collect();
            out.push_str(&format!(
                "    {} {}/{} {} [{}]\n",
                subresource.name,
                subresource.group,
                subresource.version,
                subresource.kind,
                verbs.join(",")
            ));
        }
    }
    expect_test::expect![[r#"
        v1 bindings Binding Namespaced [] [] [create]
        v1 componentstatuses ComponentStatus Cluster ["cs"] [] [get,list]
        v1 configmaps ConfigMap Namespaced ["cm"] [] [create,delete,deletecollection,get,list,patch,update,watch]
        v1 endpoints Endpoints Namespaced ["ep"] [] [create,delete,deletecollection,get,list,patch,update,watch]
        v1 events Event Namespaced ["ev"] [] [create,delete,deletecollection,get,list,patch,update,watch]
        v1 limitranges LimitRange Namespaced ["limits"] [] [create,delete,deletecollection,get,list,patch,update,watch]
        v1 namespaces Namespace Cluster ["ns"] [] [create,delete,get,list,patch,update,watch]
            finalize /v1 Namespace [update]
            status /v1 Namespace [get,patch,update]
        v1 nodes Node Cluster ["no"] [] [create,delete,deletecollection,get,list,patch,update,watch]
            proxy /v1 NodeProxyOptions [create,delete,get,patch,update]
            status /v1 Node [get,patch,update]
        v1 persistentvolumeclaims PersistentVolumeClaim Namespaced ["pvc"] [] [create,delete,deletecollection,get,list,patch,update,watch]
            status /v1 PersistentVolumeClaim [get,patch,update]
        v1 persistentvolumes PersistentVolume Cluster ["pv"] [] [create,delete,deletecollection,get,list,patch,update,watch]
            status /v1 PersistentVolume [get,patch,update]
        v1 pods Pod Namespaced ["po"] ["all"] [create,delete,deletecollection,get,list,patch,update,watch]
            attach /v1 PodAttachOptions [create,get]
            binding /v1 Binding [create]
            ephemeralcontainers /v1 Pod [get,patch,update]
            eviction policy/v1 Eviction [create]
            exec /v1 PodExecOptions [create,get]
            log /v1 Pod [get]
            portforward /v1 PodPortForwardOptions [create,get]
            proxy /v1 PodProxyOptions [create,delete,get,patch,update]
            resize /v1 Pod [get,patch,update]
            status /v1 Pod [get,patch,update]
        v1 podtemplates PodTemplate Namespaced [] [] [create,delete,deletecollection,get,list,patch,update,watch]
        v1 replicationcontrollers ReplicationController Namespaced ["rc"] ["all"] [create,delete,deletecollection,get,list,patch,update,watch]
            scale autoscaling/v1 Scale [get,patch,update]
            status /v1 ReplicationController [get,patch,update]
        v1 resourcequotas ResourceQuota Namespaced ["quota"] [] [create,delete,deletecollection,get,list,patch,update,watch]
            status /v1 ResourceQuota [get,patch,update]
        v1 secrets Secret Namespaced [] [] [create,delete,deletecollection,get,list,patch,update,watch]
        v1 serviceaccounts ServiceAccount Namespaced ["sa"] [] [create,delete,deletecollection,get,list,patch,update,watch]
            token authentication.k8s.io/v1 TokenRequest [create]
        v1 services Service Namespaced ["svc"] ["all"] [create,delete,deletecollection,get,list,patch,update,watch]
            proxy /v1 ServiceProxyOptions [create,delete,get,patch,update]
            status /v1 Service [get,patch,update]
        apiregistration.k8s.io/v1 apiservices APIService Cluster [] ["api-extensions"] [create,delete,deletecollection,get,list,patch,update,watch]
            status apiregistration.k8s.io/v1 APIService [get,patch,update]
        apps/v1 controllerrevisions ControllerRevision Namespaced [] [] [create,delete,deletecollection,get,list,patch,update,watch]
        apps/v1 daemonsets DaemonSet Namespaced ["ds"] ["all"] [create,delete,deletecollection,get,list,patch,update,watch]
            status apps/v1 DaemonSet [get,patch,update]
        apps/v1 deployments Deployment Namespaced ["deploy"] ["all"] [create,delete,deletecollection,get,list,patch,update,watch]
            scale autoscaling/v1 Scale [get,patch,update]
            status apps/v1 Deployment [get,patch,update]
        apps/v1 replicasets ReplicaSet Namespaced ["rs"] ["all"] [create,delete,deletecollection,get,list,patch,update,watch]
            scale autoscaling/v1 Scale [get,patch,update]
            status apps/v1 ReplicaSet [get,patch,update]
        apps/v1 statefulsets StatefulSet Namespaced ["sts"] ["all"] [create,delete,deletecollection,get,list,patch,update,watch]
            scale autoscaling/v1 Scale [get,patch,update]
            status apps/v1 StatefulSet [get,patch,update]
        events.k8s.io/v1 events Event Namespaced ["ev"] [] [create,delete,deletecollection,get,list,patch,update,watch]
        authentication.k8s.io/v1 selfsubjectreviews SelfSubjectReview Cluster [] [] [create]
        authentication.k8s.io/v1 tokenreviews TokenReview Cluster [] [] [create]
        authorization.k8s.io/v1 localsubjectaccessreviews LocalSubjectAccessReview Namespaced [] [] [create]
        authorization.k8s.io/v1 selfsubjectaccessreviews SelfSubjectAccessReview Cluster [] [] [create]
        authorization.k8s.io/v1 selfsubjectrulesreviews SelfSubjectRulesReview Cluster [] [] [create]
        authorization.k8s.io/v1 subjectaccessreviews SubjectAccessReview Cluster [] [] [create]
        autoscaling/v2 horizontalpodautoscalers HorizontalPodAutoscaler Namespaced ["hpa"] ["all"] [create,delete,deletecollection,get,list,patch,update,watch]
            status autoscaling/v2 HorizontalPodAutoscaler [get,patch,update]
        autoscaling/v1 horizontalpodautoscalers HorizontalPodAutoscaler Namespaced ["hpa"] ["all"] [create,delete,deletecollection,get,list,patch,update,watch]
            status autoscaling/v1 HorizontalPodAutoscaler [get,patch,update]
        batch/v1 cronjobs CronJob Namespaced ["cj"] ["all"] [create,delete,deletecollection,get,list,patch,update,watch]
            status batch/v1 CronJob [get,patch,update]
        batch/v1 jobs Job Namespaced [] ["all"] [create,delete,deletecollection,get,list,patch,update,watch]
            status batch/v1 Job [get,patch,update]
        certificates.k8s.io/v1 certificatesigningrequests CertificateSigningRequest Cluster ["csr"] [] [create,delete,deletecollection,get,list,patch,update,watch]
            approval certificates.k8s.io/v1 CertificateSigningRequest [get,patch,update]
            status certificates.k8s.io/v1 CertificateSigningRequest [get,patch,update]
        certificates.k8s.io/v1 clustertrustbundles ClusterTrustBundle Cluster [] [] [create,delete,deletecollection,get,list,patch,update,watch]
        certificates.k8s.io/v1 podcertificaterequests PodCertificateRequest Namespaced [] [] [create,delete,deletecollection,get,list,patch,update,watch]
            status certificates.k8s.io/v1 PodCertificateRequest [get,patch,update]
        networking.k8s.io/v1 ingressclasses IngressClass Cluster [] [] [create,delete,deletecollection,get,list,patch,update,watch]
        networking.k8s.io/v1 ingresses Ingress Namespaced ["ing"] [] [create,delete,deletecollection,get,list,patch,update,watch]
            status networking.k8s.io/v1 Ingress [get,patch,update]
        networking.k8s.io/v1 ipaddresses IPAddress Cluster ["ip"] [] [create,delete,deletecollection,get,list,patch,update,watch]
        networking.k8s.io/v1 networkpolicies NetworkPolicy Namespaced ["netpol"] [] [create,delete,deletecollection,get,list,patch,update,watch]
        networking.k8s.io/v1 servicecidrs ServiceCIDR Cluster [] [] [create,delete,deletecollection,get,list,patch,update,watch]
            status networking.k8s.io/v1 ServiceCIDR [get,patch,update]
        policy/v1 poddisruptionbudgets PodDisruptionBudget Namespaced ["pdb"] [] [create,delete,deletecollection,get,list,patch,update,watch]
            status policy/v1 PodDisruptionBudget [get,patch,update]
        rbac.authorization.k8s.io/v1 clusterrolebindings ClusterRoleBinding Cluster [] [] [create,delete,deletecollection,get,list,patch,update,watch]
        rbac.authorization.k8s.io/v1 clusterroles ClusterRole Cluster [] [] [create,delete,deletecollection,get,list,patch,update,watch]
        rbac.authorization.k8s.io/v1 rolebindings RoleBinding Namespaced [] [] [create,delete,deletecollection,get,list,patch,update,watch]
        rbac.authorization.k8s.io/v1 roles Role Namespaced [] [] [create,delete,deletecollection,get,list,patch,update,watch]
        storage.k8s.io/v1 csidrivers CSIDriver Cluster [] [] [create,delete,deletecollection,get,list,patch,update,watch]
        storage.k8s.io/v1 csinodes CSINode Cluster [] [] [create,delete,deletecollection,get,list,patch,update,watch]
        storage.k8s.io/v1 csistoragecapacities CSIStorageCapacity Namespaced [] [] [create,delete,deletecollection,get,list,patch,update,watch]
        storage.k8s.io/v1 storageclasses StorageClass Cluster ["sc"] [] [create,delete,deletecollection,get,list,patch,update,watch]
        storage.k8s.io/v1 volumeattachments VolumeAttachment Cluster [] [] [create,delete,deletecollection,get,list,patch,update,watch]
            status storage.k8s.io/v1 VolumeAttachment [get,patch,update]
        storage.k8s.io/v1 volumeattributesclasses VolumeAttributesClass Cluster ["vac"] [] [create,delete,deletecollection,get,list,patch,update,watch]
        admissionregistration.k8s.io/v1 mutatingadmissionpolicies MutatingAdmissionPolicy Cluster [] ["api-extensions"] [create,delete,deletecollection,get,list,patch,update,watch]
        admissionregistration.k8s.io/v1 mutatingadmissionpolicybindings MutatingAdmissionPolicyBinding Cluster [] ["api-extensions"] [create,delete,deletecollection,get,list,patch,update,watch]
        admissionregistration.k8s.io/v1 mutatingwebhookconfigurations MutatingWebhookConfiguration Cluster [] ["api-extensions"] [create,delete,deletecollection,get,list,patch,update,watch]
        admissionregistration.k8s.io/v1 validatingadmissionpolicies ValidatingAdmissionPolicy Cluster [] ["api-extensions"] [create,delete,deletecollection,get,list,patch,update,watch]
            status admissionregistration.k8s.io/v1 ValidatingAdmissionPolicy [get,patch,update]
        admissionregistration.k8s.io/v1 validatingadmissionpolicybindings ValidatingAdmissionPolicyBinding Cluster [] ["api-extensions"] [create,delete,deletecollection,get,list,patch,update,watch]
        admissionregistration.k8s.io/v1 validatingwebhookconfigurations ValidatingWebhookConfiguration Cluster [] ["api-extensions"] [create,delete,deletecollection,get,list,patch,update,watch]
        apiextensions.k8s.io/v1 customresourcedefinitions CustomResourceDefinition Cluster ["crd", "crds"] ["api-extensions"] [create,delete,deletecollection,get,list,patch,update,watch]
            status apiextensions.k8s.io/v1 CustomResourceDefinition [get,patch,update]
        scheduling.k8s.io/v1 priorityclasses PriorityClass Cluster ["pc"] [] [create,delete,deletecollection,get,list,patch,update,watch]
        coordination.k8s.io/v1 leases Lease Namespaced [] [] [create,delete,deletecollection,get,list,patch,update,watch]
        node.k8s.io/v1 runtimeclasses RuntimeClass Cluster [] [] [create,delete,deletecollection,get,list,patch,update,watch]
        discovery.k8s.io/v1 endpointslices EndpointSlice Namespaced [] [] [create,delete,deletecollection,get,list,patch,update,watch]
        resource.k8s.io/v1 deviceclasses DeviceClass Cluster [] [] [create,delete,deletecollection,get,list,patch,update,watch]
        resource.k8s.io/v1 devicetaintrules DeviceTaintRule Cluster [] [] [create,delete,deletecollection,get,list,patch,update,watch]
            status resource.k8s.io/v1 DeviceTaintRule [get,patch,update]
        resource.k8s.io/v1 resourceclaims ResourceClaim Namespaced [] [] [create,delete,deletecollection,get,list,patch,update,watch]
            status resource.k8s.io/v1 ResourceClaim [get,patch,update]
        resource.k8s.io/v1 resourceclaimtemplates ResourceClaimTemplate Namespaced [] [] [create,delete,deletecollection,get,list,patch,update,watch]
        resource.k8s.io/v1 resourceslices ResourceSlice Cluster [] [] [create,delete,deletecollection,get,list,patch,update,watch]
        flowcontrol.apiserver.k8s.io/v1 flowschemas FlowSchema Cluster [] [] [create,delete,deletecollection,get,list,patch,update,watch]
            status flowcontrol.apiserver.k8s.io/v1 FlowSchema [get,patch,update]
        flowcontrol.apiserver.k8s.io/v1 prioritylevelconfigurations PriorityLevelConfiguration Cluster [] [] [create,delete,deletecollection,get,list,patch,update,watch]
            status flowcontrol.apiserver.k8s.io/v1 PriorityLevelConfiguration [get,patch,update]
        storagemigration.k8s.io/v1 storageversionmigrations StorageVersionMigration Cluster [] [] [create,delete,deletecollection,get,list,patch,update,watch]
            status storagemigration.k8s.io/v1 StorageVersionMigration [get,patch,update]
    "#]].assert_eq(&out);
}

#[test]
fn every_kind_is_found_by_resource_and_by_kind() {
    for it in registry().iter() {
        assert!(std::ptr::eq(
            registry().by_resource(it.group, it.version, it.resource).expect("by resource"),
            it
        ));
        assert!(std::ptr::eq(
            registry().by_api_version(&it.api_version(), it.kind).expect("by kind"),
            it
        ));
        assert_eq!(it.singular, it.kind.to_lowercase());
    }
    assert!(registry().by_resource("", "v2", "pods").is_none());
}

#[test]
fn every_kind_has_one_cell_per_column() {
    for it in registry().iter() {
        let cells = it.cells(&kactor_json::json!({}), kactor_protocol::Timestamp::EPOCH);
        // As upstream, an IPAddress row has an age cell that has no column.
        let n_cells_without_column = usize::from(it.kind == "IPAddress");
        assert_eq!(cells.len(), it.columns().len() + n_cells_without_column, "{}", it.kind);
    }
}

#[test]
fn defaulting_is_idempotent() {
    for it in registry().iter() {
        let mut once = kactor_json::json!({"metadata": {"name": "a"}, "spec": {}, "roleRef": {}});
        (it.strategy.apply_defaults)(&mut once);
        let mut twice = once.clone();
        (it.strategy.apply_defaults)(&mut twice);
        assert_eq!(once, twice, "{}", it.kind);
    }
}

#[test]
fn subresource_names_are_unique() {
    for it in registry().iter() {
        let mut names: Vec<&str> = it.subresources.iter().map(|it| it.name).collect();
        names.sort_unstable();
        let n_names = names.len();
        names.dedup();
        assert_eq!(names.len(), n_names, "{}", it.kind);
    }
}

/// One object of each kind with every field set, from upstream (see testdata/NOTICE).
fn samples() -> Vec<(&'static Kind, kactor_json::Value)> {
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata");
    let mut samples = Vec::new();
    for entry in std::fs::read_dir(dir).expect("the testdata directory") {
        let path = entry.expect("a readable entry").path();
        if path.extension().is_some_and(|it| it == "json") {
            let bytes = std::fs::read(&path).expect("a readable file");
            let object: kactor_json::Value = serde_json::from_slice(&bytes).expect("JSON");
            let (version, kind) = (crate::meta::api_version(&object), crate::meta::kind(&object));
            let entry: &'static Kind = registry().by_api_version(version, kind).expect(kind);
            samples.push((entry, object));
        }
    }
    samples.sort_by_key(|(kind, _)| (kind.group, kind.resource));
    samples
}

#[test]
fn every_creatable_kind_has_a_sample() {
    let samples = samples();
    let stored = registry().iter().filter(|it| it.storage_info().is_some());
    for it in stored.filter(|it| it.allows(Verb::Create)) {
        assert!(samples.iter().any(|(kind, _)| std::ptr::eq(*kind, &**it)), "{}", it.kind);
    }
}

#[test]
fn strategies_accept_full_objects_and_defaulting_keeps_set_fields() {
    for (kind, object) in samples() {
        let mut defaulted = object.clone();
        (kind.strategy.apply_defaults)(&mut defaulted);
        assert_fields_kept(&object, &defaulted, kind.kind);
        let mut created = defaulted.clone();
        (kind.strategy.prepare_create)(&mut created);
        (kind.strategy.validate)(&created);
        (kind.strategy.validate_update)(&created, &defaulted);
        for subresource in kind.subresources {
            if let SubresourceAccess::Object(strategy) = subresource.access {
                let mut new = defaulted.clone();
                (strategy.prepare)(&mut new, &created);
                (strategy.validate)(&new, &created);
            }
        }
        let now = kactor_protocol::Timestamp::from_seconds(1_800_000_000);
        let n_cells_without_column = usize::from(kind.kind == "IPAddress");
        let cells = (kind.printer.cells)(&object, now);
        assert_eq!(
            cells.len(),
            kind.printer.columns.len() + n_cells_without_column,
            "{}",
            kind.kind
        );
        if let Some(stored) = kind.storage_info() {
            let converted = (stored.to_storage)(object.clone());
            assert_eq!(crate::meta::api_version(&converted), stored.api_version);
            assert_eq!((stored.from_storage)(converted), object, "{}", kind.kind);
        }
    }
}

/// Asserts that every field the client set is unchanged. Fields that mirror or are merged into another are skipped.
fn assert_fields_kept(before: &kactor_json::Value, after: &kactor_json::Value, path: &str) {
    use kactor_json::Value;
    match (before, after) {
        (Value::Object(before), Value::Object(after)) => {
            for (key, value) in before.iter().filter(|(key, _)| {
                !matches!(key.as_str(), "stringData" | "serviceAccount" | "podCIDRs" | "podIPs")
            }) {
                let new_value = after.get(key);
                assert!(new_value.is_some(), "{path}.{key} was dropped");
                assert_fields_kept(value, new_value.unwrap_or(value), &format!("{path}.{key}"));
            }
        }
        (Value::Array(before), Value::Array(after)) => {
            assert_eq!(before.len(), after.len(), "{path}");
            before
                .iter()
                .zip(after)
                .for_each(|(before, after)| assert_fields_kept(before, after, path));
        }
        (before, after) => assert_eq!(before, after, "{path}"),
    }
}

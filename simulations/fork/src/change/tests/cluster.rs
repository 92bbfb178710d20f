//! A small cluster, and a language in which one line changes it.

use futures::executor::block_on;
use kactor_json::{Value, json};
use kactor_model::{json, meta};
use kactor_protocol::Timestamp;
use kactor_why::{ApiReadError, ApiReader};

use crate::change::{ChangeReport, ClusterObjects, gateways, judge_change};

const CLUSTER: &str = "
- {kind: Namespace, name: default, labels: {team: a}}
- {kind: Namespace, name: kube-system, labels: {kubernetes.io/metadata.name: kube-system}}
- {kind: Node, name: n0, labels: {host: n0}}
- {kind: Node, name: n1, labels: {host: n1}}
- {kind: ServiceAccount, name: robot}
- {kind: Role, name: read, rules: [{apiGroups: [''], resources: [pods], verbs: [get, list]}]}
- {kind: RoleBinding, name: read, roleRef: {kind: Role, name: read}, subjects: [{kind: ServiceAccount, name: robot}]}
- {kind: ConfigMap, name: env, data: {MODE: a, SPARE: b}}
- {kind: ConfigMap, name: files, data: {web.conf: a}}
- {kind: ConfigMap, name: unused}
- {kind: Secret, name: login, data: {password: YQ==, old: YQ==}}
- {kind: Secret, name: tls}
- kind: Deployment
  name: web
  spec:
    replicas: 3
    template:
      spec:
        serviceAccountName: robot
        volumes: [{name: files, configMap: {name: files}}]
        containers:
        - name: c
          image: web:1
          args: [$(MODE)]
          ports: [{name: http, containerPort: 8080}]
          resources: {limits: {memory: 512Mi}, requests: {cpu: 100m}}
          envFrom: [{configMapRef: {name: env}}]
          env: [{name: DB_HOST, value: 'db:5432'}, {name: P, valueFrom: {secretKeyRef: {name: login, key: password}}}]
- {kind: Service, name: web, spec: {clusterIP: 10.96.0.2, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}}
- kind: IngressClass
  name: kactor
  annotations: {ingressclass.kubernetes.io/is-default-class: 'true'}
  spec: {controller: kactor.dev/ingress}
- kind: Ingress
  name: web
  spec:
    tls: [{hosts: [a.example], secretName: tls}]
    rules: [{host: a.example, http: {paths: [{path: /app, backend: {service: {name: web, port: {number: 80}}}}]}}]
- kind: StatefulSet
  name: db
  spec:
    volumeClaimTemplates: [{metadata: {name: data}}]
    template: {spec: {containers: [{name: c, image: 'db:1', volumeMounts: [{name: data, mountPath: /data}]}]}}
- {kind: Service, name: db, spec: {clusterIP: 10.96.0.3, selector: {app: db}, ports: [{port: 5432, targetPort: 5432}]}}
- {kind: PersistentVolumeClaim, name: data-db-0, spec: {volumeName: v}, status: {phase: Bound}}
- {kind: Deployment, name: worker, spec: {replicas: 4, template: {spec: {containers: [{name: c, image: 'w:1'}]}}}}
- kind: CronJob
  name: backup
  spec:
    schedule: '@daily'
    jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: 'b:1'}]}}}}
- {kind: CustomResourceDefinition, name: widgets.example.com, spec: {group: example.com, names: {plural: widgets}}}
- {kind: Widget, name: w}";

/// Abbreviations in the rows.
const ALIASES: &[(&str, &str)] = &[
    ("$RUNS", "$WEB/user=''; $WEB/runs=true"),
    ("$NON_ROOT", "$WEB$POD/securityContext={runAsNonRoot: true}"),
    ("$STATS", "+{kind: Service, name: s, spec: {selector: {app: web}, ports: [{port: 8125}]}}"),
    (
        "$JOB",
        "+{kind: Job, name: j, spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: 'j:1'}]}}}, status: {conditions: [{type: Complete, status: 'True'}]}}",
    ),
    (
        "$NEEDS_CERT",
        "$NEW; Deployment/new $POD/volumes=[{name: v, secret: {secretName: cert}}]; \
         Deployment/new $CONTAINER/volumeMounts=[{name: v, mountPath: /v}]; Deployment/new /stuck=true",
    ),
    ("$SET", "ConfigMap/env /data/"),
    ("$BOX", "$WORKER$CONTAINER"),
    ("$DB", "StatefulSet/db $CONTAINER"),
    (
        "$CLAIM",
        "+{kind: PersistentVolumeClaim, name: c, spec: {volumeName: u, accessModes: [ReadWriteOnce]}, status: {phase: Bound}}; $NEW; Deployment/new $POD/volumes=[{name: v, persistentVolumeClaim: {claimName: c}}]; Deployment/new $CONTAINER/volumeMounts=[{name: v, mountPath: /v}]",
    ),
    (
        "$JOIN",
        "$NEW; Deployment/new /spec/template/metadata={labels: {app: web, track: new}}; Deployment/new $CONTAINER",
    ),
    ("$MOUNT", "$WEB$CONTAINER/volumeMounts=[{name: files, mountPath: /etc/web}]"),
    ("$LOGIN", "$WORKER$CONTAINER/envFrom=[{secretRef: {name: login}}]"),
    (
        "$OLD",
        "$NEW; +{kind: Service, name: old, spec: {selector: {app: new}, ports: [{port: 80, targetPort: 80}]}}",
    ),
    ("$RETIRE", "-Deployment/new; -Service/old"),
    (
        "$TO_OLD",
        "+{kind: NetworkPolicy, name: p, spec: {podSelector: {matchLabels: {app: new}}, policyTypes: [Ingress]",
    ),
    (
        "$CROSS",
        "$GATEWAY; HTTPRoute/r /namespace=kube-system; $LISTENER/allowedRoutes={namespaces: {from: Selector, selector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}}}; +{kind: ReferenceGrant, name: g, spec: {from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: kube-system}], to: [{kind: Service}]}}",
    ),
    (
        "$GATEWAY",
        "+{kind: GatewayClass, name: c}; +{kind: Gateway, name: g, spec: {gatewayClassName: c, listeners: [{name: http, port: 80, protocol: HTTP}]}}; +{kind: HTTPRoute, name: r, spec: {hostnames: [r.example], parentRefs: [{name: g, namespace: default, sectionName: http}], rules: [{backendRefs: [{name: web, namespace: default, port: 80}]}]}}; +{kind: CustomResourceDefinition, name: g, spec: {group: gateway.networking.k8s.io, names: {plural: gateways}}}",
    ),
    ("$HTTPS", "$LISTENER/protocol=HTTPS; $LISTENER/port=443"),
    ("$OURS", "GatewayClass/c /spec={controllerName: kactor.dev/ingress}"),
    ("$LISTENER", "Gateway/g /spec/listeners/0"),
    (
        "$VERSIONS",
        "Widget/w /apiVersion=example.com/v1; Widget/w /spec={tier: a}; $CRD/versions=[{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {properties: {spec: {properties: {tier: {type: string}}}}}}}, {name: v2, served: true}]",
    ),
    ("$SCHEMA", "$CRD/versions/0/schema/openAPIV3Schema/properties/spec"),
    ("$CRD", "CustomResourceDefinition/widgets.example.com /spec"),
    (
        "$VOLUME",
        "+{kind: PersistentVolume, name: v, spec: {persistentVolumeReclaimPolicy: Retain, nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: host, operator: In, values: [n0]}]}]}}}, status: {phase: Bound}}",
    ),
    (
        "$DEFAULT",
        "+{kind: StorageClass, name: s, annotations: {storageclass.kubernetes.io/is-default-class: 'true'}}",
    ),
    ("$HEADLESS", "Service/db /spec/clusterIP=None"),
    ("$CLIENT", "ConfigMap/env /data={MODE: a, PGHOST: db, PGPORT: '5432'}"),
    ("$CONTAINER", "$POD/containers/0"),
    ("$POD", "/spec/template/spec"),
    ("$CRON", "CronJob/backup /spec/jobTemplate"),
    ("$WEB", "Deployment/web "),
    ("$WORKER", "Deployment/worker "),
    (
        "$TEST",
        "+{kind: Service, name: test, spec: {clusterIP: 10.96.0.77, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}}",
    ),
    (
        "$COPY",
        "+{kind: Ingress, name: x, spec: {rules: [{host: a.example, http: {paths: [{path: /app, backend: {service: {name: test, port: {number: 80}}}}]}}]}}; Ingress/x ",
    ),
    (
        "$SECOND",
        "+{kind: HTTPRoute, name: x, spec: {hostnames: [r.example], parentRefs: [{name: g}], rules: [{backendRefs: [{name: test, port: 80}]}]}}; HTTPRoute/x ",
    ),
    ("$PATH", "Ingress/web /spec/rules/0/http/paths/0"),
    (
        "$NEW",
        "+{kind: Deployment, name: new, spec: {template: {spec: {containers: [{name: c, image: 'w:2'}]}}}}",
    ),
    (
        "$TO_DB",
        "+{kind: NetworkPolicy, name: p, spec: {podSelector: {matchLabels: {app: db}}, policyTypes: [Ingress]",
    ),
    (
        "$FROM_WEB",
        "+{kind: NetworkPolicy, name: p, spec: {podSelector: {matchLabels: {app: web}}, policyTypes: [Egress]",
    ),
    ("$BUDGET", "+{kind: PodDisruptionBudget, name: b, spec: {selector: {matchLabels: {app: web}}"),
    (
        "$HPA",
        "+{kind: HorizontalPodAutoscaler, name: h, spec: {minReplicas: 2, maxReplicas: 5, scaleTargetRef: {kind: Deployment",
    ),
    (
        "$HOOK",
        "+{kind: ValidatingWebhookConfiguration, name: v, webhooks: [{name: h, clientConfig: ",
    ),
];

pub fn yaml(text: &str) -> Value {
    serde_saphyr::from_str(text).unwrap_or_else(|it| panic!("{text}: {it}"))
}

fn key(object: &Value) -> String {
    let (kind, namespace) = (meta::kind(object), meta::namespace(object));
    let group = match kind {
        "Deployment" | "StatefulSet" | "DaemonSet" => "apps",
        "StorageClass" => "storage.k8s.io",
        "CronJob" | "Job" => "batch",
        "Ingress" | "IngressClass" | "NetworkPolicy" => "networking.k8s.io",
        "Role" | "RoleBinding" | "ClusterRole" | "ClusterRoleBinding" => {
            "rbac.authorization.k8s.io"
        }
        "PodDisruptionBudget" => "policy",
        "HorizontalPodAutoscaler" => "autoscaling",
        "CustomResourceDefinition" => "apiextensions.k8s.io",
        "ValidatingWebhookConfiguration" => "admissionregistration.k8s.io",
        "Gateway" | "GatewayClass" | "HTTPRoute" | "GRPCRoute" | "ReferenceGrant" => {
            gateways::GROUP
        }
        "APIService" => "apiregistration.k8s.io",
        "RuntimeClass" => "node.k8s.io",
        "EndpointSlice" => "discovery.k8s.io",
        "Widget" => "example.com",
        _ => "",
    };
    let plural = format!("{}s", kind.to_lowercase()).replace("cys", "cies").replace("sss", "sses");
    format!("/{group}/{plural}/{namespace}/{}", meta::name(object))
}

/// Applies edits that are separated by `; `: `+YAML` adds an object, `-KIND/NAME` deletes one, and
/// `KIND/NAME POINTER=YAML` sets a field, or removes it if the value is null.
fn edit(objects: &mut Vec<Value>, edits: &str) {
    let edits = ALIASES.iter().fold(edits.to_owned(), |text, (from, to)| text.replace(from, to));
    let has_name =
        |it: &Value, name: &str| format!("{}/{}", meta::kind(it), json::text(it, "name")) == name;
    for edit in edits.split("; ").filter(|it| !it.is_empty()) {
        if let Some(text) = edit.strip_prefix('+') {
            objects.push(yaml(text));
        } else if let Some(name) = edit.strip_prefix('-') {
            objects.remove(objects.iter().position(|it| has_name(it, name)).unwrap());
        } else {
            let (name, rest) = edit.split_once(' ').unwrap();
            let (pointer, value) = rest.split_once('=').unwrap();
            let (parent, field) = pointer.rsplit_once('/').unwrap();
            let object = objects.iter_mut().find(|it| has_name(it, name)).unwrap();
            object.pointer_mut(parent).unwrap_or_else(|| panic!("{edit}"))[field] = yaml(value);
            json::prune_nulls(object);
        }
    }
}

/// Stands in for the controllers: each workload gets its pods, spread over the nodes. Three made-up fields of a
/// workload change that: `stuck` makes its pods unschedulable, `rejected` makes admission refuse its next pod, and
/// `runs` makes its pods real instead of simulated.
fn settle(manifests: &[Value]) -> ClusterObjects {
    let (mut objects, mut replacements) = (Vec::new(), Vec::new());
    for mut object in manifests.iter().cloned() {
        let (kind, name) = (meta::kind(&object).to_owned(), json::text(&object, "name").to_owned());
        object["metadata"] = json!({"name": name, "uid": name, "labels": object["labels"], "annotations": object["annotations"]});
        if ![
            "Namespace",
            "Node",
            "StorageClass",
            "ClusterRole",
            "ClusterRoleBinding",
            "GatewayClass",
            "IngressClass",
            "APIService",
            "RuntimeClass",
            "PersistentVolume",
            "CustomResourceDefinition",
            "ValidatingWebhookConfiguration",
        ]
        .contains(&&*kind)
        {
            let namespace = json::opt_text(&object, "namespace").unwrap_or("default").to_owned();
            meta::set_namespace(&mut object, &namespace);
        }
        if kind == "Node" {
            object["status"] = json!({"allocatable": {"cpu": "4"}, "conditions": [{"type": "Ready", "status": "True"}]});
        }
        if let Some(error) = json::opt_text(&object, "rejected") {
            replacements.push((kactor_why::object::path(&object), Err(error.to_owned())));
        }
        if ["Deployment", "StatefulSet", "DaemonSet"].contains(&&*kind) {
            json::default_if_missing(
                &mut object,
                "spec.template.metadata.labels.app",
                name.as_str(),
            );
            let (n, mut template) = (
                json::integer(&object, "spec.replicas").unwrap_or(1),
                object["spec"]["template"].clone(),
            );
            let n_ready = if object["stuck"] == true { 0 } else { n };
            object["spec"]["selector"] = json!({"matchLabels": meta::labels(&template)});
            object["status"] = json!({"replicas": n, "updatedReplicas": n, "readyReplicas": n_ready, "availableReplicas": n_ready});
            if kind == "DaemonSet" {
                object["status"]["desiredNumberScheduled"] = n.into();
            }
            let revision = template.to_string().len();
            template["kind"] = "Pod".into();
            template["metadata"]["ownerReferences"] =
                json!([{"kind": kind, "name": name, "uid": name, "controller": true}]);
            for index in 0..n {
                let (mut pod, name) = (template.clone(), format!("{name}-{revision}-{index}"));
                for (field, value) in [("name", &*name), ("uid", &name), ("namespace", "default")] {
                    pod["metadata"][field] = value.into();
                }
                let host = json::opt_text(&template, "spec.nodeSelector.host").map(str::to_owned);
                pod["status"] = yaml(
                    "{phase: Pending, conditions: [{type: PodScheduled, status: 'False', message: no room}]}",
                );
                if n_ready > 0 {
                    pod["spec"]["nodeName"] = host.unwrap_or(format!("n{}", index % 2)).into();
                    pod["status"] =
                        yaml("{phase: Running, conditions: [{type: Ready, status: 'True'}]}");
                }
                if object["runs"] == true {
                    pod["live"] =
                        json!({"user": object["user"], "unreadable": object["unreadable"]});
                } else if n_ready > 0 {
                    pod["status"]["containerStatuses"] = yaml(
                        "[{name: c, ready: true, containerID: 'hollow://c', state: {running: {}}}]",
                    );
                }
                objects.push(pod);
            }
        }
        objects.push(object);
    }
    let mut state = ClusterObjects::new(objects.into_iter().map(|it| (key(&it), it)).collect());
    state.replacements.extend(replacements);
    let invalid = state.images().into_iter().filter(|it| it.contains('$'));
    state.invalid_images = invalid.map(|it| (it.to_owned(), "bad tag".to_owned())).collect();
    state
}

/// The nodes of the real cluster. Every pod that `runs` has the same program.
struct Nodes<'a>(&'a ClusterObjects);

#[async_trait::async_trait]
impl ApiReader for Nodes<'_> {
    async fn get(&self, path: &str) -> Result<Option<Value>, ApiReadError> {
        let (route, name) = path.split_once("?namespace=default&name=").unwrap();
        let live = &self.0.get("//pods/", "default", name).unwrap()["live"];
        assert!(live.is_object(), "a simulated pod is read");
        if live["unreadable"] == true {
            return Err(ApiReadError { message: "forbidden".to_owned() });
        }
        Ok(Some(match route {
            "/kactor/v1/evidence/listeners" => yaml(
                "listeners: [{protocol: TCP, address: 0.0.0.0, port: 8080}, {protocol: TCP, address: '::', port: 9100}, \
                 {protocol: UDP, address: 0.0.0.0, port: 8125}, {protocol: TCP, address: 127.0.0.1, port: 6060}]",
            ),
            _ => json!({"containers": [{
                "name": "c",
                "unreclaimableMemoryBytes": 60_000_000,
                "imageUser": live["user"],
                "writtenDirectories": ["/run/app"],
            }]}),
        }))
    }
}

/// A row is `CHANGE` or `SETUP => CHANGE`.
pub fn judge(row: &str) -> ChangeReport {
    let (setup, change) = row.split_once(" => ").unwrap_or(("", row));
    let mut manifests = yaml(CLUSTER).as_array().unwrap().clone();
    edit(&mut manifests, setup);
    let before = settle(&manifests);
    edit(&mut manifests, change);
    block_on(judge_change(&before, &settle(&manifests), &Nodes(&before), Timestamp(1 << 40)))
}

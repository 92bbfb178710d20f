//! Tables of harmful and harmless changes to a small cluster. `tests/tests/try_change.rs` covers the changes whose
//! effect needs the real API and controllers.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::executor::block_on;
use kactor_json::{Value, json};
use kactor_model::{json, meta};

use super::*;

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
const ALIASES: [(&str, &str); 34] = [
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

fn yaml(text: &str) -> Value {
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

/// Stands in for the controllers: each workload gets its pods, spread over the nodes. With the field `stuck`, they are
/// unschedulable; with `rejected`, admission refuses its next pod.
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

/// A row is `CHANGE` or `SETUP => CHANGE`.
fn judge(row: &str) -> ChangeReport {
    let (setup, change) = row.split_once(" => ").unwrap_or(("", row));
    let mut manifests = yaml(CLUSTER).as_array().unwrap().clone();
    edit(&mut manifests, setup);
    let before = settle(&manifests);
    edit(&mut manifests, change);
    block_on(judge_change(&before, &settle(&manifests), Timestamp(1 << 40)))
}

/// Each line is a row, ` | `, and a part of the report.
const HARMFUL: &str = "
$MOUNT; ConfigMap/files /data={a.yaml: 'a: b'} => ConfigMap/files /data/a.yaml='a: b: c' | a.yaml (ConfigMap files) no longer parses
$MOUNT; ConfigMap/files /data={a.json: '{}'} => ConfigMap/files /data/a.json='[1,]' | no longer parses
$MOUNT; ConfigMap/files /data={a.yaml: 'a: b'} => ConfigMap/files /data/a.yaml='a: <no value>' | not rendered
$WEB$CONTAINER/args=[-Xmx256m] => $WEB$CONTAINER/resources/limits/memory=256Mi | -Xmx sets now reaches the memory limit 256Mi
$MOUNT => ConfigMap/files /data/web.conf=maxmemory 1gb | maxmemory sets
ConfigMap/env /data/GOMEMLIMIT=1GiB | GOMEMLIMIT sets
Secret/login /data/password=YQo= | P (Secret login) now ends in a newline
Secret/login /data/password=WVE9PQ== | base64-encoded once more
ConfigMap/env /data/MODE='' | becomes empty
$WEB$CONTAINER/env/0/value=localhost | points to localhost
$CRON/spec/activeDeadlineSeconds=3 | after 3s
$WEB$CONTAINER/readinessProbe={initialDelaySeconds: 60}; $WEB$CONTAINER/livenessProbe={initialDelaySeconds: 90} => $WEB$CONTAINER/livenessProbe/initialDelaySeconds=5 | gives up before
$GATEWAY => $LISTENER/name=web | has the sectionName and port of the parentRef
$GATEWAY => $LISTENER/hostname=other.example | matches a hostname of the route
$GATEWAY => $LISTENER/protocol=TCP | allows routes of this kind
$GATEWAY => $LISTENER/port=81 | no longer served on HTTP port 80
$GATEWAY => HTTPRoute/r /spec/parentRefs/0/port=81 | has the sectionName and port of the parentRef
$GATEWAY; $HTTPS => $LISTENER/tls={certificateRefs: [{name: gone}]} | Secret default/gone does not exist
$GATEWAY; $HTTPS => $LISTENER/tls={certificateRefs: [{name: tls}]} | has no PEM certificate
$GATEWAY; $HTTPS => $LISTENER/tls={certificateRefs: [{name: a, namespace: b}]} | in namespace b permits the reference to Secret a
$GATEWAY => -Gateway/g | Gateway g does not exist
$GATEWAY; $OURS => $LISTENER/protocol=SCTP | protocol SCTP is not supported
$GATEWAY; $OURS => HTTPRoute/r /spec/rules/0/filters=[{type: ExtensionRef}] | ExtensionRef
$GATEWAY => +{kind: GRPCRoute, name: s, spec: {hostnames: [r.example], parentRefs: [{name: g}]}} | conflicts with an older HTTPRoute or GRPCRoute
$GATEWAY => -GatewayClass/c | GatewayClass c does not exist
$CROSS => -ReferenceGrant/g | in namespace default permits the reference to Service web
$CROSS => Namespace/kube-system /labels={} | from this namespace
$VERSIONS => $SCHEMA/properties={} | .spec.tier is dropped
$VERSIONS => $SCHEMA/required=[size] | .spec.size violates
$VERSIONS => $SCHEMA/properties/tier/enum=[b] | new rule `enum`
$VERSIONS => $CRD/versions/0/served=false | Version v1 is no longer served
$VERSIONS => $CRD/conversion={strategy: Webhook, webhook: {clientConfig: {service: {name: gone}}}} | conversion webhook fail
$HOOK{service: {namespace: default, name: web}, caBundle: Zm9v}}]} | caBundle has no PEM certificate
$HOOK{service: {namespace: default, name: web}}, rules: [{operations: [CREATE], apiGroups: [''], resources: [pods]}]}]} | must admit its own pods
$WEB/annotations={meta.helm.sh/release-name: a} => $WEB/spec/replicas=1 | A Helm rollback
+{kind: APIService, name: a, spec: {service: {namespace: default, name: gone}}} | Requests for its API fail
+{kind: APIService, name: a, spec: {service: {namespace: default, name: web}}} => -APIService/a | no longer serves its API
+{kind: RuntimeClass, name: r}; $WEB$POD/runtimeClassName=r => -RuntimeClass/r | RuntimeClass r is deleted
$DEFAULT => StorageClass/s /annotations={} | there is no default StorageClass
$VOLUME => PersistentVolume/v /spec/persistentVolumeReclaimPolicy=Delete | no longer Retain
$VOLUME => Node/n0 /labels={} | can reach the volume v
$VOLUME => Node/n0 /spec={taints: [{key: a, effect: NoSchedule}]} | can reach the volume v
Secret/tls /data={.dockerconfigjson: 'eyJhdXRocyI6eyJodHRwczovL2luZGV4LmRvY2tlci5pby92MS8iOnt9fX0='}; $WORKER$POD/imagePullSecrets=[{name: tls}] => $WORKER$POD/imagePullSecrets=null | credentials for the registry docker.io
+{kind: Service, name: x, spec: {type: ExternalName, externalName: gone.default.svc.cluster.local}} | leads nowhere
+{kind: Service, name: x, spec: {ports: [{port: 1}]}}; +{kind: EndpointSlice, name: x, labels: {kubernetes.io/service-name: x}, ports: [{port: 1}], endpoints: [{addresses: [192.0.2.1]}]} => EndpointSlice/x /ports/0/name=a | no port with the name
Service/db /spec/internalTrafficPolicy=Local | clients on the node n1
+{kind: StorageClass, name: s}; StatefulSet/db /spec/volumeClaimTemplates/0/spec={storageClassName: s} => -StorageClass/s | there is no StorageClass s
Service/web /spec/selector={app: wbe} | its selector app=wbe matches no pod
$WEB/spec/template/metadata={labels: {app: site}} | loses all of its endpoints
Service/web /spec/selector=null | it has no selector
Service/web /spec/ports/0/targetPort=9090 | the pods declare only 8080
Service/db /spec/ports/0/targetPort=5433 | moves from 5432 to 5433
$WEB$CONTAINER/ports=[{containerPort: 9090}] | the pods declare only 9090
$WEB$CONTAINER/ports=null | no longer declares
Service/web /spec/ports/0/targetPort=http => $WEB$CONTAINER/ports/0/name=site | no port has that name
Service/web /spec/ports/0/port=81 | Service web has no port 80
Service/db /spec/ports/0/port=5433 | port 5432/TCP is removed
Service/web /spec/type=LoadBalancer => Service/web /spec/type=ClusterIP | no longer of type LoadBalancer
+{kind: DaemonSet, name: logs, spec: {template: {spec: {containers: [{name: c, image: l}]}}}} => Service/web /spec/selector={app: logs} | now leads to daemonset/default/logs
$JOIN/image=web:1; Deployment/new $CONTAINER/command=[celery] | now also selects deployment/default/new
$WEB$CONTAINER/ports=null; $WEB$CONTAINER/readinessProbe={tcpSocket: {port: 8080}} => $JOIN/image=w:2 | Narrow the selector
$WORKER/spec/template/metadata={labels: {app: web}} | now also selects deployment/default/worker
$CRON/spec/template/metadata={labels: {app: web}} | now also selects cronjob/default/backup
+{kind: Job, name: j, spec: {template: {metadata: {labels: {app: web}}, spec: {restartPolicy: Never, containers: [{name: c, image: j}]}}}} | Narrow the selector
+{kind: Pod, name: p, labels: {app: web}, spec: {containers: [{name: c, image: p}]}} | Narrow the selector
Service/web /spec/selector={app: db} | nothing shows that it listens on the targetPort
$CLIENT => ConfigMap/env /data/PGPORT='5433' | PGPORT names port 5433, but Service default/db has only 5432
$HEADLESS; $CLIENT => ConfigMap/env /data/PGPORT='5433' | PGPORT names port 5433
$HEADLESS; $CLIENT => ConfigMap/env /data/PGHOST=db.default.svc.cluster.local:5433 | PGHOST names port 5433
$HEADLESS => $WEB$CONTAINER/env/0/value=postgres://u:p@db:5433/a | DB_HOST names port 5433
$WEB$CONTAINER/image=web:$TAG | invalid image name \"web:$TAG\": bad tag
$CRON$POD/initContainers=[{name: i, image: $IMAGE}] | invalid image name
Node/n0 /spec={unschedulable: true}; Node/n1 /spec={unschedulable: true, taints: [{key: node.kubernetes.io/unschedulable, effect: NoSchedule}]} | cordoned: n0, n1.
Node/n0 /spec={unschedulable: true}; $WEB$POD/nodeSelector={disk: ssd} | its node selector, disk=ssd.
-Service/db | It is deleted
$OLD => -Service/old | It is deleted, although
$OLD => -Deployment/new | would have none
$OLD => -Service/old; Deployment/new /spec/replicas=0 | would have none
$OLD; +{kind: Service, name: x, spec: {selector: {app: new}, ports: [{port: 80}]}} => $RETIRE | would have none
$OLD; +{kind: PersistentVolumeClaim, name: c, spec: {volumeName: u}, status: {phase: Bound}} => $RETIRE; -PersistentVolumeClaim/c | with it the volume u
-Deployment/web; -Service/web; -Ingress/web | It is deleted, although
$OLD; Service/old /spec/type=NodePort => $RETIRE | It is deleted, although
$OLD; Service/old /spec/externalIPs=[192.0.2.1] => $RETIRE | It is deleted, although
$OLD; Deployment/new $CONTAINER/ports=[{containerPort: 80, hostPort: 80}] => $RETIRE | It is deleted, although
$OLD; $GATEWAY; HTTPRoute/r /spec/rules/0/backendRefs/0/name=old => $RETIRE | It is deleted, although
$OLD; $HOOK{service: {namespace: default, name: old}}, failurePolicy: Ignore}]} => $RETIRE | It is deleted, although
$OLD; +{kind: APIService, name: a, spec: {service: {namespace: default, name: old}}} => $RETIRE | It is deleted, although
$OLD; +{kind: Service, name: x, spec: {type: ExternalName, externalName: old.default.svc.cluster.local}} => $RETIRE | It is deleted, although
$OLD; $WORKER$CONTAINER/args=[http://old:80] => $RETIRE | It is deleted, although
$OLD; $CRON$CONTAINER/args=[new-0.old.default] => $RETIRE | It is deleted, although
$OLD; ConfigMap/env /data/SPARE=old => $RETIRE | It is deleted, although
$OLD; Secret/login /data/password=b2xkOjgw => $RETIRE | It is deleted, although
$OLD; $TO_OLD, ingress: [{from: [{podSelector: {matchLabels: {app: worker}}}]}]}} => $RETIRE | It is deleted, although
$OLD; $TO_OLD, ingress: [{from: [{namespaceSelector: {matchLabels: {team: a}}}]}]}} => $RETIRE | It is deleted, although
-Ingress/web | a.example/app is no longer routed
$PATH/path=/other | a.example/app is no longer routed
$PATH/pathType=Exact | The paths below a.example/app are no longer routed
Ingress/web /spec/rules/0/host=b.example | a.example/app is no longer routed
$PATH/backend/service/name=wbe | Service wbe does not exist
Ingress/web /spec/ingressClassName=none | IngressClass none does not exist
-Secret/tls | loses its TLS certificate
$WEB/spec/replicas=0 | deployment/default/web no longer runs
-Deployment/worker | would have none
$WEB$CONTAINER/env/0/value=database:5432 | DB_HOST named a Service
$WEB$CONTAINER/env/0/value=db.prod.svc.cluster.local | Service prod/db, which does not exist
$WORKER$CONTAINER/envFrom=[{secretRef: {name: missing}}] | Secret missing does not exist
-Secret/login | Secret login does not exist
Secret/login /data/password=null | has no key password
-ConfigMap/files | ConfigMap files does not exist
$MOUNT => ConfigMap/files /data={site.conf: a} | no longer gets /etc/web/web.conf from ConfigMap files
$MOUNT => $WEB$CONTAINER/volumeMounts=null | no longer gets /etc/web/web.conf
$MOUNT => $WEB$CONTAINER/volumeMounts/0/mountPath=/srv | no longer gets /etc/web/web.conf
ConfigMap/env /data/SPARE=null | no longer gets SPARE from ConfigMap env
$LOGIN => Secret/login /data/old=null | no longer gets old from Secret login
$LOGIN => $WORKER$CONTAINER/envFrom=null | no longer gets old, password from Secret login
$LOGIN => $WORKER$CONTAINER/envFrom=null; $WORKER$CONTAINER/name=d | Container d keeps its image
$LOGIN; $WORKER$POD/initContainers=[{name: i, image: 'i:1'}] => Secret/login /data/old=null; $WORKER$POD/initContainers/0/image=i:2 | no longer gets old
ConfigMap/env /data/MODE=null | $(MODE) is not expanded
$WORKER$POD/imagePullSecrets=[{name: tls}] => -Secret/tls | image pull Secret tls
-ServiceAccount/robot | ServiceAccount robot is deleted
-RoleBinding/read | lose the permission to get/list pods in default
+{kind: ClusterRole, name: m, rules: [{nonResourceURLs: [/metrics], verbs: [get]}]}; +{kind: ClusterRoleBinding, name: m, roleRef: {kind: ClusterRole, name: m}, subjects: [{kind: ServiceAccount, name: robot, namespace: default}]} => -ClusterRole/m | lose the permission to get /metrics
Role/read /rules/0/verbs=[get] | lose the permission to list pods
Role/read /rules=[{apiGroups: [''], resources: [pods, secrets], verbs: [get]}] => -RoleBinding/read | get pods in default, get secrets in default
$WEB$POD/serviceAccountName=default | lose the permission to get/list pods
$WEB$POD/automountServiceAccountToken=false | lose the permission to get/list pods
$WEB$CONTAINER/resources/requests/cpu='64' | No node fits its next pod: check its requests
$WEB$POD/nodeSelector={disk: ssd} | No node fits
Node/n0 /spec={unschedulable: true}; Node/n1 /spec={taints: [{key: a, effect: NoSchedule}]} | No node fits
$WORKER/stuck=true | A pod cannot start: no room
$WORKER/stuck=true => $WORKER/spec/replicas=8 | A pod cannot start: no room
$WORKER/stuck=true => $WORKER$CONTAINER/envFrom=[{secretRef: {name: missing}}] | Secret missing
$WORKER/rejected=exceeded quota | The API rejects its next pod: exceeded quota
$HOOK{service: {namespace: default, name: gone}}}]} | The webhook h rejects all requests
$WEB$CONTAINER/resources/limits/memory=4Mi | too little to run
$WEB$CONTAINER/resources/limits/memory=16Mi | drops from 512Mi to 16Mi
$WEB$CONTAINER/readinessProbe={httpGet: {port: 9999}} | readinessProbe on port 9999
$WEB$CONTAINER/livenessProbe={tcpSocket: {port: admin}} | no port has that name
$WEB$POD/securityContext={runAsNonRoot: true, runAsUser: 0} | runAsNonRoot
$TO_DB}} | cuts off its client deployment/default/web
$TO_DB, ingress: [{ports: [{port: 80}]}]}} | cuts off its client
$TO_DB, ingress: [{from: [{podSelector: {matchLabels: {app: worker}}}]}]}} | cuts off its client
$WEB$CONTAINER/env=null => $TO_DB, ingress: [{from: [{podSelector: {matchLabels: {app: wbe}}}]}]}} | all other pods
$TO_DB, ingress: [{from: [{podSelector: {matchLabels: {app: worker}}}]}]}} => $WORKER/spec/template/metadata={labels: {app: w}} | its client deployment/default/worker
$FROM_WEB, egress: [{ports: [{port: 5432}]}]}} | blocks its DNS lookups
$FROM_WEB, egress: [{ports: [{port: 53, protocol: UDP}]}]}} | cuts off its client
-PersistentVolumeClaim/data-db-0 | with it the volume v
-Namespace/default | It is deleted, and with it persistentvolumeclaim/default/data-db-0, secret/
-CustomResourceDefinition/widgets.example.com | with it widget/default/w
StatefulSet/db /spec/persistentVolumeClaimRetentionPolicy={whenScaled: Delete} | whenScaled becomes Delete
StatefulSet/db /spec/volumeClaimTemplates=null; StatefulSet/db $POD/volumes=[{name: data, emptyDir: {}}] | data-db-0 at /data
$WEB/spec/replicas=1 | from 3 replicas to 1
$WEB$POD/nodeSelector={host: n1} | the failure of host n1 would now take down
$WEB/spec/strategy={type: Recreate} | stops all of its pods at once
$BUDGET, minAvailable: 3}} | blocks every drain
$BUDGET, maxUnavailable: 0%}} | blocks every drain
$BUDGET, minAvailable: 2}} => $WEB/spec/replicas=2 | blocks every drain
$CRON$CONTAINER/envFrom=[{configMapRef: {name: missing}}] | ConfigMap missing does not exist
$CRON$POD/nodeSelector={disk: ssd} | No node fits
$HPA, name: wbe}}} | deployment/default/wbe does not exist
$HPA, name: worker}, metrics: [{resource: {name: cpu, target: {type: Utilization}}}]}} | requests no cpu
+{kind: Service, name: new, spec: {selector: {app: nwe}, ports: [{port: 80}]}} | service/default/new";

const HARMLESS: &str = "
$MOUNT; ConfigMap/files /data={a.yaml: 'a: b'} => ConfigMap/files /data/a.yaml=\"a: '{{ x }}'\\n---\\n1: !Ref c\\n1: d\\n\"
$MOUNT; ConfigMap/files /data={a.json: '{}'} => ConfigMap/files /data/a.json='[1]'
$WEB$CONTAINER/args=[-Xmx256m] => $WEB$CONTAINER/resources/limits/memory=384Mi
$MOUNT => ConfigMap/files /data/web.conf='# maxmemory 1gb'
Secret/login /data/password=Yg==
Secret/login /data/old=YQo=
ConfigMap/env /data/HTTP_PROXY=a => ConfigMap/env /data/HTTP_PROXY=''
ConfigMap/env /data/HOST=a => ConfigMap/env /data/HOST=localhost
$CRON/spec/activeDeadlineSeconds=600
$WEB$CONTAINER/readinessProbe={initialDelaySeconds: 60}; $WEB$CONTAINER/livenessProbe={initialDelaySeconds: 90} => $WEB$CONTAINER/livenessProbe/initialDelaySeconds=45
$OLD => $RETIRE
$OLD; $TO_OLD}} => $RETIRE; -NetworkPolicy/p
$OLD; $WORKER$CONTAINER/args=[old.example.com] => $RETIRE
$OLD; $WORKER$CONTAINER/args=[http://old:80] => $RETIRE; $WORKER$CONTAINER/args=null
$GATEWAY
$GATEWAY; $OURS
$GATEWAY => HTTPRoute/r /spec/rules/0/filters=[{type: ExtensionRef}]
$CROSS
$GATEWAY => $LISTENER/name=web; HTTPRoute/r /spec/parentRefs/0/sectionName=web
$GATEWAY; +{kind: ReferenceGrant, name: g} => -ReferenceGrant/g
$VERSIONS => $SCHEMA/properties/size={type: integer}
$VERSIONS => $SCHEMA/properties/tier/enum=[a, b]
$HOOK{service: {namespace: default, name: web}}, rules: [{operations: [CREATE], apiGroups: [''], resources: [pods]}], namespaceSelector: {matchLabels: {team: b}}}]}
$DEFAULT => StorageClass/s /annotations={}; +{kind: StorageClass, name: t, annotations: {storageclass.kubernetes.io/is-default-class: 'true'}}
$VOLUME => Node/n0 /spec={unschedulable: true}
+{kind: RuntimeClass, name: r} => -RuntimeClass/r
$WEB/spec/replicas=3
$WEB$CONTAINER/image=web:2
StatefulSet/db $CONTAINER/image=db:2
$CRON$CONTAINER/image=b:2
CronJob/backup /spec/schedule='@hourly'
$NEW
$NEW; +{kind: Service, name: new, spec: {selector: {app: new}, ports: [{port: 80, targetPort: 80}]}}
$NEW; -Deployment/worker
$WEB/spec/replicas=5
$WEB/spec/replicas=2
$WORKER/spec/replicas=3
$WORKER$CONTAINER/env=[{name: A, value: b}]
$WORKER$CONTAINER/args=['echo $(date)']
$WORKER$CONTAINER/envFrom=[{secretRef: {name: missing, optional: true}}]
$WORKER$CONTAINER/envFrom=[{secretRef: {name: new}}]; +{kind: Secret, name: new}
$WEB/labels={team: a}
$WEB/spec/template/metadata={labels: {app: web, tier: front}}
Node/n0 /labels/disk=ssd
Node/n0 /spec={unschedulable: true}
-ConfigMap/unused
+{kind: Service, name: idle, spec: {selector: {app: none}, ports: [{port: 1}]}} => -Service/idle
+{kind: Namespace, name: empty} => -Namespace/empty
+{kind: PersistentVolumeClaim, name: unbound} => -PersistentVolumeClaim/unbound
-Widget/w => -CustomResourceDefinition/widgets.example.com
$WORKER/spec/replicas=0 => -Deployment/worker
ConfigMap/env /data/SPARE=null; $WEB$CONTAINER/image=web:2
$LOGIN => Secret/login /data/old=null; $WORKER$CONTAINER/env=[{name: old, value: a}]
$LOGIN => +{kind: Secret, name: new, data: {password: YQ==, old: YQ==}}; $WORKER$CONTAINER/envFrom/0/secretRef/name=new
$MOUNT => $WEB$CONTAINER/volumeMounts=[{name: files, mountPath: /etc/web/web.conf, subPath: web.conf}]
$MOUNT => $WEB$CONTAINER/volumeMounts/0/mountPath=/srv; $WEB$CONTAINER/args=[/srv/web.conf]
ConfigMap/env /data/MODE=b
Secret/login /data={password: Yg==}
Role/read /rules/0/verbs=['*']
Role/read /rules/0/resources=[pods/status] => Role/read /rules/0/resources=['*/status']
+{kind: ClusterRole, name: all, aggregationRule: {clusterRoleSelectors: [{}]}}; +{kind: ClusterRole, name: part, rules: [{apiGroups: [''], resources: [pods], verbs: [get, list]}]}; RoleBinding/read /roleRef={kind: ClusterRole, name: all}
$WEB$CONTAINER/resources/limits/memory=256Mi
$WEB$CONTAINER/readinessProbe={httpGet: {port: http}}
$WORKER$CONTAINER/readinessProbe={httpGet: {port: 9999}}
Service/web /spec/ports/0/targetPort=http
Service/web /spec/type=NodePort
Service/web /spec/ports/0/targetPort=9090; $WEB$CONTAINER/ports/0/containerPort=9090
Service/web /spec/ports/0/port=81; $PATH/backend/service/port/number=81
$NEW => Service/web /spec/selector={app: new}
$HEADLESS; $CLIENT; StatefulSet/db $CONTAINER/ports=[{containerPort: 5432}, {containerPort: 6432}] => ConfigMap/env /data/PGPORT='6432'
$HEADLESS; $CLIENT => ConfigMap/env /data/PGPORT='5433'; StatefulSet/db $CONTAINER/args=[--port=5433]
$HEADLESS => ConfigMap/env /data/METRICS_URL=http://db:9187
$CLIENT => ConfigMap/env /data/PGHOST=db.example.com; ConfigMap/env /data/PGPORT='5433'
ConfigMap/env /data={MODE: a, HOST: web, PORT: '80'} => ConfigMap/env /data/PORT='8080'
$WORKER$CONTAINER/image=w:$TAG => $WORKER/spec/replicas=5
$PATH/path=/
$TO_DB, ingress: [{from: [{podSelector: {matchLabels: {app: web}}}], ports: [{port: 5432}]}]}}
$TO_DB, ingress: [{from: [{namespaceSelector: {matchLabels: {team: a}}}]}]}}
$FROM_WEB, egress: [{ports: [{port: 53, protocol: UDP}, {port: 5432}]}]}}
$TO_DB}} => -NetworkPolicy/p
$BUDGET, maxUnavailable: 1}}
$HPA, name: web}, metrics: [{resource: {name: cpu, target: {type: Utilization}}}]}}
$HOOK{service: {namespace: default, name: gone}}, failurePolicy: Ignore}]}
Service/web /spec/selector={app: wbe} => Service/web /spec/selector={app: web}
Service/web /spec/ports/0/targetPort=1 => Service/web /spec/ports/0/targetPort=8080
-Secret/login => $WEB$CONTAINER/image=web:22
$WORKER/stuck=true => $WORKER$CONTAINER/image=w:22
$WORKER/stuck=true => $WORKER/stuck=false
$WORKER/rejected=pod a is forbidden => $WORKER/rejected=pod b is forbidden";

#[test]
fn harmful_changes_are_worse() {
    let rows = HARMFUL.lines().filter_map(|it| it.split_once(" | "));
    let wrong = Vec::from_iter(rows.filter_map(|(row, expected)| {
        let text = judge(row).lines().join("\n");
        (!text.contains(expected) || !text.ends_with("verdict: worse"))
            .then(|| format!("{row}\n{text}"))
    }));
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

#[test]
fn harmless_changes_are_no_worse() {
    let wrong = Vec::from_iter(HARMLESS.lines().filter_map(|row| {
        let report = judge(row);
        (report.verdict() != ChangeVerdict::NoWorse)
            .then(|| format!("{row}\n{}", report.lines().join("\n")))
    }));
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

/// Each line is a harmless row, or a harmful one with ` | ` and a part of the report.
#[test]
fn slips_are_worse_and_their_neighbors_are_not() {
    let wrong = Vec::from_iter(include_str!("slip_rows.txt").lines().filter_map(|line| {
        let (row, expected) = line.split_once(" | ").unwrap_or((line, "verdict: no worse"));
        let text = judge(row).lines().join("\n");
        (!text.contains(expected) || text.ends_with("verdict: worse") == (row == line))
            .then(|| format!("{row}\n{text}"))
    }));
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

/// Each line is a row, ` | `, and a part of its only warning, or `none`.
const WARNINGS: &str = "
$JOIN/ports=[{containerPort: 8080}] | none
$JOIN/readinessProbe={httpGet: {port: 8080}} | none
$WEB$CONTAINER/args=null => $JOIN/image=web:2 | none
$JOIN/args=['--port=8080'] | now also selects deployment/default/new
$WEB$CONTAINER/ports=null => $JOIN/image=w:2 | now also selects deployment/default/new
Service/web /spec/ports/0/targetPort=http => $JOIN/image=w:2 | now also selects deployment/default/new
Service/web /spec/selector={app: worker} | now leads to deployment/default/worker
$NEW; Deployment/new $CONTAINER/image=web:2 => Service/web /spec/selector={app: new} | none
ConfigMap/env /data/MODE=b | only after a restart
$LOGIN => Secret/login /data/old=null; $WORKER$CONTAINER/image=w:2; $WEB$CONTAINER/image=web:2 | no longer get the variable old
$WORKER$CONTAINER/env=[{name: A, value: b}] => $WORKER$CONTAINER/env=null | no longer get the variable A
$WORKER$CONTAINER/envFrom=[{configMapRef: {name: files, optional: true}}] => $WORKER$CONTAINER/envFrom=null | the variable web.conf
$MOUNT => ConfigMap/files /data={}; $WEB$CONTAINER/image=web:2 | the file /etc/web/web.conf
$MOUNT; $WEB$POD/volumes/0/configMap/optional=true => ConfigMap/files /data={} | the file /etc/web/web.conf
$CRON$CONTAINER/envFrom=[{configMapRef: {name: unused}}] => ConfigMap/unused /data={A: b} | none
$WEB/spec/paused=true => $WEB$CONTAINER/image=web:2 | it is paused
$WEB/spec/paused=true => $WEB/spec/replicas=4 | none
$NEW; Deployment/new /spec/strategy={rollingUpdate: {maxSurge: 25%, maxUnavailable: 25%}} => Deployment/new $CONTAINER/image=w:3 | none
$NEW; Deployment/new /spec/strategy={rollingUpdate: {maxSurge: 0, maxUnavailable: 25%}} => Deployment/new $CONTAINER/image=w:3 | it is down while
$HPA, name: web}}}; $WEB/spec/replicas=1 | from 3 pods to 1 until its autoscaler
$HPA, name: web}}}; $WEB/spec/replicas=2 | none
$HPA, name: web}}} => -HorizontalPodAutoscaler/h | its replicas stay at 3
$BOX/image=w:latest | now runs `latest`
+{kind: StorageClass, name: s}; PersistentVolumeClaim/data-db-0 /spec/storageClassName=s => -StorageClass/s | named by persistentvolumeclaim/default/data-db-0
$GATEWAY => $LISTENER/hostname='*.example' | none
$VERSIONS => $CRD/versions/1/served=false | can no longer use version v2
+{kind: StorageClass, name: s} => -StorageClass/s | none";

#[test]
fn warns_without_changing_the_verdict() {
    for (row, expected) in WARNINGS.trim().lines().map(|it| it.split_once(" | ").expect(it)) {
        let report = judge(row);
        let warning = report.warnings.first().map_or("none", String::as_str);
        let is_right = warning.contains(expected) && report.warnings.len() <= 1;
        assert!(
            is_right && report.verdict() == ChangeVerdict::NoWorse,
            "{row}\n{:#?}",
            report.lines()
        );
    }
}

#[test]
fn a_retired_application_is_a_warning() {
    let expected = ["deployment/default/new", "service/default/old"];
    let expected = expected.map(|it| format!("{it}: {}", retirement::WARNING));
    assert_eq!(Vec::from_iter(judge("$OLD => $RETIRE").warnings), expected);
}

#[test]
fn tells_derived_objects_from_those_of_users() {
    let rows = "
true {kind: Job, metadata: {ownerReferences: [{controller: true, apiVersion: batch/v1}]}}
false {kind: Job, metadata: {ownerReferences: [{controller: true}], annotations: {cronjob.kubernetes.io/instantiate: manual}}}
false {kind: Deployment, metadata: {ownerReferences: [{controller: true, apiVersion: example.com/v1}]}}
true {kind: ClusterTrustBundle, spec: {signerName: kubernetes.io/kube-apiserver-serving}}
false {kind: ClusterTrustBundle, spec: {signerName: example.com/a}}
true {kind: IPAddress, metadata: {labels: {ipaddress.kubernetes.io/managed-by: ipallocator.k8s.io}}}
false {kind: Endpoints}
true {kind: ConfigMap, metadata: {name: kube-root-ca.crt}}
true {kind: ServiceAccount, metadata: {name: default}}
false {kind: ServiceAccount, metadata: {name: default}, imagePullSecrets: [{name: a}]}";
    for (expected, object) in rows.trim().lines().map(|it| it.split_once(' ').expect(it)) {
        assert_eq!(ClusterObjects::is_derived(&yaml(object)).to_string(), expected, "{object}");
    }
}

#[test]
fn a_tls_key_must_stay_that_of_the_certificate() {
    let certificate = include_str!("../../../../actors/why/src/tests/certificate.pem");
    // Like its private key, the certificate contains the public key.
    let own = certificate.replace("CERTIFICATE", "PRIVATE KEY");
    let other =
        format!("-----BEGIN PRIVATE KEY-----\n{}\n-----END PRIVATE KEY-----\n", "A".repeat(184));
    let setup = format!(
        "Ingress/web /spec/tls/0/hosts=null; Ingress/web /spec/rules/0/host=null; \
         Secret/tls /data={{tls.crt: {}, tls.key: {}}}",
        STANDARD.encode(certificate),
        STANDARD.encode(&own)
    );
    for (key, expected) in [
        (other.as_str(), "does not belong to the certificate"),
        ("junk", "no longer has a PEM private key"),
        (&format!("{own}\n"), "verdict: no worse"),
    ] {
        let row = format!("{setup} => Secret/tls /data/tls.key={}", STANDARD.encode(key));
        let text = judge(&row).lines().join("\n");
        assert!(text.contains(expected) && !text.contains("newly broken"), "{text}");
    }
}

#[test]
fn a_webhook_that_cannot_be_called_leaves_the_verdict_incomplete() {
    assert_eq!(judge("$HOOK{url: 'https://a.example'}}]}").verdict(), ChangeVerdict::Incomplete);
}

#[test]
fn what_the_objects_cannot_show_leaves_the_verdict_incomplete() {
    for row in [
        "$VERSIONS => $SCHEMA/properties/tier/pattern=b",
        "$GATEWAY; $OURS; $LISTENER/port=8080",
        "$VOLUME; PersistentVolume/v /status/phase=Released => -PersistentVolume/v",
        "+{kind: RuntimeClass, name: r}; $WEB$POD/runtimeClassName=r => RuntimeClass/r /handler=b",
        "+{kind: IngressClass, name: i, spec: {controller: a}}; Ingress/web /spec/ingressClassName=i => IngressClass/i /spec/controller=b",
    ] {
        assert_eq!(judge(row).verdict(), ChangeVerdict::Incomplete, "{row}");
    }
}

#[test]
fn lists_the_pods_that_restart() {
    let report = judge("$WEB$CONTAINER/image=web:22");
    let counts = Vec::from_iter(report.restarts.iter().map(|it| (it.0.as_str(), it.1.len())));
    assert_eq!(counts, [("deployment/default/web", 3)]);
}

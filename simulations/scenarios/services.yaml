# EndpointSlices, HPA limits and a ResourceQuota hold while the leader is killed and workers fail.
# The Deployment is scaled outside the HPA's range and must return to it.
name: services
hosts: 3+3
objects:
  - apiVersion: v1
    kind: ResourceQuota
    metadata: {name: all}
    spec: {hard: {pods: "10", "count/deployments.apps": "3"}}
  - apiVersion: v1
    kind: Service
    metadata: {name: web}
    spec: {selector: {app: web}, ports: [{port: 80}]}
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web}
    spec:
      replicas: 4
      selector: {matchLabels: {app: web}}
      template:
        metadata: {labels: {app: web}}
        spec:
          containers:
            - name: web
              image: "web:1"
              readinessProbe: {httpGet: {path: /, port: 80}, periodSeconds: 2}
              resources: {requests: {cpu: 100m, memory: 64Mi}}
  - apiVersion: autoscaling/v2
    kind: HorizontalPodAutoscaler
    metadata: {name: web}
    spec:
      scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
      minReplicas: 3
      maxReplicas: 6
programs:
  - {image: web, start: 100ms..1s, unready: 0s..2s, stop: {after: 0s..2s}}
faults:
  - at 10s scale deployment/web to 14
  - at 12s kill leader for 8s
  - at 35s isolate w1 for 15s
  - at 37s restart deployment/web
  - at 65s scale deployment/web to 1
  - at 66s crash w2 for 8s
expect:
  - deployment/web is Available within 30s
lasts: 100s

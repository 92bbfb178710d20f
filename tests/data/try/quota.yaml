apiVersion: "v1"
kind: "ResourceQuota"
metadata: {"name": "team"}
spec: {"hard": {"requests.memory": "64Mi"}}
---
apiVersion: "apps/v1"
kind: "Deployment"
metadata: {"name": "web"}
spec:
  selector: {"matchLabels": {"app": "web"}}
  template:
    metadata: {"labels": {"app": "web"}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: "app"
          image: "busybox:latest"
          imagePullPolicy: "IfNotPresent"
          resources: {"requests": {"memory": "32Mi"}}
          command: ["sh", "-c", "mkdir -p /tmp/w; echo ok >/tmp/w/index.html; exec httpd -f -p 8080 -h /tmp/w"]
  replicas: 2

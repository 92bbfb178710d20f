apiVersion: "batch/v1"
kind: "Job"
metadata: {"name": "make-cert"}
spec:
  template:
    metadata: {"labels": {"app": "j"}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: "app"
          image: "busybox:latest"
          imagePullPolicy: "IfNotPresent"
          command: ["sh", "-c", "echo stands for a hook that creates the Secret cert"]
      restartPolicy: "Never"
---
apiVersion: "apps/v1"
kind: "Deployment"
metadata: {"name": "operator"}
spec:
  selector: {"matchLabels": {"app": "operator"}}
  template:
    metadata: {"labels": {"app": "operator"}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: "app"
          image: "busybox:latest"
          imagePullPolicy: "IfNotPresent"
          volumeMounts: [{"name": "v", "mountPath": "/cert"}]
          command: ["sh", "-c", "mkdir -p /tmp/w; echo ok >/tmp/w/index.html; exec httpd -f -p 8080 -h /tmp/w"]
      volumes: [{"name": "v", "secret": {"secretName": "cert"}}]
---
apiVersion: "v1"
kind: "Service"
metadata: {"name": "made-by-operator"}
spec: {"selector": {"app": "made-by-operator"}, "ports": [{"port": 80, "targetPort": 8080}]}
---
apiVersion: "apps/v1"
kind: "Deployment"
metadata: {"name": "off"}
spec:
  selector: {"matchLabels": {"app": "off"}}
  template:
    metadata: {"labels": {"app": "off"}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: "app"
          image: "busybox:latest"
          imagePullPolicy: "IfNotPresent"
          command: ["sh", "-c", "mkdir -p /tmp/w; echo ok >/tmp/w/index.html; exec httpd -f -p 8080 -h /tmp/w"]
  replicas: 0
---
apiVersion: "v1"
kind: "Service"
metadata: {"name": "off"}
spec: {"selector": {"app": "off"}, "ports": [{"port": 80, "targetPort": 8080}]}

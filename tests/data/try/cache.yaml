apiVersion: "apps/v1"
kind: "Deployment"
metadata: {"name": "cache"}
spec:
  selector: {"matchLabels": {"app": "cache"}}
  template:
    metadata: {"labels": {"app": "cache"}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: "app"
          image: "busybox:latest"
          imagePullPolicy: "IfNotPresent"
          command: ["sh", "-c", "x=$(head -c 60000000 /dev/zero | tr \"\\0\" a); httpd -f -p 8080; echo ${#x}"]

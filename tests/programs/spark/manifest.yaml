# spark-submit in cluster mode: it creates the driver's pod, and the driver creates the executors' pods.
apiVersion: v1
kind: ServiceAccount
metadata: {name: spark}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: spark}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: edit}
subjects: [{kind: ServiceAccount, name: spark}]
---
apiVersion: v1
kind: Pod
metadata: {name: submit}
spec:
  serviceAccountName: spark
  restartPolicy: Never
  containers:
  - name: submit
    image: program:test
    # Without a request, the starting driver gets nearly all processor time, and this pod's API calls time out.
    resources: {requests: {cpu: 100m}}
    args:
    - submit
    - --master=k8s://https://kubernetes.default.svc
    - --deploy-mode=cluster
    - --conf=spark.kubernetes.container.image=program:test
    - --conf=spark.kubernetes.authenticate.driver.serviceAccountName=spark
    - --conf=spark.kubernetes.driver.pod.name=driver
    - --conf=spark.kubernetes.driver.request.cores=100m
    - --conf=spark.kubernetes.executor.request.cores=100m
    - --conf=spark.driver.memory=512m
    - --conf=spark.executor.memory=512m
    - --conf=spark.executor.instances=2
    - --conf=spark.scheduler.minRegisteredResourcesRatio=1
    - --conf=spark.scheduler.maxRegisteredResourcesWaitingTime=1h
    - local:///opt/test/job.py

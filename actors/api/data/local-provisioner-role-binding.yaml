# The binding for the local volume provisioner's role.
apiVersion: v1
items:
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRoleBinding
  metadata:
    annotations:
      rbac.authorization.kubernetes.io/autoupdate: "true"
    labels:
      kubernetes.io/bootstrapping: rbac-defaults
    name: system:controller:folder-provisioner
  roleRef:
    apiGroup: rbac.authorization.k8s.io
    kind: ClusterRole
    name: system:controller:folder-provisioner
  subjects:
  - kind: ServiceAccount
    name: folder-provisioner
    namespace: kube-system
kind: List
metadata: {}

# The maximum number of nodes and Pods that Kubernetes supports, to measure memory usage.
- name: Largest
  defaultPodTemplatePath: ../templates/pod-default.yaml
  workloadTemplate:
  - opcode: createNodes
    countParam: $nodes
  - opcode: createPods
    countParam: $pods
    collectMetrics: true
  workloads:
  - name: 5000Nodes_150000Pods
    params:
      nodes: 5000
      pods: 150000

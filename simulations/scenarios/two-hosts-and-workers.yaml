# A voter, a learner and a worker, all with pods, under faults that do not end.
name: two-hosts-and-workers
hosts: 2+1
controlNodes: true
manifests: [shop.yaml]
programs:
  - {image: report, ends: {after: 2s}}
chaos: lasting
expect:
  - deployment/web is Available within 15m
lasts: 4m

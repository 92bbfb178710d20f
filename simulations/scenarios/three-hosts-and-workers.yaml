# Three control hosts and two workers, all with pods, under faults that do not end.
name: three-hosts-and-workers
hosts: 3+2
controlNodes: true
manifests: [shop.yaml]
programs:
  - {image: report, ends: {after: 2s}}
chaos: lasting
expect:
  - deployment/web is Available within 15m
lasts: 4m

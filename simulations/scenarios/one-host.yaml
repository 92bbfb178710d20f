# One host that runs everything, under faults that do not end.
name: one-host
hosts: 1+0
manifests: [shop.yaml]
programs:
  - {image: report, ends: {after: 2s}}
chaos: lasting
expect:
  - deployment/web is Available within 15m
lasts: 4m

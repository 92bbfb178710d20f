# Three control hosts that run pods, under faults that do not end.
name: three-hosts
hosts: 3+0
manifests: [shop.yaml]
programs:
  - {image: report, ends: {after: 2s}}
chaos: lasting
expect:
  - deployment/web is Available within 15m
lasts: 4m

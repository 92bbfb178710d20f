# A voter and a learner that both run pods, under faults that do not end.
name: two-hosts
hosts: 2+0
manifests: [shop.yaml]
programs:
  - {image: report, ends: {after: 2s}}
chaos: lasting
expect:
  - deployment/web is Available within 15m
lasts: 4m

# A worker takes the place of a voter that is down, and the cluster survives the loss of another. Then the first host
# becomes a worker. No pod of these hosts stops for a change of role.
name: roles
hosts: 3+1
controlNodes: true
manifests: [shop.yaml]
programs:
  - {image: report, ends: {after: 2s}}
faults:
  - at 5s crash c3 for 45s
  - at 15s promote w1
  - at 30s kill c2 for 10s
  - at 60s demote c1
expect:
  - never fewer than 1 ready of service/web
lasts: 80s

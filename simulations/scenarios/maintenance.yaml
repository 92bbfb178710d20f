# Hosts are upgraded and rebooted in turn, and one is replaced. The Service always has a pod.
name: maintenance
hosts: 3+0
manifests: [shop.yaml]
programs:
  - {image: report, ends: {after: 2s}}
faults:
  - at 10s upgrade c1
  - at 15s upgrade c2
  - at 20s upgrade c3
  - at 30s reboot c1 for 10s
  - at 60s reboot c2 for 10s
  - at 90s join c4
  - at 100s remove c3
  - at 110s join w1
expect:
  - never fewer than 1 ready of service/web
  - statefulset/db may stay Pending # if its local volume was on c3, which keeps it
lasts: 130s

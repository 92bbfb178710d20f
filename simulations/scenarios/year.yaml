# A year of rollouts, CronJobs, backups, reboots and renewals. The cluster is awake for 200 seconds of each day.
name: year
hosts: 3+1
controlNodes: true
manifests: [shop.yaml]
programs:
  - {image: report, ends: {after: 2s}}
faults:
  - at 200s suspend cluster for 86200s every 24h
  - at 70s restart deployment/web every 24h
  - at 80s restart statefulset/db every 72h
  - at 90s reboot c1 for 10s every 720h
  - at 864090s reboot c2 for 10s every 720h
  - at 1728090s reboot c3 for 10s every 720h
  - at 90s reboot w1 for 10s every 168h
expect:
  - deployment/web is Available within 2m
lasts: 8760h

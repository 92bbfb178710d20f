# Prometheus alert rules for kactor's control hosts; see docs/monitoring.md. They work with any job name.
groups:
- name: kactor
  rules:
  - alert: KactorDown
    expr: absent(kactor_build_info)
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "No kactor control host is being scraped."
      description: "Run `kactor status` on a control host, and check the scrape targets."
  - alert: KactorNoQuorum
    expr: kactor_raft_has_quorum == 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "Control host {{ $labels.instance }} has no quorum."
      description: >-
        It serves no writes or consistent reads. Run `kactor status` there, and start or reconnect the other
        control hosts.
  - alert: KactorRaftMemberDown
    expr: max by (cluster, member) (kactor_raft_member_up) == 0
    for: 3m
    labels: {severity: warning}
    annotations:
      summary: "Control host {{ $labels.member }} is not responding to the leader."
      description: >-
        The cluster tolerates fewer failures. Start the host, or remove it with `kactor leave --host NAME`.
  - alert: KactorReplicationLag
    expr: >-
      max by (cluster, member) (kactor_raft_member_lag_entries) > 10000 and max by (cluster, member)
      (kactor_raft_member_up) == 1
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "Control host {{ $labels.member }} lags behind the leader."
      description: "Check its disk and its network, with `kactor raft --host NAME` and `kactor links`."
  - alert: KactorFrequentElections
    expr: max by (cluster) (changes(kactor_raft_term[30m])) > 5
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "The control hosts hold elections often."
      description: >-
        Writes pause during each one. The usual causes are a slow disk, an overloaded host or packet loss.
  - alert: KactorHostDisconnected
    expr: max by (cluster, host) (kactor_host_connected) == 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "Host {{ $labels.host }} is connected to no control host."
      description: >-
        `kactor links` shows the last error. Start the host, or remove it with `kactor leave --host NAME`.
  - alert: KactorSlowDisk
    expr: kactor_journal_sync_p99_seconds > 0.5
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "The disk of {{ $labels.instance }} is slow."
      description: >-
        One in a hundred syncs takes more than 0.5 s, and writes wait for syncs. Move other I/O or the data
        directory.
  - alert: KactorStoreNotWritable
    expr: kactor_store_writable == 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "The store of {{ $labels.instance }} cannot be written."
      description: "Its disk is full, or the replica has stopped. `kactor status` on that host shows the cause."
  - alert: KactorStoreNearLimit
    expr: kactor_store_size_bytes / kactor_store_size_limit_bytes > 0.8
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "The store of {{ $labels.instance }} is more than 80% full."
      description: >-
        Writes are rejected at the limit. `kactor raft` shows the largest resources. Delete objects or raise
        --store-size-limit.
  - alert: KactorStoreDiskLow
    expr: kactor_store_disk_available_bytes < 2^30
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "Less than 1 GiB is free on the store's disk of {{ $labels.instance }}."
      description: "Free some space. The replica stops accepting writes before the disk is completely full."
  - alert: KactorSnapshotFailing
    expr: increase(kactor_snapshot_failures_total[15m]) > 0
    for: 20m
    labels: {severity: warning}
    annotations:
      summary: "Scheduled snapshots of {{ $labels.instance }} keep failing."
      description: "`kactor status` on that host shows the last error."
  - alert: KactorSnapshotOverdue
    expr: >-
      count by (cluster) (kactor_snapshot_failures_total) unless count by (cluster) (time() -
      kactor_snapshot_last_success_timestamp_seconds < 12 * 3600)
    for: 13h
    labels: {severity: critical}
    annotations:
      summary: "No control host has saved a snapshot on schedule."
      description: >-
        The last one is more than 25 hours old, or none was saved in 13 hours. Run `kactor status` and `kactor
        snapshot list`.
  - alert: KactorVolumeBackupFailing
    expr: max by (cluster) (kactor_volume_backups_failing) > 0
    for: 20m
    labels: {severity: warning}
    annotations:
      summary: "Backups of volumes keep failing."
      description: "`kactor status` on a control host names the PVCs and shows the errors."
  - alert: KactorVolumeBackupOverdue
    expr: max by (cluster) (kactor_volume_backups_overdue) > 0
    for: 2h
    labels: {severity: critical}
    annotations:
      summary: "Scheduled backups of volumes are hours late."
      description: "`kactor status` on a control host names the PVCs, and `kactor volume list` their last backups."
  - alert: KactorVolumeBackupWithoutGuarantee
    expr: max by (cluster) (kactor_volume_backups_without_guarantee) > 0
    for: 20m
    labels: {severity: warning}
    annotations:
      summary: "The latest backup of a volume has no guarantee."
      description: "`kactor status` on a control host says where, and what to do."
  - alert: KactorVolumeBackupRepositoryProblem
    expr: max by (cluster) (kactor_volume_backup_repository_problems) > 0
    for: 20m
    labels: {severity: warning}
    annotations:
      summary: "The locks in a repository of backups cannot be deleted."
      description: "`kactor status` on a control host says where, and what to do."
  - alert: KactorVolumeDiverged
    expr: max by (cluster) (kactor_volumes_diverged) > 0
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "The copies of a volume have diverged."
      description: "`kactor status` on a control host says where, and what to do."
  - alert: KactorVolumeWaiting
    expr: max by (cluster) (kactor_volumes_waiting) > 0
    for: 20m
    labels: {severity: critical}
    annotations:
      summary: "A volume waits for its newest copy."
      description: "`kactor status` on a control host says where, and what to do."
  - alert: KactorVolumeDiskMissing
    expr: max by (cluster) (kactor_volume_disks_missing) > 0
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "A disk for volumes is not mounted."
      description: "`kactor status` on a control host says where, and what to do."
  - alert: KactorVolumeUnprotected
    expr: max by (cluster) (kactor_volumes_unprotected) > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "A volume with a standby would not fail over by itself."
      description: "`kactor status` on a control host says which, and why."
  - alert: KactorVolumeOrphans
    expr: max by (cluster) (kactor_volume_orphans) > 0
    for: 60m
    labels: {severity: warning}
    annotations:
      summary: "A host has data of volumes that no PV refers to."
      description: "`kactor status` on a control host says where, and what to do."
  - alert: KactorHostCertificateExpiring
    expr: max by (cluster, host) (kactor_host_certificate_expiration_timestamp_seconds) - time() < 30 * 86400
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "The certificate of host {{ $labels.host }} expires within 30 days."
      description: "Its renewal is failing. `kactor inspect host-certificate --host NAME` shows the last error."
  - alert: KactorCaCertificateExpiring
    expr: min by (cluster) (kactor_ca_certificate_expiration_timestamp_seconds) - time() < 180 * 86400
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "The cluster's CA certificate expires within 180 days."
      description: "No host or client can connect after that."
  - alert: KactorActorRestarting
    expr: increase(kactor_actor_restarts_total[15m]) > 3
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: "Actor {{ $labels.actor }} of {{ $labels.instance }} keeps failing."
      description: >-
        `kactor inspect ACTOR` on that host shows the last error. Please report it, with a `kactor
        support-bundle`.

# Unit tests of alerts.yaml: promtool test rules alerts.test.yaml
# Each alert is silent in a state that is close to its condition, and then fires.
rule_files: [alerts.yaml]
tests:
- name: KactorDown
  interval: 1m
  input_series:
  - series: kactor_build_info{instance="n1"}
    values: 1x20 stale
  promql_expr_test:
  - expr: ALERTS{alertname="KactorDown",alertstate="firing"}
    eval_time: 20m
  - expr: ALERTS{alertname="KactorDown",alertstate="firing"}
    eval_time: 30m
    exp_samples:
    - labels: ALERTS{alertname="KactorDown",alertstate="firing",severity="critical"}
      value: 1
- name: KactorNoQuorum
  interval: 1m
  input_series:
  - series: kactor_raft_has_quorum{instance="n1"}
    values: 1 0 1x7 0x5
  promql_expr_test:
  - expr: ALERTS{alertname="KactorNoQuorum",alertstate="firing"}
    eval_time: 2m
  - expr: ALERTS{alertname="KactorNoQuorum",alertstate="firing"}
    eval_time: 12m
    exp_samples:
    - labels: ALERTS{alertname="KactorNoQuorum",alertstate="firing",severity="critical",instance="n1"}
      value: 1
- name: KactorRaftMemberDown
  interval: 1m
  input_series:
  - series: kactor_raft_member_up{instance="n1",member="n2"}
    values: 1 0 0 1x6 0x9
  promql_expr_test:
  - expr: ALERTS{alertname="KactorRaftMemberDown",alertstate="firing"}
    eval_time: 3m
  - expr: ALERTS{alertname="KactorRaftMemberDown",alertstate="firing"}
    eval_time: 15m
    exp_samples:
    - labels: ALERTS{alertname="KactorRaftMemberDown",alertstate="firing",severity="warning",member="n2"}
      value: 1
- name: KactorReplicationLag
  interval: 1m
  input_series:
  - series: kactor_raft_member_lag_entries{instance="n1",member="n2"}
    values: 20000x30
  - series: kactor_raft_member_up{instance="n1",member="n2"}
    values: 0x10 1x20
  promql_expr_test:
  - expr: ALERTS{alertname="KactorReplicationLag",alertstate="firing"}
    eval_time: 10m
  - expr: ALERTS{alertname="KactorReplicationLag",alertstate="firing"}
    eval_time: 20m
    exp_samples:
    - labels: ALERTS{alertname="KactorReplicationLag",alertstate="firing",severity="warning",member="n2"}
      value: 1
- name: KactorFrequentElections
  interval: 1m
  input_series:
  - series: kactor_raft_term{instance="n1"}
    values: 1+1x3 4x10 5+1x20
  promql_expr_test:
  - expr: ALERTS{alertname="KactorFrequentElections",alertstate="firing"}
    eval_time: 13m
  - expr: ALERTS{alertname="KactorFrequentElections",alertstate="firing"}
    eval_time: 30m
    exp_samples:
    - labels: ALERTS{alertname="KactorFrequentElections",alertstate="firing",severity="warning"}
      value: 1
- name: KactorHostDisconnected
  interval: 1m
  input_series:
  - series: kactor_host_connected{instance="n1",host="w1"}
    values: 0x30
  - series: kactor_host_connected{instance="n2",host="w1"}
    values: 1x10 0x20
  promql_expr_test:
  - expr: ALERTS{alertname="KactorHostDisconnected",alertstate="firing"}
    eval_time: 10m
  - expr: ALERTS{alertname="KactorHostDisconnected",alertstate="firing"}
    eval_time: 20m
    exp_samples:
    - labels: ALERTS{alertname="KactorHostDisconnected",alertstate="firing",severity="warning",host="w1"}
      value: 1
- name: KactorSlowDisk
  interval: 1m
  input_series:
  - series: kactor_journal_sync_p99_seconds{instance="n1"}
    values: 0.1x15 0.9x15
  promql_expr_test:
  - expr: ALERTS{alertname="KactorSlowDisk",alertstate="firing"}
    eval_time: 15m
  - expr: ALERTS{alertname="KactorSlowDisk",alertstate="firing"}
    eval_time: 30m
    exp_samples:
    - labels: ALERTS{alertname="KactorSlowDisk",alertstate="firing",severity="warning",instance="n1"}
      value: 1
- name: KactorStoreNotWritable
  interval: 1m
  input_series:
  - series: kactor_store_writable{instance="n1"}
    values: 1x5 0x5
  promql_expr_test:
  - expr: ALERTS{alertname="KactorStoreNotWritable",alertstate="firing"}
    eval_time: 5m
  - expr: ALERTS{alertname="KactorStoreNotWritable",alertstate="firing"}
    eval_time: 10m
    exp_samples:
    - labels: ALERTS{alertname="KactorStoreNotWritable",alertstate="firing",severity="critical",instance="n1"}
      value: 1
- name: KactorStoreNearLimit
  interval: 1m
  input_series:
  - series: kactor_store_size_bytes{instance="n1"}
    values: 79x15 81x15
  - series: kactor_store_size_limit_bytes{instance="n1"}
    values: 100x31
  promql_expr_test:
  - expr: ALERTS{alertname="KactorStoreNearLimit",alertstate="firing"}
    eval_time: 15m
  - expr: ALERTS{alertname="KactorStoreNearLimit",alertstate="firing"}
    eval_time: 30m
    exp_samples:
    - labels: ALERTS{alertname="KactorStoreNearLimit",alertstate="firing",severity="warning",instance="n1"}
      value: 1
- name: KactorStoreDiskLow
  interval: 1m
  input_series:
  - series: kactor_store_disk_available_bytes{instance="n1"}
    values: 2e9x10 1e9x10
  promql_expr_test:
  - expr: ALERTS{alertname="KactorStoreDiskLow",alertstate="firing"}
    eval_time: 10m
  - expr: ALERTS{alertname="KactorStoreDiskLow",alertstate="firing"}
    eval_time: 20m
    exp_samples:
    - labels: ALERTS{alertname="KactorStoreDiskLow",alertstate="firing",severity="warning",instance="n1"}
      value: 1
- name: KactorSnapshotFailing
  interval: 1m
  input_series:
  - series: kactor_snapshot_failures_total{instance="n1"}
    values: 0 1x39 1+0.2x40
  promql_expr_test:
  - expr: ALERTS{alertname="KactorSnapshotFailing",alertstate="firing"}
    eval_time: 22m
  - expr: ALERTS{alertname="KactorSnapshotFailing",alertstate="firing"}
    eval_time: 70m
    exp_samples:
    - labels: ALERTS{alertname="KactorSnapshotFailing",alertstate="firing",severity="warning",instance="n1"}
      value: 1
- name: KactorSnapshotOverdue
  interval: 1m
  input_series:
  - series: kactor_snapshot_failures_total{instance="n1"}
    values: 0x1600
  - series: kactor_snapshot_last_success_timestamp_seconds{instance="n1"}
    values: 0x1600
  promql_expr_test:
  - expr: ALERTS{alertname="KactorSnapshotOverdue",alertstate="firing"}
    eval_time: 24h
  - expr: ALERTS{alertname="KactorSnapshotOverdue",alertstate="firing"}
    eval_time: 26h
    exp_samples:
    - labels: ALERTS{alertname="KactorSnapshotOverdue",alertstate="firing",severity="critical"}
      value: 1
- name: KactorVolumeBackupFailing
  interval: 1m
  input_series:
  - series: kactor_volume_backups_failing{instance="n1"}
    values: 0x10 1x200
  promql_expr_test:
  - expr: ALERTS{alertname="KactorVolumeBackupFailing",alertstate="firing"}
    eval_time: 25m
  - expr: ALERTS{alertname="KactorVolumeBackupFailing",alertstate="firing"}
    eval_time: 40m
    exp_samples:
    - labels: ALERTS{alertname="KactorVolumeBackupFailing",alertstate="firing",severity="warning"}
      value: 1
- name: KactorVolumeBackupOverdue
  interval: 1m
  input_series:
  - series: kactor_volume_backups_overdue{instance="n1"}
    values: 0x10 1x200
  promql_expr_test:
  - expr: ALERTS{alertname="KactorVolumeBackupOverdue",alertstate="firing"}
    eval_time: 2h
  - expr: ALERTS{alertname="KactorVolumeBackupOverdue",alertstate="firing"}
    eval_time: 3h
    exp_samples:
    - labels: ALERTS{alertname="KactorVolumeBackupOverdue",alertstate="firing",severity="critical"}
      value: 1
- name: KactorVolumeBackupWithoutGuarantee
  interval: 1m
  input_series:
  - series: kactor_volume_backups_without_guarantee{instance="n1"}
    values: 0x10 1x100
  promql_expr_test:
  - expr: ALERTS{alertname="KactorVolumeBackupWithoutGuarantee",alertstate="firing"}
    eval_time: 28m
  - expr: ALERTS{alertname="KactorVolumeBackupWithoutGuarantee",alertstate="firing"}
    eval_time: 40m
    exp_samples:
    - labels: ALERTS{alertname="KactorVolumeBackupWithoutGuarantee",alertstate="firing",severity="warning"}
      value: 1
- name: KactorVolumeBackupRepositoryProblem
  interval: 1m
  input_series:
  - series: kactor_volume_backup_repository_problems{instance="n1"}
    values: 0x10 1x100
  promql_expr_test:
  - expr: ALERTS{alertname="KactorVolumeBackupRepositoryProblem",alertstate="firing"}
    eval_time: 28m
  - expr: ALERTS{alertname="KactorVolumeBackupRepositoryProblem",alertstate="firing"}
    eval_time: 40m
    exp_samples:
    - labels: ALERTS{alertname="KactorVolumeBackupRepositoryProblem",alertstate="firing",severity="warning"}
      value: 1
- name: KactorVolumeDiverged
  interval: 1m
  input_series:
  - series: kactor_volumes_diverged{instance="n1"}
    values: 0x10 1x100
  promql_expr_test:
  - expr: ALERTS{alertname="KactorVolumeDiverged",alertstate="firing"}
    eval_time: 13m
  - expr: ALERTS{alertname="KactorVolumeDiverged",alertstate="firing"}
    eval_time: 25m
    exp_samples:
    - labels: ALERTS{alertname="KactorVolumeDiverged",alertstate="firing",severity="critical"}
      value: 1
- name: KactorVolumeWaiting
  interval: 1m
  input_series:
  - series: kactor_volumes_waiting{instance="n1"}
    values: 0x10 1x100
  promql_expr_test:
  - expr: ALERTS{alertname="KactorVolumeWaiting",alertstate="firing"}
    eval_time: 28m
  - expr: ALERTS{alertname="KactorVolumeWaiting",alertstate="firing"}
    eval_time: 40m
    exp_samples:
    - labels: ALERTS{alertname="KactorVolumeWaiting",alertstate="firing",severity="critical"}
      value: 1
- name: KactorVolumeDiskMissing
  interval: 1m
  input_series:
  - series: kactor_volume_disks_missing{instance="n1"}
    values: 0x10 1x100
  promql_expr_test:
  - expr: ALERTS{alertname="KactorVolumeDiskMissing",alertstate="firing"}
    eval_time: 13m
  - expr: ALERTS{alertname="KactorVolumeDiskMissing",alertstate="firing"}
    eval_time: 25m
    exp_samples:
    - labels: ALERTS{alertname="KactorVolumeDiskMissing",alertstate="firing",severity="critical"}
      value: 1
- name: KactorVolumeUnprotected
  interval: 1m
  input_series:
  - series: kactor_volumes_unprotected{instance="n1"}
    values: 0x10 1x100
  promql_expr_test:
  - expr: ALERTS{alertname="KactorVolumeUnprotected",alertstate="firing"}
    eval_time: 18m
  - expr: ALERTS{alertname="KactorVolumeUnprotected",alertstate="firing"}
    eval_time: 25m
    exp_samples:
    - labels: ALERTS{alertname="KactorVolumeUnprotected",alertstate="firing",severity="warning"}
      value: 1
- name: KactorVolumeOrphans
  interval: 1m
  input_series:
  - series: kactor_volume_orphans{instance="n1"}
    values: 0x10 1x100
  promql_expr_test:
  - expr: ALERTS{alertname="KactorVolumeOrphans",alertstate="firing"}
    eval_time: 68m
  - expr: ALERTS{alertname="KactorVolumeOrphans",alertstate="firing"}
    eval_time: 80m
    exp_samples:
    - labels: ALERTS{alertname="KactorVolumeOrphans",alertstate="firing",severity="warning"}
      value: 1
- name: KactorHostCertificateExpiring
  interval: 1m
  input_series:
  - series: kactor_host_certificate_expiration_timestamp_seconds{instance="n1",host="w1"}
    values: 2593800x60
  promql_expr_test:
  - expr: ALERTS{alertname="KactorHostCertificateExpiring",alertstate="firing"}
    eval_time: 30m
  - expr: ALERTS{alertname="KactorHostCertificateExpiring",alertstate="firing"}
    eval_time: 50m
    exp_samples:
    - labels: ALERTS{alertname="KactorHostCertificateExpiring",alertstate="firing",severity="warning",host="w1"}
      value: 1
- name: KactorCaCertificateExpiring
  interval: 1m
  input_series:
  - series: kactor_ca_certificate_expiration_timestamp_seconds{instance="n1"}
    values: 15553800x60
  promql_expr_test:
  - expr: ALERTS{alertname="KactorCaCertificateExpiring",alertstate="firing"}
    eval_time: 30m
  - expr: ALERTS{alertname="KactorCaCertificateExpiring",alertstate="firing"}
    eval_time: 50m
    exp_samples:
    - labels: ALERTS{alertname="KactorCaCertificateExpiring",alertstate="firing",severity="warning"}
      value: 1
- name: KactorActorRestarting
  interval: 1m
  input_series:
  - series: kactor_actor_restarts_total{instance="n1",actor="agent"}
    values: 0 1x19 1+1x10
  promql_expr_test:
  - expr: ALERTS{alertname="KactorActorRestarting",alertstate="firing"}
    eval_time: 15m
  - expr: ALERTS{alertname="KactorActorRestarting",alertstate="firing"}
    eval_time: 30m
    exp_samples:
    - labels: ALERTS{alertname="KactorActorRestarting",alertstate="firing",severity="warning",instance="n1",actor="agent"}
      value: 1

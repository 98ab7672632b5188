# Run by `promtool test rules`, and with the other tests.
rule_files: [alerts.yaml]
evaluation_interval: 1m

tests:
  - name: no alert while everything works
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_enabled{instance="node-1"}', values: '1x120'}
      # A run every five minutes; a backup is stale when two more were due, and two minutes have passed.
      - {series: 'etcd_lifeboat_last_verified_timestamp_seconds{instance="node-1"}', values: '2+60x120'}
      - {series: 'etcd_lifeboat_stale_at_timestamp_seconds{instance="node-1"}', values: '720+60x120'}
      - {series: 'etcd_lifeboat_consecutive_failures{instance="node-1"}', values: '0x50 1x20 2x10 0x40'}
      - {series: 'etcd_lifeboat_failures_total{instance="node-1",reason="member"}', values: '0x50 1x70'}
      - {series: 'etcd_lifeboat_failures_total{instance="node-1",reason="damaged"}', values: '7x120'}
      - {series: 'etcd_lifeboat_disk_free_bytes{instance="node-1"}', values: '50e9x120'}
      - {series: 'etcd_lifeboat_disk_reserve_bytes{instance="node-1"}', values: '10e9x120'}
      - {series: 'etcd_lifeboat_snapshot_size_bytes{instance="node-1"}', values: '2e9x120'}
      - {series: 'etcd_lifeboat_cluster_changed{instance="node-1"}', values: '0x120'}
      - {series: 'etcd_lifeboat_failures_total{instance="node-1",reason="disk-corruption"}', values: '0x120'}
      - {series: 'etcd_lifeboat_backups_removed_for_space_total{instance="node-1"}', values: '0x120'}
      - {series: 'etcd_lifeboat_unreadable_backups{instance="node-1"}', values: '0x120'}
      - {series: 'etcd_lifeboat_archive_complete{instance="node-1"}', values: '1x120'}
    alert_rule_test:
      - {eval_time: 75m, alertname: EtcdLifeboatDiskCorruption}
      - {eval_time: 75m, alertname: EtcdLifeboatBackupsRemovedForSpace}
      - {eval_time: 75m, alertname: EtcdLifeboatBackupsUnreadable}
      - {eval_time: 75m, alertname: EtcdLifeboatArchiveIncomplete}
      - {eval_time: 10m, alertname: EtcdLifeboatBackupStale}
      - {eval_time: 100m, alertname: EtcdLifeboatBackupStale}
      - {eval_time: 75m, alertname: EtcdLifeboatBackupFailing}
      - {eval_time: 75m, alertname: EtcdLifeboatMemberDamaged}
      - {eval_time: 75m, alertname: EtcdLifeboatInsufficientSpace}
      - {eval_time: 75m, alertname: EtcdLifeboatClusterChanged}
      - {eval_time: 75m, alertname: EtcdLifeboatDown}

  - name: one alert for a cluster when its etcd is full, or nearly full for five minutes
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_etcd_full{instance="node-1",cluster="a"}', values: '0x10 1x10 0x10'}
      - {series: 'etcd_lifeboat_etcd_full{instance="node-2",cluster="a"}', values: '0x10 1x10 0x10'}
      - {series: 'etcd_lifeboat_etcd_quota_bytes{instance="node-1",cluster="b"}', values: '1000x60'}
      - {series: 'etcd_lifeboat_snapshot_size_bytes{instance="node-1",cluster="b"}', values: '949x40 950x20'}
    alert_rule_test:
      - {eval_time: 9m, alertname: EtcdLifeboatEtcdFull}
      - eval_time: 12m
        alertname: EtcdLifeboatEtcdFull
        exp_alerts:
          - exp_labels: {severity: critical, cluster: a}
            exp_annotations: &full
              summary: etcd is full, or can be full at any time
              description: >-
                A full etcd refuses every write. Run etcd-lifeboat space on a control-plane node: it shows what fills etcd, and how etcd takes writes again.
      - {eval_time: 25m, alertname: EtcdLifeboatEtcdFull}
      - {eval_time: 43m, alertname: EtcdLifeboatEtcdFull}
      - eval_time: 47m
        alertname: EtcdLifeboatEtcdFull
        exp_alerts:
          - exp_labels: {severity: critical, cluster: b}
            exp_annotations: *full

  - name: an alert a week before etcd is full
    interval: 1m
    input_series:
      # One hour and a week after the beginning.
      - {series: 'etcd_lifeboat_etcd_full_at_timestamp_seconds{instance="node-1",resource="events",writer="kubelet"}', values: '608400x120'}
      - {series: 'etcd_lifeboat_etcd_full_at_timestamp_seconds{instance="node-2",resource="events",writer="kubelet"}', values: '608460x120'}
    alert_rule_test:
      - {eval_time: 69m, alertname: EtcdLifeboatEtcdFullSoon}
      - eval_time: 72m
        alertname: EtcdLifeboatEtcdFullSoon
        exp_alerts:
          - exp_labels: {severity: warning, resource: events, writer: kubelet}
            exp_annotations:
              summary: etcd is full in 6d 23h 48m 0s, and refuses every write then
              description: >-
                What grows most is events, written by kubelet. Limit this program, or delete what you do not need.
                etcd-lifeboat top on a control-plane node shows more.

  - name: an alert for copies that have stopped
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_offsite_stale_at_timestamp_seconds{instance="node-1"}', values: '1200x60'}
    alert_rule_test:
      - {eval_time: 29m, alertname: EtcdLifeboatCopiesStale}
      - eval_time: 31m
        alertname: EtcdLifeboatCopiesStale
        exp_alerts:
          - exp_labels: {severity: warning, instance: node-1}
            exp_annotations:
              summary: node-1 has no recent copy of its backups off the node
              description: >-
                Two copies were due since the newest one. The log of etcd-lifeboat on the node gives the reason for each failed try. The backups on the node are
                not concerned.

  - name: alerts for damaged, removed and incomplete backups
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_failures_total{instance="node-1",reason="disk-corruption"}', values: '0x10 1x30'}
      - {series: 'etcd_lifeboat_backups_removed_for_space_total{instance="node-1"}', values: '0x10 2x30'}
      - {series: 'etcd_lifeboat_unreadable_backups{instance="node-1"}', values: '0x5 3x30'}
      - {series: 'etcd_lifeboat_backups_in_memory{instance="node-1"}', values: '0x5 1x30'}
      - {series: 'etcd_lifeboat_archive_complete{instance="node-1"}', values: '1x5 0x30'}
      - {series: 'etcd_lifeboat_not_restorable_backups{instance="node-1"}', values: '0x5 2x5 0x25'}
    alert_rule_test:
      - {eval_time: 5m, alertname: EtcdLifeboatBackupNotRestorable}
      - eval_time: 6m
        alertname: EtcdLifeboatBackupNotRestorable
        exp_alerts:
          - exp_labels: {severity: critical, instance: node-1}
            exp_annotations:
              summary: The newest backup of etcd on node-1 is not restorable
              description: >-
                etcd has a CORRUPT alarm, or a downgrade is in progress. Earlier verified backups are retained. For a diagnosis,
                run etcd-lifeboat cluster-restore on the node.
      - {eval_time: 12m, alertname: EtcdLifeboatBackupNotRestorable}
      - {eval_time: 10m, alertname: EtcdLifeboatBackupsUnreadable}
      - eval_time: 11m
        alertname: EtcdLifeboatBackupsUnreadable
        exp_alerts:
          - exp_labels: {severity: warning, instance: node-1}
            exp_annotations:
              summary: 3 backups of etcd on node-1 are damaged
              description: >-
                Their record or files are damaged or missing. They do not count as backups. Check the disk. To see their names,
                run etcd-lifeboat list on the node.
      - {eval_time: 5m, alertname: EtcdLifeboatBackupsInMemory}
      - eval_time: 6m
        alertname: EtcdLifeboatBackupsInMemory
        exp_alerts:
          - exp_labels: {severity: warning, instance: node-1}
            exp_annotations:
              summary: Backups of etcd on node-1 are in memory
              description: >-
                They are lost when the machine restarts. Mount a disk at the directory of the backups, or make it persistent in the configuration of the
                operating system.
      - eval_time: 21m
        alertname: EtcdLifeboatArchiveIncomplete
        exp_alerts:
          - exp_labels: {severity: warning, instance: node-1}
            exp_annotations:
              summary: Control-plane files are missing in the newest backup of etcd on node-1
              description: >-
                The snapshot is proven, but a restore on a new machine also needs the missing files. archive_missing in backup.json names them.
      - eval_time: 12m
        alertname: EtcdLifeboatDiskCorruption
        exp_alerts:
          - exp_labels: {severity: critical, instance: node-1, reason: disk-corruption}
            exp_annotations:
              summary: The disk for backups of etcd on node-1 corrupts data
              description: >-
                A snapshot that was read back from the disk differs from the data that the member sent. The member is not damaged. Check the disk, verify
                the older backups on it, and store new backups on another disk.
      - eval_time: 12m
        alertname: EtcdLifeboatBackupsRemovedForSpace
        exp_alerts:
          - exp_labels: {severity: warning, instance: node-1}
            exp_annotations:
              summary: Proven backups of etcd were removed on node-1 to free disk space
              description: >-
                The disk does not have enough space. Free some space, or keep fewer backups. To protect a backup from removal, run etcd-lifeboat hold NAME.

  - name: stale, ten minutes after the second missed run
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_last_verified_timestamp_seconds{instance="node-1"}', values: '3600x60'}
      - {series: 'etcd_lifeboat_stale_at_timestamp_seconds{instance="node-1"}', values: '660x60'}
      - {series: 'etcd_lifeboat_last_verified_timestamp_seconds{instance="node-2"}', values: '3602x60'}
      - {series: 'etcd_lifeboat_stale_at_timestamp_seconds{instance="node-2"}', values: '3661x60'}
    alert_rule_test:
      - {eval_time: 20m, alertname: EtcdLifeboatBackupStale}
      - eval_time: 21m
        alertname: EtcdLifeboatBackupStale
        exp_alerts:
          - exp_labels: {severity: warning, instance: node-1}
            exp_annotations:
              summary: node-1 has no recent proven backup of etcd
              description: >-
                The newest proven backup is from 1970-01-01 01:00:00 +0000 UTC,
                and two runs were due since. The log of etcd-lifeboat on the node gives the reason for each failed run. /readyz shows the last reason.

  - name: one node without a recent backup is not critical, and all of them are
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_last_verified_timestamp_seconds{instance="node-1"}', values: '0x120'}
      - {series: 'etcd_lifeboat_stale_at_timestamp_seconds{instance="node-1"}', values: '720x120'}
      - {series: 'etcd_lifeboat_last_verified_timestamp_seconds{instance="node-2"}', values: '0+60x30 1800x90'}
      - {series: 'etcd_lifeboat_stale_at_timestamp_seconds{instance="node-2"}', values: '720+60x30 2520x90'}
    alert_rule_test:
      - {eval_time: 99m, alertname: EtcdLifeboatNoRecentBackup}
      - eval_time: 100m
        alertname: EtcdLifeboatNoRecentBackup
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: No node has a proven backup of etcd from the last hour
              description: >-
                The log of etcd-lifeboat on each node gives the reason for each failed run. /readyz shows the last reason.

  - name: one Prometheus has many clusters, and one of them has no recent backup
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_last_verified_timestamp_seconds{cluster="a",instance="node-1"}', values: '2+60x120'}
      - {series: 'etcd_lifeboat_stale_at_timestamp_seconds{cluster="a",instance="node-1"}', values: '720+60x120'}
      - {series: 'etcd_lifeboat_last_verified_timestamp_seconds{cluster="b",instance="node-1"}', values: '0x120'}
      - {series: 'etcd_lifeboat_stale_at_timestamp_seconds{cluster="b",instance="node-1"}', values: '720x120'}
    alert_rule_test:
      - {eval_time: 69m, alertname: EtcdLifeboatNoRecentBackup}
      - eval_time: 70m
        alertname: EtcdLifeboatNoRecentBackup
        exp_alerts:
          - exp_labels: {severity: critical, cluster: b}
            exp_annotations:
              summary: No node has a proven backup of etcd from the last hour
              description: >-
                The log of etcd-lifeboat on each node gives the reason for each failed run. /readyz shows the last reason.

  - name: a node that never had a backup is stale
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_last_verified_timestamp_seconds{instance="node-1"}', values: '0x30'}
      - {series: 'etcd_lifeboat_stale_at_timestamp_seconds{instance="node-1"}', values: '0x30'}
    alert_rule_test:
      - eval_time: 10m
        alertname: EtcdLifeboatBackupStale
        exp_alerts:
          - exp_labels: {severity: warning, instance: node-1}
            exp_annotations:
              summary: node-1 has no recent proven backup of etcd
              description: >-
                The newest proven backup is missing,
                and two runs were due since. The log of etcd-lifeboat on the node gives the reason for each failed run. /readyz shows the last reason.

  - name: another etcd of the node, ten minutes after the second missed run
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_other_etcd_stale_at_timestamp_seconds{instance="node-1",etcd="events"}', values: '660x60'}
      - {series: 'etcd_lifeboat_other_etcd_stale_at_timestamp_seconds{instance="node-2",etcd="events"}', values: '660+60x60'}
    alert_rule_test:
      - {eval_time: 20m, alertname: EtcdLifeboatOtherEtcdStale}
      - eval_time: 21m
        alertname: EtcdLifeboatOtherEtcdStale
        exp_alerts:
          - exp_labels: {severity: warning, instance: node-1, etcd: events}
            exp_annotations:
              summary: node-1 has no recent proven backup of etcd events
              description: >-
                This etcd has a part of the objects of Kubernetes. The log of etcd-lifeboat on the node gives the reason for each failed run.

  - name: a server that is not enabled has no such time, and is not stale
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_enabled{instance="node-1"}', values: '0x30'}
      - {series: 'etcd_lifeboat_last_verified_timestamp_seconds{instance="node-1"}', values: '0x30'}
    alert_rule_test:
      - {eval_time: 30m, alertname: EtcdLifeboatBackupStale}

  - name: failing, at the third failure in a row
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_consecutive_failures{instance="node-1"}', values: '0 1 2 3 4 5 0'}
    alert_rule_test:
      - {eval_time: 2m, alertname: EtcdLifeboatBackupFailing}
      - eval_time: 5m
        alertname: EtcdLifeboatBackupFailing
        exp_alerts:
          - exp_labels: {severity: warning, instance: node-1}
            exp_annotations:
              summary: Backups of etcd fail on node-1
              description: 5 runs in a row failed. The log of etcd-lifeboat on the node gives the reason. Older backups are kept.
      - {eval_time: 6m, alertname: EtcdLifeboatBackupFailing}

  - name: immediate alert for a damaged member
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_failures_total{instance="node-1",reason="damaged"}', values: '0x5 1x5'}
    alert_rule_test:
      - {eval_time: 5m, alertname: EtcdLifeboatMemberDamaged}
      - eval_time: 6m
        alertname: EtcdLifeboatMemberDamaged
        exp_alerts:
          - exp_labels: {severity: critical, instance: node-1, reason: damaged}
            exp_annotations:
              summary: The etcd member of node-1 has a damaged database
              description: >-
                A complete snapshot of this member has invalid content. Keep the older backups, and replace the member while the other members
                have a quorum.

  - name: alert for not enough space, also before the first backup
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_disk_free_bytes{instance="node-1"}', values: '11e9x30'}
      - {series: 'etcd_lifeboat_disk_reserve_bytes{instance="node-1"}', values: '10e9x30'}
      - {series: 'etcd_lifeboat_snapshot_size_bytes{instance="node-1"}', values: '2e9x30'}
      - {series: 'etcd_lifeboat_disk_free_bytes{instance="node-2"}', values: '2147483648x30'}
      - {series: 'etcd_lifeboat_disk_reserve_bytes{instance="node-2"}', values: '10e9x30'}
    alert_rule_test:
      - {eval_time: 14m, alertname: EtcdLifeboatInsufficientSpace}
      - eval_time: 15m
        alertname: EtcdLifeboatInsufficientSpace
        exp_alerts:
          - exp_labels: {severity: warning, instance: node-1}
            exp_annotations:
              summary: The disk for backups of etcd on node-1 does not have enough space
              description: >-
                10.24GiB are free. This is not enough for the next backup and the reserve. Runs remove the oldest backups to free space. They
                fail when only backups are left that must stay.
          - exp_labels: {severity: warning, instance: node-2}
            exp_annotations:
              summary: The disk for backups of etcd on node-2 does not have enough space
              description: >-
                2GiB are free. This is not enough for the next backup and the reserve. Runs remove the oldest backups to free space. They
                fail when only backups are left that must stay.

  - name: immediate alert for another cluster, until the old backups are removed
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_cluster_changed{instance="node-1"}', values: '0 1x10 0x10'}
    alert_rule_test:
      - eval_time: 1m
        alertname: EtcdLifeboatClusterChanged
        exp_alerts:
          - exp_labels: {severity: warning, instance: node-1}
            exp_annotations:
              summary: node-1 runs an etcd that was restored or emptied
              description: >-
                The cluster was restored, or its data was deleted. The newest backup of before stays for 13 months, unless the disk gets full. New backups take
                the places of the others. `list` on the node names it. This alert ends after a week.
      - {eval_time: 13m, alertname: EtcdLifeboatClusterChanged}

  - name: alert only for the server that sends no metrics any more
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_enabled{instance="node-1"}', values: '1x10 stale'}
      - {series: 'etcd_lifeboat_enabled{instance="node-2"}', values: '1x60'}
    alert_rule_test:
      - {eval_time: 25m, alertname: EtcdLifeboatDown}
      - eval_time: 27m
        alertname: EtcdLifeboatDown
        exp_alerts:
          - exp_labels: {severity: warning, instance: node-1}
            exp_annotations:
              summary: etcd-lifeboat on node-1 sends no metrics
              description: >-
                Prometheus received its metrics within the last day, but receives none now. The server does not run, or Prometheus cannot reach it. It is
                unknown whether this node still makes backups. Check the server on the node.

  - name: what the operator of a cluster says is not said twice, until it does not look any more
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_enabled{instance="node-1",namespace="etcd-lifeboat"}', values: '1x10 stale'}
      - {series: 'etcd_lifeboat_last_verified_timestamp_seconds{instance="node-2",namespace="etcd-lifeboat"}', values: '0x200'}
      - {series: 'etcd_lifeboat_stale_at_timestamp_seconds{instance="node-2",namespace="etcd-lifeboat"}', values: '720x200'}
      - {series: 'etcd_lifeboat_other_etcd_stale_at_timestamp_seconds{instance="node-2",namespace="etcd-lifeboat",etcd="events"}', values: '720x200'}
      - {series: 'etcd_lifeboat_operator_last_evaluation_timestamp_seconds{namespace="etcd-lifeboat"}', values: '0+60x100 6000x100'}
      # A server without an operator, in the same Prometheus.
      - {series: 'etcd_lifeboat_last_verified_timestamp_seconds{instance="other"}', values: '6000x200'}
      - {series: 'etcd_lifeboat_stale_at_timestamp_seconds{instance="other"}', values: '720x200'}
    alert_rule_test:
      - {eval_time: 100m, alertname: EtcdLifeboatDown}
      - {eval_time: 100m, alertname: EtcdLifeboatNoRecentBackup}
      - {eval_time: 100m, alertname: EtcdLifeboatOtherEtcdStale}
      - eval_time: 100m
        alertname: EtcdLifeboatBackupStale
        exp_alerts:
          - exp_labels: {severity: warning, instance: other}
            exp_annotations:
              summary: other has no recent proven backup of etcd
              description: >-
                The newest proven backup is from 1970-01-01 01:40:00 +0000 UTC,
                and two runs were due since. The log of etcd-lifeboat on the node gives the reason for each failed run. /readyz shows the last reason.
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing",namespace="etcd-lifeboat"})
        eval_time: 124m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing",namespace="etcd-lifeboat"})
        eval_time: 130m
        exp_samples:
          - {labels: '{alertname="EtcdLifeboatBackupStale"}', value: 1}
          - {labels: '{alertname="EtcdLifeboatDown"}', value: 1}
          - {labels: '{alertname="EtcdLifeboatOtherEtcdStale"}', value: 1}

# Run with `promtool test rules alerts.test.yaml`. The test suite also runs this file.
rule_files: [alerts.yaml]
evaluation_interval: 1m

tests:
  - name: no alerts fire while everything is healthy
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_enabled{instance="node-1"}', values: '1x120'}
      # Backups run every five minutes and become stale two minutes after the second missed run.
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

  - name: one alert per cluster when etcd is at its quota, or close to it for five minutes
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
              summary: etcd has reached its storage quota, or is about to
              description: >-
                etcd has raised the NOSPACE alarm, or its database is at 95% of the quota or more.
                At the quota, etcd rejects writes. Run etcd-lifeboat space on a control-plane node
                to see what is using the space and how to free it.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatetcdfull
      - {eval_time: 25m, alertname: EtcdLifeboatEtcdFull}
      - {eval_time: 43m, alertname: EtcdLifeboatEtcdFull}
      - eval_time: 47m
        alertname: EtcdLifeboatEtcdFull
        exp_alerts:
          - exp_labels: {severity: critical, cluster: b}
            exp_annotations: *full

  - name: fires a week before etcd is projected to reach its quota
    interval: 1m
    input_series:
      # One week and one hour after the start of the test.
      - {series: 'etcd_lifeboat_etcd_full_at_timestamp_seconds{instance="node-1",resource="events",writer="kubelet"}', values: '608400x120'}
      - {series: 'etcd_lifeboat_etcd_full_at_timestamp_seconds{instance="node-2",resource="events",writer="kubelet"}', values: '608460x120'}
    alert_rule_test:
      - {eval_time: 69m, alertname: EtcdLifeboatEtcdFullSoon}
      - eval_time: 72m
        alertname: EtcdLifeboatEtcdFullSoon
        exp_alerts:
          - exp_labels: {severity: warning, resource: events, writer: kubelet}
            exp_annotations:
              summary: etcd is projected to reach its storage quota in 6d 23h 48m 0s
              description: >-
                At the quota, etcd rejects writes. The fastest-growing resource is events, written
                by kubelet. Limit the client that writes it, or delete objects you no longer need.
                For details, run etcd-lifeboat top on a control-plane node.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatetcdfullsoon

  - name: fires when off-site uploads stop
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
              summary: node-1 has no recent off-site backup
              description: >-
                At least two scheduled uploads were missed. Check the etcd-lifeboat logs on the node
                for the cause. Local backups are not affected.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatcopiesstale

  - name: fires when the change log does not match a backup
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_change_log_mismatched_segments{instance="node-1"}', values: '0x5 1x5'}
    alert_rule_test:
      - {eval_time: 5m, alertname: EtcdLifeboatChangeLogMismatch}
      - eval_time: 6m
        alertname: EtcdLifeboatChangeLogMismatch
        exp_alerts:
          - exp_labels: {severity: warning, instance: node-1}
            exp_annotations:
              summary: The etcd change log on node-1 did not match a backup
              description: >-
                Recorded changes differed from the data in a backup, and were removed from the log.
                Check whether etcd was rolled back, and check the member for corruption.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatchangelogmismatch

  - name: fires when a copy of the database file does not match the member
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_file_copy_mismatch{instance="node-1"}', values: '0x5 1x5'}
    alert_rule_test:
      - {eval_time: 5m, alertname: EtcdLifeboatFileCopyMismatch}
      - eval_time: 6m
        alertname: EtcdLifeboatFileCopyMismatch
        exp_alerts:
          - exp_labels: {severity: critical, instance: node-1}
            exp_annotations:
              summary: A copy of etcd's database file on node-1 did not match the member
              description: >-
                The copy was discarded, and all snapshots are now streamed. Check the member for
                corruption, and prefer streamed backups for a restore.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatfilecopymismatch

  - name: fires for corrupt, deleted and incomplete backups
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
              summary: The latest etcd backup on node-1 is not restorable
              description: >-
                etcd has a CORRUPT alarm, or a downgrade is in progress. Earlier verified backups
                are retained. For a diagnosis, run etcd-lifeboat cluster-restore on the node.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatbackupnotrestorable
      - {eval_time: 12m, alertname: EtcdLifeboatBackupNotRestorable}
      - {eval_time: 10m, alertname: EtcdLifeboatBackupsUnreadable}
      - eval_time: 11m
        alertname: EtcdLifeboatBackupsUnreadable
        exp_alerts:
          - exp_labels: {severity: warning, instance: node-1}
            exp_annotations:
              summary: node-1 has unreadable etcd backups
              description: >-
                The metadata or files of 3 of the node's backups are corrupt or missing. These
                backups are ignored. Check the disk, and run etcd-lifeboat list on the node to see
                which backups are affected.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatbackupsunreadable
      - {eval_time: 5m, alertname: EtcdLifeboatBackupsInMemory}
      - eval_time: 6m
        alertname: EtcdLifeboatBackupsInMemory
        exp_alerts:
          - exp_labels: {severity: warning, instance: node-1}
            exp_annotations:
              summary: etcd backups on node-1 are stored on an in-memory filesystem
              description: >-
                The backups will be lost when the node reboots. Mount a disk at the backup
                directory, or configure the operating system to persist that directory.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatbackupsinmemory
      - eval_time: 21m
        alertname: EtcdLifeboatArchiveIncomplete
        exp_alerts:
          - exp_labels: {severity: warning, instance: node-1}
            exp_annotations:
              summary: The latest etcd backup on node-1 is missing control-plane files
              description: >-
                The snapshot is verified, but restoring it on a new machine also requires the
                missing files. They are listed under archive_missing in the backup's backup.json.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatarchiveincomplete
      - eval_time: 12m
        alertname: EtcdLifeboatDiskCorruption
        exp_alerts:
          - exp_labels: {severity: critical, instance: node-1, reason: disk-corruption}
            exp_annotations:
              summary: The etcd backup disk on node-1 is corrupting data
              description: >-
                A snapshot read back from disk did not match the data that etcd sent. The etcd
                member itself is not corrupt. Check the disk, verify the existing backups on it, and
                store new backups on a different disk.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatdiskcorruption
      - eval_time: 12m
        alertname: EtcdLifeboatBackupsRemovedForSpace
        exp_alerts:
          - exp_labels: {severity: warning, instance: node-1}
            exp_annotations:
              summary: Verified etcd backups on node-1 were deleted to free disk space
              description: >-
                The backup disk is low on space. Free up space or retain fewer backups. To protect a
                backup from deletion, run etcd-lifeboat hold NAME.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatbackupsremovedforspace

  - name: the stale alert fires ten minutes after the second missed run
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
              summary: node-1 has no recent verified etcd backup
              description: >-
                At least two scheduled backups were missed. The latest verified backup is from
                1970-01-01 01:00:00 +0000 UTC. Check the etcd-lifeboat logs on the node for the
                cause. The /readyz endpoint reports the most recent error.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatbackupstale

  - name: stale backups are critical only when all nodes are affected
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
              summary: No node has taken a verified etcd backup in the last hour
              description: >-
                Check the etcd-lifeboat logs on each node to see why backups are failing. The
                /readyz endpoint reports the most recent error.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatnorecentbackup

  - name: with several clusters, fires only for the one without a recent backup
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
              summary: No node has taken a verified etcd backup in the last hour
              description: >-
                Check the etcd-lifeboat logs on each node to see why backups are failing. The
                /readyz endpoint reports the most recent error.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatnorecentbackup

  - name: a node that has never taken a backup is stale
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
              summary: node-1 has no recent verified etcd backup
              description: >-
                At least two scheduled backups were missed. The node has no verified backup. Check
                the etcd-lifeboat logs on the node for the cause. The /readyz endpoint reports the
                most recent error.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatbackupstale

  - name: an additional etcd instance is stale ten minutes after the second missed run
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
              summary: node-1 has no recent verified backup of etcd instance events
              description: >-
                This additional etcd instance stores a subset of the cluster's Kubernetes objects.
                Check the etcd-lifeboat logs on the node to see why its backups are failing.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatotheretcdstale

  - name: a disabled server exports no staleness deadline and is never stale
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_enabled{instance="node-1"}', values: '0x30'}
      - {series: 'etcd_lifeboat_last_verified_timestamp_seconds{instance="node-1"}', values: '0x30'}
    alert_rule_test:
      - {eval_time: 30m, alertname: EtcdLifeboatBackupStale}

  - name: the failing alert fires after three consecutive failures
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
              summary: etcd backups are failing on node-1
              description: >-
                The last 5 backup attempts failed. Check the etcd-lifeboat logs on the node for the
                cause. Existing backups are retained.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatbackupfailing
      - {eval_time: 6m, alertname: EtcdLifeboatBackupFailing}

  - name: fires immediately for a corrupt member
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
              summary: The etcd member on node-1 has a corrupt database
              description: >-
                A snapshot from this member was received intact, but its contents failed
                verification. Keep the older backups, and replace the member while the other members
                still have quorum.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatmemberdamaged

  - name: fires on low disk space, even before the first backup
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
              summary: The etcd backup disk on node-1 is low on space
              description: >-
                Only 10.24GiB is free, which is not enough for the next backup plus the reserve. The
                oldest backups will be deleted to make room, and new backups will fail once nothing
                more can be deleted.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatinsufficientspace
          - exp_labels: {severity: warning, instance: node-2}
            exp_annotations:
              summary: The etcd backup disk on node-2 is low on space
              description: >-
                Only 2GiB is free, which is not enough for the next backup plus the reserve. The
                oldest backups will be deleted to make room, and new backups will fail once nothing
                more can be deleted.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatinsufficientspace

  - name: a failed drill is a warning until one passes, and a skipped drill is not
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_drill_failed{instance="node-1"}', values: '0 1x10 0x10'}
      - {series: 'etcd_lifeboat_drill_skipped{instance="node-2"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 1m
        alertname: EtcdLifeboatDrillFailed
        exp_alerts:
          - exp_labels: {severity: warning, instance: node-1}
            exp_annotations:
              summary: The etcd restore drill on node-1 failed
              description: >-
                A backup could not be restored, read or started. Run etcd-lifeboat logbook on the
                node to see which step failed. This alert resolves when a drill passes on that node.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatdrillfailed
      - {eval_time: 13m, alertname: EtcdLifeboatDrillFailed}

  - name: fires immediately after etcd is reset or restored, and resolves later
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_cluster_changed{instance="node-1"}', values: '0 1x10 0x10'}
    alert_rule_test:
      - eval_time: 1m
        alertname: EtcdLifeboatClusterChanged
        exp_alerts:
          - exp_labels: {severity: warning, instance: node-1}
            exp_annotations:
              summary: etcd on node-1 was reset or restored
              description: >-
                The cluster was restored, or its data was deleted. The latest backup of the previous
                cluster is retained for 13 months unless the disk fills up, while older ones are
                pruned as new backups are taken. To find it, run etcd-lifeboat list on the node.
                This alert resolves after a week.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatclusterchanged
      - {eval_time: 13m, alertname: EtcdLifeboatClusterChanged}

  - name: fires only for the server that stopped reporting metrics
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
              summary: etcd-lifeboat on node-1 has stopped reporting metrics
              description: >-
                Prometheus scraped this backup server within the last day but is no longer receiving
                its metrics. The server is down or unreachable, so the node may not be taking
                backups. Check the backup server on the node.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatdown

  - name: the operator's alerts are not duplicated unless it stops evaluating backups
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_enabled{instance="node-1",namespace="etcd-lifeboat"}', values: '1x10 stale'}
      - {series: 'etcd_lifeboat_last_verified_timestamp_seconds{instance="node-2",namespace="etcd-lifeboat"}', values: '0x200'}
      - {series: 'etcd_lifeboat_stale_at_timestamp_seconds{instance="node-2",namespace="etcd-lifeboat"}', values: '720x200'}
      - {series: 'etcd_lifeboat_other_etcd_stale_at_timestamp_seconds{instance="node-2",namespace="etcd-lifeboat",etcd="events"}', values: '720x200'}
      - {series: 'etcd_lifeboat_operator_last_evaluation_timestamp_seconds{namespace="etcd-lifeboat"}', values: '0+60x100 6000x100'}
      # A standalone server scraped by the same Prometheus.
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
              summary: other has no recent verified etcd backup
              description: >-
                At least two scheduled backups were missed. The latest verified backup is from
                1970-01-01 01:40:00 +0000 UTC. Check the etcd-lifeboat logs on the node for the
                cause. The /readyz endpoint reports the most recent error.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatbackupstale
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

  - name: continuous backup is judged by the best node of each cluster
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_enabled{instance="node-1",cluster="a"}', values: '1x40'}
      - {series: 'etcd_lifeboat_recovery_point_timestamp_seconds{instance="node-1",cluster="a",location="offsite"}', values: '0+60x10 600x18 1800+60x10'}
      - {series: 'etcd_lifeboat_offsite_changes_uploading{instance="node-1",cluster="a"}', values: '1x40'}
      - {series: 'etcd_lifeboat_recovery_point_timestamp_seconds{instance="node-1",cluster="a",location="local"}', values: '0+60x40'}
      - {series: 'etcd_lifeboat_enabled{instance="node-2",cluster="a"}', values: '1x40'}
      - {series: 'etcd_lifeboat_recovery_point_timestamp_seconds{instance="node-2",cluster="a",location="offsite"}', values: '1x40'}
      - {series: 'etcd_lifeboat_offsite_changes_uploading{instance="node-2",cluster="a"}', values: '0x40'}
      - {series: 'etcd_lifeboat_enabled{instance="node-1",cluster="b"}', values: '1x40'}
      - {series: 'etcd_lifeboat_recovery_point_timestamp_seconds{instance="node-1",cluster="b",location="offsite"}', values: '0+60x40'}
      - {series: 'etcd_lifeboat_offsite_changes_uploading{instance="node-1",cluster="b"}', values: '1x40'}
    alert_rule_test:
      - {eval_time: 20m, alertname: EtcdLifeboatContinuousBackupBehind}
      - eval_time: 21m
        alertname: EtcdLifeboatContinuousBackupBehind
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a}
            exp_annotations: &behind
              summary: Continuous off-site backup of etcd is more than 5 minutes behind
              description: >-
                No node has reported a recent off-site recovery point. Check that etcd has quorum
                and that the backup server on the leader's node is running, and then check its logs.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatcontinuousbackupbehind
      - {eval_time: 30m, alertname: EtcdLifeboatContinuousBackupBehind}

  - name: continuous backup is behind when the leader's server is gone, until another takes over
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_enabled{instance="node-1",cluster="a"}', values: '1x10 stale'}
      - {series: 'etcd_lifeboat_recovery_point_timestamp_seconds{instance="node-1",cluster="a",location="offsite"}', values: '0+60x10 stale'}
      - {series: 'etcd_lifeboat_offsite_changes_uploading{instance="node-1",cluster="a"}', values: '1x10 stale'}
      - {series: 'etcd_lifeboat_enabled{instance="node-2",cluster="a"}', values: '1x40'}
      - {series: 'etcd_lifeboat_recovery_point_timestamp_seconds{instance="node-2",cluster="a",location="offsite"}', values: '1x29 1800+60x10'}
      - {series: 'etcd_lifeboat_offsite_changes_uploading{instance="node-2",cluster="a"}', values: '0x29 1x10'}
    alert_rule_test:
      - {eval_time: 20m, alertname: EtcdLifeboatContinuousBackupBehind}
      - eval_time: 21m
        alertname: EtcdLifeboatContinuousBackupBehind
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a}
            exp_annotations: *behind
      - {eval_time: 30m, alertname: EtcdLifeboatContinuousBackupBehind}

  - name: continuous backup is behind when the only server is gone
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_enabled{instance="node-1",cluster="a"}', values: '1x10 stale'}
      - {series: 'etcd_lifeboat_recovery_point_timestamp_seconds{instance="node-1",cluster="a",location="offsite"}', values: '0+60x10 stale'}
      - {series: 'etcd_lifeboat_offsite_changes_uploading{instance="node-1",cluster="a"}', values: '1x10 stale'}
    alert_rule_test:
      - {eval_time: 20m, alertname: EtcdLifeboatContinuousBackupBehind}
      - eval_time: 21m
        alertname: EtcdLifeboatContinuousBackupBehind
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a}
            exp_annotations: *behind
      - eval_time: 120m
        alertname: EtcdLifeboatContinuousBackupBehind
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a}
            exp_annotations: *behind

  - name: an unknown off-site recovery point counts as behind
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_enabled{instance="node-1",cluster="a"}', values: '1x40'}
      - {series: 'etcd_lifeboat_recovery_point_timestamp_seconds{instance="node-1",cluster="a",location="offsite"}', values: '0x40'}
      - {series: 'etcd_lifeboat_offsite_changes_uploading{instance="node-1",cluster="a"}', values: '1x40'}
    alert_rule_test:
      - eval_time: 15m
        alertname: EtcdLifeboatContinuousBackupBehind
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a}
            exp_annotations: *behind

  - name: an old off-site recovery point is expected without continuous backup
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_enabled{instance="node-1",cluster="a"}', values: '1x40'}
      - {series: 'etcd_lifeboat_recovery_point_timestamp_seconds{instance="node-1",cluster="a",location="offsite"}', values: '1x40'}
      # This server has continuous backup turned off, and later goes down.
      - {series: 'etcd_lifeboat_enabled{instance="node-1",cluster="b"}', values: '1x26 stale'}
      - {series: 'etcd_lifeboat_recovery_point_timestamp_seconds{instance="node-1",cluster="b",location="offsite"}', values: '0+60x10 1x15 stale'}
      - {series: 'etcd_lifeboat_offsite_changes_uploading{instance="node-1",cluster="b"}', values: '1x10 stale'}
    alert_rule_test:
      - {eval_time: 25m, alertname: EtcdLifeboatContinuousBackupBehind}
      - {eval_time: 40m, alertname: EtcdLifeboatContinuousBackupBehind}

  - name: heartbeat failures alert only if they persist
    interval: 1m
    input_series:
      - {series: 'etcd_lifeboat_heartbeats_total{instance="node-1",outcome="failure"}', values: '0x10 1+1x19 20x10'}
      - {series: 'etcd_lifeboat_heartbeats_total{instance="node-1",outcome="success"}', values: '0+1x10 10x19 11+1x10'}
      # This node fails once, and then stops sending because it is no longer the leader.
      - {series: 'etcd_lifeboat_heartbeats_total{instance="node-2",outcome="failure"}', values: '0x14 1x25'}
      - {series: 'etcd_lifeboat_heartbeats_total{instance="node-2",outcome="success"}', values: '0x40'}
      # Some of this node's requests succeed.
      - {series: 'etcd_lifeboat_heartbeats_total{instance="node-3",outcome="failure"}', values: '0+0.5x40'}
      - {series: 'etcd_lifeboat_heartbeats_total{instance="node-3",outcome="success"}', values: '0+0.5x40'}
    alert_rule_test:
      - {eval_time: 15m, alertname: EtcdLifeboatHeartbeatFailing}
      - eval_time: 20m
        alertname: EtcdLifeboatHeartbeatFailing
        exp_alerts:
          - exp_labels: {severity: warning, instance: node-1, outcome: failure}
            exp_annotations:
              summary: Heartbeat requests from node-1 are failing
              description: >-
                Requests to HEARTBEAT_URL are failing, so the external monitoring service may report
                an outage. Check the etcd-lifeboat logs on the node for the cause. Backups are not
                affected.
              runbook_url: docs/runbooks/alerts.md#etcdlifeboatheartbeatfailing
      - {eval_time: 32m, alertname: EtcdLifeboatHeartbeatFailing}

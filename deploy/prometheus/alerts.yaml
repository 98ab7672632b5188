# Prometheus alerts for etcd-lifeboat backup servers.
# To test them, run `promtool test rules alerts.test.yaml`.
#
# Each server derives from its own schedule the time at which its backups become stale. The rules
# compare that time with the Prometheus clock, so they also fire if the server is stuck.
#
# Each runbook_url is a path relative to the source tree. To link to your own copy of the manual:
#
#   sed -i '/^ *runbook_url/s| docs/| https://docs.example.com/etcd-lifeboat/|' alerts.yaml
groups:
  - name: etcd-lifeboat
    rules:
      # The operator has its own staleness alerts for the backup servers in its namespace. To avoid
      # duplicates, the equivalent alerts below fire only for other servers, or when the operator
      # has not evaluated backups for 15 minutes.
      - record: namespace:etcd_lifeboat_operator_evaluates
        expr: max by (cluster, namespace) (etcd_lifeboat_operator_last_evaluation_timestamp_seconds{namespace!=""}) > time() - 900
      # All nodes share the same etcd, so this fires once per cluster instead of once per node.
      - alert: EtcdLifeboatEtcdFull
        expr: >-
          max by (cluster) (etcd_lifeboat_etcd_full) == 1
          or max by (cluster) (min_over_time(etcd_lifeboat_snapshot_size_bytes[5m]) / etcd_lifeboat_etcd_quota_bytes) >= 0.95
        labels:
          severity: critical
        annotations:
          summary: etcd has reached its storage quota, or is about to
          description: >-
            etcd has raised the NOSPACE alarm, or its database is at 95% of the quota or more. At
            the quota, etcd rejects writes. Run etcd-lifeboat space on a control-plane node to see
            what is using the space and how to free it.
          runbook_url: docs/runbooks/alerts.md#etcdlifeboatetcdfull
      - alert: EtcdLifeboatEtcdFullSoon
        expr: min by (cluster, resource, writer) (etcd_lifeboat_etcd_full_at_timestamp_seconds) - time() < 7 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: etcd is projected to reach its storage quota in {{ $value | humanizeDuration }}
          description: >-
            At the quota, etcd rejects writes. The fastest-growing resource is
            {{ $labels.resource }}{{ with $labels.writer }}, written by {{ . }}{{ end }}. Limit the
            client that writes it, or delete objects you no longer need. For details, run
            etcd-lifeboat top on a control-plane node.
          runbook_url: docs/runbooks/alerts.md#etcdlifeboatetcdfullsoon
      - alert: EtcdLifeboatNoRecentBackup
        expr: >-
          max by (cluster) (etcd_lifeboat_last_verified_timestamp_seconds unless on (cluster, namespace) namespace:etcd_lifeboat_operator_evaluates) <= time() - 3600
          and max by (cluster) (etcd_lifeboat_stale_at_timestamp_seconds unless on (cluster, namespace) namespace:etcd_lifeboat_operator_evaluates) <= time()
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: No node has taken a verified etcd backup in the last hour
          description: >-
            Check the etcd-lifeboat logs on each node to see why backups are failing. The /readyz
            endpoint reports the most recent error.
          runbook_url: docs/runbooks/alerts.md#etcdlifeboatnorecentbackup
      - alert: EtcdLifeboatBackupStale
        expr: >-
          etcd_lifeboat_last_verified_timestamp_seconds and (time() >= etcd_lifeboat_stale_at_timestamp_seconds)
          unless on (cluster, namespace) namespace:etcd_lifeboat_operator_evaluates
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has no recent verified etcd backup"
          description: >-
            At least two scheduled backups were missed. {{ with $value }}The latest verified backup
            is from {{ . | humanizeTimestamp }}.{{ else }}The node has no verified backup.{{ end }}
            Check the etcd-lifeboat logs on the node for the cause. The /readyz endpoint reports the
            most recent error.
          runbook_url: docs/runbooks/alerts.md#etcdlifeboatbackupstale
      - alert: EtcdLifeboatOtherEtcdStale
        expr: >-
          time() >= etcd_lifeboat_other_etcd_stale_at_timestamp_seconds
          unless on (cluster, namespace) namespace:etcd_lifeboat_operator_evaluates
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} has no recent verified backup of etcd instance {{ $labels.etcd }}
          description: >-
            This additional etcd instance stores a subset of the cluster's Kubernetes objects. Check
            the etcd-lifeboat logs on the node to see why its backups are failing.
          runbook_url: docs/runbooks/alerts.md#etcdlifeboatotheretcdstale
      - alert: EtcdLifeboatCopiesStale
        expr: time() >= etcd_lifeboat_offsite_stale_at_timestamp_seconds
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has no recent off-site backup"
          description: >-
            At least two scheduled uploads were missed. Check the etcd-lifeboat logs on the node for
            the cause. Local backups are not affected.
          runbook_url: docs/runbooks/alerts.md#etcdlifeboatcopiesstale
      # 1 if the server has continuous backup enabled, and 0 if it does not.
      - record: instance:etcd_lifeboat_offsite_changes_uploading:present
        expr: >-
          group by (cluster, instance) (etcd_lifeboat_offsite_changes_uploading)
          or 0 * group by (cluster, instance) (etcd_lifeboat_enabled)
      # Normally only the leader's node uploads changes, so the best node counts. The last known
      # values keep the alert working when a server is gone. An unknown recovery point is 0.
      - alert: EtcdLifeboatContinuousBackupBehind
        expr: >-
          time() - max by (cluster) (last_over_time(etcd_lifeboat_recovery_point_timestamp_seconds{location="offsite"}[1d])) > 300
          and max by (cluster) (last_over_time(instance:etcd_lifeboat_offsite_changes_uploading:present[1d])) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Continuous off-site backup of etcd is more than 5 minutes behind
          description: >-
            No node has reported a recent off-site recovery point. Check that etcd has quorum and
            that the backup server on the leader's node is running, and then check its logs.
          runbook_url: docs/runbooks/alerts.md#etcdlifeboatcontinuousbackupbehind
      - alert: EtcdLifeboatHeartbeatFailing
        expr: >-
          increase(etcd_lifeboat_heartbeats_total{outcome="failure"}[4m]) > 0
          unless ignoring (outcome) increase(etcd_lifeboat_heartbeats_total{outcome="success"}[4m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Heartbeat requests from {{ $labels.instance }} are failing
          description: >-
            Requests to HEARTBEAT_URL are failing, so the external monitoring service may report an
            outage. Check the etcd-lifeboat logs on the node for the cause. Backups are not
            affected.
          runbook_url: docs/runbooks/alerts.md#etcdlifeboatheartbeatfailing
      - alert: EtcdLifeboatBackupFailing
        expr: etcd_lifeboat_consecutive_failures >= 3
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: etcd backups are failing on {{ $labels.instance }}
          description: >-
            The last {{ $value }} backup attempts failed. Check the etcd-lifeboat logs on the node
            for the cause. Existing backups are retained.
          runbook_url: docs/runbooks/alerts.md#etcdlifeboatbackupfailing
      - alert: EtcdLifeboatMemberDamaged
        expr: increase(etcd_lifeboat_failures_total{reason="damaged"}[1h]) > 0
        labels:
          severity: critical
        annotations:
          summary: The etcd member on {{ $labels.instance }} has a corrupt database
          description: >-
            A snapshot from this member was received intact, but its contents failed verification.
            Keep the older backups, and replace the member while the other members still have
            quorum.
          runbook_url: docs/runbooks/alerts.md#etcdlifeboatmemberdamaged
      - alert: EtcdLifeboatDiskCorruption
        expr: increase(etcd_lifeboat_failures_total{reason="disk-corruption"}[1h]) > 0
        labels:
          severity: critical
        annotations:
          summary: The etcd backup disk on {{ $labels.instance }} is corrupting data
          description: >-
            A snapshot read back from disk did not match the data that etcd sent. The etcd member
            itself is not corrupt. Check the disk, verify the existing backups on it, and store new
            backups on a different disk.
          runbook_url: docs/runbooks/alerts.md#etcdlifeboatdiskcorruption
      - alert: EtcdLifeboatBackupsRemovedForSpace
        expr: increase(etcd_lifeboat_backups_removed_for_space_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: Verified etcd backups on {{ $labels.instance }} were deleted to free disk space
          description: >-
            The backup disk is low on space. Free up space or retain fewer backups. To protect a
            backup from deletion, run etcd-lifeboat hold NAME.
          runbook_url: docs/runbooks/alerts.md#etcdlifeboatbackupsremovedforspace
      - alert: EtcdLifeboatBackupsUnreadable
        expr: etcd_lifeboat_unreadable_backups > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has unreadable etcd backups"
          description: >-
            The metadata or files of {{ $value }} of the node's backups are corrupt or missing.
            These backups are ignored. Check the disk, and run etcd-lifeboat list on the node to see
            which backups are affected.
          runbook_url: docs/runbooks/alerts.md#etcdlifeboatbackupsunreadable
      - alert: EtcdLifeboatChangeLogMismatch
        expr: etcd_lifeboat_change_log_mismatched_segments > 0
        labels:
          severity: warning
        annotations:
          summary: The etcd change log on {{ $labels.instance }} did not match a backup
          description: >-
            Recorded changes differed from the data in a backup, and were removed from the log.
            Check whether etcd was rolled back, and check the member for corruption.
          runbook_url: docs/runbooks/alerts.md#etcdlifeboatchangelogmismatch
      - alert: EtcdLifeboatFileCopyMismatch
        expr: etcd_lifeboat_file_copy_mismatch == 1
        labels:
          severity: critical
        annotations:
          summary: A copy of etcd's database file on {{ $labels.instance }} did not match the member
          description: >-
            The copy was discarded, and all snapshots are now streamed. Check the member for
            corruption, and prefer streamed backups for a restore.
          runbook_url: docs/runbooks/alerts.md#etcdlifeboatfilecopymismatch
      - alert: EtcdLifeboatBackupNotRestorable
        expr: etcd_lifeboat_not_restorable_backups > 0
        labels:
          severity: critical
        annotations:
          summary: The latest etcd backup on {{ $labels.instance }} is not restorable
          description: >-
            etcd has a CORRUPT alarm, or a downgrade is in progress. Earlier verified backups are
            retained. For a diagnosis, run etcd-lifeboat cluster-restore on the node.
          runbook_url: docs/runbooks/alerts.md#etcdlifeboatbackupnotrestorable
      - alert: EtcdLifeboatBackupsInMemory
        expr: etcd_lifeboat_backups_in_memory == 1
        labels:
          severity: warning
        annotations:
          summary: etcd backups on {{ $labels.instance }} are stored on an in-memory filesystem
          description: >-
            The backups will be lost when the node reboots. Mount a disk at the backup directory, or
            configure the operating system to persist that directory.
          runbook_url: docs/runbooks/alerts.md#etcdlifeboatbackupsinmemory
      - alert: EtcdLifeboatArchiveIncomplete
        expr: etcd_lifeboat_archive_complete == 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The latest etcd backup on {{ $labels.instance }} is missing control-plane files
          description: >-
            The snapshot is verified, but restoring it on a new machine also requires the missing
            files. They are listed under archive_missing in the backup's backup.json.
          runbook_url: docs/runbooks/alerts.md#etcdlifeboatarchiveincomplete
      - alert: EtcdLifeboatInsufficientSpace
        expr: >-
          etcd_lifeboat_disk_free_bytes
          < etcd_lifeboat_disk_reserve_bytes + (etcd_lifeboat_snapshot_size_bytes or etcd_lifeboat_disk_free_bytes * 0)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The etcd backup disk on {{ $labels.instance }} is low on space
          description: >-
            Only {{ $value | humanize1024 }}B is free, which is not enough for the next backup plus
            the reserve. The oldest backups will be deleted to make room, and new backups will fail
            once nothing more can be deleted.
          runbook_url: docs/runbooks/alerts.md#etcdlifeboatinsufficientspace
      - alert: EtcdLifeboatDrillFailed
        expr: etcd_lifeboat_drill_failed == 1
        labels:
          severity: warning
        annotations:
          summary: The etcd restore drill on {{ $labels.instance }} failed
          description: >-
            A backup could not be restored, read or started. Run etcd-lifeboat logbook on the node
            to see which step failed. This alert resolves when a drill passes on that node.
          runbook_url: docs/runbooks/alerts.md#etcdlifeboatdrillfailed
      - alert: EtcdLifeboatClusterChanged
        expr: etcd_lifeboat_cluster_changed == 1
        labels:
          severity: warning
        annotations:
          summary: etcd on {{ $labels.instance }} was reset or restored
          description: >-
            The cluster was restored, or its data was deleted. The latest backup of the previous
            cluster is retained for 13 months unless the disk fills up, while older ones are pruned
            as new backups are taken. To find it, run etcd-lifeboat list on the node. This alert
            resolves after a week.
          runbook_url: docs/runbooks/alerts.md#etcdlifeboatclusterchanged
      - alert: EtcdLifeboatDown
        expr: >-
          last_over_time(etcd_lifeboat_enabled[1d]) unless etcd_lifeboat_enabled
          unless on (cluster, namespace) namespace:etcd_lifeboat_operator_evaluates
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: etcd-lifeboat on {{ $labels.instance }} has stopped reporting metrics
          description: >-
            Prometheus scraped this backup server within the last day but is no longer receiving its
            metrics. The server is down or unreachable, so the node may not be taking backups. Check
            the backup server on the node.
          runbook_url: docs/runbooks/alerts.md#etcdlifeboatdown

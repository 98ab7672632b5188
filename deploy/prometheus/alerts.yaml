# Alerts for etcd-lifeboat. `promtool test rules alerts.test.yaml` tests each alert.
#
# When a backup becomes stale comes from the schedule of each server. The comparison with the clock is made here, outside of the server.
groups:
  - name: etcd-lifeboat
    rules:
      # Where an operator looks after the backup servers of its namespace, its own alerts say whether backups are up to date. The alerts here say so
      # for all other servers, and if the operator has not looked for 15 minutes. So one fault causes one alert.
      - record: namespace:etcd_lifeboat_operator_evaluates
        expr: max by (cluster, namespace) (etcd_lifeboat_operator_last_evaluation_timestamp_seconds{namespace!=""}) > time() - 900
      # All nodes of a cluster see the same etcd. So this is one alert, and not one for each node.
      - alert: EtcdLifeboatEtcdFull
        expr: >-
          max by (cluster) (etcd_lifeboat_etcd_full) == 1
          or max by (cluster) (min_over_time(etcd_lifeboat_snapshot_size_bytes[5m]) / etcd_lifeboat_etcd_quota_bytes) >= 0.95
        labels:
          severity: critical
        annotations:
          summary: "etcd is full, or can be full at any time"
          description: >-
            A full etcd refuses every write. Run etcd-lifeboat space on a control-plane node: it shows what fills etcd, and how etcd takes writes again.
      - alert: EtcdLifeboatEtcdFullSoon
        expr: min by (cluster, resource, writer) (etcd_lifeboat_etcd_full_at_timestamp_seconds) - time() < 7 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "etcd is full in {{ $value | humanizeDuration }}, and refuses every write then"
          description: >-
            What grows most is {{ $labels.resource }}{{ with $labels.writer }}, written by {{ . }}{{ end }}. Limit this program, or delete what you do not need.
            etcd-lifeboat top on a control-plane node shows more.
      - alert: EtcdLifeboatNoRecentBackup
        expr: >-
          max by (cluster) (etcd_lifeboat_last_verified_timestamp_seconds unless on (cluster, namespace) namespace:etcd_lifeboat_operator_evaluates) <= time() - 3600
          and max by (cluster) (etcd_lifeboat_stale_at_timestamp_seconds unless on (cluster, namespace) namespace:etcd_lifeboat_operator_evaluates) <= time()
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "No node has a proven backup of etcd from the last hour"
          description: >-
            The log of etcd-lifeboat on each node gives the reason for each failed run. /readyz shows the last reason.
      - alert: EtcdLifeboatBackupStale
        expr: >-
          etcd_lifeboat_last_verified_timestamp_seconds and (time() >= etcd_lifeboat_stale_at_timestamp_seconds)
          unless on (cluster, namespace) namespace:etcd_lifeboat_operator_evaluates
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has no recent proven backup of etcd"
          description: >-
            The newest proven backup is {{ with $value }}from {{ . | humanizeTimestamp }}{{ else }}missing{{ end }},
            and two runs were due since. The log of etcd-lifeboat on the node gives the reason for each failed run. /readyz shows the last reason.
      - alert: EtcdLifeboatOtherEtcdStale
        expr: >-
          time() >= etcd_lifeboat_other_etcd_stale_at_timestamp_seconds
          unless on (cluster, namespace) namespace:etcd_lifeboat_operator_evaluates
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has no recent proven backup of etcd {{ $labels.etcd }}"
          description: >-
            This etcd has a part of the objects of Kubernetes. The log of etcd-lifeboat on the node gives the reason for each failed run.
      - alert: EtcdLifeboatCopiesStale
        expr: time() >= etcd_lifeboat_offsite_stale_at_timestamp_seconds
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has no recent copy of its backups off the node"
          description: >-
            Two copies were due since the newest one. The log of etcd-lifeboat on the node gives the reason for each failed try. The backups on the node are
            not concerned.
      - alert: EtcdLifeboatBackupFailing
        expr: etcd_lifeboat_consecutive_failures >= 3
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Backups of etcd fail on {{ $labels.instance }}"
          description: >-
            {{ $value }} runs in a row failed. The log of etcd-lifeboat on the node gives the reason. Older backups are kept.
      - alert: EtcdLifeboatMemberDamaged
        expr: increase(etcd_lifeboat_failures_total{reason="damaged"}[1h]) > 0
        labels:
          severity: critical
        annotations:
          summary: "The etcd member of {{ $labels.instance }} has a damaged database"
          description: >-
            A complete snapshot of this member has invalid content. Keep the older backups, and replace the member while the other members
            have a quorum.
      - alert: EtcdLifeboatDiskCorruption
        expr: increase(etcd_lifeboat_failures_total{reason="disk-corruption"}[1h]) > 0
        labels:
          severity: critical
        annotations:
          summary: "The disk for backups of etcd on {{ $labels.instance }} corrupts data"
          description: >-
            A snapshot that was read back from the disk differs from the data that the member sent. The member is not damaged. Check the disk, verify
            the older backups on it, and store new backups on another disk.
      - alert: EtcdLifeboatBackupsRemovedForSpace
        expr: increase(etcd_lifeboat_backups_removed_for_space_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: "Proven backups of etcd were removed on {{ $labels.instance }} to free disk space"
          description: >-
            The disk does not have enough space. Free some space, or keep fewer backups. To protect a backup from removal, run etcd-lifeboat hold NAME.
      - alert: EtcdLifeboatBackupsUnreadable
        expr: etcd_lifeboat_unreadable_backups > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} backups of etcd on {{ $labels.instance }} are damaged"
          description: >-
            Their record or files are damaged or missing. They do not count as backups. Check the disk. To see their names,
            run etcd-lifeboat list on the node.
      - alert: EtcdLifeboatBackupNotRestorable
        expr: etcd_lifeboat_not_restorable_backups > 0
        labels:
          severity: critical
        annotations:
          summary: The newest backup of etcd on {{ $labels.instance }} is not restorable
          description: >-
            etcd has a CORRUPT alarm, or a downgrade is in progress. Earlier verified backups are retained. For a diagnosis,
            run etcd-lifeboat cluster-restore on the node.
      - alert: EtcdLifeboatBackupsInMemory
        expr: etcd_lifeboat_backups_in_memory == 1
        labels:
          severity: warning
        annotations:
          summary: "Backups of etcd on {{ $labels.instance }} are in memory"
          description: >-
            They are lost when the machine restarts. Mount a disk at the directory of the backups, or make it persistent in the configuration of the
            operating system.
      - alert: EtcdLifeboatArchiveIncomplete
        expr: etcd_lifeboat_archive_complete == 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Control-plane files are missing in the newest backup of etcd on {{ $labels.instance }}"
          description: >-
            The snapshot is proven, but a restore on a new machine also needs the missing files. archive_missing in backup.json names them.
      - alert: EtcdLifeboatInsufficientSpace
        expr: >-
          etcd_lifeboat_disk_free_bytes
          < etcd_lifeboat_disk_reserve_bytes + (etcd_lifeboat_snapshot_size_bytes or etcd_lifeboat_disk_free_bytes * 0)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The disk for backups of etcd on {{ $labels.instance }} does not have enough space"
          description: >-
            {{ $value | humanize1024 }}B are free. This is not enough for the next backup and the reserve. Runs remove the oldest backups to free space. They
            fail when only backups are left that must stay.
      - alert: EtcdLifeboatClusterChanged
        expr: etcd_lifeboat_cluster_changed == 1
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} runs an etcd that was restored or emptied"
          description: >-
            The cluster was restored, or its data was deleted. The newest backup of before stays for 13 months, unless the disk gets full. New backups take
            the places of the others. `list` on the node names it. This alert ends after a week.
      - alert: EtcdLifeboatDown
        expr: >-
          last_over_time(etcd_lifeboat_enabled[1d]) unless etcd_lifeboat_enabled
          unless on (cluster, namespace) namespace:etcd_lifeboat_operator_evaluates
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "etcd-lifeboat on {{ $labels.instance }} sends no metrics"
          description: >-
            Prometheus received its metrics within the last day, but receives none now. The server does not run, or Prometheus cannot reach it. It is
            unknown whether this node still makes backups. Check the server on the node.

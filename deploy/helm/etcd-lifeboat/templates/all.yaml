# Written by `cargo xtask generate`.
{{- $target := "kubernetes" }}
{{- if .Values.microshift }}{{ $target = "microshift" }}{{ end }}
{{- if .Values.openshift }}{{ $target = ternary "openshift" "openshift-etcd" .Values.crds }}{{ end }}
{{- $namespace := ternary "openshift-etcd" "etcd-lifeboat" (eq $target "openshift-etcd") }}
{{- $image := .Values.image }}
{{- with .Values.registry }}{{ $image = printf "%s/%s" (trimSuffix "/" .) (last (splitList "/" $image)) }}{{ end }}
{{- with .Values.digest }}{{ $image = printf "%s@%s" (first (splitList "@" $image)) . }}{{ end }}
{{- if and .Values.crds (not (lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "backups.lifeboat.etcd.io")) }}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  name: backups.lifeboat.etcd.io
spec:
  group: lifeboat.etcd.io
  names:
    kind: Backup
    plural: backups
    singular: backup
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.etcd.schedule
      name: Schedule
      type: string
    - jsonPath: .spec.etcd.timeZone
      name: Zone
      type: string
    - jsonPath: .spec.etcd.retentionPolicy.retentionType
      name: Retention
      type: string
    - jsonPath: .status.conditions[?(@.type=='Degraded')].status
      name: Degraded
      type: string
    - jsonPath: .status.conditions[?(@.type=='Degraded')].reason
      name: Reason
      type: string
    - jsonPath: .status.lastEvaluated
      name: Evaluated
      type: date
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          Backups of etcd on a schedule. The Backup named "default" stores them on the
          local disk of every control-plane node.
        properties:
          spec:
            description: |-
              Backups of etcd on a schedule. The Backup named "default" stores them on the local disk of every control-plane node. Any other
              Backup stores them in a PersistentVolumeClaim, or on these disks too if pvcName is empty.
            properties:
              etcd:
                description: When etcd is backed up, where backups are stored, and how many are kept.
                properties:
                  pvcName:
                    description: |-
                      The PersistentVolumeClaim that stores the backups. It must be in the operator's namespace. If this field is empty, backups
                      are stored on the local disk of every control-plane node. The Backup named "default" cannot use this field.
                    type: string
                  retentionPolicy:
                    description: "Which backups are kept. Default: the newest 15; for the Backup named \"default\", the newest 3."
                    nullable: true
                    properties:
                      retentionNumber:
                        description: The limit of retentionType RetentionNumber.
                        nullable: true
                        properties:
                          maxNumberOfBackups:
                            description: "How many of the newest backups are kept. Default: 15; for the Backup named \"default\", 3."
                            format: int32
                            minimum: 1.0
                            nullable: true
                            type: integer
                        type: object
                      retentionSize:
                        description: The limit of retentionType RetentionSize.
                        nullable: true
                        properties:
                          maxSizeOfBackupsGb:
                            description: "The newest backups are kept if they fit together in this size, in GiB. The newest backup is always kept. Default: 10."
                            format: int32
                            minimum: 1.0
                            nullable: true
                            type: integer
                        type: object
                      retentionType:
                        description: "The limit: RetentionNumber for the number of backups, RetentionSize for their total size. Default: RetentionNumber."
                        enum:
                        - ""
                        - RetentionNumber
                        - RetentionSize
                        type: string
                    required:
                    - retentionType
                    type: object
                  schedule:
                    description: "When backups are due: a cron schedule with five fields, or a descriptor such as @hourly. Default: every five minutes."
                    maxLength: 512
                    type: string
                    x-kubernetes-validations:
                    - message: "the schedule contains a time zone: set spec.etcd.timeZone instead"
                      rule: "!self.matches('^(CRON_)?TZ=')"
                    - message: "the schedule is not a known word: use @hourly, @daily, @weekly, @monthly, @yearly, @every 90s, or five fields such as 0 3 * * *"
                      rule: "!self.startsWith('@') || self.matches('^@every .') || self.matches('^@(yearly|annually|monthly|weekly|daily|midnight|hourly)$')"
                    - message: >-
                        the schedule needs five fields (minute, hour, day of the month, month, day of
                        the week), such as 0 3 * * * for every day at 03:00
                      rule: >-
                        self == '' || self.matches('^(@|(CRON_)?TZ=)') ||
                        self.findAll(r'[^\s\v\x{85}\pZ]+').size() == 5
                    - message: "the minute (the first field) is not valid: use numbers from 0 to 59, such as 5 or 0,30 or 10-20, * for every minute, or */15"
                      rule: >-
                        self.matches('^(@|(CRON_)?TZ=)') || !(self.findAll(r'[^\s\v\x{85}\pZ]+').size()
                        == 5) ||
                        self.matches(r'(?i)^[\s\v\x{85}\pZ]*(?:[^\s\v\x{85}\pZ]+[\s\v\x{85}\pZ]+){0}(?:(?:(?:[*?](?:-[^/,\s\v\x{85}\pZ]*)?|(?:\+?0*(?:[0-5]?\d))(?:-(?:\+?0*(?:[0-5]?\d)))?)(?:/\+?0*[1-9]\d{0,9})?)?(?:[,\s\v\x{85}\pZ]|$))+(?:[^\s\v\x{85}\pZ]+(?:[\s\v\x{85}\pZ]+|$)){4}$')
                    - message: "the hour (the second field) is not valid: use numbers from 0 to 23, such as 3 or 0,12 or 9-17, * for every hour, or */6"
                      rule: >-
                        self.matches('^(@|(CRON_)?TZ=)') || !(self.findAll(r'[^\s\v\x{85}\pZ]+').size()
                        == 5) ||
                        self.matches(r'(?i)^[\s\v\x{85}\pZ]*(?:[^\s\v\x{85}\pZ]+[\s\v\x{85}\pZ]+){1}(?:(?:(?:[*?](?:-[^/,\s\v\x{85}\pZ]*)?|(?:\+?0*(?:1?\d|2[0-3]))(?:-(?:\+?0*(?:1?\d|2[0-3])))?)(?:/\+?0*[1-9]\d{0,9})?)?(?:[,\s\v\x{85}\pZ]|$))+(?:[^\s\v\x{85}\pZ]+(?:[\s\v\x{85}\pZ]+|$)){3}$')
                    - message: "the day of the month (the third field) is not valid: use numbers from 1 to 31, such as 1 or 1,15 or 1-7, or * for every day. L and W are not supported"
                      rule: >-
                        self.matches('^(@|(CRON_)?TZ=)') || !(self.findAll(r'[^\s\v\x{85}\pZ]+').size()
                        == 5) ||
                        self.matches(r'(?i)^[\s\v\x{85}\pZ]*(?:[^\s\v\x{85}\pZ]+[\s\v\x{85}\pZ]+){2}(?:(?:(?:[*?](?:-[^/,\s\v\x{85}\pZ]*)?|(?:\+?0*(?:[1-9]|[12]\d|3[01]))(?:-(?:\+?0*(?:[1-9]|[12]\d|3[01])))?)(?:/\+?0*[1-9]\d{0,9})?)?(?:[,\s\v\x{85}\pZ]|$))+(?:[^\s\v\x{85}\pZ]+(?:[\s\v\x{85}\pZ]+|$)){2}$')
                    - message: "the month (the fourth field) is not valid: use numbers from 1 to 12 or names from JAN to DEC, such as 1 or JAN,JUL or 4-9, or * for every month"
                      rule: >-
                        self.matches('^(@|(CRON_)?TZ=)') || !(self.findAll(r'[^\s\v\x{85}\pZ]+').size()
                        == 5) ||
                        self.matches(r'(?i)^[\s\v\x{85}\pZ]*(?:[^\s\v\x{85}\pZ]+[\s\v\x{85}\pZ]+){3}(?:(?:(?:[*?](?:-[^/,\s\v\x{85}\pZ]*)?|(?:\+?0*(?:[1-9]|1[0-2]|jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec))(?:-(?:\+?0*(?:[1-9]|1[0-2]|jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)))?)(?:/\+?0*[1-9]\d{0,9})?)?(?:[,\s\v\x{85}\pZ]|$))+(?:[^\s\v\x{85}\pZ]+(?:[\s\v\x{85}\pZ]+|$)){1}$')
                    - message: "the day of the week (the fifth field) is not valid: use numbers from 0 (Sunday) to 6 or names from SUN to SAT, such as 0 or MON-FRI, or * for every day. 7, L and # are not supported"
                      rule: >-
                        self.matches('^(@|(CRON_)?TZ=)') || !(self.findAll(r'[^\s\v\x{85}\pZ]+').size()
                        == 5) ||
                        self.matches(r'(?i)^[\s\v\x{85}\pZ]*(?:[^\s\v\x{85}\pZ]+[\s\v\x{85}\pZ]+){4}(?:(?:(?:[*?](?:-[^/,\s\v\x{85}\pZ]*)?|(?:\+?0*(?:[0-6]|sun|mon|tue|wed|thu|fri|sat))(?:-(?:\+?0*(?:[0-6]|sun|mon|tue|wed|thu|fri|sat)))?)(?:/\+?0*[1-9]\d{0,9})?)?(?:[,\s\v\x{85}\pZ]|$))+(?:[^\s\v\x{85}\pZ]+(?:[\s\v\x{85}\pZ]+|$)){0}$')
                  timeZone:
                    description: "The IANA time zone of the schedule, such as Europe/Berlin. Default: UTC."
                    maxLength: 64
                    type: string
                    x-kubernetes-validations:
                    - message: "the time zone is an offset, not a name: use a name such as Europe/Berlin, or UTC"
                      rule: "!self.matches(r'(?i)^(etc/)?(utc?|gmt|z)?[+-]?\\d[\\d:.]*$') || self.matches(r'(?i)^((etc/)?gmt[+-]?0|etc/gmt(\\+([1-9]|1[0-2])|-([1-9]|1[0-4])))$')"
                type: object
            required:
            - etcd
            type: object
          status:
            description: The status of a Backup.
            nullable: true
            properties:
              conditions:
                description: >-
                  Conditions of the Backup. Degraded says whether its backups are up to date, and
                  if not, why.
                items:
                  description: >-
                    Condition contains details for one aspect of the current state of this API
                    Resource.
                  properties:
                    lastTransitionTime:
                      description: >-
                        lastTransitionTime is the last time the condition transitioned from one status
                        to another. This should be when the underlying condition changed.  If that is not
                        known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: >-
                        message is a human readable message indicating details about the transition.
                        This may be an empty string.
                      type: string
                    observedGeneration:
                      description: >-
                        observedGeneration represents the .metadata.generation that the condition was
                        set based upon. For instance, if .metadata.generation is currently 12, but the
                        .status.conditions[x].observedGeneration is 9, the condition is out of date with
                        respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: >-
                        reason contains a programmatic identifier indicating the reason for the
                        condition's last transition. Producers of specific condition types may define expected
                        values and meanings for this field, and whether the values are considered a
                        guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              lastEvaluated:
                description: |-
                  When the operator last checked whether the backups are up to date. It checks every five minutes. The conditions describe
                  the state at this time.
                format: date-time
                nullable: true
                type: string
              nextRun:
                description: When the next backup is due.
                nullable: true
                type: string
            type: object
        required:
        - spec
        title: BackupDefinition
        type: object
    served: true
    storage: true
    subresources:
      status: {}
{{- end }}
{{- if and .Values.crds (not (lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "etcdbackups.lifeboat.etcd.io")) }}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  name: etcdbackups.lifeboat.etcd.io
spec:
  group: lifeboat.etcd.io
  names:
    kind: EtcdBackup
    plural: etcdbackups
    singular: etcdbackup
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.conditions[?(@.type=='BackupCompleted')].status
      name: Completed
      type: string
    - jsonPath: .status.backupJob.name
      name: Job
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Requests one backup of etcd now. The status shows the result.
        properties:
          spec:
            description: Requests one backup of etcd now.
            properties:
              pvcName:
                description: |-
                  The PersistentVolumeClaim that stores the backup. It must be in the operator's namespace. If this field is empty, the
                  backup is stored on the local disk of every control-plane node.
                type: string
                x-kubernetes-validations:
                - message: pvcName is immutable once set
                  rule: self == oldSelf
            type: object
          status:
            description: The result of an EtcdBackup.
            nullable: true
            properties:
              backupJob:
                description: The Job that makes the backup.
                nullable: true
                properties:
                  name:
                    description: Name of the Job.
                    minLength: 1
                    type: string
                  namespace:
                    description: Namespace of the Job.
                    minLength: 1
                    type: string
                required:
                - name
                - namespace
                type: object
              conditions:
                description: "Conditions of the backup: BackupPending, BackupCompleted, BackupFailed or BackupSkipped."
                items:
                  description: >-
                    Condition contains details for one aspect of the current state of this API
                    Resource.
                  properties:
                    lastTransitionTime:
                      description: >-
                        lastTransitionTime is the last time the condition transitioned from one status
                        to another. This should be when the underlying condition changed.  If that is not
                        known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: >-
                        message is a human readable message indicating details about the transition.
                        This may be an empty string.
                      type: string
                    observedGeneration:
                      description: >-
                        observedGeneration represents the .metadata.generation that the condition was
                        set based upon. For instance, if .metadata.generation is currently 12, but the
                        .status.conditions[x].observedGeneration is 9, the condition is out of date with
                        respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: >-
                        reason contains a programmatic identifier indicating the reason for the
                        condition's last transition. Producers of specific condition types may define expected
                        values and meanings for this field, and whether the values are considered a
                        guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
            type: object
        required:
        - spec
        title: EtcdBackupDefinition
        type: object
    served: true
    storage: true
    subresources:
      status: {}
{{- end }}
{{- if and .Values.crds (not (lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "nodebackups.lifeboat.etcd.io")) }}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  name: nodebackups.lifeboat.etcd.io
spec:
  group: lifeboat.etcd.io
  names:
    kind: NodeBackup
    plural: nodebackups
    singular: nodebackup
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.lastVerified.finishedAt
      name: Verified
      type: date
    - jsonPath: .status.lastVerified.revision
      name: Revision
      type: integer
    - jsonPath: .status.kept
      name: Kept
      type: integer
    - jsonPath: .status.member
      name: Member
      type: string
    - jsonPath: .status.problem
      name: Problem
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: The backups of one control-plane node, as the node reports them.
        properties:
          spec:
            description: >-
              The backups of one control-plane node, as the node reports them. Only the node
              itself writes this object.
            type: object
          status:
            description: What a node reports about its backups.
            nullable: true
            properties:
              backups:
                description: The newest backups of the node, at most 20.
                items:
                  description: A backup on a node.
                  properties:
                    clusterId:
                      description: The etcd cluster id, in hexadecimal.
                      type: string
                    finishedAt:
                      description: When the backup was proven, by the node's clock.
                      format: date-time
                      type: string
                    held:
                      description: Whether the backup is held. A held backup is never removed automatically.
                      type: boolean
                    keys:
                      description: Number of keys in the backup.
                      format: int64
                      type: integer
                    name:
                      description: Name of the backup and of its directory.
                      type: string
                    origin:
                      description: Name of the Backup that requested it, or on-demand.
                      type: string
                    revision:
                      description: The etcd revision of the backup.
                      format: int64
                      type: integer
                    sequence:
                      description: >-
                        Position of the backup in the order of the node's backups. A higher number is
                        newer.
                      format: int64
                      type: integer
                    sha256:
                      description: SHA-256 of the snapshot, in hexadecimal.
                      nullable: true
                      type: string
                    sizeBytes:
                      description: Size of the snapshot, in bytes.
                      format: int64
                      type: integer
                    verified:
                      description: The checks that the backup passed.
                      items:
                        type: string
                      type: array
                  type: object
                maxItems: 20
                type: array
              changeLog:
                description: The change log of the node. Missing if there is none.
                nullable: true
                properties:
                  gaps:
                    description: How often changes are missing between.
                    format: int64
                    type: integer
                  problem:
                    description: Why it could not be continued the last time, as a text to read.
                    nullable: true
                    type: string
                  since:
                    description: When the history begins, by the node's clock.
                    format: date-time
                    nullable: true
                    type: string
                  until:
                    description: When the newest changes were read, by the node's clock.
                    format: date-time
                    nullable: true
                    type: string
                type: object
              formerClusters:
                description: >-
                  Former clusters of which the node keeps backups, because etcd was restored or
                  emptied. At most 8.
                items:
                  description: The cluster that ran before etcd was restored or emptied.
                  properties:
                    description:
                      description: What it was, as a text to read.
                      type: string
                    endedAt:
                      description: Until when something of it is known, by the node's clock.
                      format: date-time
                      type: string
                    newestBackup:
                      description: The name of its newest backup.
                      type: string
                  type: object
                maxItems: 8
                type: array
              history:
                description: "The history of the node: backups that stay longer, one an hour and one a day."
                nullable: true
                properties:
                  kept:
                    description: How many proven backups of the history the node has.
                    format: int64
                    type: integer
                  notKeptBecause:
                    description: Why the node adds nothing to its history, if its disk is the reason.
                    nullable: true
                    type: string
                  oldest:
                    description: When the oldest of them was started, by the node's clock.
                    format: date-time
                    nullable: true
                    type: string
                type: object
              kept:
                description: How many proven backups the node has, with its history.
                format: int64
                type: integer
              lastAttempt:
                description: The last run that ended, successful or not.
                nullable: true
                properties:
                  consecutiveFailures:
                    description: How many runs in a row have failed, including this one.
                    format: int64
                    type: integer
                  message:
                    description: Why the run failed, as a text to read.
                    type: string
                  reason:
                    description: Why the run failed, as one word.
                    type: string
                  startedAt:
                    description: When the run began, by the node's clock.
                    format: date-time
                    type: string
                  succeeded:
                    description: Whether the run made a backup.
                    type: boolean
                type: object
              lastVerified:
                description: The newest proven backup.
                nullable: true
                properties:
                  clusterId:
                    description: The etcd cluster id, in hexadecimal.
                    type: string
                  finishedAt:
                    description: When the backup was proven, by the node's clock.
                    format: date-time
                    type: string
                  held:
                    description: Whether the backup is held. A held backup is never removed automatically.
                    type: boolean
                  keys:
                    description: Number of keys in the backup.
                    format: int64
                    type: integer
                  name:
                    description: Name of the backup and of its directory.
                    type: string
                  origin:
                    description: Name of the Backup that requested it, or on-demand.
                    type: string
                  revision:
                    description: The etcd revision of the backup.
                    format: int64
                    type: integer
                  sequence:
                    description: >-
                      Position of the backup in the order of the node's backups. A higher number is
                      newer.
                    format: int64
                    type: integer
                  sha256:
                    description: SHA-256 of the snapshot, in hexadecimal.
                    nullable: true
                    type: string
                  sizeBytes:
                    description: Size of the snapshot, in bytes.
                    format: int64
                    type: integer
                  verified:
                    description: The checks that the backup passed.
                    items:
                      type: string
                    type: array
                type: object
              member:
                description: The role of the node in the etcd cluster.
                enum:
                - Voter
                - Learner
                - None
                - Unknown
                type: string
              nextDue:
                description: When the next run is due, by the node's clock.
                nullable: true
                type: string
              nextUpgrade:
                description: >-
                  What is known of the next upgrade of the cluster. Missing if it is not known
                  yet.
                nullable: true
                properties:
                  blockedBy:
                    description: "What blocks the upgrade, at most 10: the name of the check, and what it is about. `kubectl lifeboat upgrade-check` says what to do."
                    items:
                      type: string
                    maxItems: 10
                    type: array
                  checkedAt:
                    description: When the node has looked, by its own clock.
                    format: date-time
                    type: string
                  to:
                    description: The next minor release of Kubernetes.
                    type: string
                type: object
              offsite:
                description: The copies of the backups off the cluster. Missing if the node makes none.
                nullable: true
                properties:
                  decryptedAt:
                    description: >-
                      When a person last proved that the copies can be decrypted, with `etcd-lifeboat
                      offsite verify`.
                    format: date-time
                    nullable: true
                    type: string
                  lastCopied:
                    description: The newest backup that has a copy.
                    nullable: true
                    properties:
                      copiedAt:
                        description: When it was copied, by the node's clock.
                        format: date-time
                        type: string
                      expiresAt:
                        description: Until when the copy stays.
                        format: date-time
                        type: string
                      lineage:
                        description: Identifier of the copies that share pages with it, in hexadecimal.
                        type: string
                      name:
                        description: Name of the backup.
                        type: string
                      revision:
                        description: The etcd revision of the backup.
                        format: int64
                        type: integer
                      sentBytes:
                        description: >-
                          How many bytes were sent for it. Missing if it was copied before the backup
                          server started.
                        format: int64
                        nullable: true
                        type: integer
                    type: object
                  listedAt:
                    description: >-
                      When the node last looked whether the store still has everything, by its own
                      clock.
                    format: date-time
                    nullable: true
                    type: string
                  lost:
                    description: >-
                      Which copies cannot come back, as a text to read. Missing if all can, or if
                      that is known for 30 days.
                    nullable: true
                    type: string
                  otherServer:
                    description: >-
                      The newest copy of another server that copies to the same place under the same
                      names. Missing if there was none on the last day.
                    nullable: true
                    type: string
                  problem:
                    description: What is wrong, as a text to read. Missing if nothing is wrong.
                    nullable: true
                    type: string
                  readAt:
                    description: "When the node last read some data of its copies back. Missing if never: its credentials may have no right to read."
                    format: date-time
                    nullable: true
                    type: string
                  signer:
                    description: The public key with which the node signs its copies, in hexadecimal.
                    type: string
                  staleAt:
                    description: When the copies become stale by their schedule, by the node's clock.
                    format: date-time
                    nullable: true
                    type: string
                  url:
                    description: Where the copies are.
                    type: string
                type: object
              otherEtcds:
                description: >-
                  Other etcds of the node, each with a part of the objects of Kubernetes, at most
                  8.
                items:
                  description: >-
                    The backups of an etcd that has only a part of the objects of Kubernetes, such
                    as events.
                  properties:
                    kept:
                      description: How many proven backups of this etcd the node has.
                      format: int64
                      type: integer
                    lastVerified:
                      description: The newest proven backup of this etcd.
                      nullable: true
                      properties:
                        clusterId:
                          description: The etcd cluster id, in hexadecimal.
                          type: string
                        finishedAt:
                          description: When the backup was proven, by the node's clock.
                          format: date-time
                          type: string
                        held:
                          description: Whether the backup is held. A held backup is never removed automatically.
                          type: boolean
                        keys:
                          description: Number of keys in the backup.
                          format: int64
                          type: integer
                        name:
                          description: Name of the backup and of its directory.
                          type: string
                        origin:
                          description: Name of the Backup that requested it, or on-demand.
                          type: string
                        revision:
                          description: The etcd revision of the backup.
                          format: int64
                          type: integer
                        sequence:
                          description: >-
                            Position of the backup in the order of the node's backups. A higher number is
                            newer.
                          format: int64
                          type: integer
                        sha256:
                          description: SHA-256 of the snapshot, in hexadecimal.
                          nullable: true
                          type: string
                        sizeBytes:
                          description: Size of the snapshot, in bytes.
                          format: int64
                          type: integer
                        verified:
                          description: The checks that the backup passed.
                          items:
                            type: string
                          type: array
                      type: object
                    name:
                      description: Name of the etcd, such as events.
                      type: string
                    problem:
                      description: What is wrong, as a text to read. Missing if nothing is wrong.
                      nullable: true
                      type: string
                    stale:
                      description: >-
                        Whether the newest proven backup is too old, by the schedule and the node's
                        clock.
                      type: boolean
                  type: object
                maxItems: 8
                type: array
              problem:
                description: What is wrong, as a text to read. Missing if nothing is wrong.
                nullable: true
                type: string
              schedule:
                description: The schedule that the backup server uses.
                type: string
              timeZone:
                description: The time zone of the schedule.
                type: string
              unreadable:
                description: >-
                  How many backups of the node have a damaged or missing record, or damaged or
                  missing files.
                format: int64
                type: integer
              version:
                description: Version of the backup server.
                type: string
              volume:
                description: >-
                  The copies of the backups on the volume of the node. Missing if the node has no
                  volume.
                nullable: true
                properties:
                  backups:
                    description: The newest backups on the volume, at most 20.
                    items:
                      description: A backup on a node.
                      properties:
                        clusterId:
                          description: The etcd cluster id, in hexadecimal.
                          type: string
                        finishedAt:
                          description: When the backup was proven, by the node's clock.
                          format: date-time
                          type: string
                        held:
                          description: Whether the backup is held. A held backup is never removed automatically.
                          type: boolean
                        keys:
                          description: Number of keys in the backup.
                          format: int64
                          type: integer
                        name:
                          description: Name of the backup and of its directory.
                          type: string
                        origin:
                          description: Name of the Backup that requested it, or on-demand.
                          type: string
                        revision:
                          description: The etcd revision of the backup.
                          format: int64
                          type: integer
                        sequence:
                          description: >-
                            Position of the backup in the order of the node's backups. A higher number is
                            newer.
                          format: int64
                          type: integer
                        sha256:
                          description: SHA-256 of the snapshot, in hexadecimal.
                          nullable: true
                          type: string
                        sizeBytes:
                          description: Size of the snapshot, in bytes.
                          format: int64
                          type: integer
                        verified:
                          description: The checks that the backup passed.
                          items:
                            type: string
                          type: array
                      type: object
                    maxItems: 20
                    type: array
                  checkedAt:
                    description: When the volume was last looked at, by the node's clock.
                    format: date-time
                    type: string
                  kept:
                    description: How many proven backups the volume has.
                    format: int64
                    type: integer
                  lastCopied:
                    description: The newest proven backup on the volume.
                    nullable: true
                    properties:
                      clusterId:
                        description: The etcd cluster id, in hexadecimal.
                        type: string
                      finishedAt:
                        description: When the backup was proven, by the node's clock.
                        format: date-time
                        type: string
                      held:
                        description: Whether the backup is held. A held backup is never removed automatically.
                        type: boolean
                      keys:
                        description: Number of keys in the backup.
                        format: int64
                        type: integer
                      name:
                        description: Name of the backup and of its directory.
                        type: string
                      origin:
                        description: Name of the Backup that requested it, or on-demand.
                        type: string
                      revision:
                        description: The etcd revision of the backup.
                        format: int64
                        type: integer
                      sequence:
                        description: >-
                          Position of the backup in the order of the node's backups. A higher number is
                          newer.
                        format: int64
                        type: integer
                      sha256:
                        description: SHA-256 of the snapshot, in hexadecimal.
                        nullable: true
                        type: string
                      sizeBytes:
                        description: Size of the snapshot, in bytes.
                        format: int64
                        type: integer
                      verified:
                        description: The checks that the backup passed.
                        items:
                          type: string
                        type: array
                    type: object
                  problem:
                    description: What is wrong, as a text to read. Missing if nothing is wrong.
                    nullable: true
                    type: string
                type: object
            type: object
        required:
        - spec
        title: NodeBackup
        type: object
    served: true
    storage: true
    subresources:
      status: {}
{{- end }}
{{- if and .Values.crds (not (lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "offsitetargets.lifeboat.etcd.io")) }}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  name: offsitetargets.lifeboat.etcd.io
spec:
  group: lifeboat.etcd.io
  names:
    kind: OffsiteTarget
    plural: offsitetargets
    singular: offsitetarget
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.url
      name: URL
      type: string
    - jsonPath: .spec.schedule
      name: Schedule
      type: string
    - jsonPath: .spec.lock
      name: Lock
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: "Where the control-plane nodes copy their backups: an object store outside of the cluster. Only the OffsiteTarget named \"default\" has an effect. The credentials are in the Secret etcd-lifeboat-offsite in the operator's namespace."
        properties:
          spec:
            description: "Where the control-plane nodes copy their backups: an object store outside of the cluster."
            properties:
              keep:
                description: "How long copies stay. Default: one copy of each of the newest 48 hours, 14 days, 8 weeks and 12 months."
                nullable: true
                properties:
                  days:
                    description: Of how many days one copy each stays.
                    format: int32
                    maximum: 1000.0
                    minimum: 0.0
                    type: integer
                  hours:
                    description: Of how many hours one copy each stays.
                    format: int32
                    maximum: 1000.0
                    minimum: 0.0
                    type: integer
                  months:
                    description: Of how many months one copy each stays.
                    format: int32
                    maximum: 1000.0
                    minimum: 0.0
                    type: integer
                  weeks:
                    description: Of how many weeks one copy each stays.
                    format: int32
                    maximum: 1000.0
                    minimum: 0.0
                    type: integer
                type: object
              lock:
                description: Whether a store refuses to remove a copy before its time.
                enum:
                - None
                - Governance
                - Compliance
                nullable: true
                type: string
              maxBandwidthMib:
                description: "Limit for sending, in MiB per second and node. Default: no limit."
                format: int64
                minimum: 1.0
                nullable: true
                type: integer
              nodes:
                description: "The nodes that copy their backups. Default: all control-plane nodes."
                items:
                  maxLength: 253
                  type: string
                maxItems: 100
                type: array
              recipients:
                description: |-
                  The public keys that can decrypt the copies, as `etcd-lifeboat offsite keygen` prints them. Use two, and keep their private keys in
                  different places outside of the cluster.
                items:
                  maxLength: 4096
                  type: string
                maxItems: 16
                minItems: 1
                type: array
              schedule:
                description: "When the newest backup is copied: a cron schedule with five fields, or a descriptor such as @hourly. Default: each hour."
                maxLength: 512
                type: string
              timeZone:
                description: "The IANA time zone of the schedule, such as Europe/Berlin. Default: UTC."
                maxLength: 64
                type: string
              url:
                description: >-
                  The bucket and a prefix in it, such as s3://backups/etcd, az://container/etcd
                  or gs://backups/etcd. Use a prefix for each cluster.
                maxLength: 2048
                minLength: 1
                type: string
            required:
            - recipients
            - url
            type: object
        required:
        - spec
        title: OffsiteTarget
        type: object
    served: true
    storage: true
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift")) }}
---
apiVersion: v1
kind: Namespace
metadata:
  labels:
    pod-security.kubernetes.io/audit: restricted
    pod-security.kubernetes.io/enforce: privileged
    pod-security.kubernetes.io/warn: restricted
  name: {{ $namespace }}
{{- end }}
---
apiVersion: v1
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
{{ toYaml . }}
{{- end }}
kind: ServiceAccount
metadata:
  name: etcd-lifeboat-operator
  namespace: {{ $namespace }}
---
apiVersion: v1
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
{{ toYaml . }}
{{- end }}
kind: ServiceAccount
metadata:
  name: etcd-lifeboat-agent
  namespace: {{ $namespace }}
---
apiVersion: v1
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
{{ toYaml . }}
{{- end }}
kind: ServiceAccount
metadata:
  name: etcd-lifeboat-request
  namespace: {{ $namespace }}
{{- if and (has $target (list "kubernetes")) }}
---
apiVersion: v1
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
{{ toYaml . }}
{{- end }}
kind: ServiceAccount
metadata:
  name: etcd-lifeboat-sidecar
  namespace: {{ $namespace }}
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: etcd-lifeboat-operator
rules:
- apiGroups:
  - apiextensions.k8s.io
  resources:
  - customresourcedefinitions
  verbs:
  - create
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - backups.lifeboat.etcd.io
  - etcdbackups.lifeboat.etcd.io
  - backups.config.openshift.io
  - etcdbackups.operator.openshift.io
  resources:
  - customresourcedefinitions
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - nodebackups.lifeboat.etcd.io
  - offsitetargets.lifeboat.etcd.io
  - backups.lifeboat.etcd.io
  - etcdbackups.lifeboat.etcd.io
  - backups.config.openshift.io
  - etcdbackups.operator.openshift.io
  resources:
  - customresourcedefinitions
  verbs:
  - patch
- apiGroups:
  - lifeboat.etcd.io
  - config.openshift.io
  resources:
  - backups
  verbs:
  - get
  - list
  - watch
  - create
- apiGroups:
  - lifeboat.etcd.io
  - config.openshift.io
  resources:
  - backups/status
  verbs:
  - patch
- apiGroups:
  - lifeboat.etcd.io
  - config.openshift.io
  resources:
  - backups/finalizers
  verbs:
  - update
- apiGroups:
  - lifeboat.etcd.io
  - operator.openshift.io
  resources:
  - etcdbackups
  verbs:
  - list
  - watch
  - delete
- apiGroups:
  - lifeboat.etcd.io
  - operator.openshift.io
  resources:
  - etcdbackups/status
  verbs:
  - patch
- apiGroups:
  - lifeboat.etcd.io
  - operator.openshift.io
  resources:
  - etcdbackups/finalizers
  verbs:
  - update
- apiGroups:
  - lifeboat.etcd.io
  resources:
  - nodebackups
  verbs:
  - list
  - watch
  - delete
- apiGroups:
  - ""
  resources:
  - nodes
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - storage.k8s.io
  resources:
  - storageclasses
  verbs:
  - get
  - list
- apiGroups:
  - storage.k8s.io
  resources:
  - csidrivers
  verbs:
  - get
- apiGroups:
  - ""
  resources:
  - namespaces
  verbs:
  - create
- apiGroups:
  - config.openshift.io
  resourceNames:
  - version
  resources:
  - clusterversions
  verbs:
  - get
- apiGroups:
  - config.openshift.io
  resourceNames:
  - cluster
  resources:
  - infrastructures
  verbs:
  - get
- apiGroups:
  - config.openshift.io
  resources:
  - featuregates
  verbs:
  - get
  - list
  - watch
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: etcd-lifeboat-operator
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: etcd-lifeboat-operator
subjects:
- kind: ServiceAccount
  name: etcd-lifeboat-operator
  namespace: {{ $namespace }}
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: etcd-lifeboat-agent
rules:
- apiGroups:
  - lifeboat.etcd.io
  - config.openshift.io
  resourceNames:
  - default
  resources:
  - backups
  verbs:
  - list
  - watch
- apiGroups:
  - lifeboat.etcd.io
  resourceNames:
  - default
  resources:
  - offsitetargets
  verbs:
  - list
  - watch
- apiGroups:
  - lifeboat.etcd.io
  resources:
  - nodebackups
  verbs:
  - create
  - patch
- apiGroups:
  - lifeboat.etcd.io
  resources:
  - nodebackups/status
  verbs:
  - patch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - backups.lifeboat.etcd.io
  - backups.config.openshift.io
  resources:
  - customresourcedefinitions
  verbs:
  - get
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: etcd-lifeboat-agent
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: etcd-lifeboat-agent
subjects:
- kind: ServiceAccount
  name: etcd-lifeboat-agent
  namespace: {{ $namespace }}
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: etcd-lifeboat-request
rules:
- apiGroups:
  - lifeboat.etcd.io
  - operator.openshift.io
  resources:
  - etcdbackups
  verbs:
  - create
  - list
  - watch
  - delete
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - backups.lifeboat.etcd.io
  - backups.config.openshift.io
  resources:
  - customresourcedefinitions
  verbs:
  - get
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: etcd-lifeboat-request
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: etcd-lifeboat-request
subjects:
- kind: ServiceAccount
  name: etcd-lifeboat-request
  namespace: {{ $namespace }}
{{- end }}
{{- if and (has $target (list "kubernetes")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: etcd-lifeboat-sidecar
rules:
- apiGroups:
  - lifeboat.etcd.io
  - config.openshift.io
  resourceNames:
  - default
  resources:
  - backups
  verbs:
  - list
  - watch
- apiGroups:
  - lifeboat.etcd.io
  resourceNames:
  - default
  resources:
  - offsitetargets
  verbs:
  - list
  - watch
- apiGroups:
  - lifeboat.etcd.io
  resources:
  - nodebackups
  verbs:
  - create
  - patch
- apiGroups:
  - lifeboat.etcd.io
  resources:
  - nodebackups/status
  verbs:
  - patch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - backups.lifeboat.etcd.io
  - backups.config.openshift.io
  resources:
  - customresourcedefinitions
  verbs:
  - get
{{- end }}
{{- if and (has $target (list "kubernetes")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: etcd-lifeboat-sidecar
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: etcd-lifeboat-sidecar
subjects:
- kind: ServiceAccount
  name: etcd-lifeboat-sidecar
  namespace: {{ $namespace }}
{{- end }}
{{- if and (has $target (list "kubernetes")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: etcd-lifeboat-sidecar
  namespace: {{ $namespace }}
rules:
- apiGroups:
  - ""
  resourceNames:
  - etcd-lifeboat-sidecar
  resources:
  - serviceaccounts/token
  verbs:
  - create
{{- end }}
{{- if and (has $target (list "kubernetes")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: etcd-lifeboat-sidecar
  namespace: {{ $namespace }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: etcd-lifeboat-sidecar
subjects:
- kind: ServiceAccount
  name: etcd-lifeboat-sidecar
  namespace: {{ $namespace }}
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: etcd-lifeboat-operator
  namespace: kube-system
rules:
- apiGroups:
  - ""
  resourceNames:
  - kubeadm-config
  resources:
  - configmaps
  verbs:
  - get
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: etcd-lifeboat-operator
  namespace: kube-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: etcd-lifeboat-operator
subjects:
- kind: ServiceAccount
  name: etcd-lifeboat-operator
  namespace: {{ $namespace }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: etcd-lifeboat-operator
  namespace: {{ $namespace }}
rules:
- apiGroups:
  - coordination.k8s.io
  resources:
  - leases
  verbs:
  - create
- apiGroups:
  - coordination.k8s.io
  resourceNames:
  - etcd-lifeboat-operator
  resources:
  - leases
  verbs:
  - get
  - update
- apiGroups:
  - ""
  resources:
  - configmaps
  verbs:
  - create
- apiGroups:
  - ""
  resourceNames:
  - etcd-lifeboat-default-backup
  resources:
  - configmaps
  verbs:
  - get
  - patch
- apiGroups:
  - apps
  resources:
  - daemonsets
  - statefulsets
  verbs:
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - batch
  resources:
  - cronjobs
  verbs:
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - batch
  resources:
  - jobs
  verbs:
  - get
  - list
  - watch
  - create
  - delete
- apiGroups:
  - ""
  resources:
  - pods
  verbs:
  - list
  - watch
- apiGroups:
  - ""
  resources:
  - persistentvolumeclaims
  verbs:
  - get
  - list
  - watch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: etcd-lifeboat-operator
  namespace: {{ $namespace }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: etcd-lifeboat-operator
subjects:
- kind: ServiceAccount
  name: etcd-lifeboat-operator
  namespace: {{ $namespace }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: etcd-lifeboat-operator
  namespace: default
rules:
- apiGroups:
  - events.k8s.io
  resources:
  - events
  verbs:
  - create
  - patch
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: etcd-lifeboat-operator
  namespace: default
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: etcd-lifeboat-operator
subjects:
- kind: ServiceAccount
  name: etcd-lifeboat-operator
  namespace: {{ $namespace }}
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: etcd-lifeboat-agent
  namespace: default
rules:
- apiGroups:
  - events.k8s.io
  resources:
  - events
  verbs:
  - create
  - patch
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: etcd-lifeboat-agent
  namespace: default
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: etcd-lifeboat-agent
subjects:
- kind: ServiceAccount
  name: etcd-lifeboat-agent
  namespace: {{ $namespace }}
{{- end }}
{{- if and (has $target (list "kubernetes")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: etcd-lifeboat-sidecar
  namespace: default
rules:
- apiGroups:
  - events.k8s.io
  resources:
  - events
  verbs:
  - create
  - patch
{{- end }}
{{- if and (has $target (list "kubernetes")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: etcd-lifeboat-sidecar
  namespace: default
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: etcd-lifeboat-sidecar
subjects:
- kind: ServiceAccount
  name: etcd-lifeboat-sidecar
  namespace: {{ $namespace }}
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: etcd-lifeboat-own-node-only
spec:
  failurePolicy: Fail
  matchConditions:
  - expression: >-
      request.userInfo.username ==
      'system:serviceaccount:{{ $namespace }}:etcd-lifeboat-agent' || request.userInfo.username ==
      'system:serviceaccount:{{ $namespace }}:etcd-lifeboat-sidecar'
    name: backup-servers
  matchConstraints:
    resourceRules:
    - apiGroups:
      - lifeboat.etcd.io
      apiVersions:
      - "*"
      operations:
      - CREATE
      - UPDATE
      resources:
      - nodebackups
      - nodebackups/status
  validations:
  - expression: >-
      has(request.userInfo.extra) && 'authentication.kubernetes.io/node-name' in
      request.userInfo.extra &&
      request.userInfo.extra['authentication.kubernetes.io/node-name'][0] == object.metadata.name
    message: a backup server can write only the NodeBackup of its own node
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: etcd-lifeboat-own-node-only
spec:
  policyName: etcd-lifeboat-own-node-only
  validationActions:
  - Deny
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: etcd-lifeboat-own-token-only
spec:
  failurePolicy: Fail
  matchConditions:
  - expression: >-
      request.userInfo.username ==
      'system:serviceaccount:{{ $namespace }}:etcd-lifeboat-sidecar'
    name: sidecars
  matchConstraints:
    resourceRules:
    - apiGroups:
      - ""
      apiVersions:
      - "*"
      operations:
      - CREATE
      resources:
      - serviceaccounts/token
  validations:
  - expression: >-
      has(object.spec.boundObjectRef) && object.spec.boundObjectRef.kind == 'Node' &&
      has(request.userInfo.extra) && 'authentication.kubernetes.io/node-name' in
      request.userInfo.extra &&
      request.userInfo.extra['authentication.kubernetes.io/node-name'][0] == object.spec.boundObjectRef.name
    message: a backup server in a static pod can renew only the token of its own node
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: etcd-lifeboat-own-token-only
spec:
  policyName: etcd-lifeboat-own-token-only
  validationActions:
  - Deny
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: etcd-lifeboat-asked-by-a-backup
spec:
  failurePolicy: Fail
  matchConditions:
  - expression: "!(request.userInfo.username == 'system:serviceaccount:{{ $namespace }}:etcd-lifeboat-request')"
    name: everybody-else
  matchConstraints:
    resourceRules:
    - apiGroups:
      - lifeboat.etcd.io
      - operator.openshift.io
      apiVersions:
      - "*"
      operations:
      - CREATE
      - UPDATE
      resources:
      - etcdbackups
  validations:
  - expression: variables.now == variables.before
    message: "only the CronJob of a Backup can set the annotation lifeboat.etcd.io/backup: remove the annotation"
  variables:
  - expression: "oldObject == null ? '' : (has(oldObject.metadata.annotations) && 'lifeboat.etcd.io/backup' in oldObject.metadata.annotations ? oldObject.metadata.annotations['lifeboat.etcd.io/backup'] : '')"
    name: before
  - expression: "has(object.metadata.annotations) && 'lifeboat.etcd.io/backup' in object.metadata.annotations ? object.metadata.annotations['lifeboat.etcd.io/backup'] : ''"
    name: now
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: etcd-lifeboat-asked-by-a-backup
spec:
  policyName: etcd-lifeboat-asked-by-a-backup
  validationActions:
  - Deny
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: etcd-lifeboat-no-conversion
spec:
  failurePolicy: Fail
  matchConditions:
  - expression: >-
      request.userInfo.username ==
      'system:serviceaccount:{{ $namespace }}:etcd-lifeboat-operator'
    name: the-operator
  matchConstraints:
    resourceRules:
    - apiGroups:
      - apiextensions.k8s.io
      apiVersions:
      - "*"
      operations:
      - CREATE
      - UPDATE
      resources:
      - customresourcedefinitions
  validations:
  - expression: "!has(object.spec.conversion) || object.spec.conversion.strategy == 'None'"
    message: >-
      a CRD that the operator of etcd-lifeboat writes must not have a conversion
      webhook
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: etcd-lifeboat-no-conversion
spec:
  policyName: etcd-lifeboat-no-conversion
  validationActions:
  - Deny
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) .Values.monitoring }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  annotations:
    kubernetes.io/description: "Pods of backup servers have no capability, except DAC_READ_SEARCH where another user than root owns files of etcd: kubeadm where etcd's data belongs to another user (kubespray, or the feature gate RootlessControlPlane); kubespray with etcd as a service; RKE2 with a profile; k0s; Talos."
  name: etcd-lifeboat-own-pods-only
spec:
  failurePolicy: Fail
  matchConditions:
  - expression: >-
      request.userInfo.username ==
      'system:serviceaccount:{{ $namespace }}:etcd-lifeboat-operator'
    name: the-operator
  matchConstraints:
    resourceRules:
    - apiGroups:
      - apps
      apiVersions:
      - "*"
      operations:
      - CREATE
      - UPDATE
      resources:
      - daemonsets
      - statefulsets
    - apiGroups:
      - batch
      apiVersions:
      - "*"
      operations:
      - CREATE
      - UPDATE
      resources:
      - cronjobs
      - jobs
  validations:
  - expression: variables.pod.containers.size() == 1
    message: a pod of etcd-lifeboat must have exactly one container
  - expression: >-
      variables.pod.all(field, field in
      ["activeDeadlineSeconds","affinity","automountServiceAccountToken","containers","dnsPolicy","enableServiceLinks","hostNetwork","imagePullSecrets","nodeSelector","os","preemptionPolicy","priority","priorityClassName","restartPolicy","schedulerName","securityContext","serviceAccount","serviceAccountName","terminationGracePeriodSeconds","tolerations","topologySpreadConstraints","volumes"])
    messageExpression: "'a pod of etcd-lifeboat must not set ' + string(variables.pod.filter(field, !(field in [\"activeDeadlineSeconds\",\"affinity\",\"automountServiceAccountToken\",\"containers\",\"dnsPolicy\",\"enableServiceLinks\",\"hostNetwork\",\"imagePullSecrets\",\"nodeSelector\",\"os\",\"preemptionPolicy\",\"priority\",\"priorityClassName\",\"restartPolicy\",\"schedulerName\",\"securityContext\",\"serviceAccount\",\"serviceAccountName\",\"terminationGracePeriodSeconds\",\"tolerations\",\"topologySpreadConstraints\",\"volumes\"]))[0])"
  - expression: >-
      variables.container.all(field, field in
      ["args","env","image","imagePullPolicy","name","resources","securityContext","terminationMessagePath","terminationMessagePolicy","volumeMounts"])
    messageExpression: "'a pod of etcd-lifeboat must not set ' + string(variables.container.filter(field, !(field in [\"args\",\"env\",\"image\",\"imagePullPolicy\",\"name\",\"resources\",\"securityContext\",\"terminationMessagePath\",\"terminationMessagePolicy\",\"volumeMounts\"]))[0])"
  - expression: "[variables.container.image].all(image, image == '{{ regexReplaceAll ":[^/:]*$" (first (splitList "@" $image)) "" }}' || ((image.startsWith('{{ regexReplaceAll ":[^/:]*$" (first (splitList "@" $image)) "" }}:') || image.startsWith('{{ regexReplaceAll ":[^/:]*$" (first (splitList "@" $image)) "" }}@')) && !image.substring(size('{{ regexReplaceAll ":[^/:]*$" (first (splitList "@" $image)) "" }}')).contains('/')))"
    message: "a pod of etcd-lifeboat must use an image of {{ regexReplaceAll ":[^/:]*$" (first (splitList "@" $image)) "" }}: to use another image, apply the manifests with that image"
  - expression: "variables.args.size() > 0 && variables.args[0] == {'DaemonSet': 'backup-server', 'StatefulSet': 'volume-server', 'Job': 'cluster-backup', 'CronJob': 'request-backup'}[object.kind]"
    message: >-
      a pod of etcd-lifeboat must run backup-server in a DaemonSet, volume-server in
      a StatefulSet, cluster-backup in a Job, or request-backup in a CronJob
  - expression: >-
      variables.args.filter(arg, !(arg in
      ["--follow-offsite-target","--offsite-credentials=/offsite-credentials","--backup-dir=/var/lib/etcd-auto-backup","--backup-dir=/backups","--volume-path=/volume","--secure-listen-address=[$(POD_IP)]:9079","--tls-cert-file=/metrics-tls/tls.crt","--tls-private-key-file=/metrics-tls/tls.key"] || (!arg.contains('$') && ["--backup=","--keep-daily=","--keep-hourly=","--listen=127.0.0.1:","--lock-timeout=","--log-format=","--max-bandwidth=","--max-number-of-backups=","--max-size-of-backups-gb=","--min-free=","--node-name=","--origin=","--pvc-name=","--schedule=","--source=","--timezone=","--type="].exists(flag, arg.startsWith(flag))))).size() == 1
    message: >-
      a pod of etcd-lifeboat must not have flags other than those that the operator
      sets, or refer to variables in them
  - expression: >-
      variables.container.?env.orValue([]).all(variable, has(variable.valueFrom) &&
      has(variable.valueFrom.fieldRef) &&
      [["NODE_NAME","spec.nodeName"],["MY_POD_NAME","metadata.name"],["MY_JOB_NAME","metadata.labels['batch.kubernetes.io/job-name']"],["MY_JOB_UID","metadata.labels['batch.kubernetes.io/controller-uid']"],["POD_IP","status.podIP"]].exists(source, source[0] == variable.name && source[1] == variable.valueFrom.fieldRef.fieldPath))
    message: >-
      a pod of etcd-lifeboat must have no environment variables except NODE_NAME,
      MY_POD_NAME, MY_JOB_NAME, MY_JOB_UID, POD_IP, each with its usual fieldRef
  - expression: variables.container.terminationMessagePath == '/dev/termination-log'
    message: a pod of etcd-lifeboat must use the default terminationMessagePath
  - expression: >-
      variables.pod.securityContext.?seccompProfile.?type.orValue('') ==
      'RuntimeDefault'
    message: a pod of etcd-lifeboat must have the seccomp profile RuntimeDefault
  - expression: >-
      variables.pod.securityContext.all(field, field in
      ["runAsNonRoot","runAsUser","seLinuxOptions","seccompProfile"])
    messageExpression: "'a pod of etcd-lifeboat must not set ' + string(variables.pod.securityContext.filter(field, !(field in [\"runAsNonRoot\",\"runAsUser\",\"seLinuxOptions\",\"seccompProfile\"]))[0])"
  - expression: >-
      variables.pod.securityContext.?seLinuxOptions.orValue({}).all(field, field ==
      'type' && variables.pod.securityContext.seLinuxOptions.type == 'spc_t')
    message: a pod of etcd-lifeboat can set only the SELinux type spc_t
  - expression: >-
      has(variables.container.securityContext) &&
      [variables.container.securityContext].all(context, context.all(field, field in
      ["allowPrivilegeEscalation","capabilities","privileged","readOnlyRootFilesystem"]) &&
      !context.?privileged.orValue(false) && !context.?allowPrivilegeEscalation.orValue(true) &&
      context.?readOnlyRootFilesystem.orValue(false) && context.?capabilities.?drop.orValue([]) == ['ALL'] &&
      context.capabilities.?add.orValue([]).all(name, name == 'DAC_READ_SEARCH'))
    message: >-
      a pod of etcd-lifeboat must be unprivileged, must have a read-only root
      filesystem, and can add only the capability DAC_READ_SEARCH
  - expression: >-
      variables.template.?metadata.?annotations.orValue({}).all(key,
      !["container.apparmor.security.beta.kubernetes.io/","container.seccomp.security.alpha.kubernetes.io/","seccomp.security.alpha.kubernetes.io/","cdi.k8s.io/","io.containerd.","io.kubernetes.cri"].exists(prefix, key.startsWith(prefix)))
    message: >-
      a pod of etcd-lifeboat must not have annotations that configure the container
      runtime
  - expression: "variables.pod.?serviceAccountName.orValue('') == (object.kind == 'CronJob' ? 'etcd-lifeboat-request' : 'etcd-lifeboat-agent')"
    message: >-
      a pod of etcd-lifeboat must use the service account etcd-lifeboat-agent, or
      etcd-lifeboat-request in a CronJob
  - expression: >-
      object.kind != 'DaemonSet' ||
      [variables.pod.?affinity.?nodeAffinity.?requiredDuringSchedulingIgnoredDuringExecution.?nodeSelectorTerms.orValue([])].all(terms,
      terms.size() > 0 && terms.all(term,
      term.?matchExpressions.orValue([]).exists(label, label.key in
      ["node-role.kubernetes.io/control-plane","node-role.kubernetes.io/master","node-role.kubernetes.io/etcd","node-role.kubernetes.io/arbiter"] &&
      label.operator == 'Exists')))
    message: a pod of etcd-lifeboat that runs backup-server must require a control-plane node
  - expression: object.kind != 'CronJob' || variables.volumes.size() == 0
    message: a pod of etcd-lifeboat that runs request-backup must not have volumes
  - expression: >-
      variables.volumes.all(volume, (has(volume.hostPath) && volume.hostPath.path in
      [{{ range .Values.nodeDirectories }}"{{ . }}",{{ end }}"/etc/etcd.env","/etc/kubernetes","/etc/microshift","/etc/rancher","/etc/srv/kubernetes","/etc/ssl/etcd","/srv/kubernetes","/system/secrets/etcd","/var/lib/etcd","/var/lib/etcd-auto-backup","/var/lib/k0s","/var/lib/kubelet","/var/lib/microshift","/var/lib/rancher"] && (volume.hostPath.?type.orValue('') in ['', 'Directory'] || [["/etc/etcd.env","FileOrCreate"],["/var/lib/etcd-auto-backup","DirectoryOrCreate"]].exists(pair, pair[0] == volume.hostPath.path && pair[1] == volume.hostPath.type))) || (object.kind == 'DaemonSet' && has(volume.projected) && volume.projected.sources.size() == 1 && volume.projected.sources.all(source, has(source.secret) && source.secret.name in ["etcd-lifeboat-offsite","etcd-lifeboat-metrics-tls"] && !has(source.secret.items))) || (object.kind == 'Job' && has(volume.persistentVolumeClaim)))
    message: >-
      a pod of etcd-lifeboat can mount only the directories of etcd on its node, its
      own Secrets and, in a Job, a PersistentVolumeClaim
  - expression: >-
      object.kind != 'StatefulSet' || variables.volumes.all(volume,
      volume.?hostPath.?path.orValue('') == '/var/lib/etcd-auto-backup')
    message: >-
      a pod of etcd-lifeboat that runs volume-server can mount only the directory of
      the backups and its own volume
  - expression: >-
      dyn(object).spec.?volumeClaimTemplates.orValue([]).all(claim,
      claim.metadata.name == 'volume' && claim.metadata.?annotations.orValue({}).all(key, key ==
      'lifeboat.etcd.io/node') && claim.spec.all(field, field in
      ["accessModes","resources","storageClassName","volumeMode"]))
    message: a pod of etcd-lifeboat can claim only a new, empty volume of a StorageClass
  - expression: >-
      variables.mounts.all(mount, mount.all(field, field in
      ["mountPath","mountPropagation","name","readOnly"]))
    message: >-
      a pod of etcd-lifeboat must mount whole volumes, without subPath or other
      options
  - expression: "variables.mounts.all(mount, (object.kind == 'StatefulSet' && mount.name == 'volume' && mount.mountPath == '/volume' && !variables.volumes.exists(volume, volume.name == 'volume')) || variables.volumes.exists(volume, volume.name == mount.name && mount.mountPath == (has(volume.hostPath) ? volume.hostPath.path : has(volume.projected) ? {\"etcd-lifeboat-metrics-tls\":\"/metrics-tls\",\"etcd-lifeboat-offsite\":\"/offsite-credentials\"}[volume.projected.sources[0].secret.name] : '/backups')))"
    message: a pod of etcd-lifeboat must mount each volume at its usual mountPath
  - expression: >-
      variables.mounts.all(mount, mount.?readOnly.orValue(false) || mount.mountPath
      in ["/var/lib/etcd-auto-backup","/backups","/volume"])
    message: >-
      a pod of etcd-lifeboat must mount all volumes read-only, except the directory
      of the backups
  variables:
  - expression: "object.kind == 'CronJob' ? dyn(object).spec.jobTemplate.spec.template : dyn(object).spec.template"
    name: template
  - expression: variables.template.spec
    name: pod
  - expression: variables.pod.containers[0]
    name: container
  - expression: variables.container.?args.orValue([])
    name: args
  - expression: variables.pod.?volumes.orValue([])
    name: volumes
  - expression: variables.container.?volumeMounts.orValue([])
    name: mounts
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: etcd-lifeboat-own-pods-only
spec:
  policyName: etcd-lifeboat-own-pods-only
  validationActions:
  - Deny
{{- end }}
{{- if and .Values.monitoring }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  labels:
    app: etcd-lifeboat-operator
  name: etcd-lifeboat-operator
  namespace: {{ $namespace }}
spec:
  replicas: 2
  selector:
    matchLabels:
      app: etcd-lifeboat-operator
  template:
    metadata:
      labels:
        app: etcd-lifeboat-operator
    spec:
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: node-role.kubernetes.io/control-plane
                operator: Exists
            - matchExpressions:
              - key: node-role.kubernetes.io/master
                operator: Exists
            - matchExpressions:
              - key: node-role.kubernetes.io/etcd
                operator: Exists
            - matchExpressions:
              - key: node-role.kubernetes.io/arbiter
                operator: Exists
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app: etcd-lifeboat-operator
              topologyKey: kubernetes.io/hostname
            weight: 100
      containers:
      - args:
        - operator
        - --image={{ $image }}
        - --listen=0.0.0.0:8080
{{- range .Values.nodeDirectories }}
        - --node-directory={{ . }}
{{- end }}
        - --secure-listen-address=[$(POD_IP)]:8443
        - --tls-cert-file=/metrics-tls/tls.crt
        - --tls-private-key-file=/metrics-tls/tls.key
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: POD_IP
          valueFrom:
            fieldRef:
              fieldPath: status.podIP
        image: {{ $image }}
        livenessProbe:
          httpGet:
            path: /healthz
            port: metrics
        name: operator
        ports:
        - containerPort: 8080
          name: metrics
        - containerPort: 8443
          name: https
        readinessProbe:
          httpGet:
            path: /readyz
            port: metrics
        resources:
          requests:
            cpu: 10m
            memory: 32Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /metrics-tls
          name: metrics-tls
          readOnly: true
      priorityClassName: system-cluster-critical
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: etcd-lifeboat-operator
      tolerations:
      - key: node-role.kubernetes.io/control-plane
        operator: Exists
      - key: node-role.kubernetes.io/master
        operator: Exists
      - key: node-role.kubernetes.io/etcd
        operator: Exists
      - key: CriticalAddonsOnly
        operator: Exists
      volumes:
      - name: metrics-tls
        projected:
          sources:
          - secret:
              name: etcd-lifeboat-metrics-tls
              optional: true
{{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: etcd-lifeboat-operator
  namespace: {{ $namespace }}
spec:
  minAvailable: 0
  selector:
    matchLabels:
      app: etcd-lifeboat-operator
{{- if and (has $target (list "kubernetes" "microshift" "openshift")) }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: etcd-lifeboat-operator
  namespace: {{ $namespace }}
spec:
  ingress:
  - ports:
    - port: 8080
      protocol: TCP
  podSelector:
    matchLabels:
      app: etcd-lifeboat-operator
  policyTypes:
  - Ingress
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift")) .Values.monitoring }}
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app: etcd-lifeboat-operator
  name: etcd-lifeboat-operator
  namespace: {{ $namespace }}
spec:
  clusterIP: None
  ports:
  - name: metrics
    port: 8080
    targetPort: metrics
  - name: https
    port: 8443
    targetPort: https
  selector:
    app: etcd-lifeboat-operator
{{- end }}
{{- if and .Values.monitoring }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: etcd-lifeboat-operator-metrics
  namespace: {{ $namespace }}
spec:
  ingress:
  - ports:
    - port: 8443
      protocol: TCP
  podSelector:
    matchLabels:
      app: etcd-lifeboat-operator
  policyTypes:
  - Ingress
{{- end }}
{{- if and .Values.monitoring }}
---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  name: etcd-lifeboat-metrics-reader
  namespace: {{ $namespace }}
{{- end }}
{{- if and .Values.monitoring }}
---
apiVersion: v1
kind: Secret
metadata:
  annotations:
    kubernetes.io/service-account.name: etcd-lifeboat-metrics-reader
  name: etcd-lifeboat-metrics-reader
  namespace: {{ $namespace }}
type: kubernetes.io/service-account-token
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) .Values.monitoring }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: etcd-lifeboat-metrics-reader
rules:
- nonResourceURLs:
  - /metrics
  verbs:
  - get
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) .Values.monitoring }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: etcd-lifeboat-metrics-reader
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: etcd-lifeboat-metrics-reader
subjects:
- kind: ServiceAccount
  name: etcd-lifeboat-metrics-reader
  namespace: {{ $namespace }}
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) .Values.monitoring }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: etcd-lifeboat-metrics-auth
rules:
- apiGroups:
  - authentication.k8s.io
  resources:
  - tokenreviews
  verbs:
  - create
- apiGroups:
  - authorization.k8s.io
  resources:
  - subjectaccessreviews
  verbs:
  - create
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) .Values.monitoring }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: etcd-lifeboat-metrics-auth
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: etcd-lifeboat-metrics-auth
subjects:
- kind: ServiceAccount
  name: etcd-lifeboat-operator
  namespace: {{ $namespace }}
- kind: ServiceAccount
  name: etcd-lifeboat-agent
  namespace: {{ $namespace }}
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift")) .Values.monitoring }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: etcd-lifeboat-operator
  namespace: {{ $namespace }}
spec:
  endpoints:
  - authorization:
      credentials:
        key: token
        name: etcd-lifeboat-metrics-reader
    interval: 30s
    port: https
    scheme: https
    tlsConfig:
      insecureSkipVerify: true
  selector:
    matchLabels:
      app: etcd-lifeboat-operator
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift")) .Values.monitoring }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: etcd-lifeboat-servers
  namespace: {{ $namespace }}
spec:
  podMetricsEndpoints:
  - authorization:
      credentials:
        key: token
        name: etcd-lifeboat-metrics-reader
    interval: 30s
    relabelings:
    - regex: ([^:]+)
      replacement: $1:9079
      sourceLabels:
      - __meta_kubernetes_pod_ip
      targetLabel: __address__
    - regex: (.+:.+)
      replacement: "[$1]:9079"
      sourceLabels:
      - __meta_kubernetes_pod_ip
      targetLabel: __address__
    - sourceLabels:
      - __meta_kubernetes_pod_node_name
      targetLabel: instance
    - action: labeldrop
      regex: pod|container
    scheme: https
    tlsConfig:
      insecureSkipVerify: true
  selector:
    matchLabels:
      app: etcd-auto-backup
{{- end }}
{{- if and .Values.monitoring }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: etcd-lifeboat-operator
  namespace: {{ $namespace }}
spec:
  groups:
  - name: etcd-lifeboat-operator
    rules:
    - alert: EtcdLifeboatNoRecentBackup
      annotations:
        description: "The condition Degraded of Backup/default gives the reason for each node. To see it, run: kubectl lifeboat status"
        summary: No control-plane node has a proven backup of etcd from the last hour
      expr: >-
        max by (cluster) (etcd_lifeboat_operator_node_fresh) == 0 unless time() - max
        by (cluster) (etcd_lifeboat_operator_node_last_new_backup_timestamp_seconds) < 3600
      for: 5m
      labels:
        severity: critical
    - alert: EtcdLifeboatNodeStale
      annotations:
        description: "The condition Degraded of Backup/default gives the reason. To see it, run: kubectl lifeboat status"
        summary: "{{ `{{` }} $labels.node }} has no recent proven backup of etcd"
      expr: etcd_lifeboat_operator_node_fresh == 0
      for: 5m
      labels:
        severity: warning
    - alert: EtcdLifeboatBackupDegraded
      annotations:
        description: "The conditions of the Backup give the reason. To see them, run: kubectl lifeboat status"
        summary: Backup {{ `{{` }} $labels.backup }} does not make backups as specified
      expr: >-
        etcd_lifeboat_operator_backup_fresh == 0 or
        etcd_lifeboat_operator_backup_reconciled == 0
      for: 5m
      labels:
        severity: warning
    - alert: EtcdLifeboatNoNodesCovered
      annotations:
        description: >-
          Either no node has a role label control-plane, master or etcd, or no node with
          such a label has a voting etcd member.
        summary: No control-plane node has an etcd member to back up
      expr: sum by (cluster) (etcd_lifeboat_operator_node_applicable) == 0
      for: 15m
      labels:
        severity: critical
    - alert: EtcdLifeboatEvaluationStale
      annotations:
        description: >-
          The operator has not evaluated the backups of the nodes for 15 minutes. The log
          of the operator gives the reason.
        summary: The operator of etcd-lifeboat does not evaluate the backups of etcd
      expr: >-
        time() - max by (cluster)
        (last_over_time(etcd_lifeboat_operator_last_evaluation_timestamp_seconds[1d])) > 900 or
        absent(last_over_time(etcd_lifeboat_operator_last_evaluation_timestamp_seconds[1d]))
      for: 5m
      labels:
        severity: warning
    - alert: EtcdLifeboatUnreadableObjects
      annotations:
        description: >-
          The operator ignores these objects and works with all others. The log of the
          operator names them and gives the reason.
        summary: The operator of etcd-lifeboat cannot read {{ `{{` }} $value }} objects of the cluster
      expr: etcd_lifeboat_operator_unreadable_objects > 0
      for: 5m
      labels:
        severity: warning
    - alert: EtcdLifeboatVolumeProblem
      annotations:
        description: "The backups on the disk of the node go on. The condition VolumesDegraded of Backup/default gives the reason. To see it, run: kubectl lifeboat status"
        summary: The backups of etcd on {{ `{{` }} $labels.node }} are not copied to its volume
      expr: etcd_lifeboat_operator_volume_copied == 0
      for: 15m
      labels:
        severity: warning
    - alert: EtcdLifeboatApiNotSupported
      annotations:
        description: >-
          The backup servers on the nodes go on. Requests by EtcdBackup, and each Backup
          other than default, have no effect. The log of the operator names the CRDs and
          the fields.
        summary: "{{ `{{` }} $value }} CRDs of another owner lack what etcd-lifeboat writes"
      expr: etcd_lifeboat_operator_unsupported_crds > 0
      for: 5m
      labels:
        severity: warning
    - alert: EtcdLifeboatOptedOut
      annotations:
        description: To turn automated backups on again, create a Backup with the name default.
        summary: "Backup/default was deleted: there are no automated backups of etcd"
      expr: etcd_lifeboat_operator_opted_out == 1
      for: 15m
      labels:
        severity: warning
    - alert: EtcdLifeboatOperatorDown
      annotations:
        description: >-
          The nodes continue to make backups, but the backups are not evaluated, and
          changes to a Backup have no effect. Look at Deployment etcd-lifeboat-operator.
        summary: The operator of etcd-lifeboat is down
      expr: >-
        (max by (cluster) (last_over_time(etcd_lifeboat_operator_leader[1d])) or
        absent(last_over_time(etcd_lifeboat_operator_leader[1d]))) unless max by (cluster)
        (etcd_lifeboat_operator_leader == 1)
      for: 15m
      labels:
        severity: warning
{{- end }}
{{- if and .Values.monitoring }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: etcd-lifeboat-servers
  namespace: {{ $namespace }}
spec:
  groups:
  - name: etcd-lifeboat
    rules:
    - expr: >-
        max by (cluster, namespace)
        (etcd_lifeboat_operator_last_evaluation_timestamp_seconds{namespace!=""}) > time() - 900
      record: namespace:etcd_lifeboat_operator_evaluates
    - alert: EtcdLifeboatEtcdFull
      annotations:
        description: "A full etcd refuses every write. Run etcd-lifeboat space on a control-plane node: it shows what fills etcd, and how etcd takes writes again."
        summary: etcd is full, or can be full at any time
      expr: >-
        max by (cluster) (etcd_lifeboat_etcd_full) == 1 or max by (cluster)
        (min_over_time(etcd_lifeboat_snapshot_size_bytes[5m]) / etcd_lifeboat_etcd_quota_bytes) >=
        0.95
      labels:
        severity: critical
    - alert: EtcdLifeboatEtcdFullSoon
      annotations:
        description: >-
          What grows most is {{ `{{` }} $labels.resource }}{{ `{{` }} with $labels.writer }}, written by
          {{ `{{` }} . }}{{ `{{` }} end }}. Limit this program, or delete what you do not need.
          etcd-lifeboat top on a control-plane node shows more.
        summary: etcd is full in {{ `{{` }} $value | humanizeDuration }}, and refuses every write then
      expr: >-
        min by (cluster, resource, writer)
        (etcd_lifeboat_etcd_full_at_timestamp_seconds) - time() < 7 * 86400
      for: 10m
      labels:
        severity: warning
    - alert: EtcdLifeboatNoRecentBackup
      annotations:
        description: >-
          The log of etcd-lifeboat on each node gives the reason for each failed run.
          /readyz shows the last reason.
        summary: No node has a proven backup of etcd from the last hour
      expr: >-
        max by (cluster) (etcd_lifeboat_last_verified_timestamp_seconds unless on
        (cluster, namespace) namespace:etcd_lifeboat_operator_evaluates) <= time() - 3600 and
        max by (cluster) (etcd_lifeboat_stale_at_timestamp_seconds unless on (cluster,
        namespace) namespace:etcd_lifeboat_operator_evaluates) <= time()
      for: 10m
      labels:
        severity: critical
    - alert: EtcdLifeboatBackupStale
      annotations:
        description: >-
          The newest proven backup is {{ `{{` }} with $value }}from {{ `{{` }} . | humanizeTimestamp }}{{ `{{` }}
          else }}missing{{ `{{` }} end }}, and two runs were due since. The log of etcd-lifeboat
          on the node gives the reason for each failed run. /readyz shows the last reason.
        summary: "{{ `{{` }} $labels.instance }} has no recent proven backup of etcd"
      expr: >-
        etcd_lifeboat_last_verified_timestamp_seconds and (time() >=
        etcd_lifeboat_stale_at_timestamp_seconds) unless on (cluster, namespace)
        namespace:etcd_lifeboat_operator_evaluates
      for: 10m
      labels:
        severity: warning
    - alert: EtcdLifeboatOtherEtcdStale
      annotations:
        description: >-
          This etcd has a part of the objects of Kubernetes. The log of etcd-lifeboat on
          the node gives the reason for each failed run.
        summary: "{{ `{{` }} $labels.instance }} has no recent proven backup of etcd {{ `{{` }} $labels.etcd }}"
      expr: >-
        time() >= etcd_lifeboat_other_etcd_stale_at_timestamp_seconds unless on
        (cluster, namespace) namespace:etcd_lifeboat_operator_evaluates
      for: 10m
      labels:
        severity: warning
    - alert: EtcdLifeboatCopiesStale
      annotations:
        description: >-
          Two copies were due since the newest one. The log of etcd-lifeboat on the node
          gives the reason for each failed try. The backups on the node are not concerned.
        summary: "{{ `{{` }} $labels.instance }} has no recent copy of its backups off the node"
      expr: time() >= etcd_lifeboat_offsite_stale_at_timestamp_seconds
      for: 10m
      labels:
        severity: warning
    - alert: EtcdLifeboatBackupFailing
      annotations:
        description: "{{ `{{` }} $value }} runs in a row failed. The log of etcd-lifeboat on the node gives the reason. Older backups are kept."
        summary: Backups of etcd fail on {{ `{{` }} $labels.instance }}
      expr: etcd_lifeboat_consecutive_failures >= 3
      for: 1m
      labels:
        severity: warning
    - alert: EtcdLifeboatMemberDamaged
      annotations:
        description: >-
          A complete snapshot of this member has invalid content. Keep the older backups,
          and replace the member while the other members have a quorum.
        summary: The etcd member of {{ `{{` }} $labels.instance }} has a damaged database
      expr: increase(etcd_lifeboat_failures_total{reason="damaged"}[1h]) > 0
      labels:
        severity: critical
    - alert: EtcdLifeboatDiskCorruption
      annotations:
        description: >-
          A snapshot that was read back from the disk differs from the data that the
          member sent. The member is not damaged. Check the disk, verify the older backups on
          it, and store new backups on another disk.
        summary: The disk for backups of etcd on {{ `{{` }} $labels.instance }} corrupts data
      expr: increase(etcd_lifeboat_failures_total{reason="disk-corruption"}[1h]) > 0
      labels:
        severity: critical
    - alert: EtcdLifeboatBackupsRemovedForSpace
      annotations:
        description: >-
          The disk does not have enough space. Free some space, or keep fewer backups. To
          protect a backup from removal, run etcd-lifeboat hold NAME.
        summary: Proven backups of etcd were removed on {{ `{{` }} $labels.instance }} to free disk space
      expr: increase(etcd_lifeboat_backups_removed_for_space_total[1h]) > 0
      labels:
        severity: warning
    - alert: EtcdLifeboatBackupsUnreadable
      annotations:
        description: >-
          Their record or files are damaged or missing. They do not count as backups.
          Check the disk. To see their names, run etcd-lifeboat list on the node.
        summary: "{{ `{{` }} $value }} backups of etcd on {{ `{{` }} $labels.instance }} are damaged"
      expr: etcd_lifeboat_unreadable_backups > 0
      for: 5m
      labels:
        severity: warning
    - alert: EtcdLifeboatBackupNotRestorable
      annotations:
        description: >-
          etcd has a CORRUPT alarm, or a downgrade is in progress. Earlier verified
          backups are retained. For a diagnosis, run etcd-lifeboat cluster-restore on the node.
        summary: The newest backup of etcd on {{ `{{` }} $labels.instance }} is not restorable
      expr: etcd_lifeboat_not_restorable_backups > 0
      labels:
        severity: critical
    - alert: EtcdLifeboatBackupsInMemory
      annotations:
        description: >-
          They are lost when the machine restarts. Mount a disk at the directory of the
          backups, or make it persistent in the configuration of the operating system.
        summary: Backups of etcd on {{ `{{` }} $labels.instance }} are in memory
      expr: etcd_lifeboat_backups_in_memory == 1
      labels:
        severity: warning
    - alert: EtcdLifeboatArchiveIncomplete
      annotations:
        description: >-
          The snapshot is proven, but a restore on a new machine also needs the missing
          files. archive_missing in backup.json names them.
        summary: >-
          Control-plane files are missing in the newest backup of etcd on {{ `{{` }}
          $labels.instance }}
      expr: etcd_lifeboat_archive_complete == 0
      for: 15m
      labels:
        severity: warning
    - alert: EtcdLifeboatInsufficientSpace
      annotations:
        description: "{{ `{{` }} $value | humanize1024 }}B are free. This is not enough for the next backup and the reserve. Runs remove the oldest backups to free space. They fail when only backups are left that must stay."
        summary: >-
          The disk for backups of etcd on {{ `{{` }} $labels.instance }} does not have enough
          space
      expr: >-
        etcd_lifeboat_disk_free_bytes < etcd_lifeboat_disk_reserve_bytes +
        (etcd_lifeboat_snapshot_size_bytes or etcd_lifeboat_disk_free_bytes * 0)
      for: 15m
      labels:
        severity: warning
    - alert: EtcdLifeboatClusterChanged
      annotations:
        description: >-
          The cluster was restored, or its data was deleted. The newest backup of before
          stays for 13 months, unless the disk gets full. New backups take the places of
          the others. `list` on the node names it. This alert ends after a week.
        summary: "{{ `{{` }} $labels.instance }} runs an etcd that was restored or emptied"
      expr: etcd_lifeboat_cluster_changed == 1
      labels:
        severity: warning
    - alert: EtcdLifeboatDown
      annotations:
        description: >-
          Prometheus received its metrics within the last day, but receives none now. The
          server does not run, or Prometheus cannot reach it. It is unknown whether this
          node still makes backups. Check the server on the node.
        summary: etcd-lifeboat on {{ `{{` }} $labels.instance }} sends no metrics
      expr: >-
        last_over_time(etcd_lifeboat_enabled[1d]) unless etcd_lifeboat_enabled unless
        on (cluster, namespace) namespace:etcd_lifeboat_operator_evaluates
      for: 15m
      labels:
        severity: warning
{{- end }}
{{- if and .Values.monitoring }}
---
apiVersion: v1
data:
  etcd-lifeboat.json: |
    {
      "title": "etcd-lifeboat",
      "uid": "etcd-lifeboat",
      "tags": [
        "etcd",
        "backup"
      ],
      "schemaVersion": 39,
      "version": 1,
      "editable": true,
      "refresh": "1m",
      "time": {
        "from": "now-24h",
        "to": "now"
      },
      "timezone": "utc",
      "templating": {
        "list": [
          {
            "name": "datasource",
            "type": "datasource",
            "query": "prometheus",
            "label": "Data source"
          },
          {
            "name": "instance",
            "type": "query",
            "label": "Node",
            "datasource": {
              "type": "prometheus",
              "uid": "${datasource}"
            },
            "query": "label_values(etcd_lifeboat_enabled, instance)",
            "refresh": 2,
            "multi": true,
            "includeAll": true,
            "allValue": ".*"
          }
        ]
      },
      "annotations": {
        "list": []
      },
      "panels": [
        {
          "id": 1,
          "title": "Age of the newest proven backup",
          "type": "stat",
          "description": "Time since the newest proven backup was complete.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "x": 0,
            "y": 0,
            "w": 8,
            "h": 5
          },
          "fieldConfig": {
            "defaults": {
              "unit": "s"
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "time() - etcd_lifeboat_last_verified_timestamp_seconds{instance=~\"$instance\"}",
              "legendFormat": "{{ `{{` }}instance}}",
              "instant": true
            }
          ]
        },
        {
          "id": 2,
          "title": "Stale nodes",
          "type": "stat",
          "description": "Nodes whose newest proven backup is older than the second last due time.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "x": 8,
            "y": 0,
            "w": 4,
            "h": 5
          },
          "fieldConfig": {
            "defaults": {
              "unit": "none",
              "color": {
                "mode": "thresholds"
              },
              "thresholds": {
                "mode": "absolute",
                "steps": [
                  {
                    "color": "green",
                    "value": null
                  },
                  {
                    "color": "red",
                    "value": 1
                  }
                ]
              }
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "count(time() >= etcd_lifeboat_stale_at_timestamp_seconds{instance=~\"$instance\"}) or vector(0)",
              "legendFormat": "",
              "instant": true
            }
          ]
        },
        {
          "id": 3,
          "title": "Consecutive failures",
          "type": "stat",
          "description": "Failed runs since the last successful run.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "x": 12,
            "y": 0,
            "w": 6,
            "h": 5
          },
          "fieldConfig": {
            "defaults": {
              "unit": "none",
              "color": {
                "mode": "thresholds"
              },
              "thresholds": {
                "mode": "absolute",
                "steps": [
                  {
                    "color": "green",
                    "value": null
                  },
                  {
                    "color": "orange",
                    "value": 1
                  },
                  {
                    "color": "red",
                    "value": 3
                  }
                ]
              }
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "etcd_lifeboat_consecutive_failures{instance=~\"$instance\"}",
              "legendFormat": "{{ `{{` }}instance}}",
              "instant": true
            }
          ]
        },
        {
          "id": 4,
          "title": "Nodes with backups of another cluster",
          "type": "stat",
          "description": "Nodes that have backups of another etcd cluster than their current one.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "x": 18,
            "y": 0,
            "w": 6,
            "h": 5
          },
          "fieldConfig": {
            "defaults": {
              "unit": "none",
              "color": {
                "mode": "thresholds"
              },
              "thresholds": {
                "mode": "absolute",
                "steps": [
                  {
                    "color": "green",
                    "value": null
                  },
                  {
                    "color": "orange",
                    "value": 1
                  }
                ]
              }
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "sum(etcd_lifeboat_cluster_changed{instance=~\"$instance\"})",
              "legendFormat": "",
              "instant": true
            }
          ]
        },
        {
          "id": 5,
          "title": "Runs",
          "type": "timeseries",
          "description": "Runs per hour, by outcome.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "x": 0,
            "y": 5,
            "w": 12,
            "h": 8
          },
          "fieldConfig": {
            "defaults": {
              "unit": "none"
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "sum by (instance, outcome) (increase(etcd_lifeboat_runs_total{instance=~\"$instance\"}[1h]))",
              "legendFormat": "{{ `{{` }}instance}} {{ `{{` }}outcome}}"
            }
          ]
        },
        {
          "id": 6,
          "title": "Failed runs by reason",
          "type": "timeseries",
          "description": "Failed runs per hour, by reason.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "x": 12,
            "y": 5,
            "w": 12,
            "h": 8
          },
          "fieldConfig": {
            "defaults": {
              "unit": "none"
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "sum by (instance, reason) (increase(etcd_lifeboat_failures_total{instance=~\"$instance\"}[1h])) > 0",
              "legendFormat": "{{ `{{` }}instance}} {{ `{{` }}reason}}"
            }
          ]
        },
        {
          "id": 7,
          "title": "Duration of a run",
          "type": "timeseries",
          "description": "Duration of each step of the newest proven backup.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "x": 0,
            "y": 13,
            "w": 12,
            "h": 8
          },
          "fieldConfig": {
            "defaults": {
              "unit": "s",
              "custom": {
                "stacking": {
                  "mode": "none"
                }
              }
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "etcd_lifeboat_last_run_step_seconds{instance=~\"$instance\"}",
              "legendFormat": "{{ `{{` }}instance}} {{ `{{` }}step}}"
            }
          ]
        },
        {
          "id": 8,
          "title": "Snapshot size",
          "type": "timeseries",
          "description": "Size of the newest proven snapshot, and bytes written to the disk for it.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "x": 12,
            "y": 13,
            "w": 12,
            "h": 8
          },
          "fieldConfig": {
            "defaults": {
              "unit": "bytes"
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "etcd_lifeboat_snapshot_size_bytes{instance=~\"$instance\"}",
              "legendFormat": "{{ `{{` }}instance}} snapshot"
            },
            {
              "refId": "B",
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "etcd_lifeboat_snapshot_written_bytes{instance=~\"$instance\"}",
              "legendFormat": "{{ `{{` }}instance}} written"
            }
          ]
        },
        {
          "id": 9,
          "title": "Free disk space above the reserve",
          "type": "timeseries",
          "description": "Free disk space without the reserve. Each run needs space for one snapshot.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "x": 0,
            "y": 21,
            "w": 12,
            "h": 8
          },
          "fieldConfig": {
            "defaults": {
              "unit": "bytes"
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "etcd_lifeboat_disk_free_bytes{instance=~\"$instance\"} - etcd_lifeboat_disk_reserve_bytes{instance=~\"$instance\"}",
              "legendFormat": "{{ `{{` }}instance}}"
            }
          ]
        },
        {
          "id": 10,
          "title": "Proven backups",
          "type": "timeseries",
          "description": "Proven backups by node, origin and cluster ID.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "x": 12,
            "y": 21,
            "w": 12,
            "h": 8
          },
          "fieldConfig": {
            "defaults": {
              "unit": "none"
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "etcd_lifeboat_backups{instance=~\"$instance\"}",
              "legendFormat": "{{ `{{` }}instance}} {{ `{{` }}origin}} {{ `{{` }}cluster_id}}"
            }
          ]
        },
        {
          "id": 11,
          "title": "Time to next run",
          "type": "stat",
          "description": "Time until the next run is due.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "x": 0,
            "y": 29,
            "w": 12,
            "h": 5
          },
          "fieldConfig": {
            "defaults": {
              "unit": "s"
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "etcd_lifeboat_next_due_timestamp_seconds{instance=~\"$instance\"} - time()",
              "legendFormat": "{{ `{{` }}instance}}",
              "instant": true
            }
          ]
        },
        {
          "id": 12,
          "title": "Versions and source",
          "type": "table",
          "description": "Version of etcd, source of the snapshots and its reason, and version of etcd-lifeboat.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "x": 12,
            "y": 29,
            "w": 12,
            "h": 8
          },
          "fieldConfig": {
            "defaults": {
              "unit": "none"
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "etcd_lifeboat_member_info{instance=~\"$instance\"}",
              "legendFormat": "",
              "instant": true
            },
            {
              "refId": "B",
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "etcd_lifeboat_source_info{instance=~\"$instance\"}",
              "legendFormat": "",
              "instant": true
            },
            {
              "refId": "C",
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "expr": "etcd_lifeboat_build_info{instance=~\"$instance\"}",
              "legendFormat": "",
              "instant": true
            }
          ]
        }
      ]
    }
kind: ConfigMap
metadata:
  labels:
    grafana_dashboard: "1"
  name: etcd-lifeboat-dashboard
  namespace: {{ $namespace }}
{{- end }}
{{- if and (has $target (list "microshift" "openshift-etcd")) }}
---
allowHostDirVolumePlugin: true
allowHostIPC: false
allowHostNetwork: true
allowHostPID: false
allowHostPorts: true
allowPrivilegeEscalation: false
allowPrivilegedContainer: false
allowedCapabilities: null
apiVersion: security.openshift.io/v1
fsGroup:
  type: RunAsAny
kind: SecurityContextConstraints
metadata:
  name: etcd-lifeboat
readOnlyRootFilesystem: true
requiredDropCapabilities: null
runAsUser:
  type: RunAsAny
seLinuxContext:
  type: RunAsAny
seccompProfiles:
- runtime/default
supplementalGroups:
  type: RunAsAny
users:
- system:serviceaccount:{{ $namespace }}:etcd-lifeboat-agent
volumes:
- hostPath
- persistentVolumeClaim
- projected
{{- end }}
{{- if and (has $target (list "microshift" "openshift-etcd")) }}
---
allowHostDirVolumePlugin: false
allowHostIPC: false
allowHostNetwork: true
allowHostPID: false
allowHostPorts: false
allowPrivilegeEscalation: false
allowPrivilegedContainer: false
allowedCapabilities: null
apiVersion: security.openshift.io/v1
fsGroup:
  type: RunAsAny
kind: SecurityContextConstraints
metadata:
  name: etcd-lifeboat-nonroot
readOnlyRootFilesystem: true
requiredDropCapabilities:
- ALL
runAsUser:
  type: MustRunAsNonRoot
seLinuxContext:
  type: MustRunAs
seccompProfiles:
- runtime/default
supplementalGroups:
  type: RunAsAny
users:
- system:serviceaccount:{{ $namespace }}:etcd-lifeboat-operator
- system:serviceaccount:{{ $namespace }}:etcd-lifeboat-request
volumes:
- projected
{{- end }}
{{- if and (has $target (list "openshift")) .Values.monitoring }}
---
apiVersion: v1
kind: Namespace
metadata:
  annotations:
    openshift.io/node-selector: ""
  labels:
    openshift.io/cluster-monitoring: "true"
    pod-security.kubernetes.io/audit: restricted
    pod-security.kubernetes.io/enforce: privileged
    pod-security.kubernetes.io/warn: restricted
  name: {{ $namespace }}
{{- end }}
{{- if and (has $target (list "openshift")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: etcd-lifeboat-operator-own-namespace
rules:
- apiGroups:
  - apiextensions.k8s.io
  resources:
  - customresourcedefinitions
  verbs:
  - create
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - backups.lifeboat.etcd.io
  - etcdbackups.lifeboat.etcd.io
  - backups.config.openshift.io
  - etcdbackups.operator.openshift.io
  resources:
  - customresourcedefinitions
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - nodebackups.lifeboat.etcd.io
  - offsitetargets.lifeboat.etcd.io
  - backups.lifeboat.etcd.io
  - etcdbackups.lifeboat.etcd.io
  resources:
  - customresourcedefinitions
  verbs:
  - patch
- apiGroups:
  - lifeboat.etcd.io
  - config.openshift.io
  resources:
  - backups
  verbs:
  - get
  - list
  - watch
  - create
- apiGroups:
  - lifeboat.etcd.io
  - config.openshift.io
  resources:
  - backups/status
  verbs:
  - patch
- apiGroups:
  - lifeboat.etcd.io
  - config.openshift.io
  resources:
  - backups/finalizers
  verbs:
  - update
- apiGroups:
  - lifeboat.etcd.io
  - operator.openshift.io
  resources:
  - etcdbackups
  verbs:
  - list
  - watch
  - delete
- apiGroups:
  - lifeboat.etcd.io
  - operator.openshift.io
  resources:
  - etcdbackups/status
  verbs:
  - patch
- apiGroups:
  - lifeboat.etcd.io
  - operator.openshift.io
  resources:
  - etcdbackups/finalizers
  verbs:
  - update
- apiGroups:
  - lifeboat.etcd.io
  resources:
  - nodebackups
  verbs:
  - list
  - watch
  - delete
- apiGroups:
  - ""
  resources:
  - nodes
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - storage.k8s.io
  resources:
  - storageclasses
  verbs:
  - get
  - list
- apiGroups:
  - storage.k8s.io
  resources:
  - csidrivers
  verbs:
  - get
- apiGroups:
  - ""
  resources:
  - namespaces
  verbs:
  - create
- apiGroups:
  - config.openshift.io
  resourceNames:
  - version
  resources:
  - clusterversions
  verbs:
  - get
- apiGroups:
  - config.openshift.io
  resourceNames:
  - cluster
  resources:
  - infrastructures
  verbs:
  - get
- apiGroups:
  - config.openshift.io
  resources:
  - featuregates
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - rbac.authorization.k8s.io
  resourceNames:
  - etcd-lifeboat-operator-own-namespace
  resources:
  - clusterrolebindings
  verbs:
  - get
- apiGroups:
  - apps
  resourceNames:
  - etcd-lifeboat-operator
  resources:
  - deployments
  verbs:
  - get
- apiGroups:
  - lifeboat.etcd.io
  resources:
  - backups
  verbs:
  - update
{{- end }}
{{- if and (has $target (list "openshift")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: etcd-lifeboat-operator-own-namespace
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: etcd-lifeboat-operator-own-namespace
subjects:
- kind: ServiceAccount
  name: etcd-lifeboat-operator
  namespace: {{ $namespace }}
{{- end }}
{{- if and (has $target (list "openshift")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: etcd-lifeboat-agent-own-namespace
rules:
- apiGroups:
  - lifeboat.etcd.io
  - config.openshift.io
  resourceNames:
  - default
  resources:
  - backups
  verbs:
  - list
  - watch
- apiGroups:
  - lifeboat.etcd.io
  resourceNames:
  - default
  resources:
  - offsitetargets
  verbs:
  - list
  - watch
- apiGroups:
  - lifeboat.etcd.io
  resources:
  - nodebackups
  verbs:
  - create
  - patch
- apiGroups:
  - lifeboat.etcd.io
  resources:
  - nodebackups/status
  verbs:
  - patch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - backups.lifeboat.etcd.io
  - backups.config.openshift.io
  resources:
  - customresourcedefinitions
  verbs:
  - get
{{- end }}
{{- if and (has $target (list "openshift")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: etcd-lifeboat-agent-own-namespace
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: etcd-lifeboat-agent-own-namespace
subjects:
- kind: ServiceAccount
  name: etcd-lifeboat-agent
  namespace: {{ $namespace }}
{{- end }}
{{- if and (has $target (list "openshift")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: etcd-lifeboat-request-own-namespace
rules:
- apiGroups:
  - lifeboat.etcd.io
  - operator.openshift.io
  resources:
  - etcdbackups
  verbs:
  - create
  - list
  - watch
  - delete
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - backups.lifeboat.etcd.io
  - backups.config.openshift.io
  resources:
  - customresourcedefinitions
  verbs:
  - get
{{- end }}
{{- if and (has $target (list "openshift")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: etcd-lifeboat-request-own-namespace
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: etcd-lifeboat-request-own-namespace
subjects:
- kind: ServiceAccount
  name: etcd-lifeboat-request
  namespace: {{ $namespace }}
{{- end }}
{{- if and (has $target (list "openshift")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: etcd-lifeboat-operator-own-namespace
  namespace: default
rules:
- apiGroups:
  - events.k8s.io
  resources:
  - events
  verbs:
  - create
  - patch
{{- end }}
{{- if and (has $target (list "openshift")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: etcd-lifeboat-operator-own-namespace
  namespace: default
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: etcd-lifeboat-operator-own-namespace
subjects:
- kind: ServiceAccount
  name: etcd-lifeboat-operator
  namespace: {{ $namespace }}
{{- end }}
{{- if and (has $target (list "openshift")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: etcd-lifeboat-agent-own-namespace
  namespace: default
rules:
- apiGroups:
  - events.k8s.io
  resources:
  - events
  verbs:
  - create
  - patch
{{- end }}
{{- if and (has $target (list "openshift")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: etcd-lifeboat-agent-own-namespace
  namespace: default
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: etcd-lifeboat-agent-own-namespace
subjects:
- kind: ServiceAccount
  name: etcd-lifeboat-agent
  namespace: {{ $namespace }}
{{- end }}
{{- if and (has $target (list "openshift")) }}
---
allowHostDirVolumePlugin: true
allowHostIPC: false
allowHostNetwork: true
allowHostPID: false
allowHostPorts: true
allowPrivilegeEscalation: false
allowPrivilegedContainer: false
allowedCapabilities: null
apiVersion: security.openshift.io/v1
fsGroup:
  type: RunAsAny
kind: SecurityContextConstraints
metadata:
  name: etcd-lifeboat-own-namespace
readOnlyRootFilesystem: true
requiredDropCapabilities: null
runAsUser:
  type: RunAsAny
seLinuxContext:
  type: RunAsAny
seccompProfiles:
- runtime/default
supplementalGroups:
  type: RunAsAny
users:
- system:serviceaccount:{{ $namespace }}:etcd-lifeboat-agent
volumes:
- hostPath
- persistentVolumeClaim
- projected
{{- end }}
{{- if and (has $target (list "openshift")) }}
---
allowHostDirVolumePlugin: false
allowHostIPC: false
allowHostNetwork: true
allowHostPID: false
allowHostPorts: false
allowPrivilegeEscalation: false
allowPrivilegedContainer: false
allowedCapabilities: null
apiVersion: security.openshift.io/v1
fsGroup:
  type: RunAsAny
kind: SecurityContextConstraints
metadata:
  name: etcd-lifeboat-nonroot-own-namespace
readOnlyRootFilesystem: true
requiredDropCapabilities:
- ALL
runAsUser:
  type: MustRunAsNonRoot
seLinuxContext:
  type: MustRunAs
seccompProfiles:
- runtime/default
supplementalGroups:
  type: RunAsAny
users:
- system:serviceaccount:{{ $namespace }}:etcd-lifeboat-operator
- system:serviceaccount:{{ $namespace }}:etcd-lifeboat-request
volumes:
- projected
{{- end }}
{{- if and (has $target (list "openshift")) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: etcd-lifeboat-own-node-only-own-namespace
spec:
  failurePolicy: Fail
  matchConditions:
  - expression: >-
      request.userInfo.username ==
      'system:serviceaccount:{{ $namespace }}:etcd-lifeboat-agent' || request.userInfo.username ==
      'system:serviceaccount:{{ $namespace }}:etcd-lifeboat-sidecar'
    name: backup-servers
  matchConstraints:
    resourceRules:
    - apiGroups:
      - lifeboat.etcd.io
      apiVersions:
      - "*"
      operations:
      - CREATE
      - UPDATE
      resources:
      - nodebackups
      - nodebackups/status
  validations:
  - expression: >-
      has(request.userInfo.extra) && 'authentication.kubernetes.io/node-name' in
      request.userInfo.extra &&
      request.userInfo.extra['authentication.kubernetes.io/node-name'][0] == object.metadata.name
    message: a backup server can write only the NodeBackup of its own node
{{- end }}
{{- if and (has $target (list "openshift")) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: etcd-lifeboat-own-node-only-own-namespace
spec:
  policyName: etcd-lifeboat-own-node-only-own-namespace
  validationActions:
  - Deny
{{- end }}
{{- if and (has $target (list "openshift")) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: etcd-lifeboat-own-token-only-own-namespace
spec:
  failurePolicy: Fail
  matchConditions:
  - expression: >-
      request.userInfo.username ==
      'system:serviceaccount:{{ $namespace }}:etcd-lifeboat-sidecar'
    name: sidecars
  matchConstraints:
    resourceRules:
    - apiGroups:
      - ""
      apiVersions:
      - "*"
      operations:
      - CREATE
      resources:
      - serviceaccounts/token
  validations:
  - expression: >-
      has(object.spec.boundObjectRef) && object.spec.boundObjectRef.kind == 'Node' &&
      has(request.userInfo.extra) && 'authentication.kubernetes.io/node-name' in
      request.userInfo.extra &&
      request.userInfo.extra['authentication.kubernetes.io/node-name'][0] == object.spec.boundObjectRef.name
    message: a backup server in a static pod can renew only the token of its own node
{{- end }}
{{- if and (has $target (list "openshift")) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: etcd-lifeboat-own-token-only-own-namespace
spec:
  policyName: etcd-lifeboat-own-token-only-own-namespace
  validationActions:
  - Deny
{{- end }}
{{- if and (has $target (list "openshift")) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: etcd-lifeboat-asked-by-a-backup-own-namespace
spec:
  failurePolicy: Fail
  matchConditions:
  - expression: "!(request.userInfo.username == 'system:serviceaccount:{{ $namespace }}:etcd-lifeboat-request' || request.userInfo.username == 'system:serviceaccount:openshift-etcd:etcd-lifeboat-request')"
    name: everybody-else
  matchConstraints:
    resourceRules:
    - apiGroups:
      - lifeboat.etcd.io
      - operator.openshift.io
      apiVersions:
      - "*"
      operations:
      - CREATE
      - UPDATE
      resources:
      - etcdbackups
  validations:
  - expression: variables.now == variables.before
    message: "only the CronJob of a Backup can set the annotation lifeboat.etcd.io/backup: remove the annotation"
  variables:
  - expression: "oldObject == null ? '' : (has(oldObject.metadata.annotations) && 'lifeboat.etcd.io/backup' in oldObject.metadata.annotations ? oldObject.metadata.annotations['lifeboat.etcd.io/backup'] : '')"
    name: before
  - expression: "has(object.metadata.annotations) && 'lifeboat.etcd.io/backup' in object.metadata.annotations ? object.metadata.annotations['lifeboat.etcd.io/backup'] : ''"
    name: now
{{- end }}
{{- if and (has $target (list "openshift")) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: etcd-lifeboat-asked-by-a-backup-own-namespace
spec:
  policyName: etcd-lifeboat-asked-by-a-backup-own-namespace
  validationActions:
  - Deny
{{- end }}
{{- if and (has $target (list "openshift")) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: etcd-lifeboat-no-conversion-own-namespace
spec:
  failurePolicy: Fail
  matchConditions:
  - expression: >-
      request.userInfo.username ==
      'system:serviceaccount:{{ $namespace }}:etcd-lifeboat-operator'
    name: the-operator
  matchConstraints:
    resourceRules:
    - apiGroups:
      - apiextensions.k8s.io
      apiVersions:
      - "*"
      operations:
      - CREATE
      - UPDATE
      resources:
      - customresourcedefinitions
  validations:
  - expression: "!has(object.spec.conversion) || object.spec.conversion.strategy == 'None'"
    message: >-
      a CRD that the operator of etcd-lifeboat writes must not have a conversion
      webhook
{{- end }}
{{- if and (has $target (list "openshift")) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: etcd-lifeboat-no-conversion-own-namespace
spec:
  policyName: etcd-lifeboat-no-conversion-own-namespace
  validationActions:
  - Deny
{{- end }}
{{- if and (has $target (list "openshift")) .Values.monitoring }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  annotations:
    kubernetes.io/description: "Pods of backup servers have no capability, except DAC_READ_SEARCH where another user than root owns files of etcd: kubeadm where etcd's data belongs to another user (kubespray, or the feature gate RootlessControlPlane); kubespray with etcd as a service; RKE2 with a profile; k0s; Talos."
  name: etcd-lifeboat-own-pods-only-own-namespace
spec:
  failurePolicy: Fail
  matchConditions:
  - expression: >-
      request.userInfo.username ==
      'system:serviceaccount:{{ $namespace }}:etcd-lifeboat-operator'
    name: the-operator
  matchConstraints:
    resourceRules:
    - apiGroups:
      - apps
      apiVersions:
      - "*"
      operations:
      - CREATE
      - UPDATE
      resources:
      - daemonsets
      - statefulsets
    - apiGroups:
      - batch
      apiVersions:
      - "*"
      operations:
      - CREATE
      - UPDATE
      resources:
      - cronjobs
      - jobs
  validations:
  - expression: variables.pod.containers.size() == 1
    message: a pod of etcd-lifeboat must have exactly one container
  - expression: >-
      variables.pod.all(field, field in
      ["activeDeadlineSeconds","affinity","automountServiceAccountToken","containers","dnsPolicy","enableServiceLinks","hostNetwork","imagePullSecrets","nodeSelector","os","preemptionPolicy","priority","priorityClassName","restartPolicy","schedulerName","securityContext","serviceAccount","serviceAccountName","terminationGracePeriodSeconds","tolerations","topologySpreadConstraints","volumes"])
    messageExpression: "'a pod of etcd-lifeboat must not set ' + string(variables.pod.filter(field, !(field in [\"activeDeadlineSeconds\",\"affinity\",\"automountServiceAccountToken\",\"containers\",\"dnsPolicy\",\"enableServiceLinks\",\"hostNetwork\",\"imagePullSecrets\",\"nodeSelector\",\"os\",\"preemptionPolicy\",\"priority\",\"priorityClassName\",\"restartPolicy\",\"schedulerName\",\"securityContext\",\"serviceAccount\",\"serviceAccountName\",\"terminationGracePeriodSeconds\",\"tolerations\",\"topologySpreadConstraints\",\"volumes\"]))[0])"
  - expression: >-
      variables.container.all(field, field in
      ["args","env","image","imagePullPolicy","name","resources","securityContext","terminationMessagePath","terminationMessagePolicy","volumeMounts"])
    messageExpression: "'a pod of etcd-lifeboat must not set ' + string(variables.container.filter(field, !(field in [\"args\",\"env\",\"image\",\"imagePullPolicy\",\"name\",\"resources\",\"securityContext\",\"terminationMessagePath\",\"terminationMessagePolicy\",\"volumeMounts\"]))[0])"
  - expression: "[variables.container.image].all(image, image == '{{ regexReplaceAll ":[^/:]*$" (first (splitList "@" $image)) "" }}' || ((image.startsWith('{{ regexReplaceAll ":[^/:]*$" (first (splitList "@" $image)) "" }}:') || image.startsWith('{{ regexReplaceAll ":[^/:]*$" (first (splitList "@" $image)) "" }}@')) && !image.substring(size('{{ regexReplaceAll ":[^/:]*$" (first (splitList "@" $image)) "" }}')).contains('/')))"
    message: "a pod of etcd-lifeboat must use an image of {{ regexReplaceAll ":[^/:]*$" (first (splitList "@" $image)) "" }}: to use another image, apply the manifests with that image"
  - expression: "variables.args.size() > 0 && variables.args[0] == {'DaemonSet': 'backup-server', 'StatefulSet': 'volume-server', 'Job': 'cluster-backup', 'CronJob': 'request-backup'}[object.kind]"
    message: >-
      a pod of etcd-lifeboat must run backup-server in a DaemonSet, volume-server in
      a StatefulSet, cluster-backup in a Job, or request-backup in a CronJob
  - expression: >-
      variables.args.filter(arg, !(arg in
      ["--follow-offsite-target","--offsite-credentials=/offsite-credentials","--backup-dir=/var/lib/etcd-auto-backup","--backup-dir=/backups","--volume-path=/volume","--secure-listen-address=[$(POD_IP)]:9079","--tls-cert-file=/metrics-tls/tls.crt","--tls-private-key-file=/metrics-tls/tls.key"] || (!arg.contains('$') && ["--backup=","--keep-daily=","--keep-hourly=","--listen=127.0.0.1:","--lock-timeout=","--log-format=","--max-bandwidth=","--max-number-of-backups=","--max-size-of-backups-gb=","--min-free=","--node-name=","--origin=","--pvc-name=","--schedule=","--source=","--timezone=","--type="].exists(flag, arg.startsWith(flag))))).size() == 1
    message: >-
      a pod of etcd-lifeboat must not have flags other than those that the operator
      sets, or refer to variables in them
  - expression: >-
      variables.container.?env.orValue([]).all(variable, has(variable.valueFrom) &&
      has(variable.valueFrom.fieldRef) &&
      [["NODE_NAME","spec.nodeName"],["MY_POD_NAME","metadata.name"],["MY_JOB_NAME","metadata.labels['batch.kubernetes.io/job-name']"],["MY_JOB_UID","metadata.labels['batch.kubernetes.io/controller-uid']"],["POD_IP","status.podIP"]].exists(source, source[0] == variable.name && source[1] == variable.valueFrom.fieldRef.fieldPath))
    message: >-
      a pod of etcd-lifeboat must have no environment variables except NODE_NAME,
      MY_POD_NAME, MY_JOB_NAME, MY_JOB_UID, POD_IP, each with its usual fieldRef
  - expression: variables.container.terminationMessagePath == '/dev/termination-log'
    message: a pod of etcd-lifeboat must use the default terminationMessagePath
  - expression: >-
      variables.pod.securityContext.?seccompProfile.?type.orValue('') ==
      'RuntimeDefault'
    message: a pod of etcd-lifeboat must have the seccomp profile RuntimeDefault
  - expression: >-
      variables.pod.securityContext.all(field, field in
      ["runAsNonRoot","runAsUser","seLinuxOptions","seccompProfile"])
    messageExpression: "'a pod of etcd-lifeboat must not set ' + string(variables.pod.securityContext.filter(field, !(field in [\"runAsNonRoot\",\"runAsUser\",\"seLinuxOptions\",\"seccompProfile\"]))[0])"
  - expression: >-
      variables.pod.securityContext.?seLinuxOptions.orValue({}).all(field, field ==
      'type' && variables.pod.securityContext.seLinuxOptions.type == 'spc_t')
    message: a pod of etcd-lifeboat can set only the SELinux type spc_t
  - expression: >-
      has(variables.container.securityContext) &&
      [variables.container.securityContext].all(context, context.all(field, field in
      ["allowPrivilegeEscalation","capabilities","privileged","readOnlyRootFilesystem"]) &&
      !context.?privileged.orValue(false) && !context.?allowPrivilegeEscalation.orValue(true) &&
      context.?readOnlyRootFilesystem.orValue(false) && context.?capabilities.?drop.orValue([]) == ['ALL'] &&
      context.capabilities.?add.orValue([]).all(name, name == 'DAC_READ_SEARCH'))
    message: >-
      a pod of etcd-lifeboat must be unprivileged, must have a read-only root
      filesystem, and can add only the capability DAC_READ_SEARCH
  - expression: >-
      variables.template.?metadata.?annotations.orValue({}).all(key,
      !["container.apparmor.security.beta.kubernetes.io/","container.seccomp.security.alpha.kubernetes.io/","seccomp.security.alpha.kubernetes.io/","cdi.k8s.io/","io.containerd.","io.kubernetes.cri"].exists(prefix, key.startsWith(prefix)))
    message: >-
      a pod of etcd-lifeboat must not have annotations that configure the container
      runtime
  - expression: "variables.pod.?serviceAccountName.orValue('') == (object.kind == 'CronJob' ? 'etcd-lifeboat-request' : 'etcd-lifeboat-agent')"
    message: >-
      a pod of etcd-lifeboat must use the service account etcd-lifeboat-agent, or
      etcd-lifeboat-request in a CronJob
  - expression: >-
      object.kind != 'DaemonSet' ||
      [variables.pod.?affinity.?nodeAffinity.?requiredDuringSchedulingIgnoredDuringExecution.?nodeSelectorTerms.orValue([])].all(terms,
      terms.size() > 0 && terms.all(term,
      term.?matchExpressions.orValue([]).exists(label, label.key in
      ["node-role.kubernetes.io/control-plane","node-role.kubernetes.io/master","node-role.kubernetes.io/etcd","node-role.kubernetes.io/arbiter"] &&
      label.operator == 'Exists')))
    message: a pod of etcd-lifeboat that runs backup-server must require a control-plane node
  - expression: object.kind != 'CronJob' || variables.volumes.size() == 0
    message: a pod of etcd-lifeboat that runs request-backup must not have volumes
  - expression: >-
      variables.volumes.all(volume, (has(volume.hostPath) && volume.hostPath.path in
      [{{ range .Values.nodeDirectories }}"{{ . }}",{{ end }}"/etc/etcd.env","/etc/kubernetes","/etc/microshift","/etc/rancher","/etc/srv/kubernetes","/etc/ssl/etcd","/srv/kubernetes","/system/secrets/etcd","/var/lib/etcd","/var/lib/etcd-auto-backup","/var/lib/k0s","/var/lib/kubelet","/var/lib/microshift","/var/lib/rancher"] && (volume.hostPath.?type.orValue('') in ['', 'Directory'] || [["/etc/etcd.env","FileOrCreate"],["/var/lib/etcd-auto-backup","DirectoryOrCreate"]].exists(pair, pair[0] == volume.hostPath.path && pair[1] == volume.hostPath.type))) || (object.kind == 'DaemonSet' && has(volume.projected) && volume.projected.sources.size() == 1 && volume.projected.sources.all(source, has(source.secret) && source.secret.name in ["etcd-lifeboat-offsite","etcd-lifeboat-metrics-tls"] && !has(source.secret.items))) || (object.kind == 'Job' && has(volume.persistentVolumeClaim)))
    message: >-
      a pod of etcd-lifeboat can mount only the directories of etcd on its node, its
      own Secrets and, in a Job, a PersistentVolumeClaim
  - expression: >-
      object.kind != 'StatefulSet' || variables.volumes.all(volume,
      volume.?hostPath.?path.orValue('') == '/var/lib/etcd-auto-backup')
    message: >-
      a pod of etcd-lifeboat that runs volume-server can mount only the directory of
      the backups and its own volume
  - expression: >-
      dyn(object).spec.?volumeClaimTemplates.orValue([]).all(claim,
      claim.metadata.name == 'volume' && claim.metadata.?annotations.orValue({}).all(key, key ==
      'lifeboat.etcd.io/node') && claim.spec.all(field, field in
      ["accessModes","resources","storageClassName","volumeMode"]))
    message: a pod of etcd-lifeboat can claim only a new, empty volume of a StorageClass
  - expression: >-
      variables.mounts.all(mount, mount.all(field, field in
      ["mountPath","mountPropagation","name","readOnly"]))
    message: >-
      a pod of etcd-lifeboat must mount whole volumes, without subPath or other
      options
  - expression: "variables.mounts.all(mount, (object.kind == 'StatefulSet' && mount.name == 'volume' && mount.mountPath == '/volume' && !variables.volumes.exists(volume, volume.name == 'volume')) || variables.volumes.exists(volume, volume.name == mount.name && mount.mountPath == (has(volume.hostPath) ? volume.hostPath.path : has(volume.projected) ? {\"etcd-lifeboat-metrics-tls\":\"/metrics-tls\",\"etcd-lifeboat-offsite\":\"/offsite-credentials\"}[volume.projected.sources[0].secret.name] : '/backups')))"
    message: a pod of etcd-lifeboat must mount each volume at its usual mountPath
  - expression: >-
      variables.mounts.all(mount, mount.?readOnly.orValue(false) || mount.mountPath
      in ["/var/lib/etcd-auto-backup","/backups","/volume"])
    message: >-
      a pod of etcd-lifeboat must mount all volumes read-only, except the directory
      of the backups
  variables:
  - expression: "object.kind == 'CronJob' ? dyn(object).spec.jobTemplate.spec.template : dyn(object).spec.template"
    name: template
  - expression: variables.template.spec
    name: pod
  - expression: variables.pod.containers[0]
    name: container
  - expression: variables.container.?args.orValue([])
    name: args
  - expression: variables.pod.?volumes.orValue([])
    name: volumes
  - expression: variables.container.?volumeMounts.orValue([])
    name: mounts
{{- end }}
{{- if and (has $target (list "openshift")) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: etcd-lifeboat-own-pods-only-own-namespace
spec:
  policyName: etcd-lifeboat-own-pods-only-own-namespace
  validationActions:
  - Deny
{{- end }}
{{- if and (has $target (list "openshift" "openshift-etcd")) .Values.monitoring }}
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    service.beta.openshift.io/serving-cert-secret-name: etcd-lifeboat-metrics-tls
  labels:
    app: etcd-lifeboat-operator
  name: etcd-lifeboat-operator
  namespace: {{ $namespace }}
spec:
  clusterIP: None
  ports:
  - name: metrics
    port: 8080
    targetPort: metrics
  - name: https
    port: 8443
    targetPort: https
  selector:
    app: etcd-lifeboat-operator
{{- end }}
{{- if and (has $target (list "openshift")) .Values.monitoring }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: etcd-lifeboat-metrics-reader-own-namespace
rules:
- nonResourceURLs:
  - /metrics
  verbs:
  - get
{{- end }}
{{- if and (has $target (list "openshift")) .Values.monitoring }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: etcd-lifeboat-metrics-reader-own-namespace
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: etcd-lifeboat-metrics-reader-own-namespace
subjects:
- kind: ServiceAccount
  name: etcd-lifeboat-metrics-reader
  namespace: {{ $namespace }}
{{- end }}
{{- if and (has $target (list "openshift")) .Values.monitoring }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: etcd-lifeboat-metrics-auth-own-namespace
rules:
- apiGroups:
  - authentication.k8s.io
  resources:
  - tokenreviews
  verbs:
  - create
- apiGroups:
  - authorization.k8s.io
  resources:
  - subjectaccessreviews
  verbs:
  - create
{{- end }}
{{- if and (has $target (list "openshift")) .Values.monitoring }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: etcd-lifeboat-metrics-auth-own-namespace
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: etcd-lifeboat-metrics-auth-own-namespace
subjects:
- kind: ServiceAccount
  name: etcd-lifeboat-operator
  namespace: {{ $namespace }}
- kind: ServiceAccount
  name: etcd-lifeboat-agent
  namespace: {{ $namespace }}
{{- end }}
{{- if and (has $target (list "openshift" "openshift-etcd")) .Values.monitoring }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  annotations:
    service.beta.openshift.io/inject-cabundle: "true"
  name: etcd-lifeboat-service-ca
  namespace: {{ $namespace }}
{{- end }}
{{- if and (has $target (list "openshift" "openshift-etcd")) .Values.monitoring }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: etcd-lifeboat-operator
  namespace: {{ $namespace }}
spec:
  endpoints:
  - authorization:
      credentials:
        key: token
        name: etcd-lifeboat-metrics-reader
    interval: 30s
    port: https
    scheme: https
    tlsConfig:
      ca:
        configMap:
          key: service-ca.crt
          name: etcd-lifeboat-service-ca
      serverName: etcd-lifeboat-operator.{{ $namespace }}.svc
  selector:
    matchLabels:
      app: etcd-lifeboat-operator
{{- end }}
{{- if and (has $target (list "openshift" "openshift-etcd")) .Values.monitoring }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: etcd-lifeboat-servers
  namespace: {{ $namespace }}
spec:
  podMetricsEndpoints:
  - authorization:
      credentials:
        key: token
        name: etcd-lifeboat-metrics-reader
    interval: 30s
    relabelings:
    - regex: ([^:]+)
      replacement: $1:9079
      sourceLabels:
      - __meta_kubernetes_pod_ip
      targetLabel: __address__
    - regex: (.+:.+)
      replacement: "[$1]:9079"
      sourceLabels:
      - __meta_kubernetes_pod_ip
      targetLabel: __address__
    - sourceLabels:
      - __meta_kubernetes_pod_node_name
      targetLabel: instance
    - action: labeldrop
      regex: pod|container
    scheme: https
    tlsConfig:
      ca:
        configMap:
          key: service-ca.crt
          name: etcd-lifeboat-service-ca
      serverName: etcd-lifeboat-operator.{{ $namespace }}.svc
  selector:
    matchLabels:
      app: etcd-auto-backup
{{- end }}
{{- if and (has $target (list "openshift")) .Values.monitoring }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: prometheus-k8s
  namespace: {{ $namespace }}
rules:
- apiGroups:
  - ""
  resources:
  - services
  - endpoints
  - pods
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - discovery.k8s.io
  resources:
  - endpointslices
  verbs:
  - get
  - list
  - watch
{{- end }}
{{- if and (has $target (list "openshift")) .Values.monitoring }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: prometheus-k8s
  namespace: {{ $namespace }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: prometheus-k8s
subjects:
- kind: ServiceAccount
  name: prometheus-k8s
  namespace: openshift-monitoring
{{- end }}
{{- if and (has $target (list "openshift-etcd")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: etcd-lifeboat-operator
rules:
- apiGroups:
  - apiextensions.k8s.io
  resources:
  - customresourcedefinitions
  verbs:
  - create
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - backups.lifeboat.etcd.io
  - etcdbackups.lifeboat.etcd.io
  - backups.config.openshift.io
  - etcdbackups.operator.openshift.io
  resources:
  - customresourcedefinitions
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - nodebackups.lifeboat.etcd.io
  - offsitetargets.lifeboat.etcd.io
  - backups.lifeboat.etcd.io
  - etcdbackups.lifeboat.etcd.io
  resources:
  - customresourcedefinitions
  verbs:
  - patch
- apiGroups:
  - lifeboat.etcd.io
  - config.openshift.io
  resources:
  - backups
  verbs:
  - get
  - list
  - watch
  - create
- apiGroups:
  - lifeboat.etcd.io
  - config.openshift.io
  resources:
  - backups/status
  verbs:
  - patch
- apiGroups:
  - lifeboat.etcd.io
  - config.openshift.io
  resources:
  - backups/finalizers
  verbs:
  - update
- apiGroups:
  - lifeboat.etcd.io
  - operator.openshift.io
  resources:
  - etcdbackups
  verbs:
  - list
  - watch
  - delete
- apiGroups:
  - lifeboat.etcd.io
  - operator.openshift.io
  resources:
  - etcdbackups/status
  verbs:
  - patch
- apiGroups:
  - lifeboat.etcd.io
  - operator.openshift.io
  resources:
  - etcdbackups/finalizers
  verbs:
  - update
- apiGroups:
  - lifeboat.etcd.io
  resources:
  - nodebackups
  verbs:
  - list
  - watch
  - delete
- apiGroups:
  - ""
  resources:
  - nodes
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - storage.k8s.io
  resources:
  - storageclasses
  verbs:
  - get
  - list
- apiGroups:
  - storage.k8s.io
  resources:
  - csidrivers
  verbs:
  - get
- apiGroups:
  - ""
  resources:
  - namespaces
  verbs:
  - create
- apiGroups:
  - config.openshift.io
  resourceNames:
  - version
  resources:
  - clusterversions
  verbs:
  - get
- apiGroups:
  - config.openshift.io
  resourceNames:
  - cluster
  resources:
  - infrastructures
  verbs:
  - get
- apiGroups:
  - config.openshift.io
  resources:
  - featuregates
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - rbac.authorization.k8s.io
  resourceNames:
  - etcd-lifeboat-operator-own-namespace
  resources:
  - clusterrolebindings
  verbs:
  - get
- apiGroups:
  - apps
  resourceNames:
  - etcd-lifeboat-operator
  resources:
  - deployments
  verbs:
  - get
- apiGroups:
  - lifeboat.etcd.io
  resources:
  - backups
  verbs:
  - update
{{- end }}
{{- if and (has $target (list "openshift-etcd")) }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: etcd-lifeboat-operator
  namespace: {{ $namespace }}
spec:
  egress:
  - ports:
    - port: 443
      protocol: TCP
    - port: 6443
      protocol: TCP
  ingress:
  - ports:
    - port: 8080
      protocol: TCP
  podSelector:
    matchLabels:
      app: etcd-lifeboat-operator
  policyTypes:
  - Ingress
  - Egress
{{- end }}
{{- if and (has $target (list "kubernetes" "microshift" "openshift-etcd")) (not .Values.monitoring) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  annotations:
    kubernetes.io/description: "Pods of backup servers have no capability, except DAC_READ_SEARCH where another user than root owns files of etcd: kubeadm where etcd's data belongs to another user (kubespray, or the feature gate RootlessControlPlane); kubespray with etcd as a service; RKE2 with a profile; k0s; Talos."
  name: etcd-lifeboat-own-pods-only
spec:
  failurePolicy: Fail
  matchConditions:
  - expression: >-
      request.userInfo.username ==
      'system:serviceaccount:{{ $namespace }}:etcd-lifeboat-operator'
    name: the-operator
  matchConstraints:
    resourceRules:
    - apiGroups:
      - apps
      apiVersions:
      - "*"
      operations:
      - CREATE
      - UPDATE
      resources:
      - daemonsets
      - statefulsets
    - apiGroups:
      - batch
      apiVersions:
      - "*"
      operations:
      - CREATE
      - UPDATE
      resources:
      - cronjobs
      - jobs
  validations:
  - expression: variables.pod.containers.size() == 1
    message: a pod of etcd-lifeboat must have exactly one container
  - expression: >-
      variables.pod.all(field, field in
      ["activeDeadlineSeconds","affinity","automountServiceAccountToken","containers","dnsPolicy","enableServiceLinks","hostNetwork","imagePullSecrets","nodeSelector","os","preemptionPolicy","priority","priorityClassName","restartPolicy","schedulerName","securityContext","serviceAccount","serviceAccountName","terminationGracePeriodSeconds","tolerations","topologySpreadConstraints","volumes"])
    messageExpression: "'a pod of etcd-lifeboat must not set ' + string(variables.pod.filter(field, !(field in [\"activeDeadlineSeconds\",\"affinity\",\"automountServiceAccountToken\",\"containers\",\"dnsPolicy\",\"enableServiceLinks\",\"hostNetwork\",\"imagePullSecrets\",\"nodeSelector\",\"os\",\"preemptionPolicy\",\"priority\",\"priorityClassName\",\"restartPolicy\",\"schedulerName\",\"securityContext\",\"serviceAccount\",\"serviceAccountName\",\"terminationGracePeriodSeconds\",\"tolerations\",\"topologySpreadConstraints\",\"volumes\"]))[0])"
  - expression: >-
      variables.container.all(field, field in
      ["args","env","image","imagePullPolicy","name","resources","securityContext","terminationMessagePath","terminationMessagePolicy","volumeMounts"])
    messageExpression: "'a pod of etcd-lifeboat must not set ' + string(variables.container.filter(field, !(field in [\"args\",\"env\",\"image\",\"imagePullPolicy\",\"name\",\"resources\",\"securityContext\",\"terminationMessagePath\",\"terminationMessagePolicy\",\"volumeMounts\"]))[0])"
  - expression: "[variables.container.image].all(image, image == '{{ regexReplaceAll ":[^/:]*$" (first (splitList "@" $image)) "" }}' || ((image.startsWith('{{ regexReplaceAll ":[^/:]*$" (first (splitList "@" $image)) "" }}:') || image.startsWith('{{ regexReplaceAll ":[^/:]*$" (first (splitList "@" $image)) "" }}@')) && !image.substring(size('{{ regexReplaceAll ":[^/:]*$" (first (splitList "@" $image)) "" }}')).contains('/')))"
    message: "a pod of etcd-lifeboat must use an image of {{ regexReplaceAll ":[^/:]*$" (first (splitList "@" $image)) "" }}: to use another image, apply the manifests with that image"
  - expression: "variables.args.size() > 0 && variables.args[0] == {'DaemonSet': 'backup-server', 'StatefulSet': 'volume-server', 'Job': 'cluster-backup', 'CronJob': 'request-backup'}[object.kind]"
    message: >-
      a pod of etcd-lifeboat must run backup-server in a DaemonSet, volume-server in
      a StatefulSet, cluster-backup in a Job, or request-backup in a CronJob
  - expression: >-
      variables.args.filter(arg, !(arg in
      ["--follow-offsite-target","--offsite-credentials=/offsite-credentials","--backup-dir=/var/lib/etcd-auto-backup","--backup-dir=/backups","--volume-path=/volume"] || (!arg.contains('$') && ["--backup=","--keep-daily=","--keep-hourly=","--listen=127.0.0.1:","--lock-timeout=","--log-format=","--max-bandwidth=","--max-number-of-backups=","--max-size-of-backups-gb=","--min-free=","--node-name=","--origin=","--pvc-name=","--schedule=","--source=","--timezone=","--type="].exists(flag, arg.startsWith(flag))))).size() == 1
    message: >-
      a pod of etcd-lifeboat must not have flags other than those that the operator
      sets, or refer to variables in them
  - expression: >-
      variables.container.?env.orValue([]).all(variable, has(variable.valueFrom) &&
      has(variable.valueFrom.fieldRef) &&
      [["NODE_NAME","spec.nodeName"],["MY_POD_NAME","metadata.name"],["MY_JOB_NAME","metadata.labels['batch.kubernetes.io/job-name']"],["MY_JOB_UID","metadata.labels['batch.kubernetes.io/controller-uid']"]].exists(source, source[0] == variable.name && source[1] == variable.valueFrom.fieldRef.fieldPath))
    message: >-
      a pod of etcd-lifeboat must have no environment variables except NODE_NAME,
      MY_POD_NAME, MY_JOB_NAME, MY_JOB_UID, each with its usual fieldRef
  - expression: variables.container.terminationMessagePath == '/dev/termination-log'
    message: a pod of etcd-lifeboat must use the default terminationMessagePath
  - expression: >-
      variables.pod.securityContext.?seccompProfile.?type.orValue('') ==
      'RuntimeDefault'
    message: a pod of etcd-lifeboat must have the seccomp profile RuntimeDefault
  - expression: >-
      variables.pod.securityContext.all(field, field in
      ["runAsNonRoot","runAsUser","seLinuxOptions","seccompProfile"])
    messageExpression: "'a pod of etcd-lifeboat must not set ' + string(variables.pod.securityContext.filter(field, !(field in [\"runAsNonRoot\",\"runAsUser\",\"seLinuxOptions\",\"seccompProfile\"]))[0])"
  - expression: >-
      variables.pod.securityContext.?seLinuxOptions.orValue({}).all(field, field ==
      'type' && variables.pod.securityContext.seLinuxOptions.type == 'spc_t')
    message: a pod of etcd-lifeboat can set only the SELinux type spc_t
  - expression: >-
      has(variables.container.securityContext) &&
      [variables.container.securityContext].all(context, context.all(field, field in
      ["allowPrivilegeEscalation","capabilities","privileged","readOnlyRootFilesystem"]) &&
      !context.?privileged.orValue(false) && !context.?allowPrivilegeEscalation.orValue(true) &&
      context.?readOnlyRootFilesystem.orValue(false) && context.?capabilities.?drop.orValue([]) == ['ALL'] &&
      context.capabilities.?add.orValue([]).all(name, name == 'DAC_READ_SEARCH'))
    message: >-
      a pod of etcd-lifeboat must be unprivileged, must have a read-only root
      filesystem, and can add only the capability DAC_READ_SEARCH
  - expression: >-
      variables.template.?metadata.?annotations.orValue({}).all(key,
      !["container.apparmor.security.beta.kubernetes.io/","container.seccomp.security.alpha.kubernetes.io/","seccomp.security.alpha.kubernetes.io/","cdi.k8s.io/","io.containerd.","io.kubernetes.cri"].exists(prefix, key.startsWith(prefix)))
    message: >-
      a pod of etcd-lifeboat must not have annotations that configure the container
      runtime
  - expression: "variables.pod.?serviceAccountName.orValue('') == (object.kind == 'CronJob' ? 'etcd-lifeboat-request' : 'etcd-lifeboat-agent')"
    message: >-
      a pod of etcd-lifeboat must use the service account etcd-lifeboat-agent, or
      etcd-lifeboat-request in a CronJob
  - expression: >-
      object.kind != 'DaemonSet' ||
      [variables.pod.?affinity.?nodeAffinity.?requiredDuringSchedulingIgnoredDuringExecution.?nodeSelectorTerms.orValue([])].all(terms,
      terms.size() > 0 && terms.all(term,
      term.?matchExpressions.orValue([]).exists(label, label.key in
      ["node-role.kubernetes.io/control-plane","node-role.kubernetes.io/master","node-role.kubernetes.io/etcd","node-role.kubernetes.io/arbiter"] &&
      label.operator == 'Exists')))
    message: a pod of etcd-lifeboat that runs backup-server must require a control-plane node
  - expression: object.kind != 'CronJob' || variables.volumes.size() == 0
    message: a pod of etcd-lifeboat that runs request-backup must not have volumes
  - expression: >-
      variables.volumes.all(volume, (has(volume.hostPath) && volume.hostPath.path in
      [{{ range .Values.nodeDirectories }}"{{ . }}",{{ end }}"/etc/etcd.env","/etc/kubernetes","/etc/microshift","/etc/rancher","/etc/srv/kubernetes","/etc/ssl/etcd","/srv/kubernetes","/system/secrets/etcd","/var/lib/etcd","/var/lib/etcd-auto-backup","/var/lib/k0s","/var/lib/kubelet","/var/lib/microshift","/var/lib/rancher"] && (volume.hostPath.?type.orValue('') in ['', 'Directory'] || [["/etc/etcd.env","FileOrCreate"],["/var/lib/etcd-auto-backup","DirectoryOrCreate"]].exists(pair, pair[0] == volume.hostPath.path && pair[1] == volume.hostPath.type))) || (object.kind == 'DaemonSet' && has(volume.projected) && volume.projected.sources.size() == 1 && volume.projected.sources.all(source, has(source.secret) && source.secret.name in ["etcd-lifeboat-offsite"] && !has(source.secret.items))) || (object.kind == 'Job' && has(volume.persistentVolumeClaim)))
    message: >-
      a pod of etcd-lifeboat can mount only the directories of etcd on its node, its
      own Secrets and, in a Job, a PersistentVolumeClaim
  - expression: >-
      object.kind != 'StatefulSet' || variables.volumes.all(volume,
      volume.?hostPath.?path.orValue('') == '/var/lib/etcd-auto-backup')
    message: >-
      a pod of etcd-lifeboat that runs volume-server can mount only the directory of
      the backups and its own volume
  - expression: >-
      dyn(object).spec.?volumeClaimTemplates.orValue([]).all(claim,
      claim.metadata.name == 'volume' && claim.metadata.?annotations.orValue({}).all(key, key ==
      'lifeboat.etcd.io/node') && claim.spec.all(field, field in
      ["accessModes","resources","storageClassName","volumeMode"]))
    message: a pod of etcd-lifeboat can claim only a new, empty volume of a StorageClass
  - expression: >-
      variables.mounts.all(mount, mount.all(field, field in
      ["mountPath","mountPropagation","name","readOnly"]))
    message: >-
      a pod of etcd-lifeboat must mount whole volumes, without subPath or other
      options
  - expression: "variables.mounts.all(mount, (object.kind == 'StatefulSet' && mount.name == 'volume' && mount.mountPath == '/volume' && !variables.volumes.exists(volume, volume.name == 'volume')) || variables.volumes.exists(volume, volume.name == mount.name && mount.mountPath == (has(volume.hostPath) ? volume.hostPath.path : has(volume.projected) ? {\"etcd-lifeboat-offsite\":\"/offsite-credentials\"}[volume.projected.sources[0].secret.name] : '/backups')))"
    message: a pod of etcd-lifeboat must mount each volume at its usual mountPath
  - expression: >-
      variables.mounts.all(mount, mount.?readOnly.orValue(false) || mount.mountPath
      in ["/var/lib/etcd-auto-backup","/backups","/volume"])
    message: >-
      a pod of etcd-lifeboat must mount all volumes read-only, except the directory
      of the backups
  variables:
  - expression: "object.kind == 'CronJob' ? dyn(object).spec.jobTemplate.spec.template : dyn(object).spec.template"
    name: template
  - expression: variables.template.spec
    name: pod
  - expression: variables.pod.containers[0]
    name: container
  - expression: variables.container.?args.orValue([])
    name: args
  - expression: variables.pod.?volumes.orValue([])
    name: volumes
  - expression: variables.container.?volumeMounts.orValue([])
    name: mounts
{{- end }}
{{- if and (not .Values.monitoring) }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  labels:
    app: etcd-lifeboat-operator
  name: etcd-lifeboat-operator
  namespace: {{ $namespace }}
spec:
  replicas: 2
  selector:
    matchLabels:
      app: etcd-lifeboat-operator
  template:
    metadata:
      labels:
        app: etcd-lifeboat-operator
    spec:
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: node-role.kubernetes.io/control-plane
                operator: Exists
            - matchExpressions:
              - key: node-role.kubernetes.io/master
                operator: Exists
            - matchExpressions:
              - key: node-role.kubernetes.io/etcd
                operator: Exists
            - matchExpressions:
              - key: node-role.kubernetes.io/arbiter
                operator: Exists
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app: etcd-lifeboat-operator
              topologyKey: kubernetes.io/hostname
            weight: 100
      containers:
      - args:
        - operator
        - --image={{ $image }}
        - --listen=0.0.0.0:8080
{{- range .Values.nodeDirectories }}
        - --node-directory={{ . }}
{{- end }}
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        image: {{ $image }}
        livenessProbe:
          httpGet:
            path: /healthz
            port: metrics
        name: operator
        ports:
        - containerPort: 8080
          name: metrics
        readinessProbe:
          httpGet:
            path: /readyz
            port: metrics
        resources:
          requests:
            cpu: 10m
            memory: 32Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        terminationMessagePolicy: FallbackToLogsOnError
      priorityClassName: system-cluster-critical
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: etcd-lifeboat-operator
      tolerations:
      - key: node-role.kubernetes.io/control-plane
        operator: Exists
      - key: node-role.kubernetes.io/master
        operator: Exists
      - key: node-role.kubernetes.io/etcd
        operator: Exists
      - key: CriticalAddonsOnly
        operator: Exists
{{- end }}
{{- if and (has $target (list "openshift")) (not .Values.monitoring) }}
---
apiVersion: v1
kind: Namespace
metadata:
  annotations:
    openshift.io/node-selector: ""
  labels:
    pod-security.kubernetes.io/audit: restricted
    pod-security.kubernetes.io/enforce: privileged
    pod-security.kubernetes.io/warn: restricted
  name: {{ $namespace }}
{{- end }}
{{- if and (has $target (list "openshift")) (not .Values.monitoring) }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  annotations:
    kubernetes.io/description: "Pods of backup servers have no capability, except DAC_READ_SEARCH where another user than root owns files of etcd: kubeadm where etcd's data belongs to another user (kubespray, or the feature gate RootlessControlPlane); kubespray with etcd as a service; RKE2 with a profile; k0s; Talos."
  name: etcd-lifeboat-own-pods-only-own-namespace
spec:
  failurePolicy: Fail
  matchConditions:
  - expression: >-
      request.userInfo.username ==
      'system:serviceaccount:{{ $namespace }}:etcd-lifeboat-operator'
    name: the-operator
  matchConstraints:
    resourceRules:
    - apiGroups:
      - apps
      apiVersions:
      - "*"
      operations:
      - CREATE
      - UPDATE
      resources:
      - daemonsets
      - statefulsets
    - apiGroups:
      - batch
      apiVersions:
      - "*"
      operations:
      - CREATE
      - UPDATE
      resources:
      - cronjobs
      - jobs
  validations:
  - expression: variables.pod.containers.size() == 1
    message: a pod of etcd-lifeboat must have exactly one container
  - expression: >-
      variables.pod.all(field, field in
      ["activeDeadlineSeconds","affinity","automountServiceAccountToken","containers","dnsPolicy","enableServiceLinks","hostNetwork","imagePullSecrets","nodeSelector","os","preemptionPolicy","priority","priorityClassName","restartPolicy","schedulerName","securityContext","serviceAccount","serviceAccountName","terminationGracePeriodSeconds","tolerations","topologySpreadConstraints","volumes"])
    messageExpression: "'a pod of etcd-lifeboat must not set ' + string(variables.pod.filter(field, !(field in [\"activeDeadlineSeconds\",\"affinity\",\"automountServiceAccountToken\",\"containers\",\"dnsPolicy\",\"enableServiceLinks\",\"hostNetwork\",\"imagePullSecrets\",\"nodeSelector\",\"os\",\"preemptionPolicy\",\"priority\",\"priorityClassName\",\"restartPolicy\",\"schedulerName\",\"securityContext\",\"serviceAccount\",\"serviceAccountName\",\"terminationGracePeriodSeconds\",\"tolerations\",\"topologySpreadConstraints\",\"volumes\"]))[0])"
  - expression: >-
      variables.container.all(field, field in
      ["args","env","image","imagePullPolicy","name","resources","securityContext","terminationMessagePath","terminationMessagePolicy","volumeMounts"])
    messageExpression: "'a pod of etcd-lifeboat must not set ' + string(variables.container.filter(field, !(field in [\"args\",\"env\",\"image\",\"imagePullPolicy\",\"name\",\"resources\",\"securityContext\",\"terminationMessagePath\",\"terminationMessagePolicy\",\"volumeMounts\"]))[0])"
  - expression: "[variables.container.image].all(image, image == '{{ regexReplaceAll ":[^/:]*$" (first (splitList "@" $image)) "" }}' || ((image.startsWith('{{ regexReplaceAll ":[^/:]*$" (first (splitList "@" $image)) "" }}:') || image.startsWith('{{ regexReplaceAll ":[^/:]*$" (first (splitList "@" $image)) "" }}@')) && !image.substring(size('{{ regexReplaceAll ":[^/:]*$" (first (splitList "@" $image)) "" }}')).contains('/')))"
    message: "a pod of etcd-lifeboat must use an image of {{ regexReplaceAll ":[^/:]*$" (first (splitList "@" $image)) "" }}: to use another image, apply the manifests with that image"
  - expression: "variables.args.size() > 0 && variables.args[0] == {'DaemonSet': 'backup-server', 'StatefulSet': 'volume-server', 'Job': 'cluster-backup', 'CronJob': 'request-backup'}[object.kind]"
    message: >-
      a pod of etcd-lifeboat must run backup-server in a DaemonSet, volume-server in
      a StatefulSet, cluster-backup in a Job, or request-backup in a CronJob
  - expression: >-
      variables.args.filter(arg, !(arg in
      ["--follow-offsite-target","--offsite-credentials=/offsite-credentials","--backup-dir=/var/lib/etcd-auto-backup","--backup-dir=/backups","--volume-path=/volume"] || (!arg.contains('$') && ["--backup=","--keep-daily=","--keep-hourly=","--listen=127.0.0.1:","--lock-timeout=","--log-format=","--max-bandwidth=","--max-number-of-backups=","--max-size-of-backups-gb=","--min-free=","--node-name=","--origin=","--pvc-name=","--schedule=","--source=","--timezone=","--type="].exists(flag, arg.startsWith(flag))))).size() == 1
    message: >-
      a pod of etcd-lifeboat must not have flags other than those that the operator
      sets, or refer to variables in them
  - expression: >-
      variables.container.?env.orValue([]).all(variable, has(variable.valueFrom) &&
      has(variable.valueFrom.fieldRef) &&
      [["NODE_NAME","spec.nodeName"],["MY_POD_NAME","metadata.name"],["MY_JOB_NAME","metadata.labels['batch.kubernetes.io/job-name']"],["MY_JOB_UID","metadata.labels['batch.kubernetes.io/controller-uid']"]].exists(source, source[0] == variable.name && source[1] == variable.valueFrom.fieldRef.fieldPath))
    message: >-
      a pod of etcd-lifeboat must have no environment variables except NODE_NAME,
      MY_POD_NAME, MY_JOB_NAME, MY_JOB_UID, each with its usual fieldRef
  - expression: variables.container.terminationMessagePath == '/dev/termination-log'
    message: a pod of etcd-lifeboat must use the default terminationMessagePath
  - expression: >-
      variables.pod.securityContext.?seccompProfile.?type.orValue('') ==
      'RuntimeDefault'
    message: a pod of etcd-lifeboat must have the seccomp profile RuntimeDefault
  - expression: >-
      variables.pod.securityContext.all(field, field in
      ["runAsNonRoot","runAsUser","seLinuxOptions","seccompProfile"])
    messageExpression: "'a pod of etcd-lifeboat must not set ' + string(variables.pod.securityContext.filter(field, !(field in [\"runAsNonRoot\",\"runAsUser\",\"seLinuxOptions\",\"seccompProfile\"]))[0])"
  - expression: >-
      variables.pod.securityContext.?seLinuxOptions.orValue({}).all(field, field ==
      'type' && variables.pod.securityContext.seLinuxOptions.type == 'spc_t')
    message: a pod of etcd-lifeboat can set only the SELinux type spc_t
  - expression: >-
      has(variables.container.securityContext) &&
      [variables.container.securityContext].all(context, context.all(field, field in
      ["allowPrivilegeEscalation","capabilities","privileged","readOnlyRootFilesystem"]) &&
      !context.?privileged.orValue(false) && !context.?allowPrivilegeEscalation.orValue(true) &&
      context.?readOnlyRootFilesystem.orValue(false) && context.?capabilities.?drop.orValue([]) == ['ALL'] &&
      context.capabilities.?add.orValue([]).all(name, name == 'DAC_READ_SEARCH'))
    message: >-
      a pod of etcd-lifeboat must be unprivileged, must have a read-only root
      filesystem, and can add only the capability DAC_READ_SEARCH
  - expression: >-
      variables.template.?metadata.?annotations.orValue({}).all(key,
      !["container.apparmor.security.beta.kubernetes.io/","container.seccomp.security.alpha.kubernetes.io/","seccomp.security.alpha.kubernetes.io/","cdi.k8s.io/","io.containerd.","io.kubernetes.cri"].exists(prefix, key.startsWith(prefix)))
    message: >-
      a pod of etcd-lifeboat must not have annotations that configure the container
      runtime
  - expression: "variables.pod.?serviceAccountName.orValue('') == (object.kind == 'CronJob' ? 'etcd-lifeboat-request' : 'etcd-lifeboat-agent')"
    message: >-
      a pod of etcd-lifeboat must use the service account etcd-lifeboat-agent, or
      etcd-lifeboat-request in a CronJob
  - expression: >-
      object.kind != 'DaemonSet' ||
      [variables.pod.?affinity.?nodeAffinity.?requiredDuringSchedulingIgnoredDuringExecution.?nodeSelectorTerms.orValue([])].all(terms,
      terms.size() > 0 && terms.all(term,
      term.?matchExpressions.orValue([]).exists(label, label.key in
      ["node-role.kubernetes.io/control-plane","node-role.kubernetes.io/master","node-role.kubernetes.io/etcd","node-role.kubernetes.io/arbiter"] &&
      label.operator == 'Exists')))
    message: a pod of etcd-lifeboat that runs backup-server must require a control-plane node
  - expression: object.kind != 'CronJob' || variables.volumes.size() == 0
    message: a pod of etcd-lifeboat that runs request-backup must not have volumes
  - expression: >-
      variables.volumes.all(volume, (has(volume.hostPath) && volume.hostPath.path in
      [{{ range .Values.nodeDirectories }}"{{ . }}",{{ end }}"/etc/etcd.env","/etc/kubernetes","/etc/microshift","/etc/rancher","/etc/srv/kubernetes","/etc/ssl/etcd","/srv/kubernetes","/system/secrets/etcd","/var/lib/etcd","/var/lib/etcd-auto-backup","/var/lib/k0s","/var/lib/kubelet","/var/lib/microshift","/var/lib/rancher"] && (volume.hostPath.?type.orValue('') in ['', 'Directory'] || [["/etc/etcd.env","FileOrCreate"],["/var/lib/etcd-auto-backup","DirectoryOrCreate"]].exists(pair, pair[0] == volume.hostPath.path && pair[1] == volume.hostPath.type))) || (object.kind == 'DaemonSet' && has(volume.projected) && volume.projected.sources.size() == 1 && volume.projected.sources.all(source, has(source.secret) && source.secret.name in ["etcd-lifeboat-offsite"] && !has(source.secret.items))) || (object.kind == 'Job' && has(volume.persistentVolumeClaim)))
    message: >-
      a pod of etcd-lifeboat can mount only the directories of etcd on its node, its
      own Secrets and, in a Job, a PersistentVolumeClaim
  - expression: >-
      object.kind != 'StatefulSet' || variables.volumes.all(volume,
      volume.?hostPath.?path.orValue('') == '/var/lib/etcd-auto-backup')
    message: >-
      a pod of etcd-lifeboat that runs volume-server can mount only the directory of
      the backups and its own volume
  - expression: >-
      dyn(object).spec.?volumeClaimTemplates.orValue([]).all(claim,
      claim.metadata.name == 'volume' && claim.metadata.?annotations.orValue({}).all(key, key ==
      'lifeboat.etcd.io/node') && claim.spec.all(field, field in
      ["accessModes","resources","storageClassName","volumeMode"]))
    message: a pod of etcd-lifeboat can claim only a new, empty volume of a StorageClass
  - expression: >-
      variables.mounts.all(mount, mount.all(field, field in
      ["mountPath","mountPropagation","name","readOnly"]))
    message: >-
      a pod of etcd-lifeboat must mount whole volumes, without subPath or other
      options
  - expression: "variables.mounts.all(mount, (object.kind == 'StatefulSet' && mount.name == 'volume' && mount.mountPath == '/volume' && !variables.volumes.exists(volume, volume.name == 'volume')) || variables.volumes.exists(volume, volume.name == mount.name && mount.mountPath == (has(volume.hostPath) ? volume.hostPath.path : has(volume.projected) ? {\"etcd-lifeboat-offsite\":\"/offsite-credentials\"}[volume.projected.sources[0].secret.name] : '/backups')))"
    message: a pod of etcd-lifeboat must mount each volume at its usual mountPath
  - expression: >-
      variables.mounts.all(mount, mount.?readOnly.orValue(false) || mount.mountPath
      in ["/var/lib/etcd-auto-backup","/backups","/volume"])
    message: >-
      a pod of etcd-lifeboat must mount all volumes read-only, except the directory
      of the backups
  variables:
  - expression: "object.kind == 'CronJob' ? dyn(object).spec.jobTemplate.spec.template : dyn(object).spec.template"
    name: template
  - expression: variables.template.spec
    name: pod
  - expression: variables.pod.containers[0]
    name: container
  - expression: variables.container.?args.orValue([])
    name: args
  - expression: variables.pod.?volumes.orValue([])
    name: volumes
  - expression: variables.container.?volumeMounts.orValue([])
    name: mounts
{{- end }}

# Alerts for a Braid cluster. docs/reference/alerts.md explains each, and `braid doctor` says what to do.
groups:
  - name: braid
    rules:
      - alert: BraidNodeSilent
        expr: up{job="braid"} == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} does not answer"
      - alert: BraidGroupWithoutLeader
        expr: sum by (group) (braid_group_leader) == 0
        for: 30s
        annotations:
          summary: "Raft group {{ $labels.group }} has no leader: its shards accept no records"
      - alert: BraidCheckFailing
        expr: braid_health_check_failing > 0
        for: 1m
        annotations:
          summary: "The check {{ $labels.check }} fails on node {{ $labels.node }}: `braid doctor` names the cause and the streams"
      - alert: BraidSingleCopy
        expr: max(braid_single_copy) > 0
        for: 1h
        annotations:
          summary: "The cluster has several nodes, but keeps one copy of each record: run `braid cluster replicate`"
      - alert: BraidClusterKeyMissing
        expr: braid_cluster_key_missing > 0
        for: 1m
        annotations:
          summary: "Node {{ $labels.node }} lacks a cluster key: `braid doctor` names the streams and access keys"
      - alert: BraidReplicaDown
        expr: braid_replicas_down > 0
        for: 2m
        annotations:
          summary: "{{ $value }} replicas on node {{ $labels.node }} do not run"
      - alert: BraidReplicaBehind
        expr: braid_group_lag_entries > 10000
        for: 5m
        annotations:
          summary: "A replica of Raft group {{ $labels.group }} is {{ $value }} entries behind"
      - alert: BraidLinkFaulty
        expr: braid_peer_link_fault > 0
        for: 5m
        annotations:
          summary: "The link from node {{ $labels.node }} to node {{ $labels.peer }} is {{ $labels.fault }}"
      - alert: BraidDataDamaged
        expr: braid_group_damaged > 0
        for: 10m
        annotations:
          summary: "Stored data of Raft group {{ $labels.group }} on node {{ $labels.node }} can't be read, nor repaired"
      - alert: BraidDataRepaired
        expr: increase(braid_group_repaired_segments_total[1d]) > 0
        annotations:
          summary: "The disk of node {{ $labels.node }} corrupted data of Raft group {{ $labels.group }}, which is repaired"
      - alert: BraidCertificateExpires
        expr: (braid_peer_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 86400
        annotations:
          summary: "The other nodes will refuse the certificate of node {{ $labels.node }} in less than two weeks"
      - alert: BraidBackupOverdue
        # A node that is cut off has not heard of the newest backup, so the lowest age counts.
        expr: min(braid_backup_age_seconds > 0) > min(braid_backup_max_age_seconds > 0)
        for: 5m
        annotations:
          summary: "The cluster has had no good backup for {{ $value | humanizeDuration }}"
      - alert: BraidClockWrong
        expr: abs(braid_clock_offset_seconds) > 5
        for: 10m
        annotations:
          summary: "The wall clock of node {{ $labels.node }} is {{ $value }} s off"
      - alert: BraidDeletesLate
        expr: braid_deletion_delay_seconds > 0
        for: 10m
        annotations:
          summary: "The time that the zones agree on has jumped forward: node {{ $labels.node }} deletes no records by it"
      - alert: BraidDiskFullSoon
        expr: predict_linear(braid_disk_free_bytes[1h], 12 * 3600) < 0
        for: 10m
        annotations:
          summary: "The disk of node {{ $labels.node }} is full in less than 12 hours at this rate"
      - alert: BraidDiskFull
        expr: braid_disk_free_bytes < 2 * 1024 ^ 3
        annotations:
          summary: "The disk of node {{ $labels.node }} is almost full: it will refuse records"
      - alert: BraidObjectStoreDown
        expr: braid_object_store_up == 0
        for: 5m
        annotations:
          summary: "Node {{ $labels.node }} can't use the object store"
      - alert: BraidObjectStoreErrors
        expr: rate(braid_object_store_errors_total[10m]) > 0.5 * rate(braid_object_store_requests_total[10m])
        for: 10m
        annotations:
          summary: "The object store fails most {{ $labels.method }} requests of node {{ $labels.node }}"
      - alert: BraidUploadsBehind
        expr: braid_object_store_upload_lag_seconds > 600
        annotations:
          summary: "The uploads of node {{ $labels.node }} have been behind for ten minutes: the disks are filling"
      - alert: BraidObjectLost
        expr: increase(braid_object_store_lost_total[1h]) > 0
        annotations:
          summary: "Node {{ $labels.node }} has found a missing or corrupt object"
      - alert: BraidWritesFailing
        expr: |
          sum by (node) (rate(braid_write_requests_total{code=~"UNAVAILABLE|DEADLINE_EXCEEDED|INTERNAL|UNKNOWN|DATA_LOSS"}[5m]))
            / sum by (node) (rate(braid_write_requests_total[5m])) > 0.05
        for: 5m
        annotations:
          summary: "Node {{ $labels.node }} fails {{ $value | humanizePercentage }} of its write requests"
      - alert: BraidRequestsShed
        expr: rate(braid_requests_shed_total[5m]) > 0
        for: 5m
        annotations:
          summary: "Node {{ $labels.node }} gets more requests at once than it may serve"
      - alert: BraidMemoryShort
        expr: braid_memory_held_bytes{part!="cache"} / braid_memory_limit_bytes > 0.9
        for: 5m
        annotations:
          summary: "Node {{ $labels.node }} holds almost as many bytes of {{ $labels.part }} as it may"
      - alert: BraidTableBudgetShort
        expr: |
          max by (budget, account) (braid_table_budget_bytes / braid_table_budget_limit_bytes) > 0.8
            or max by (budget, account) (braid_table_budget_tables / braid_table_budget_limit_tables) > 0.8
        for: 5m
        annotations:
          summary: "The table budget {{ $labels.budget }} of account {{ $labels.account }} is {{ $value | humanizePercentage }} full"
      - alert: BraidResourceWithoutWorker
        expr: max by (kind, name) (braid_resource_workers + braid_resource_paused + braid_resource_denied) == 0
        for: 2m
        annotations:
          summary: "No worker runs {{ $labels.kind }} {{ $labels.name }}"
      - alert: BraidResourceWaiting
        expr: max by (kind, name) (braid_resource_waiting) > 0
        for: 5m
        annotations:
          summary: "The {{ $labels.kind }} {{ $labels.name }} makes no progress: `braid doctor` says why"
      - alert: BraidResourceDenied
        expr: max by (kind, name) (braid_resource_denied - braid_resource_paused) > 0
        for: 1m
        annotations:
          summary: "The {{ $labels.kind }} {{ $labels.name }} lacks a right or its secrets: `braid doctor` says which"
      - alert: BraidResourceLosesRecordsSoon
        expr: |
          clamp_min(
            max by (kind, name, stream, reader) (braid_resource_retention_ms)
              - on (stream, reader) group_left () max by (stream, reader) (braid_reader_age_ms), 0
          ) / 1000 < max by (kind, name, stream, reader) (braid_resource_retention_ms) / 2000
        for: 5m
        annotations:
          summary: "In {{ $value | humanizeDuration }}, retention removes records that {{ $labels.kind }} {{ $labels.name }} has not processed"

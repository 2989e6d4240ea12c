# Alerts on the workers' own metrics. docs/operate/worker.md explains them; `braid doctor` says what to do.
groups:
  - name: braid-worker
    rules:
      - alert: BraidWorkerSilent
        expr: up{job="braid-worker"} == 0
        for: 1m
        annotations:
          summary: "Worker {{ $labels.instance }} does not respond"
      - alert: BraidRecordsFailed
        expr: sum by (kind, name) (increase(braid_worker_records_total{outcome="failed"}[1h])) > 0
        annotations:
          summary: "Records failed. For the reasons: braid {{ $labels.kind }} errors {{ $labels.name }}"
      - alert: BraidRecordsExpired
        expr: sum by (kind, name) (increase(braid_worker_records_total{outcome="expired"}[1d])) > 0
        annotations:
          summary: "Retention removed records before the {{ $labels.kind }} {{ $labels.name }} delivered them"
      - alert: BraidMirrorLagging
        expr: max by (name) (braid_mirror_lag_seconds > 60 or braid_worker_waiting{kind="mirror"} > 0)
        for: 1m
        annotations:
          summary: "A mirror lags by over a minute, or can't copy. For the reason: braid mirror status {{ $labels.name }}"

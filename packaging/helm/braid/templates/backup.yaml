{{- /* After `helm upgrade --reuse-values` from a chart without backups, the defaults of values.yaml are missing. */}}
{{- $values := .Values.backup | default dict }}
{{- if $values.to }}
{{- $backup := list . "backup" }}

{{- $isDurable := hasPrefix "s3://" $values.to }}
{{- range $values.volumeMounts }}
  {{- $isDurable = or $isDurable (hasPrefix (print (clean .mountPath) "/") (print (clean $values.to) "/")) }}
{{- end }}
{{- if not $isDurable }}
  {{- fail "backup.to must be s3://BUCKET/PATH or lie in one of backup.volumeMounts: a pod's own files are deleted with it" }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata: {{- include "braid.metadata" $backup | nindent 2 }}
spec:
  schedule: {{ $values.schedule | default "0 * * * *" | quote }}
  # Of two backups that overlap, one fails.
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # A pod that never starts must not hold up all later backups.
      activeDeadlineSeconds: {{ $values.deadlineSeconds | default 86400 | int }}
      template:
        metadata:
          labels: {{- include "braid.labels" $backup | nindent 12 }}
        spec:
          {{- include "braid.pod" $backup | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "braid.container" $backup | nindent 14 }}
                - { name: BRAID_CA, value: /etc/braid/ca/ca.pem }
                - { name: BRAID_KEY_FILE, value: /etc/braid/secret/access.key }
              args:
                - backup
                - create
                - {{ quote $values.to }}
                - --keep={{ $values.keep | default 48 | int }}
                {{- range $values.args }}
                - {{ quote . }}
                {{- end }}
              volumeMounts:
                - { name: ca, mountPath: /etc/braid/ca }
                - { name: secret, mountPath: /etc/braid/secret }
                {{- range $values.volumeMounts }}
                - {{ toJson . }}
                {{- end }}
          volumes:
            - { name: ca, secret: { secretName: {{ quote .Values.secret }}, items: [{ key: ca.pem, path: ca.pem }] } }
            - { name: secret, secret: { secretName: {{ quote $values.secret }}, defaultMode: 0440 } }
            {{- range $values.volumes }}
            - {{ toJson . }}
            {{- end }}
{{- end }}

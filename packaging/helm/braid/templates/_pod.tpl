{{/* The parts that all components share. Unless noted, a template takes (list $ COMPONENT). */}}

{{- define "braid.labels" -}}
app.kubernetes.io/name: braid
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "braid.metadata" -}}
name: {{ (first .).Release.Name }}-{{ last . }}
namespace: {{ (first .).Release.Namespace | quote }}
labels: {{- include "braid.labels" . | nindent 2 }}
{{- end }}

{{/* The domain of the nodes' pods. Takes $. */}}
{{- define "braid.domain" -}}
{{ .Release.Name }}-node-pods.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The names of a component's Service, as a JSON array. */}}
{{- define "braid.hosts" -}}
{{- $root := first . }}
{{- $name := printf "%s-%s" $root.Release.Name (last .) }}
{{- $service := printf "%s.%s.svc" $name $root.Release.Namespace }}
{{- concat (get $root.Values (last .)).hosts (list (printf "%s.%s" $service $root.Values.clusterDomain) $service $name) | toJson }}
{{- end }}

{{- define "braid.pod" -}}
{{- $values := get (first .).Values (last .) -}}
automountServiceAccountToken: false
{{- with $values.serviceAccountName }}
serviceAccountName: {{ quote . }}
{{- end }}
enableServiceLinks: false
imagePullSecrets: {{ toJson (first .).Values.imagePullSecrets }}
nodeSelector: {{ toJson $values.nodeSelector }}
tolerations: {{ toJson $values.tolerations }}
securityContext:
  runAsNonRoot: true
  runAsUser: 7070
  runAsGroup: 7070
  fsGroup: 7070
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- end }}

{{/* A container without its name. Ends inside `env`, so that the caller can add variables. */}}
{{- define "braid.container" -}}
{{- $root := first . -}}
image: {{ quote $root.Values.image }}
resources: {{ toJson (get $root.Values (last .)).resources }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
env:
  - name: BRAID_ENDPOINT
    value: {{ range until 3 }}{{ if . }},{{ end }}https://{{ $root.Release.Name }}-node-{{ . }}.{{ include "braid.domain" $root }}:7070{{ end }}
  {{- range (get $root.Values (last .)).env }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{/* What the containers of a node's pod share. Takes $. */}}
{{- define "braid.node.container" -}}
{{ include "braid.container" (list . "node") }}
  - { name: BRAID_CA, value: /etc/braid/secret/ca.pem }
  - { name: BRAID_KEY_FILE, value: /etc/braid/secret/admin.key }
  - name: BRAID_ZONE
    valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
  - name: POD
    valueFrom: { fieldRef: { fieldPath: metadata.name } }
  - { name: DOMAIN, value: {{ include "braid.domain" . }} }
  - { name: ZONES, value: {{ join " " .Values.zones | quote }} }
  - { name: SAFE_STOP_SECONDS, value: {{ quote .Values.node.safeStopSeconds }} }
volumeMounts:
  - { name: data, mountPath: /var/lib/braid }
  - { name: config, mountPath: /etc/braid/config }
  - { name: secret, mountPath: /etc/braid/secret }
  - { name: tmp, mountPath: /tmp }
  {{- range .Values.node.volumeMounts }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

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

{{/* Ends inside `env`, so that the caller can add variables. */}}
{{- define "braid.container" -}}
{{- $root := first . -}}
name: {{ last . }}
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
{{- end }}

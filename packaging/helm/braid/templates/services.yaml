{{- /* For clients. */}}
{{- range $name, $ports := dict "node" (dict "client" 7070) "gateway" (dict "mqtt" 8883 "https" 8443) "console" (dict "https" 7080) }}
{{- $values := get $.Values $name }}
{{- if $values.replicas }}
---
apiVersion: v1
kind: Service
metadata: {{- include "braid.metadata" (list $ $name) | nindent 2 }}
  annotations: {{ toJson $values.service.annotations }}
spec:
  type: {{ $values.service.type }}
  {{- if eq $name "node" }}
  # A client gets a node in its own zone while one is ready, and that node reads from its zone's replicas.
  trafficDistribution: PreferSameZone
  {{- end }}
  selector: {{- include "braid.labels" (list $ $name) | nindent 4 }}
  ports:
    {{- range $port, $number := $ports }}
    - { name: {{ $port }}, port: {{ $number }} }
    {{- end }}
{{- end }}
{{- end }}

{{- /* For the nodes' DNS names and for Prometheus. The alerts of packaging/watch expect these job names. */}}
{{- range $name, $job := dict "node" "braid" "worker" "braid-worker" "gateway" "braid-gateway" }}
{{- if (get $.Values $name).replicas }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-{{ $name }}-pods
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "braid.labels" (list $ $name) | nindent 4 }}
    braid-job: {{ $job }}
spec:
  clusterIP: None
  # Nodes must reach each other to become ready.
  publishNotReadyAddresses: true
  selector: {{- include "braid.labels" (list $ $name) | nindent 4 }}
  ports: [{ name: metrics, port: 7072 }]
{{- end }}
{{- end }}

{{- /* A restore must know the zone of every pod before any node runs. These names tell it, without access to the API. */}}
{{- if (.Values.restore).from }}
{{- range $index, $zone := .Values.zones }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-node-zone-{{ $index }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "braid.labels" (list $ "restore") | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "braid.labels" (list $ "node") | nindent 4 }}
    topology.kubernetes.io/zone: {{ quote $zone }}
  ports: [{ name: client, port: 7070 }]
{{- end }}
{{- end }}

{{- if .Values.serviceMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ quote .Release.Name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{ toJson .Values.serviceMonitor.labels }}
spec:
  jobLabel: braid-job
  selector:
    matchLabels:
      app.kubernetes.io/name: braid
      app.kubernetes.io/instance: {{ quote .Release.Name }}
  endpoints: [{ port: metrics }]
{{- end }}

{{/* The programs' configuration files. Each template takes $. */}}

{{- define "braid.node.toml" -}}
metrics_listen = "0.0.0.0:7072"
peer_tls_ca = "/etc/braid/secret/ca.pem"
peer_tls_ca_key = "/etc/braid/secret/ca.key"
credentials = "/etc/braid/secret/keys.toml"
cluster_key = "/etc/braid/secret/cluster.key"
load_balancer_names = {{ include "braid.hosts" (list . "node") }}
# A joining node lists one member, which may be in another zone.
new_zone = "on"
{{ toToml .Values.node.settings }}
{{- end }}

{{- define "braid.worker.toml" -}}
metrics_listen = "0.0.0.0:7072"
{{ .Values.worker.config }}
{{- end }}

{{- define "braid.gateway.toml" -}}
metrics_listen = "0.0.0.0:7072"
mqtt_listen = "0.0.0.0:8883"
https_listen = "0.0.0.0:8443"
hosts = {{ include "braid.hosts" (list . "gateway") }}
{{ .Values.gateway.config }}
{{- end }}

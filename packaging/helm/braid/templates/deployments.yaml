{{- range $name, $readyPort := dict "worker" 7072 "gateway" 8883 "console" 7080 }}
{{- $component := list $ $name }}
{{- $values := get $.Values $name }}
{{- if $values.replicas }}
{{- $config := "" }}
{{- if ne $name "console" }}
{{- $config = include (printf "braid.%s.toml" $name) $ }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "braid.metadata" $component | nindent 2 }}
data:
  {{ $name }}.toml: | {{- nindent 4 $config }}
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "braid.metadata" $component | nindent 2 }}
spec:
  replicas: {{ $values.replicas }}
  selector:
    matchLabels: {{- include "braid.labels" $component | nindent 6 }}
  template:
    metadata:
      labels: {{- include "braid.labels" $component | nindent 8 }}
      annotations:
        checksum/config: {{ sha256sum $config }}
    spec:
      {{- include "braid.pod" $component | nindent 6 }}
      terminationGracePeriodSeconds: 40
      containers:
        - name: {{ $name }}
          {{- include "braid.container" $component | nindent 10 }}
            - { name: BRAID_CA, value: /etc/braid/ca/ca.pem }
            - name: BRAID_CLIENT_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
          args:
            - {{ $name }}
            {{- if $config }}
            - --config=/etc/braid/config/{{ $name }}.toml
            - --key-file=/etc/braid/secret/access.key
            {{- else }}
            - --listen=0.0.0.0:7080
            - --tls-cert=/etc/braid/secret/tls.crt
            - --tls-key=/etc/braid/secret/tls.key
            {{- range include "braid.hosts" $component | fromJsonArray }}
            - --host={{ . }}
            {{- end }}
            {{- end }}
          readinessProbe:
            tcpSocket: { port: {{ $readyPort }} }
            periodSeconds: 5
          volumeMounts:
            - { name: ca, mountPath: /etc/braid/ca }
            - { name: secret, mountPath: /etc/braid/secret }
            - { name: tmp, mountPath: /tmp }
            {{- if $config }}
            - { name: config, mountPath: /etc/braid/config }
            {{- end }}
            {{- range $values.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        # Only the CA's certificate: the Secret's other files give full control of the cluster.
        - { name: ca, secret: { secretName: {{ quote $.Values.secret }}, items: [{ key: ca.pem, path: ca.pem }] } }
        - { name: secret, secret: { secretName: {{ quote $values.secret }}, defaultMode: 0440 } }
        - { name: tmp, emptyDir: {} }
        {{- if $config }}
        - { name: config, configMap: { name: {{ $.Release.Name }}-{{ $name }} } }
        {{- end }}
        {{- range $values.volumes }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
{{- end }}

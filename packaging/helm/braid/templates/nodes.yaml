{{- $node := list . "node" }}
{{- $config := include "braid.node.toml" . }}
{{- $script := .Files.Get "files/node.sh" }}
{{- $restore := .Values.restore | default dict }}

{{- /* Scaling down stops a pod in every zone at once. A drained node's pod is not ready. */}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (print .Release.Name "-node") }}
{{- range untilStep (int .Values.node.replicas) (dig "spec" "replicas" 0 $running | int) 1 }}
  {{- $pod := printf "%s-node-%d" $.Release.Name . }}
  {{- range lookup "v1" "Pod" $.Release.Namespace $pod | dig "status" "containerStatuses" list }}
    {{- if and (eq .name "node") .ready }}
      {{- fail (printf "drain and remove the node of %s before you lower node.replicas" $pod) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- /* A pod whose volume holds a node does not restore. A release that is restoring already may correct its values. */}}
{{- if and $restore.from (not (dig "spec" "template" "spec" "initContainers" list $running)) }}
  {{- range until 3 }}
    {{- $claim := printf "data-%s-node-%d" $.Release.Name . }}
    {{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim }}
      {{- fail (printf "restore.from makes a new cluster, but the claim %s exists: choose another release name, or unset it" $claim) }}
    {{- end }}
  {{- end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "braid.metadata" $node | nindent 2 }}
data:
  # Not in the pods' environment, so that scaling restarts no node.
  replicas: {{ quote .Values.node.replicas }}
  node.toml: | {{- nindent 4 $config }}
  node.sh: | {{- nindent 4 $script }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "braid.metadata" $node | nindent 2 }}
spec:
  replicas: {{ .Values.node.replicas }}
  serviceName: {{ .Release.Name }}-node-pods
  # No node is ready without a quorum. Updates still take one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "braid.labels" $node | nindent 6 }}
  template:
    metadata:
      labels: {{- include "braid.labels" $node | nindent 8 }}
      annotations:
        checksum/config: {{ print $config $script | sha256sum }}
    spec:
      {{- include "braid.pod" $node | nindent 6 }}
      # After the wait, the node needs up to 40 s to hand over its leaderships and flush.
      terminationGracePeriodSeconds: {{ add .Values.node.safeStopSeconds 45 }}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - { key: topology.kubernetes.io/zone, operator: In, values: {{ toJson .Values.zones }} }
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          minDomains: 3
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{- include "braid.labels" $node | nindent 14 }}
      {{- if $restore.from }}
      # No probe limits the time of an init container.
      initContainers:
        - name: restore
          {{- include "braid.node.container" . | nindent 10 }}
          command: [bash, /etc/braid/config/node.sh, restore]
          args:
            - {{ quote $restore.from }}
            {{- range $restore.args }}
            - {{ quote . }}
            {{- end }}
      {{- end }}
      containers:
        - name: node
          {{- include "braid.node.container" . | nindent 10 }}
          command: [bash, /etc/braid/config/node.sh, start]
          startupProbe:
            httpGet: { path: /livez, port: 7070, scheme: HTTPS }
            periodSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: { path: /livez, port: 7070, scheme: HTTPS }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            exec: { command: [bash, /etc/braid/config/node.sh, ready] }
            periodSeconds: 5
            timeoutSeconds: 15
          lifecycle:
            preStop:
              exec: { command: [bash, /etc/braid/config/node.sh, wait-until-safe] }
      volumes:
        - { name: config, configMap: { name: {{ .Release.Name }}-node } }
        - { name: secret, secret: { secretName: {{ quote .Values.secret }}, defaultMode: 0440 } }
        - { name: tmp, emptyDir: { medium: Memory } }
        {{- range .Values.node.volumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: {{ .Values.node.storage.size }} } }
        {{- with .Values.node.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "braid.metadata" $node | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "braid.labels" $node | nindent 6 }}

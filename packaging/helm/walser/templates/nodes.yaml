{{- include "walser.checks" . -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "walser.metadata" (list . "") | nindent 2 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
---
# A pod counts as available once it is in sync, so evictions wait for that too.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "walser.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "walser.selector" . | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "walser.metadata" (list . "") | nindent 2 }}
  {{- if include "walser.hasLink" . }}
  annotations:
    walser/link: "1"
  {{- end }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ include "walser.name" . }}-nodes
  # No node gets ready without a majority, so the pods have to start together.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.rollout.minReadySeconds }}
  selector:
    matchLabels:
      {{- include "walser.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "walser.selector" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      {{- $annotations := deepCopy .Values.podAnnotations }}
      {{- with and (include "walser.ownsAuthority" .) (include "walser.authorityPhase" .) }}
      {{- $_ := set $annotations "walser/authority-phase" . }}
      {{- end }}
      {{- with $annotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "walser.pod" . | nindent 6 }}
      serviceAccountName: {{ include "walser.name" . }}
      # The wait of the stop hook, and two minutes for the stop itself.
      terminationGracePeriodSeconds: {{ add .Values.rollout.waitSeconds 120 }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "walser.selector" . | nindent 14 }}
        {{- if .Values.zones.enabled }}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels:
              {{- include "walser.selector" . | nindent 14 }}
        {{- end }}
      containers:
        - name: walser
          {{- include "walser.container" . | nindent 10 }}
          args:
            - start
            # The marker lasts as long as the pod. A removed node stays away, and a later pod with its volume joins anew.
            - --removal-marker=/run/walser/removed
            {{- include "walser.settingArguments" . | trim | nindent 12 }}
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: HOST_IP
              valueFrom: {fieldRef: {fieldPath: status.hostIP}}
            {{- if .Values.zones.enabled }}
            - name: ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- end }}
            - name: WALSER_NODE_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: WALSER_ADMIN_PASSWORD
              valueFrom:
                secretKeyRef: {name: {{ include "walser.adminSecret" . | quote }}, key: password}
            - name: WALSER_BOOTSTRAP_SERVER
              value: $(POD).{{ include "walser.nodesDomain" . }}:9092
            {{- include "walser.clientEnv" . | nindent 12 }}
            {{- if .Values.tieredStorage.url }}
            {{- include "walser.s3Env" . | nindent 12 }}
            # A copy of the volumes lacks this secret, so it deletes nothing in the bucket.
            - name: WALSER_REMOTE_STORAGE_OWNER_ID
              valueFrom:
                secretKeyRef: {name: {{ .Values.tieredStorage.existingSecret | default (printf "%s-owner" (include "walser.name" .)) | quote }}, key: password}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: kafka, containerPort: 9092}
            {{- if .Values.external.enabled }}
            - {name: kafka-outside, containerPort: 9094}
            {{- end }}
            {{- range $name, $port := include "walser.ports" . | fromYaml }}
            - {name: {{ $name }}, containerPort: {{ $port }}}
            {{- end }}
          {{- if gt (int .Values.replicas) 1 }}
          lifecycle:
            # A rollout does not wait for an unready pod with a lower number, so the stopping pod waits itself.
            # It logs in as a node, which still works after a change of the admin's password.
            preStop:
              exec:
                command:
                  - /walser
                  - cluster
                  - check
                  - --can-stop
                  - --stop-hook
                  - --wait={{ int .Values.rollout.waitSeconds }}
                  - --bootstrap-server={{ include "walser.readyHost" . }}:9092
                  - --cert={{ include "walser.certificateSecret" . | empty | ternary "/var/lib/walser/data/security/node.pem" "/etc/walser/tls" }}
          {{- end }}
          # A node that hangs gets a short grace period, because its stop hook would delay the restart.
          startupProbe:
            httpGet: {path: /livez, port: https, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 900
            terminationGracePeriodSeconds: 30
          livenessProbe:
            httpGet: {path: /livez, port: https, scheme: HTTPS}
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 30
          readinessProbe:
            httpGet: {path: "/readyz?caught_up=true", port: https, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 5
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/walser}
            - {name: run, mountPath: /run/walser}
            - {name: tls, mountPath: /etc/walser/tls, readOnly: true}
            {{- include "walser.trustMount" . | nindent 12 }}
            {{- if and .Values.tieredStorage.url .Values.s3.caSecret }}
            {{- include "walser.s3Mount" . | nindent 12 }}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: run
          emptyDir: {}
        - name: tls
          secret:
            secretName: {{ include "walser.tlsSecret" . | quote }}
            defaultMode: 0440
            items:
              - {key: tls.key, path: tls.key}
              - {key: tls.crt, path: tls.crt}
        {{- include "walser.trustVolume" . | nindent 8 }}
        {{- if and .Values.tieredStorage.url .Values.s3.caSecret }}
        {{- include "walser.s3Volume" . | nindent 8 }}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}

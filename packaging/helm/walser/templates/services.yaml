apiVersion: v1
kind: Service
metadata:
  {{- include "walser.metadata" (list . "") | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  selector:
    {{- include "walser.selector" . | nindent 4 }}
  ports:
    - {name: kafka, port: 9092}
    {{- range $name, $port := include "walser.ports" . | fromYaml }}
    - {name: {{ $name }}, port: {{ $port }}}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "walser.metadata" (list . "-nodes") | nindent 2 }}
spec:
  clusterIP: None
  # Nodes have to find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "walser.selector" . | nindent 4 }}
  ports:
    - {name: kafka, port: 9092}
---
# A stopping pod asks these nodes whether it may go. When all pods stop, the name has no address, and none waits.
# A cluster IP would not do, because it falls back to stopping pods.
apiVersion: v1
kind: Service
metadata:
  {{- include "walser.metadata" (list . "-ready") | nindent 2 }}
spec:
  clusterIP: None
  selector:
    {{- include "walser.selector" . | nindent 4 }}
  ports:
    - {name: kafka, port: 9092}

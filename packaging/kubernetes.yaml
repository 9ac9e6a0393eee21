# Three nodes in one namespace. docs/guide/install.md says how to build the image, and how to add and remove nodes.
#   kubectl apply -f packaging/kubernetes.yaml
# Clients in the Kubernetes cluster connect to walser.NAMESPACE.svc:9092. Nothing asks for a login, so the NetworkPolicy
# admits only pods of this namespace.
apiVersion: v1
kind: Service
metadata:
  name: walser-nodes
spec:
  clusterIP: None
  # Nodes have to find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: walser}
  ports:
    - {name: kafka, port: 9092}
---
apiVersion: v1
kind: Service
metadata:
  name: walser
spec:
  selector: {app.kubernetes.io/name: walser}
  ports:
    - {name: kafka, port: 9092}
    - {name: http, port: 9644}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: walser
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: walser}
  ingress:
    - from:
        - podSelector: {}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: walser
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: walser}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: walser
spec:
  replicas: 3
  serviceName: walser-nodes
  # The first three nodes found the cluster together.
  podManagementPolicy: Parallel
  # A restarted node gets time to catch up before the next one stops.
  minReadySeconds: 30
  selector:
    matchLabels: {app.kubernetes.io/name: walser}
  template:
    metadata:
      labels: {app.kubernetes.io/name: walser}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 180
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: walser}
      containers:
        - name: walser
          image: walser
          imagePullPolicy: IfNotPresent
          args: [start]
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: NODES
              value: walser-nodes.$(NAMESPACE).svc:9092
            # Needs Kubernetes 1.28 or newer.
            - name: WALSER_NODE_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: WALSER_ADVERTISED_LISTENERS
              value: PLAINTEXT://$(POD).$(NODES)
            - name: WALSER_CLUSTER_JOIN
              value: walser-0.$(NODES),walser-1.$(NODES),walser-2.$(NODES)
            - name: WALSER_HTTP_LISTENERS
              value: 0.0.0.0:9644
            # Beside the volume's lost+found.
            - name: WALSER_LOG_DIRS
              value: /var/lib/walser/data
          ports:
            - {name: kafka, containerPort: 9092}
            - {name: http, containerPort: 9644}
          lifecycle:
            # Kubernetes stops the pod afterwards, also if the answer stays no.
            preStop:
              exec: {command: [/walser, cluster, check, --can-stop, --wait, "120"]}
          startupProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /livez, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 500m, memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/walser}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}

# Three pods that elect a leader through a Kubernetes Lease. If its node dies, another takes over within about 15 s,
# long before Kubernetes replaces the pod. Build the image from deploy/Containerfile.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: mailer
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: politics
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, watch, create, patch, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: politics-mailer
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: politics}
subjects:
  - {kind: ServiceAccount, name: mailer}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: mailer
spec:
  replicas: 3
  selector:
    matchLabels: {app: mailer}
  template:
    metadata:
      labels: {app: mailer}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9469"
    spec:
      # Must exceed the worker's `grace` (default 10 seconds).
      terminationGracePeriodSeconds: 20
      # Spread the pods across nodes where possible.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: mailer}
      serviceAccountName: mailer
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: mailer
          image: registry.example.com/mailer:1
          # :: listens on IPv4 and IPv6, so the probes work in either kind of pod.
          args: [politics, run, "mailer.py:Mailer", --metrics-host, "::", --metrics-port, "9469"]
          env:
            - {name: POLITICS_STORE, value: "kubernetes://"}
            # Only deploy/leader_label.py needs these two.
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          ports:
            - {name: metrics, containerPort: 9469}
          # /healthz passes on leaders and standbys. Probing /leader instead would restart every standby.
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            initialDelaySeconds: 5
            periodSeconds: 10
            failureThreshold: 3
          # /readyz also requires a reachable store and the Role. Probing /leader instead would stall rolling updates.
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            failureThreshold: 3
          resources:
            requests: {cpu: 10m, memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}

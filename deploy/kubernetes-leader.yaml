# Routes a Service to the leader. Apply this after kubernetes.yaml, and run deploy/leader_label.py as the worker.
apiVersion: v1
kind: Service
metadata:
  name: mailer-leader
spec:
  selector: {app: mailer, politics/leader: "true"}
  ports:
    - {name: http, port: 80, targetPort: 8000}  # your application's port
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: label-pods
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: label-pods-mailer
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: label-pods}
subjects:
  - {kind: ServiceAccount, name: mailer}

# Gives each pod a stable DNS name, and resolves to all pods for --auto-join.
apiVersion: v1
kind: Service
metadata:
  name: watchcast-peers
  labels:
    app.kubernetes.io/name: watchcast
spec:
  clusterIP: None
  # No pod is ready until the pods have found each other.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: watchcast
  ports:
    - {name: raft, port: 7000, targetPort: raft}
    - {name: routes, port: 6222, targetPort: routes}
---
# For clients. It leads only to ready pods.
apiVersion: v1
kind: Service
metadata:
  name: watchcast
  labels:
    app.kubernetes.io/name: watchcast
spec:
  selector:
    app.kubernetes.io/name: watchcast
  ports:
    - {name: nats, port: 4222, targetPort: nats}
    - {name: http, port: 8080, targetPort: http}

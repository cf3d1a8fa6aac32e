# Evictions take down one pod at a time, so that the cluster keeps its quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: watchcast
  labels:
    app.kubernetes.io/name: watchcast
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: watchcast

apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: watchcast
  labels:
    app.kubernetes.io/name: watchcast
spec:
  replicas: 3
  serviceName: watchcast-peers
  # Bootstrapping needs all initial members. By default, Kubernetes would wait for the first pod to become ready.
  podManagementPolicy: Parallel
  # With Parallel, a rolling update can delete a pod while another is unready, and it ignores the disruption budget.
  # To upgrade, evict the pods instead: see docs/guide/kubernetes.md.
  updateStrategy:
    type: OnDelete
  selector:
    matchLabels:
      app.kubernetes.io/name: watchcast
  template:
    metadata:
      labels:
        app.kubernetes.io/name: watchcast
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 15 # a node needs at most 10 s and one election timeout
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: watchcast
      containers:
        - name: watchcast
          image: watchcast
          command: [/watchcast, node]
          args:
            - --id=$(POD_NAME)
            - --data=/var/lib/watchcast/data
            - --raft=0.0.0.0:7000
            - --raft-advertise=$(POD_NAME).watchcast-peers:7000
            # The pods that bootstrap the cluster. Others join it without being listed.
            - --peers=watchcast-0=watchcast-0.watchcast-peers,watchcast-1=watchcast-1.watchcast-peers,watchcast-2=watchcast-2.watchcast-peers
            - --auto-join=watchcast-peers
            - --cluster-secret-file=/etc/watchcast/cluster-secret
            - --nats=0.0.0.0:4222
            - --nats-config=/etc/watchcast/users.conf
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # These are variables so that commands run with kubectl exec also use them.
            - {name: WATCHCAST_HTTP, value: "0.0.0.0:8080"}
            - {name: WATCHCAST_HTTP_TOKEN_FILE, value: /etc/watchcast/http-token}
          ports:
            - {name: nats, containerPort: 4222}
            - {name: http, containerPort: 8080}
            - {name: raft, containerPort: 7000}
            - {name: routes, containerPort: 6222}
          # /healthz also succeeds during a long start and without a quorum, when a restart would not help.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 3 # /readyz waits up to 1 s before it fails
          # The node derives its storage quota and Go's memory limit from the memory limit.
          resources:
            requests: {cpu: 250m, memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/watchcast}
            - {name: secrets, mountPath: /etc/watchcast, readOnly: true}
      volumes:
        - name: secrets
          secret:
            secretName: watchcast
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
        labels:
          app.kubernetes.io/name: watchcast
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}

apiVersion: apps/v1
kind: Deployment
metadata:
  name: app
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: app
  template:
    metadata:
      labels:
        app.kubernetes.io/name: app
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532 # with --mode=0640, an application that runs as another user can read the files
        seccompProfile: {type: RuntimeDefault}
      # Writes the files once, so that the application never starts without them.
      initContainers:
        - name: fetch-config
          image: watchcast
          command: [/watchcast, sync]
          args: [app.>, /config/, --mode=0640, --once, --wait=1m]
          env:
            - {name: WATCHCAST_SERVER, value: "nats://watchcast:4222"}
            - {name: WATCHCAST_USER, value: app}
            - {name: WATCHCAST_PASSWORD_FILE, value: /secrets/password}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {memory: 64Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /config}
            - {name: password, mountPath: /secrets, readOnly: true}
      containers:
        # Replace this with your application. The key app.greeting is the file /config/greeting.
        - name: app
          image: busybox:1.37
          command: [sh, -c, "while cat /config/greeting; do echo; sleep 5; done"]
          resources:
            requests: {cpu: 10m, memory: 16Mi}
            limits: {memory: 16Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /config, readOnly: true}
        # Keeps the files up to date.
        - name: sync-config
          image: watchcast
          command: [/watchcast, sync]
          args: [app.>, /config/, --mode=0640]
          env:
            - {name: WATCHCAST_SERVER, value: "nats://watchcast:4222"}
            - {name: WATCHCAST_USER, value: app}
            - {name: WATCHCAST_PASSWORD_FILE, value: /secrets/password}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {memory: 64Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /config}
            - {name: password, mountPath: /secrets, readOnly: true}
      volumes:
        - name: config
          emptyDir: {}
        # Unlike a variable, the file follows the Secret, and sync reads it again when it reconnects.
        - name: password
          secret: {secretName: app-watchcast, defaultMode: 0440}

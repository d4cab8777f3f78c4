# Names of the peers' pods, for people: peers dial each other's pod addresses.
apiVersion: v1
kind: Service
metadata:
  name: panmesh-peer
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/component: peer
  ports:
    - name: control
      port: 7701
    - name: data
      port: 7702
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: panmesh-peer
spec:
  serviceName: panmesh-peer
  # The plan's n, if it has one.
  replicas: 8
  # A federation begins when all are there: one after the other would never be.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/component: peer
  template:
    metadata:
      labels:
        app.kubernetes.io/component: peer
    spec:
      automountServiceAccountToken: false
      # Services would add variables PANMESH_*, which panmesh takes for mistyped settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 15
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # The default opens every file to the group at each mount, secret keys too.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/component: peer
      containers:
        - name: peer
          image: panmesh
          imagePullPolicy: IfNotPresent
          command: ["peer"]
          args:
            - --index=$(POD_INDEX)
          env:
            - name: POD_INDEX
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
          envFrom:
            - configMapRef:
                name: panmesh-settings
          ports:
            - name: control
              containerPort: 7701
            - name: data
              containerPort: 7702
          startupProbe:
            exec: &alive
              command: ["sh", "/opt/panmesh/probe.sh"]
            periodSeconds: 5
            timeoutSeconds: 10
            failureThreshold: 60
          livenessProbe:
            exec: *alive
            periodSeconds: 30
            timeoutSeconds: 10
            # After a kill, the last container's file passes the startup probe.
            failureThreshold: 4
          readinessProbe:
            exec:
              command: ["sh", "/opt/panmesh/probe.sh", "ready"]
            periodSeconds: 15
            timeoutSeconds: 10
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          resources:
            requests:
              cpu: 100m
              memory: 256Mi
            limits:
              memory: 768Mi
          volumeMounts:
            - name: state
              mountPath: /state
            - name: federation
              mountPath: /federation
              readOnly: true
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: federation
          secret:
            secretName: panmesh-federation
            defaultMode: 0440
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            storage: 1Gi

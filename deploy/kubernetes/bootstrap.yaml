apiVersion: v1
kind: Service
metadata:
  name: panmesh-bootstrap
spec:
  selector:
    app.kubernetes.io/component: bootstrap
  ports:
    - name: control
      port: 7700
    # Models of a coordinator: for fedavg, ifca and cfl.
    - name: data
      port: 7701
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: panmesh-bootstrap
spec:
  serviceName: panmesh-bootstrap
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/component: bootstrap
  template:
    metadata:
      labels:
        app.kubernetes.io/component: bootstrap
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
      initContainers:
        # A plan that cannot be run ends here, in one line.
        - name: check-plan
          image: panmesh
          imagePullPolicy: IfNotPresent
          command: ["bootstrap", "check", "/plan/plan.toml"]
          envFrom: &settings
            - configMapRef:
                name: panmesh-settings
          securityContext: &container
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          resources: &bootstrap-resources
            requests:
              cpu: 100m
              memory: 128Mi
            limits:
              memory: 512Mi
          volumeMounts:
            - name: plan
              mountPath: /plan
              readOnly: true
            - name: tmp
              mountPath: /tmp
      containers:
        - name: bootstrap
          image: panmesh
          imagePullPolicy: IfNotPresent
          command: ["bootstrap"]
          args: []
          envFrom: *settings
          ports:
            - name: control
              containerPort: 7700
            - name: data
              containerPort: 7701
          startupProbe:
            exec: &alive
              command: ["sh", "/opt/panmesh/probe.sh"]
            periodSeconds: 2
            timeoutSeconds: 10
            failureThreshold: 60
          livenessProbe:
            exec: *alive
            periodSeconds: 30
            timeoutSeconds: 10
            # After a kill, the last container's file passes the startup probe.
            failureThreshold: 4
          securityContext: *container
          resources: *bootstrap-resources
          volumeMounts:
            - name: state
              mountPath: /state
            - name: plan
              mountPath: /plan
              readOnly: true
            - name: federation
              mountPath: /federation
              readOnly: true
            - name: authority
              mountPath: /authority
              readOnly: true
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: plan
          configMap:
            name: panmesh-plan
        - name: federation
          secret:
            secretName: panmesh-federation
            defaultMode: 0440
        - name: authority
          secret:
            secretName: panmesh-authority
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

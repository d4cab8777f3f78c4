# Each pod gets the code in /own, and the data of its own site alone in /data.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: panmesh-peer
spec:
  template:
    spec:
      initContainers:
        - name: fetch
          image: panmesh
          imagePullPolicy: IfNotPresent
          command: ["python", "/own/fetch.py", "$(POD_INDEX)", "/data/site-$(POD_INDEX).npz"]
          env:
            - name: POD_INDEX
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - {name: code, mountPath: /own, readOnly: true}
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
      containers:
        - name: peer
          workingDir: /own
          volumeMounts:
            - {name: code, mountPath: /own, readOnly: true}
            - {name: data, mountPath: /data, readOnly: true}
      volumes:
        - name: code
          configMap:
            name: panmesh-code
        # If your files are on a volume, name its persistentVolumeClaim here, and fetch nothing.
        - name: data
          emptyDir: {}

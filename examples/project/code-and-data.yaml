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
          # The host's name ends with the pod's number, also in a batch.
          command: ["sh", "-c", 'site=${HOSTNAME##*-}; python /own/fetch.py $site /data/site-$site.npz']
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

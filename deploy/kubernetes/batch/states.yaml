# A Job cannot claim a volume for each pod, so each peer gets a folder of this one.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: panmesh-states
spec:
  accessModes: ["ReadWriteOnce"]
  resources:
    requests:
      storage: 1Gi
